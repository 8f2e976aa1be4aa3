//! The pushed images of deleted namespaces. Their nodes keep them as long as the data of deleted volumes, so that an application
//! runs again after an undelete or a restore.
//!
//! The record stays longer than the blobs. Without it, the pods of a namespace that returns would look for the name in a public
//! registry, where anyone may have published it.
//!
//! The date may jump or be wrong from the start. So each age is the time for which the leader has seen a record unchanged.

use std::time::Duration;

use api_objects::images::PushedImageRecord;

/// Number of records of deleted namespaces. They do not count against the limit of pushed images, and the oldest go first.
pub(crate) const ORPHANS_MAX: usize = 500;
/// How long a record stays: four times the default of the history and of backups.
const RECORD_AGE: Duration = Duration::from_hours(28 * 24);

/// The next change of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OrphanAction {
    /// The namespace of the image is gone.
    Mark,
    /// A restore has brought its namespace back with the same uid.
    Unmark,
    /// The nodes may remove its blobs.
    Release,
    /// The nodes may remove the images that its name had before.
    ReleaseReplaced,
    Delete,
}

/// `blob_age` is the time for which the nodes keep the blobs, and `watched` that for which this leader has seen the record.
pub(crate) fn fate(
    record: &PushedImageRecord,
    is_orphan: bool,
    blob_age: Duration,
    watched: Duration,
) -> Option<OrphanAction> {
    let is_marked = record.orphaned.is_some();
    let has_expired = watched >= blob_age;

    match (is_orphan, is_marked) {
        (true, false) => Some(OrphanAction::Mark),
        (false, true) => Some(OrphanAction::Unmark),
        (false, false) => {
            (has_expired && !record.replaced.is_empty()).then_some(OrphanAction::ReleaseReplaced)
        }
        (true, true) if record.image.nodes.is_empty() => {
            (has_expired && watched >= RECORD_AGE).then_some(OrphanAction::Delete)
        }
        (true, true) => has_expired.then_some(OrphanAction::Release),
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    #[test]
    fn replaced_images_stay_for_their_time_whatever_their_date_is() {
        let record = PushedImageRecord {
            replaced: vec![Default::default()],
            ..PushedImageRecord::default()
        };

        assert_eq!(
            [DAY / 2, DAY].map(|watched| fate(&record, false, DAY, watched)),
            [None, Some(OrphanAction::ReleaseReplaced)]
        );
    }

    #[test]
    fn the_blobs_stay_for_their_time_and_the_name_for_longer() {
        for (is_orphan, is_marked, nodes, hours, expected) in [
            (false, false, 2, 9999, None),
            (true, false, 2, 9999, Some(OrphanAction::Mark)),
            (true, true, 2, 23, None),
            (true, true, 2, 24, Some(OrphanAction::Release)),
            (true, true, 0, 671, None),
            (true, true, 0, 672, Some(OrphanAction::Delete)),
            (false, true, 2, 9999, Some(OrphanAction::Unmark)),
        ] {
            let mut record = PushedImageRecord {
                orphaned: is_marked.then_some(Timestamp::UNIX_EPOCH),
                ..PushedImageRecord::default()
            };

            record.image.nodes = vec![String::new(); nodes];

            assert_eq!(
                fate(&record, is_orphan, DAY, Duration::from_hours(hours)),
                expected,
                "{is_marked} {nodes} {hours}"
            );
        }
    }
}
