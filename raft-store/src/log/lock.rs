//! Locks the directory of a log, so that only one process uses it at a time. If it is locked, the error names the
//! process.

use std::fmt;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tasks::retry::{self, BlockingRetryable as _};

/// How long to wait for the lock. A previous owner in this process may still be closing the log.
const WAIT_MAX: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(5);

/// Locks a directory until the returned file is closed.
pub(super) fn take(dir: &Path) -> io::Result<File> {
    let handle = File::open(dir)?;

    patiently(
        dir,
        |error| error.kind() == io::ErrorKind::WouldBlock,
        || {
            handle.try_lock().map_err(|error| match error {
                TryLockError::Error(error) => error,
                TryLockError::WouldBlock => io::ErrorKind::WouldBlock.into(),
            })
        },
    )?;

    Ok(handle)
}

/// Repeats an attempt as long as it fails because of a lock.
pub(super) fn patiently<T>(
    dir: &Path,
    is_locked: impl Fn(&io::Error) -> bool,
    attempt: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let pauses = retry::every(PAUSE).with_total_delay(Some(WAIT_MAX));

    match attempt.retry(pauses).when(&is_locked).call() {
        Err(error) if is_locked(&error) => Err(io::Error::new(io::ErrorKind::ResourceBusy, InUse::of(dir))),
        done => done,
    }
}

/// Another process uses the directory of a log.
#[derive(Debug, thiserror::Error)]
struct InUse {
    /// The data directory, which contains that of the log.
    dir: PathBuf,
    process: Option<LockOwner>,
}

#[derive(Debug, PartialEq, Eq)]
struct LockOwner {
    id: u32,
    /// The program and its first argument. The others may contain secrets.
    command: String,
}

impl fmt::Display for InUse {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "the data directory {} is in use by ",
            self.dir.display()
        )?;

        match &self.process {
            Some(LockOwner { id, command }) if !command.is_empty() => {
                write!(formatter, "process {id} ({command})")
            }
            Some(LockOwner { id, .. }) => write!(formatter, "process {id}"),
            None => formatter.write_str("another process"),
        }
    }
}

impl InUse {
    fn of(log: &Path) -> Self {
        Self {
            dir: log.parent().unwrap_or(log).to_owned(),
            process: holder(log),
        }
    }
}

/// The process that has locked a directory, if the kernel shows it to this one.
fn holder(dir: &Path) -> Option<LockOwner> {
    let found = fs::metadata(dir).ok()?;
    let device = found.dev();
    let inode = found.ino();

    let file = format!(
        "{:02x}:{:02x}:{inode}",
        rustix::fs::major(device),
        rustix::fs::minor(device)
    );

    let id = locker(&fs::read_to_string("/proc/locks").ok()?, &file)?;
    let command = fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default();

    Some(LockOwner {
        id,
        command: shortened(&command),
    })
}

/// Finds the process in lines such as `1: FLOCK  ADVISORY  WRITE 708 fe:00:5318 0 EOF`.
fn locker(locks: &str, file: &str) -> Option<u32> {
    let fields = locks
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>());

    let held = fields.filter(|fields| fields.get(1) == Some(&"FLOCK") && fields.get(5) == Some(&file));

    held.filter_map(|fields| fields[4].parse().ok())
        .find(|id| *id > 0)
}

/// The name of the program and its first argument.
fn shortened(command: &[u8]) -> String {
    let mut words = command
        .split(|byte| *byte == 0)
        .filter(|word| !word.is_empty())
        .map(String::from_utf8_lossy);

    let program = words.next().unwrap_or_default();
    let program = program.rsplit('/').next().unwrap_or_default().to_owned();

    let Some(first) = words.next().filter(|word| !word.starts_with('-')) else {
        return program;
    };

    let rest = if words.next().is_some() { " …" } else { "" };
    format!("{program} {first}{rest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_of_a_lock_is_named() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let _lock = take(dir.path()).expect("free");

        if let Some(process) = holder(dir.path()) {
            assert_eq!(process.id, std::process::id());
        }

        let locks =
            "1: FLOCK  ADVISORY  WRITE 708 fe:00:53 0 EOF\n2: POSIX  ADVISORY  WRITE 9 fe:00:54 0 EOF";

        assert_eq!(
            (locker(locks, "fe:00:53"), locker(locks, "fe:00:54")),
            (Some(708), None)
        );

        assert_eq!(
            shortened(b"/usr/bin/kontiki\0server\0--token\0secret\0"),
            "kontiki server …"
        );

        assert_eq!(shortened(b"kontiki\0--quiet\0"), "kontiki");
    }
}
