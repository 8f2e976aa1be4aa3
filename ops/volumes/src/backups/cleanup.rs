//! Removes expired backups from the repositories in the destination of the schedule, and the repositories of deleted volumes.
//!
//! The backups of objects in a directory show which servers see it. One of them cleans up each repository.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use command::failure::{Failure, FailureContext as _};
use jiff::Timestamp;
use kontiki_backup::folder::{self, Backup};
use kontiki_backup::schedule::{BackupSchedule, CONFIG_MAP};
use kontiki_backup::tree::BackupFile;
use raft_store::{Interest, Key};
use restore_plan::BackupKind;
use tokio::time::Instant;
use volume_data::jobs::{PRUNE_GRACE, RepositoryTask};
use volume_data::volume_commands::ResticSnapshot;

use super::locking::{self, HeldLock, LockPurpose};
use super::password::RepositoryPassword;
use super::repository::{DELETED, SNAPSHOTS, VolumeBackupDestination, VolumeRepository};
use super::retention::{self, RepositoryUse, RetentionCandidate};
use super::tags::described;
use super::{coverage, plan};
use crate::context::{MemberServer, VolumeOpsContext};
use crate::inventory::{BuiltInVolume, DecryptingView, VOLUMES};

const NOTE: &[u8] = b"The volume is deleted. Kontiki removes its scheduled backups after the kept time.\n";

/// When this process last marked the unused data of the repository with a name; `None` once that data is deleted too.
type PruneMarks = BTreeMap<String, Option<Instant>>;

/// One pass over a destination.
struct RepositorySweep<'a> {
    context: &'a VolumeOpsContext,
    schedule: &'a BackupSchedule,
    horizon: Timestamp,
    password: RepositoryPassword,
    /// The servers that write to the same files.
    servers: Vec<MemberServer>,
}

/// Cleans up regularly, for as long as it is polled.
pub(super) async fn run(context: &VolumeOpsContext) {
    loop {
        let view = context.store.view();
        let schedule = BackupSchedule::of(&view).unwrap_or_default();
        let seen = view.revision();
        drop(view);

        let changed = async {
            let interest = Interest::Object(Key::new("configmaps", "kube-system", CONFIG_MAP));

            if let Ok(mut watcher) = context.store.watch(interest, seen) {
                // The schedule is read again after an error too.
                drop(watcher.next().await);
            }
        };

        tokio::select! {
            () = changed => tokio::time::sleep(Duration::from_secs(1)).await,
            () = follow(context, schedule) => {}
        }
    }
}

async fn follow(context: &VolumeOpsContext, schedule: Option<BackupSchedule>) {
    let Some(schedule) = schedule else {
        return std::future::pending().await;
    };

    let mut marked = PruneMarks::new();
    tokio::time::sleep(schedule.first_sweep_after()).await;

    loop {
        if let Err(failure) = sweep(context, &schedule, &mut marked).await {
            tracing::warn!(
                failure = failure.summary(),
                "cannot remove old backups of volumes"
            );
        }

        tokio::time::sleep(schedule.sweep_every()).await;
    }
}

async fn sweep(
    context: &VolumeOpsContext,
    schedule: &BackupSchedule,
    marked: &mut PruneMarks,
) -> Result<(), Failure> {
    let Some(password) = RepositoryPassword::in_state(&context.state()) else {
        return Ok(());
    };

    let repositories = VolumeBackupDestination::new(&schedule.directory)
        .repositories()
        .await?;

    let names: BTreeSet<String> = repositories.iter().map(VolumeRepository::name).collect();
    marked.retain(|name, _| names.contains(name));

    if repositories.is_empty() {
        return Ok(());
    }

    let directory = schedule.directory.clone();
    let cluster = folder::cluster_of(&context.store.view());
    let listed = tasks::spawn_blocking(move || folder::list(&directory)).await;
    let mut objects: Vec<Backup> = listed.step("cannot list the backups")??;
    objects.retain(|backup| backup.scheduled && backup.cluster == cluster);
    let own = context.own();
    let mut servers = context.servers();
    servers.retain(|server| objects.iter().any(|backup| backup.server == server.id));

    let times: Vec<_> = objects
        .iter()
        .filter(|backup| backup.server == own.id)
        .map(|backup| backup.time)
        .collect();

    let Some(horizon) = schedule.horizon(&times, Timestamp::now()) else {
        return Ok(());
    };

    let sweep = RepositorySweep {
        context,
        schedule,
        horizon,
        password,
        servers,
    };

    for repository in &repositories {
        if let Err(failure) = sweep.clean(repository, marked).await {
            tracing::warn!(
                volume = %repository.volume,
                failure = failure.summary(),
                "cannot remove old backups of a volume"
            );
        }
    }

    Ok(())
}

