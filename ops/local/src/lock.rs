//! Lets commands that run at the same time take turns. The kernel releases the lock of a command that is killed.
//!
//! The files are in /run, because the namespaces and cgroups of a cluster belong to the machine and not to a data directory.

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use command::failure::{Failure, FailureContext};
use command::progress::ProgressReporter;

use crate::layout::ClusterLayout;

/// The permission to change one cluster, or what all clusters share.
pub(crate) struct CommandLock {
    file: File,
    path: PathBuf,
}

impl CommandLock {
    /// Waits until no other command changes the cluster.
    pub(crate) fn of_cluster(cluster: &ClusterLayout, progress: &ProgressReporter) -> Result<Self, Failure> {
        let path = PathBuf::from(format!("/run/kontiki-local-{}.lock", cluster.name));
        let waiting = format!("waiting for another command on cluster {}", cluster.name);
        let mut step = None;

        let lock = Self::take(&path, || {
            step.get_or_insert_with(|| progress.step(&waiting));
        });

        if let Some(step) = step {
            step.done(&format!("another command on cluster {} has ended", cluster.name));
        }

        lock.step(&format!("cannot lock {}", path.display()))
    }

    /// Waits until no other command or thread changes the network or the cgroups of the machine.
    pub(crate) fn of_machine() -> Result<Self, Failure> {
        const PATH: &str = "/run/kontiki-local.lock";
        Self::take(Path::new(PATH), || {}).step(&format!("cannot lock {PATH}"))
    }

    /// The standard input for a process that outlives this command. If the command is killed, the next one waits until that
    /// process has written its pid file and called [`release_inherited_lock`]. Otherwise it would start a second one.
    pub(crate) fn inheritable(&self) -> Result<Stdio, Failure> {
        let file = self
            .file
            .try_clone()
            .step("cannot duplicate the lock of the cluster")?;
        Ok(file.into())
    }

    fn take(path: &Path, mut on_waiting: impl FnMut()) -> io::Result<Self> {
        loop {
            let file = File::options().create(true).append(true).mode(0o600).open(path)?;

            match file.try_lock() {
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => {
                    on_waiting();
                    file.lock()?;
                }
                Err(TryLockError::Error(error)) => return Err(error),
            }

            // The last owner removes the file, and another command may have created the next one.
            let locked = file.metadata()?.ino();

            if path.metadata().is_ok_and(|named| named.ino() == locked) {
                let path = path.to_owned();
                return Ok(Self { file, path });
            }
        }
    }
}

impl Drop for CommandLock {
    fn drop(&mut self) {
        // A file that stays is used again.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Closes the lock that this process has got as its standard input.
pub(crate) fn release_inherited_lock() -> Result<(), Failure> {
    let null = File::open("/dev/null").step("cannot open /dev/null")?;
    nix::unistd::dup2_stdin(null).step("cannot close the standard input")
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn the_lock_has_one_owner_and_leaves_no_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("lock");
        let is_taken = AtomicBool::new(false);

        // This one is left by a command that was killed.
        std::fs::write(&path, "").unwrap();

        let take_turns = || {
            for _ in 0..100 {
                let _lock = CommandLock::take(&path, || {}).unwrap();
                assert!(!is_taken.swap(true, Ordering::SeqCst));
                std::thread::yield_now();
                is_taken.store(false, Ordering::SeqCst);
            }
        };

        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(take_turns);
            }
        });

        assert!(!path.exists());
    }
}
