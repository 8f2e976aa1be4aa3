//! The pushed images of deleted namespaces. Their nodes keep them as long as the data of deleted volumes, so that an application
//! runs again after an undelete or a restore.
//!
//! The record stays longer than the blobs. Without it, the pods of a namespace that returns would look for the name in a public
//! registry, where anyone may have published it.

use std::time::Duration;

use api_objects::images::PushedImageRecord;
use jiff::Timestamp;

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
    Delete,
}

/// The time for which nodes keep blobs, given that of the setting and the time for which this leader has seen the record
/// unchanged. The date may jump or be wrong from the start, so nothing expires by the date alone.
pub(crate) fn trusted(blob_age: Duration, watched: Duration) -> Duration {
    if watched >= blob_age {
        blob_age
    } else {
        Duration::MAX
    }
}

/// Lets the nodes remove the images that a restore has replaced long enough ago. Returns whether there were any.
pub(crate) fn release_replaced(record: &mut PushedImageRecord, blob_age: Duration, now: Timestamp) -> bool {
    let is_old = |since| Duration::try_from(now.duration_since(since)).is_ok_and(|age| age >= blob_age);
    record.replaced.extract_if(.., |one| is_old(one.since)).count() > 0
}

/// `blob_age` is the time for which the nodes keep the blobs.
pub(crate) fn fate(
    record: &PushedImageRecord,
    is_orphan: bool,
    blob_age: Duration,
    now: Timestamp,
) -> Option<OrphanAction> {
    let Some(since) = record.orphaned else {
        return is_orphan.then_some(OrphanAction::Mark);
    };

    let age = Duration::try_from(now.duration_since(since)).unwrap_or_default();

    match record.image.nodes.is_empty() {
        _ if !is_orphan => Some(OrphanAction::Unmark),
        false => (age >= blob_age).then_some(OrphanAction::Release),
        true => (age >= RECORD_AGE && blob_age < Duration::MAX).then_some(OrphanAction::Delete),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_does_not_trust_its_date() {
        let [minute, hour, day] = [1, 60, 1440].map(Duration::from_mins);

        assert_eq!(
            [trusted(day, hour), trusted(day, day), trusted(minute, minute)],
            [Duration::MAX, day, minute]
        );

        let mut record = PushedImageRecord {
            replaced: vec![Default::default()],
            ..PushedImageRecord::default()
        };

        let next_day = Timestamp::UNIX_EPOCH + day;

        assert!(
            !release_replaced(&mut record, Duration::MAX, next_day)
                && release_replaced(&mut record, day, next_day)
        );
    }

    #[test]
    fn the_blobs_stay_for_their_time_and_the_name_for_longer() {
        let hour = |hour: i64| Timestamp::constant(hour * 3600, 0);

        for (is_orphan, marked, nodes, now, expected) in [
            (false, None, 2, 9999, None),
            (true, None, 2, 9999, Some(OrphanAction::Mark)),
            (true, Some(1), 2, 0, None),
            (true, Some(1), 2, 24, None),
            (true, Some(1), 2, 25, Some(OrphanAction::Release)),
            (true, Some(1), 0, 672, None),
            (true, Some(1), 0, 673, Some(OrphanAction::Delete)),
            (false, Some(1), 2, 9999, Some(OrphanAction::Unmark)),
        ] {
            let mut record = PushedImageRecord {
                orphaned: marked.map(hour),
                ..PushedImageRecord::default()
            };

            record.image.nodes = vec![String::new(); nodes];

            assert_eq!(
                fate(&record, is_orphan, Duration::from_hours(24), hour(now)),
                expected,
                "{marked:?} {nodes} {now}"
            );
        }
    }
}
