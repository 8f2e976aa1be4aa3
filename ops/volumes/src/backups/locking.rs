//! Keeps a backup and a removal of data apart, also if another server or the program restic does one of them.
//!
//! Each writes its lock into the repository, and then reads the others. Of two that begin at once, at least one therefore sees
//! the other. A holder replaces its lock regularly, so a lock is stale if this server has seen it for long. The date plays no part.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use command::failure::{Failure, FailureCode, FailureContext as _};
use jiff::Timestamp;
use kontiki_backup::folder::failed;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use volume_data::locks::RepositoryLock;
use volume_data::storage::RepositoryStorage;
use volume_data::volume_commands::RepositoryKey;

use super::password::RepositoryPassword;
use super::repository::VolumeRepository;
use crate::context::VolumeOpsContext;
use crate::locks::SeenLocks;

/// The user in the locks of servers.
const USER: &str = "kontiki";
const REFRESH_EVERY: Duration = Duration::from_secs(30);
/// How long the lock of a server that has crashed keeps others waiting.
const STALE_AFTER: Duration = Duration::from_mins(2);
/// The same for restic, which replaces its lock every five minutes.
const RESTIC_STALE_AFTER: Duration = Duration::from_mins(30);
/// A backup waits this long for a removal, which includes the time in which the lock of a server becomes stale.
const WAIT_MAX: Duration = Duration::from_mins(3);
const RETRY_EVERY: Duration = Duration::from_secs(2);

/// What is done in a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockPurpose {
    /// Several can run at once.
    Backup,
    /// It runs alone, and does not wait: the next cleanup tries again.
    Removal,
}

/// A lock that is refreshed until this value is released or dropped.
pub(super) struct HeldLock {
    stop: oneshot::Sender<()>,
    holding: tokio::task::JoinHandle<()>,
}

/// The locks of one repository for one server.
#[derive(Clone)]
struct LockFiles {
    repository: PathBuf,
    storage: Arc<dyn RepositoryStorage>,
    key: RepositoryKey,
    own: RepositoryLock,
    seen: SeenLocks,
}

enum LockAttempt {
    /// With the path of the new file, if one was written.
    Taken(Option<String>),
    HeldBy(RepositoryLock),
}

/// Locks a repository for this server. The caller has the volume among the tasks of the server.
pub(super) async fn take(
    context: &VolumeOpsContext,
    repository: &VolumeRepository,
    password: &RepositoryPassword,
    purpose: LockPurpose,
) -> Result<HeldLock, Failure> {
    let key = repository.key(password)?;
    context
        .seen_locks
        .take(&context.own().id, (repository, key), purpose)
        .await
}

impl SeenLocks {
    async fn take(
        &self,
        server: &str,
        (repository, key): (&VolumeRepository, RepositoryKey),
        purpose: LockPurpose,
    ) -> Result<HeldLock, Failure> {
        let own = RepositoryLock {
            exclusive: purpose == LockPurpose::Removal,
            hostname: format!("server {server}"),
            username: USER.to_owned(),
            ..RepositoryLock::default()
        };

        let files = LockFiles {
            repository: repository.path().to_owned(),
            storage: repository.storage_without_reserve(),
            key,
            own,
            seen: self.clone(),
        };

        let began = Instant::now();

        loop {
            let now = Instant::now();

            let other = match files.blocking(move |files| files.attempt(now)).await? {
                LockAttempt::Taken(path) => return Ok(HeldLock::keep(files, path)),
                LockAttempt::HeldBy(other) => other,
            };

            if purpose == LockPurpose::Removal || began.elapsed() >= WAIT_MAX {
                let what = format!("{} is locked", repository.path().display());

                return Err(Failure::new(FailureCode::Conflict, what)
                    .why(format!("{:?} on {:?} works in it", other.username, other.hostname))
                    .fix("repeat the command when that has ended; after a crash of restic, run `restic unlock`"));
            }

            sleep(RETRY_EVERY).await;
        }
    }
}

impl HeldLock {
    /// Returns when the file is removed.
    pub(super) async fn release(self) {
        drop(self.stop);
        drop(self.holding.await);
    }

    fn keep(files: LockFiles, path: Option<String>) -> Self {
        let (stop, mut stopped) = oneshot::channel();

        let holding = tasks::spawn(async move {
            let Some(mut path) = path else { return };

            while timeout(REFRESH_EVERY, &mut stopped).await.is_err() {
                match files.blocking(LockFiles::write).await {
                    Ok(newer) => {
                        // A destination that refuses deletions must not fill up with locks.
                        if !files.remove(std::mem::replace(&mut path, newer)).await {
                            return;
                        }
                    }
                    Err(failure) => tracing::warn!(failure = failure.summary(), "cannot refresh a lock"),
                }
            }

            files.remove(path).await;
        });

        Self { stop, holding }
    }
}

impl LockFiles {
    fn attempt(&self, now: Instant) -> io::Result<LockAttempt> {
        let mut is_append_only = false;

        for (path, lock) in self.others(None)? {
            if self.is_own(&lock) {
                // A crash has left it. No data can be removed either where this fails, so a backup needs no further lock.
                match self.storage.remove(&path) {
                    Err(_) if !self.own.exclusive => is_append_only = true,
                    removed => removed?,
                }
            }
        }

        let path = match (!is_append_only).then(|| self.write()).transpose() {
            // Only a removal can make room, and no backup can write meanwhile.
            Err(error) if self.own.exclusive && error.kind() == io::ErrorKind::StorageFull => None,
            written => written?,
        };

        let rival = self.rival(path.as_deref(), now);

        if let Some(path) = path.as_ref().filter(|_| !matches!(rival, Ok(None))) {
            self.storage.remove(path)?;
        }

        Ok(rival?.map_or(LockAttempt::Taken(path), LockAttempt::HeldBy))
    }

