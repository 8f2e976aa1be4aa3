//! Counts for how long the node has kept each deleted or retired dataset.
//!
//! Only the time in which the agent runs counts. The date plays no part, because it may jump or be wrong after a start, and a
//! host that was off cannot be told from one whose date is ahead. A file carries the counts over a restart. If it is lost,
//! they begin again, which only keeps data longer.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use crate::volumes::datasets::deleted::DeletedVolume;

/// The file beside the datasets. Each line has the name of a directory and its age in seconds.
const FILE: &str = ".ages";
/// The time that a crash may lose.
const SAVE_EVERY: Duration = Duration::from_mins(10);

pub(super) struct KeptDataAges {
    path: PathBuf,
    /// By [`DeletedVolume::file`], which changes when data is set aside again.
    ages: BTreeMap<String, Duration>,
    /// The time that was counted since the file was written.
    unsaved: Duration,
    has_file: bool,
}

impl KeptDataAges {
    /// Reads the file in the directory of the volumes. Blocks.
    pub(super) fn read(root: &Path) -> Self {
        let path = root.join(FILE);
        let text = fs::read_to_string(&path).ok();

        let parse = |line: &str| {
            let (name, seconds) = line.split_once(' ')?;
            Some((name.to_owned(), Duration::from_secs(seconds.parse().ok()?)))
        };

        Self {
            ages: text
                .iter()
                .flat_map(|text| text.lines())
                .filter_map(parse)
                .collect(),
            unsaved: Duration::ZERO,
            has_file: text.is_some(),
            path,
        }
    }

    /// Adds the time since the last call to the datasets that were kept then. The others begin now.
    pub(super) fn count(&mut self, kept: &[DeletedVolume], passed: Duration) {
        let with_age = |deleted: &DeletedVolume| {
            let name = deleted.file();
            let age = self.ages.get(&name).map(|age| age.saturating_add(passed));
            (name, age.unwrap_or_default())
        };

        self.ages = kept.iter().map(with_age).collect();

        if !self.ages.is_empty() {
            self.unsaved += passed;
        }
    }

    pub(super) fn of(&self, deleted: &DeletedVolume) -> Duration {
        self.ages.get(&deleted.file()).copied().unwrap_or_default()
    }

    /// A node that keeps nothing has no file, and writes nothing.
    pub(super) fn is_save_due(&self) -> bool {
        if self.ages.is_empty() {
            self.has_file
        } else {
            self.unsaved >= SAVE_EVERY
        }
    }

    /// Returns the work that writes the file, which blocks. One that fails is repeated with the next save.
    pub(super) fn save(&mut self) -> impl FnOnce() -> io::Result<()> + use<> {
        let line = |(name, age): (&String, &Duration)| format!("{name} {}\n", age.as_secs());
        let text: String = self.ages.iter().map(line).collect();
        let path = self.path.clone();

        self.unsaved = Duration::ZERO;
        self.has_file = !text.is_empty();

        move || {
            if text.is_empty() {
                fs::remove_file(path)
            } else {
                durable::write(&path, 0o600, text)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use api_objects::datasets::Dataset;

    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    fn retired(name: &str, since: i64) -> DeletedVolume {
        DeletedVolume {
            since,
            place: Dataset::parse(name).unwrap(),
            owner: None,
        }
    }

    /// After a restart, the agent believed the date once it had run for an hour.
    #[test]
    fn data_ages_while_the_agent_runs_whatever_the_date_of_its_deletion() {
        let root = tempfile::tempdir().unwrap();
        let all = [retired("pvc-a_past", 0), retired("pvc-a_future", 1 << 40)];

        let mut ages = KeptDataAges::read(root.path());
        ages.count(&all[..1], HOUR);
        ages.count(&all, HOUR);
        ages.count(&all, 2 * HOUR);
        assert!(ages.is_save_due());
        ages.save()().unwrap();
        assert!(!ages.is_save_due());

        let mut restarted = KeptDataAges::read(root.path());
        restarted.count(&all, HOUR);
        assert_eq!(all.each_ref().map(|one| restarted.of(one)), [4 * HOUR, 3 * HOUR]);

        let again = [retired("pvc-a_past", 1)];
        restarted.count(&again, HOUR);
        assert_eq!(restarted.of(&again[0]), Duration::ZERO, "it was set aside again");

        restarted.count(&[], HOUR);
        assert!(restarted.is_save_due());
        restarted.save()().unwrap();
        restarted.count(&[], HOUR);
        assert!(!restarted.is_save_due());
        assert_eq!(root.path().read_dir().unwrap().count(), 0);
    }

    #[test]
    fn a_damaged_file_expires_nothing() {
        let root = tempfile::tempdir().unwrap();
        let kept = retired("pvc-a_first", 5);
        fs::write(root.path().join(FILE), format!("{} \0\0\0", kept.file())).unwrap();

        assert_eq!(KeptDataAges::read(root.path()).of(&kept), Duration::ZERO);
    }
}