impl RepositorySweep<'_> {
    async fn clean(&self, repository: &VolumeRepository, marked: &mut PruneMarks) -> Result<(), Failure> {
        let name = &repository.volume;

        if !repository.is_covered_by(&self.password) || self.usage(&self.context.state(), name).is_none() {
            return Ok(());
        }

        let _locked = self.context.locks.take(vec![name.clone()]).await;

        let Some(usage) = self.usage(&self.context.current().await?, name) else {
            return Ok(());
        };

        let usage = self.after_deletion(repository, usage).await?;
        let usage = self.after_replacement(repository, usage).await?;
        let is_ending = matches!(usage, RepositoryUse::Orphaned | RepositoryUse::Superseded);
        let files = repository.backup_files().await?;

        if !is_ending && files.iter().all(|file| file.modified >= self.horizon) {
            return Ok(());
        }

        let snapshots = repository
            .execute(&self.password, RepositoryTask::Snapshots)
            .await?
            .snapshots;

        let forget = retention::expired(
            candidates(&snapshots, &files),
            usage,
            self.schedule.keep,
            self.horizon,
        );

        if is_ending && forget.len() == files.len() && forget.len() == snapshots.len() {
            return self.remove(repository, usage).await;
        }

        let folder = repository.name();
        let is_ripe = |at: Instant| at.elapsed() > PRUNE_GRACE;
        let is_finishing = forget.is_empty() && marked.contains_key(&folder);

        if is_finishing && !marked[&folder].is_some_and(is_ripe) {
            return Ok(());
        }

        let removed = forget.len();
        let lock = self.lock(repository).await?;

        repository
            .execute(
                &self.password,
                RepositoryTask::Prune {
                    forget,
                    grace: PRUNE_GRACE,
                },
            )
            .await?;

        lock.release().await;
        marked.insert(folder, (!is_finishing).then(Instant::now));
        tracing::info!(volume = %name, removed, "cleaned up the backups of a volume");
        Ok(())
    }

    /// The last backup of a deleted volume has the data for all times up to the deletion, however old it is. So the repository
    /// notes when the volume was found missing, and is only a former one until that time has expired.
    async fn after_deletion(
        &self,
        repository: &VolumeRepository,
        usage: RepositoryUse,
    ) -> Result<RepositoryUse, Failure> {
        let note = repository.with_tree(|tree| tree.list(DELETED)).await?.pop();

        match (usage, note) {
            (RepositoryUse::Orphaned, Some(note)) if note.modified < self.horizon => return Ok(usage),
            (RepositoryUse::Orphaned, Some(_)) => {}
            (RepositoryUse::Orphaned, None) => {
                if repository.exists().await? {
                    // This fails for the repository of another cluster.
                    repository
                        .execute(&self.password, RepositoryTask::Snapshots)
                        .await?;

                    repository
                        .with_tree(|tree| tree.put(&format!("{DELETED}/note"), NOTE))
                        .await?;
                }
            }
            (_, Some(note)) => {
                return repository
                    .with_tree(move |tree| tree.remove(&note.path))
                    .await
                    .map(|()| usage);
            }
            (_, None) => return Ok(usage),
        }

        Ok(RepositoryUse::Former)
    }

    /// The repository of an earlier password gets no backups. Its last one stays until a later repository has a scheduled backup
    /// from before the horizon.
    async fn after_replacement(
        &self,
        repository: &VolumeRepository,
        usage: RepositoryUse,
    ) -> Result<RepositoryUse, Failure> {
        let destination = VolumeBackupDestination::new(&self.schedule.directory);
        let all = destination.repositories_of(&repository.volume, &self.password)?;
        let is_other = |one: &VolumeRepository| one.path() != repository.path();
        let later: Vec<_> = all.into_iter().skip_while(is_other).skip(1).collect();

        if later.is_empty() || usage == RepositoryUse::Orphaned {
            return Ok(usage);
        }

        for other in &later {
            let files = other.backup_files().await?;

            if files.iter().all(|file| file.modified >= self.horizon) {
                continue;
            }

            let scheduled = candidates(&other.snapshots(&self.password).await?, &files);

            if scheduled.iter().any(|backup| backup.time < self.horizon) && repository.exists().await? {
                return Ok(RepositoryUse::Superseded);
            }
        }

        Ok(RepositoryUse::Former)
    }

    async fn remove(&self, repository: &VolumeRepository, usage: RepositoryUse) -> Result<(), Failure> {
        let lock = self.lock(repository).await?;

        // A deleted volume may have come back while the snapshots were read.
        let has_volume = self
            .context
            .current()
            .await?
            .find(VOLUMES, "", &repository.volume)
            .is_some();

        if usage == RepositoryUse::Superseded {
            repository.remove().await?;
            tracing::info!(volume = %repository.volume, "removed the backups of a replaced key");
        } else if !has_volume {
            repository.remove().await?;
            tracing::info!(volume = %repository.volume, "removed the backups of a deleted volume");
        }

        lock.release().await;
        Ok(())
    }

    async fn lock(&self, repository: &VolumeRepository) -> Result<HeldLock, Failure> {
        locking::take(self.context, repository, &self.password, LockPurpose::Removal).await
    }

    /// What a repository is needed for, if this server cleans it up.
    fn usage(&self, state: &DecryptingView, name: &str) -> Option<RepositoryUse> {
        let volume = state
            .find(VOLUMES, "", name)
            .map(|entry| BuiltInVolume::of(state, entry));

        let last = volume.iter().flatten().find_map(|volume| volume.status().last);
        let writer = last.as_ref().map(|last| &*last.server);

        if plan::in_charge(&self.servers, name, writer, None)?.id != self.context.own().id {
            return None;
        }

        let Some(volume) = volume else {
            return Some(RepositoryUse::Orphaned);
        };

        let is_here = self.servers.iter().any(|server| Some(&*server.name) == writer);
        let is_replaced = !is_here && last.is_some_and(|last| last.time >= self.horizon);
        let interval = coverage::interval_for(state, &volume?, &coverage::setting(state));

        Some(
            interval
                .filter(|_| !is_replaced)
                .map_or(RepositoryUse::Former, RepositoryUse::Current),
        )
    }
}

/// The scheduled backups of a repository.
fn candidates(snapshots: &[ResticSnapshot], files: &[BackupFile]) -> Vec<RetentionCandidate> {
    let written: BTreeMap<&str, Timestamp> = files.iter().map(|file| (&*file.path, file.modified)).collect();

    let candidate = |snapshot: &ResticSnapshot| {
        let path = format!("{SNAPSHOTS}/{}", snapshot.id);
        let written = written.get(&*path).unwrap_or(&Timestamp::MAX);

        RetentionCandidate {
            id: snapshot.id.clone(),
            time: snapshot.time.max(*written),
        }
    };

    snapshots
        .iter()
        .filter(|snapshot| described(snapshot).kind == BackupKind::Scheduled)
        .map(candidate)
        .collect()
}