    /// A lock that excludes the own one and is not stale.
    fn rival(&self, own_path: Option<&str>, now: Instant) -> io::Result<Option<RepositoryLock>> {
        let mut others = self.others(own_path)?;
        others.retain(|(_, lock)| !self.is_own(lock));
        let first_seen = self
            .seen
            .note(&self.repository, others.iter().map(|(path, _)| path), now);
        let mut rival = None;

        for (path, lock) in others {
            let stale_after = if lock.username == USER {
                STALE_AFTER
            } else {
                RESTIC_STALE_AFTER
            };

            if now.duration_since(first_seen[&path]) >= stale_after {
                // It would keep restic out. If it stays, it is ignored the next time too.
                drop(self.storage.remove(&path));
            } else if lock.exclusive || self.own.exclusive {
                rival = Some(lock);
            }
        }

        Ok(rival)
    }

    /// A lock that vanishes between the list and the read may have been refreshed, so the list is read again then.
    fn others(&self, own_path: Option<&str>) -> io::Result<Vec<(String, RepositoryLock)>> {
        const LISTS_MAX: usize = 5;

        for _ in 0..LISTS_MAX {
            let mut paths = RepositoryLock::paths(&*self.storage)?;
            paths.retain(|path| Some(path.as_str()) != own_path);
            let mut locks = Vec::new();

            for path in &paths {
                let lock = RepositoryLock::read(&*self.storage, &self.key, path)?;
                locks.extend(lock.map(|lock| (path.clone(), lock)));
            }

            if locks.len() == paths.len() {
                return Ok(locks);
            }
        }

        Err(io::Error::other("the list of its locks keeps changing"))
    }

    fn is_own(&self, lock: &RepositoryLock) -> bool {
        lock.username == self.own.username && lock.hostname == self.own.hostname
    }

    fn write(&self) -> io::Result<String> {
        let lock = RepositoryLock {
            time: Timestamp::now(),
            ..self.own.clone()
        };

        lock.write(&*self.storage, &self.key)
    }

    /// Returns whether the file is gone.
    async fn remove(&self, path: String) -> bool {
        let removed = self.blocking(move |files| files.storage.remove(&path)).await;

        if let Err(failure) = &removed {
            tracing::debug!(failure = failure.summary(), "cannot remove a lock");
        }

        removed.is_ok()
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let own = self.clone();
        let done = tasks::spawn_blocking(move || work(&own)).await;

        done.step("cannot lock the repository")?
            .map_err(|error| failed(&self.repository, &error))
    }
}

#[cfg(test)]
mod tests {
    use api_objects::ids::VolumeName;

    use super::*;
    use crate::backups::repository::VolumeBackupDestination;

    struct Fixture {
        repository: VolumeRepository,
        key: RepositoryKey,
        seen: SeenLocks,
        _dir: tempfile::TempDir,
    }

    impl Fixture {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let destination = VolumeBackupDestination::new(dir.path());

            Self {
                repository: destination.repository(&VolumeName::new("pvc-a"), None).unwrap(),
                key: RepositoryKey::derive("password", "pvc-a"),
                seen: SeenLocks::default(),
                _dir: dir,
            }
        }

        async fn take(&self, server: &str, purpose: LockPurpose) -> Result<HeldLock, Failure> {
            self.seen
                .take(server, (&self.repository, self.key.clone()), purpose)
                .await
        }

        /// Writes an exclusive lock that nothing refreshes.
        fn leave(&self, username: &str, hostname: &str) {
            let lock = RepositoryLock {
                exclusive: true,
                hostname: hostname.to_owned(),
                username: username.to_owned(),
                ..RepositoryLock::default()
            };

            lock.write(&*self.repository.storage(), &self.key).unwrap();
        }

        fn count(&self) -> usize {
            RepositoryLock::paths(&*self.repository.storage()).unwrap().len()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_removal_and_the_backup_of_another_server_exclude_each_other_however_long_they_take() {
        let fixture = Fixture::new();
        let first = fixture.take("1", LockPurpose::Backup).await.unwrap();
        fixture
            .take("2", LockPurpose::Backup)
            .await
            .unwrap()
            .release()
            .await;

        assert!(fixture.take("2", LockPurpose::Removal).await.is_err());
        sleep(2 * STALE_AFTER).await;
        assert!(fixture.take("2", LockPurpose::Removal).await.is_err());
        first.release().await;

        let removal = fixture.take("2", LockPurpose::Removal).await.unwrap();
        assert!(fixture.take("1", LockPurpose::Backup).await.is_err());
        removal.release().await;

        assert_eq!(fixture.count(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lock_that_a_crash_has_left_ends() {
        let fixture = Fixture::new();

        fixture.leave(USER, "server 1");
        fixture
            .take("1", LockPurpose::Removal)
            .await
            .unwrap()
            .release()
            .await;

        fixture.leave(USER, "server 2");
        fixture
            .take("1", LockPurpose::Backup)
            .await
            .unwrap()
            .release()
            .await;

        fixture.leave("root", "laptop");
        let refusal = fixture.take("1", LockPurpose::Backup).await.err().unwrap();
        assert!(refusal.summary().contains("laptop"), "{}", refusal.summary());

        sleep(RESTIC_STALE_AFTER).await;
        fixture
            .take("1", LockPurpose::Backup)
            .await
            .unwrap()
            .release()
            .await;
        assert_eq!(fixture.count(), 0);
    }
}
