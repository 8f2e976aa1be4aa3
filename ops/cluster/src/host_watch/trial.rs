//! Finds out whether the files of a process would let it start again, by reading them as the start does.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use command::failure::Failure;

/// The error ends up in an annotation of the Node, and in notifications.
const ERROR_CHARS_MAX: usize = 400;

/// What changes when a file is written or replaced: the inode, the length and the time of the last change.
pub(super) type FileStamp = (u64, u64, i64, i64);

/// Repeats the part of the start that reads files. That compiles expressions and loads certificates, so it runs only after a change.
pub struct StartTrial {
    read: Box<dyn Fn() -> Result<(), Failure> + Send>,
    /// Files and folders, which may be missing.
    paths: Vec<PathBuf>,
    /// Of these and of the files in the folders, when they were last known to be valid.
    valid: Vec<Option<FileStamp>>,
    has_failed: bool,
}

impl StartTrial {
    /// `read` must have no effects. It has succeeded with the present content of `paths`.
    pub fn new(paths: Vec<PathBuf>, read: impl Fn() -> Result<(), Failure> + Send + 'static) -> Self {
        Self {
            read: Box::new(read),
            valid: stamps(&paths),
            paths,
            has_failed: false,
        }
    }

    /// The error with which a start would fail, if the previous call has found one too. A changed configuration may name further
    /// files, so with `has_changed` all are read in any case.
    pub(super) fn lasting_error(&mut self, has_changed: bool) -> Option<String> {
        let present = stamps(&self.paths);

        if present == self.valid && !has_changed && !self.has_failed {
            return None;
        }

        let Err(failure) = (self.read)() else {
            self.valid = present;
            self.has_failed = false;
            return None;
        };

        let is_lasting = std::mem::replace(&mut self.has_failed, true);
        let summary = failure.summary();
        let words: Vec<&str> = summary.split_whitespace().collect();

        is_lasting.then(|| words.join(" ").chars().take(ERROR_CHARS_MAX).collect())
    }
}

pub(super) fn stamp(path: &Path) -> Option<FileStamp> {
    let file = path.metadata().ok()?;

    Some((file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
}

fn stamps(paths: &[PathBuf]) -> Vec<Option<FileStamp>> {
    let mut stamps = Vec::new();

    for path in paths {
        stamps.push(stamp(path));
        stamps.extend(entries(path).map(|entry| stamp(&entry)));
    }

    stamps
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = folder.read_dir().into_iter().flatten();
    entries.flatten().map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;

    use command::failure::FailureCode;

    use super::*;

    #[test]
    fn files_are_read_only_after_a_change_and_until_they_are_valid() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("policy.yaml");
        std::fs::write(&file, "").unwrap();
        let reads = Arc::new(AtomicUsize::new(0));
        let counter = reads.clone();
        let path = file.clone();

        let mut trial = StartTrial::new(vec![folder.path().to_owned()], move || {
            counter.fetch_add(1, Relaxed);

            match std::fs::read_to_string(&path).unwrap() {
                text if text.is_empty() => Ok(()),
                text => Err(Failure::new(FailureCode::Usage, "invalid file").why(text)),
            }
        });

        assert_eq!(trial.lasting_error(false), None);
        assert_eq!(reads.load(Relaxed), 0);

        std::fs::write(&file, "two\n  lines").unwrap();
        assert_eq!(trial.lasting_error(false), None, "the file may be half written");
        assert_eq!(trial.lasting_error(false).unwrap(), "invalid file: two lines");

        std::fs::write(&file, "").unwrap();
        assert_eq!(trial.lasting_error(false), None);
        assert_eq!(trial.lasting_error(false), None);
        assert_eq!(reads.load(Relaxed), 3);
    }
}
