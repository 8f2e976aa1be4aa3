//! Stops and continues all processes of a pod, without a signal that they could notice.

use std::io::{self, Write as _};
use std::path::PathBuf;

/// The freezer of one cgroup. A cgroup that has been removed has no processes, so it counts as frozen.
#[derive(Debug, Clone)]
pub struct Freezer {
    pub(super) directory: PathBuf,
    pub(super) is_v2: bool,
}

impl Freezer {
    /// The file that controls the freezer, and the value that thaws it.
    pub fn switch(&self) -> (PathBuf, &'static str) {
        let (file, thawed) = if self.is_v2 {
            ("cgroup.freeze", "0")
        } else {
            ("freezer.state", "THAWED")
        };

        (self.directory.join(file), thawed)
    }

    /// Asks the kernel to stop the processes, and returns whether all have stopped. A process first completes a system call
    /// that cannot be interrupted. Version 1 may miss a new process, so the caller repeats this until it is true.
    pub fn freeze(&self) -> io::Result<bool> {
        self.write(if self.is_v2 { "1" } else { "FROZEN" })?;

        let (file, frozen) = if self.is_v2 {
            ("cgroup.events", "frozen 1")
        } else {
            ("freezer.state", "FROZEN")
        };

        let state = unless_removed(std::fs::read_to_string(self.directory.join(file)))?;
        Ok(state.is_none_or(|state| state.lines().any(|line| line == frozen)))
    }

    /// Whether the processes may run.
    pub fn is_thawed(&self) -> io::Result<bool> {
        let (file, thawed) = self.switch();
        Ok(unless_removed(std::fs::read_to_string(file))?.is_some_and(|state| state.trim() == thawed))
    }

    pub fn thaw(&self) -> io::Result<()> {
        self.write(self.switch().1)
    }

    fn write(&self, value: &str) -> io::Result<()> {
        let file = std::fs::File::options()
            .write(true)
            .truncate(true)
            .open(self.switch().0);

        unless_removed(file.and_then(|mut file| file.write_all(value.as_bytes()))).map(drop)
    }
}

fn unless_removed<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    use rustix::io::Errno;

    match result {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::NODEV)) => Ok(None),
        other => other.map(Some),
    }
}
