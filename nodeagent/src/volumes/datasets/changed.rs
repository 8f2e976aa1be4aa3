//! When the files of a deleted or retired dataset were last changed. A restore to a later moment takes these files instead
//! of a backup.
//!
//! The time is the newest ctime, which no pod can set. If it is unknown, the time at which the data was set aside counts, so a
//! failure here never gives a restore later data than it has asked for. All functions block.

use std::path::Path;
use std::{fs, io};

use jiff::{SignedDuration, Timestamp};

use super::root::DeletedVolume;
use super::volume_file::VOLUME_FILE;
use crate::tree::{self, WalkEntry, WalkVisitor};

/// The file in the directory of a dataset. It begins with the second in which the data was set aside, because it stays when
/// the data comes back.
const FILE: &str = "changed";
/// The walk delays the deletion of other volumes by a few seconds at most.
const FILES_MAX: usize = 200_000;
/// The clock of file systems lags by up to one tick of the kernel, and the Node object has only milliseconds.
const TICK: SignedDuration = SignedDuration::from_millis(11);

#[derive(Default)]
struct LastChangeVisitor {
    time: Timestamp,
    files: usize,
}

/// The last change below `files`. `None` if they are too many, or cannot be read.
pub(super) fn walk(files: &Path) -> Option<Timestamp> {
    let mut newest = LastChangeVisitor::default();
    tree::walk(files, &mut newest).ok().filter(|_| newest.files > 0)?;
    newest.time.checked_add(TICK).ok()
}

/// The last change below `files` in the dataset in `directory`, which no pod has.
pub(super) fn find(directory: &Path, files: &Path) -> Option<Timestamp> {
    if let Some(time) = walk(files) {
        return Some(time);
    }

    // A volume file that has come back and was never mounted still has the last result.
    let [volume_file, record] = [VOLUME_FILE, FILE].map(|name| {
        directory
            .join(name)
            .metadata()
            .and_then(|file| file.modified())
            .ok()
    });

    let is_untouched = !files.exists() && volume_file? <= record?;

    fs::read_to_string(directory.join(FILE))
        .ok()
        .filter(|_| is_untouched)?
        .split_once(' ')?
        .1
        .parse()
        .ok()
}

/// Records a result of [`find`] after the volume file is unmounted. A full disk must not keep a volume from being deleted.
pub(super) fn record(directory: &Path, changed: Timestamp, since: i64) {
    if let Err(error) = fs::write(directory.join(FILE), format!("{since} {changed}")) {
        tracing::debug!(%error, copy = %directory.display(), "failed to record when volume data last changed");
    }
}

/// The time after which no file of the dataset in `directory` has changed.
pub(super) fn read(directory: &Path, kept: &DeletedVolume) -> Timestamp {
    let recorded = || {
        // In the directory of a volume of the type hostPath, a pod could have written the file.
        kept.place.dataset_id.as_ref()?;
        let text = fs::read_to_string(directory.join(FILE)).ok()?;
        text.strip_prefix(&format!("{} ", kept.since))?.parse().ok()
    };

    recorded()
        .unwrap_or_else(|| Timestamp::from_second(kept.since.saturating_add(1)).unwrap_or(Timestamp::MAX))
}

impl WalkVisitor for LastChangeVisitor {
    fn enter(&mut self, found: &WalkEntry<'_>) -> io::Result<bool> {
        let nanoseconds = i32::try_from(found.stat.st_ctime_nsec).map_err(io::Error::other)?;

        self.time = self
            .time
            .max(Timestamp::new(found.stat.st_ctime, nanoseconds).map_err(io::Error::other)?);

        self.files += 1;

        if self.files > FILES_MAX {
            Err(io::Error::other("too many files"))
        } else {
            Ok(true)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use api_objects::datasets::Dataset;

    use super::*;

    #[test]
    fn a_recorded_change_counts_only_for_the_copy_as_it_was_set_aside() {
        for (name, recorded_at, is_believed) in [
            ("pvc-a_first", 5, true),
            ("pvc-a_first", 4, false),
            ("pvc-a", 5, false),
        ] {
            let root = tempfile::tempdir().unwrap();

            let kept = DeletedVolume {
                since: 5,
                place: Dataset::parse(name).unwrap(),
                owner: None,
            };

            let directory = root.path().join(kept.file());
            fs::create_dir_all(directory.join("data/tables")).unwrap();
            let file = fs::File::create(directory.join("data/tables/one")).unwrap();
            file.set_modified(std::time::UNIX_EPOCH).unwrap();
            let volume_file = fs::File::create(directory.join(VOLUME_FILE)).unwrap();
            let unmounted = || find(&directory, &directory.join("unmounted"));
            assert_eq!(unmounted(), None);
            let found = find(&directory, &directory.join("data")).unwrap();
            record(&directory, found, recorded_at);
            assert_eq!(unmounted(), Some(found));

            volume_file
                .set_modified((found + SignedDuration::from_hours(1)).into())
                .unwrap();

            assert_eq!(unmounted(), None, "it was mounted since");
            let status = file.metadata().unwrap();
            let changed = Timestamp::new(status.ctime(), status.ctime_nsec().try_into().unwrap()).unwrap();

            assert_eq!(
                read(&directory, &kept),
                if is_believed {
                    changed + TICK
                } else {
                    Timestamp::constant(6, 0)
                }
            );
        }
    }
}
