//! Lets a node back up a group of volumes or restore one, and answers its requests to their repositories.
//!
//! The server answers these requests itself, so that nodes need no credentials for the destination. Volumes that share a pod form
//! one group, because backups of different instants may not fit together.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use api_objects::ids::{SnapshotId, VolumeName};
use api_objects::volume_backups::{CompletedBackup, VolumeBackupStatus};
use command::failure::{Failure, FailureCode, FailureContext as _};
use controller_runtime::EventType;
use futures::future::BoxFuture;
use jiff::Timestamp;
use kontiki_backup::folder::{self, Backup};
use kontiki_backup::passwords::{self, DataPasswords};
use kontiki_backup::schedule::{is_copy, refuse_in_copy};
use restore_plan::BackupKind;
use volume_data::cache::CachedStorage;
use volume_data::server::{self, RepositoryAccess};
use volume_data::storage::RepositoryStorage;
use volume_data::volume_commands::{
    BackupSource, CommandProgress, RepositoryKey, ResticSnapshot, TargetDataset, VolumeCommand,
    VolumeCommandOutcome,
};

use super::locking::{self, LockPurpose};
use super::password::RepositoryPassword;
use super::progress::deletion;
use super::repository::{self, VolumeBackupDestination, VolumeRepository};
use super::share::NamespaceShare;
use super::tags::tags;
use super::{cache, coverage, original, plan, status};
use crate::context::VolumeOpsContext;
use crate::inventory::{self, BuiltInVolume, DecryptingView, VolumeNode};
use crate::nodes;

/// Receives the progress of a backup or a restore.
pub type OnProgress<'a> = &'a (dyn Fn(CommandProgress) + Send + Sync);

/// One backup of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotLocation {
    /// The directory or URL.
    pub destination: PathBuf,
    /// The name of the PersistentVolume that was backed up.
    pub volume: VolumeName,
    /// Selects one backup in the repository of that volume.
    pub snapshot: SnapshotId,
}

/// Backs up volumes of one node at one instant, together with those that share pods with them. The snapshots of the result are
/// those of `group`.
///
/// The caller may have formed the group while a pod was being replaced. If a pod joins further volumes to it during the backup,
/// the backup is repeated with them.
pub fn back_up<'a>(
    context: &'a VolumeOpsContext,
    group: &'a [BuiltInVolume],
    destination: &'a Path,
    kind: BackupKind,
    progress: OnProgress<'a>,
) -> BoxFuture<'a, Result<VolumeCommandOutcome, Failure>> {
    Box::pin(async move {
        refuse_in_copy(&context.store.view())?;
        let mut whole = with_partners(&context.current().await?, group);

        // The group grows in each round, and a node has a limited number of volumes.
        loop {
            let mut outcome = back_up_exactly(context, &whole, destination, kind, progress).await?;
            let grown = with_partners(&context.current().await?, &whole);

            if grown.len() == whole.len() {
                outcome.snapshots.truncate(group.len());
                return Ok(outcome);
            }

            whole = grown;
        }
    })
}

/// The group, followed by the other included volumes of its pods.
fn with_partners(state: &DecryptingView, group: &[BuiltInVolume]) -> Vec<BuiltInVolume> {
    let mut whole = group.to_vec();
    let mut setting = coverage::setting(state);
    let Some(first) = group.first() else { return whole };

    // `backup create --volumes` includes the volumes that the setting leaves out.
    if coverage::interval_for(state, first, &setting).is_none() {
        "1h".clone_into(&mut setting);
    }

    let includes = |other: &BuiltInVolume| coverage::interval_for(state, other, &setting).is_some();

    for partner in group
        .iter()
        .flat_map(|volume| inventory::group(state, volume, &includes))
    {
        if whole.iter().all(|known| known.name != partner.name) {
            whole.push(partner);
        }
    }

    whole
}

/// Records a success in the volumes. A manual backup is recorded only if it does not hide those of the schedule.
fn back_up_exactly<'a>(
    context: &'a VolumeOpsContext,
    group: &'a [BuiltInVolume],
    destination: &'a Path,
    kind: BackupKind,
    progress: OnProgress<'a>,
) -> BoxFuture<'a, Result<VolumeCommandOutcome, Failure>> {
    Box::pin(async move {
        let Some(first) = group.first() else {
            return Ok(VolumeCommandOutcome::default());
        };

        let _locked = context
            .locks
            .take(group.iter().map(|volume| volume.name.clone()).collect())
            .await;

        if let BackupKind::Manual(Some(of_objects)) = kind {
            let names: Vec<_> = group.iter().map(|volume| volume.name.clone()).collect();
            let request = move |backup: &mut Backup| backup.requested_volumes.extend(names);
            amend_description(destination, of_objects, request).await;
        }

        let node = node_of(&context.current().await?, first, group)?;
        context.check_destination(destination).await?;
        original::check_destination(context.state(), destination).await?;
        let folder = VolumeBackupDestination::new(destination);

        let password = establish_password(context, &folder, group).await?;

        let repositories: Vec<VolumeRepository> = group
            .iter()
            .map(|volume| folder.current_repository(&volume.name, &password))
            .collect::<Result<_, _>>()?;

        let keys: Vec<RepositoryKey> = repositories
            .iter()
            .map(|repository| repository.key(&password))
            .collect::<Result<_, _>>()?;

        let capacity = group
            .iter()
            .map(BuiltInVolume::bytes)
            .fold(0, u64::saturating_add);
        let share = NamespaceShare::measure(destination, &first.namespace, &repositories, capacity).await?;

        let source = |(volume, key): (&BuiltInVolume, RepositoryKey)| BackupSource {
            place: volume.place.clone(),
            key,
            tags: [
                tags(volume, &node, kind),
                group
                    .iter()
                    .filter(|other| other.name != volume.name)
                    .map(|other| format!("with={}", other.name))
                    .collect(),
            ]
            .concat(),
        };

        let command = VolumeCommand::Backup(group.iter().zip(keys).map(source).collect());

        let mut outcome = tokio::select! {
            outcome = append(context, (&node, command), (&repositories, share), &password, progress) => outcome?,
            failure = deletion(context, group) => return Err(failure),
        };

        if outcome.snapshots.len() != group.len() {
            return Err(Failure::new(
                FailureCode::Other,
                format!("node {node} has not backed up all volumes"),
            ));
        }

        for warning in &outcome.warnings {
            context.event(
                first,
                EventType::Warning,
                "BackupWarning",
                status::shortened(warning),
            );
        }

        let is_on_same_host = plan::is_on_host(&context.own(), &node) && folder.is_on_this_host().await;

        if repository::destination(&context.state()).is_none_or(|scheduled| scheduled == destination) {
            record(context, group, (destination, is_on_same_host), &outcome).await;
        }

        if let BackupKind::Manual(Some(of_objects)) = kind {
            let names = group.iter().map(|volume| volume.name.clone());
            let ids = outcome.snapshots.iter().map(|snapshot| snapshot.id.clone());
            let saved: Vec<_> = names.zip(ids).collect();
            amend_description(destination, of_objects, move |backup| {
                backup.volumes.extend(saved)
            })
            .await;
        }

        if is_on_same_host && kind != BackupKind::Scheduled {
            outcome.warnings.push(format!(
                "the backup of {} is on the host of its volume, and is no protection against the loss of {node}; copy it elsewhere",
                first.label()
            ));
        }

        Ok(outcome)
    })
}

/// The backups of a volume as this server sees them, the oldest first.
pub fn snapshots<'a>(
    context: &'a VolumeOpsContext,
    destination: &'a Path,
    volume: &'a VolumeName,
) -> BoxFuture<'a, Result<Vec<ResticSnapshot>, Failure>> {
    Box::pin(async move {
        let folder = VolumeBackupDestination::new(destination);
        let first = folder.repository(volume, None)?;
        context.check_destination(destination).await?;

        // An empty list would end the restore without data while the first server is down.
        if context.original_password().is_none() && is_copy(&context.store.view()) {
            return Err(
                Failure::new(FailureCode::Conflict, "cannot open the backups of the original")
                    .why("only the first server of a copy has their password, until the volumes are restored")
                    .fix("start that server if it is down; for data of another time, create another copy"),
            );
        }

        if let Some(password) = password_for_reading(context).await? {
            return folder.snapshots(volume, &password).await;
        }

        // A cluster has no password before its first backup.
        let mut repositories = vec![first];

        for later in passwords::later(context.keyring()) {
            repositories.push(folder.repository(volume, Some(&later.key_id))?);
        }

        for repository in repositories {
            if !repository.backup_files().await?.is_empty() {
                return Err(RepositoryPassword::missing());
            }
        }

        Ok(Vec::new())
    })
}

/// Fills a new dataset on a node from a backup. A failure with [`FailureCode::Unavailable`] may pass.
pub fn restore<'a>(
    context: &'a VolumeOpsContext,
    source: &'a SnapshotLocation,
    node: &'a str,
    target: TargetDataset,
    progress: OnProgress<'a>,
) -> BoxFuture<'a, Result<VolumeCommandOutcome, Failure>> {
    Box::pin(async move {
        let folder = VolumeBackupDestination::new(&source.destination);
        let password = password_for_reading(context).await?;
        let password = password.ok_or_else(RepositoryPassword::missing)?;

        let repository = folder
            .repository_with(&source.volume, &source.snapshot, &password)
            .await?;
        let key = repository.key(&password)?;

        let command = VolumeCommand::Restore {
            target,
            key,
            snapshot: source.snapshot.clone(),
        };

        serve(
            context,
            (node, command),
            (&[repository.storage()], RepositoryAccess::Read),
            progress,
        )
        .await
    })
}

async fn password_for_reading(context: &VolumeOpsContext) -> Result<Option<RepositoryPassword>, Failure> {
    match context.original_password() {
        Some(text) => Ok(Some(RepositoryPassword::new(DataPasswords::parse(&text)))),
        None => RepositoryPassword::read(&context.client, Some(context.keyring())).await,
    }
}

/// The name of the node that can back up these volumes now.
fn node_of(
    state: &DecryptingView,
    first: &BuiltInVolume,
    group: &[BuiltInVolume],
) -> Result<String, Failure> {
    for volume in group {
        let is_same = |now: BuiltInVolume| {
            !now.is_locked() && now.place == volume.place && now.hostname == first.hostname
        };

        if !BuiltInVolume::read(state, &volume.name).is_some_and(is_same) {
            return Err(Failure::new(
                FailureCode::Conflict,
                format!("{} is being moved, restored or deleted", volume.label()),
            )
            .fix("repeat the command when `kontiki volume list` shows no operation"));
        }
    }

    match VolumeNode::of_host(state, &first.hostname) {
        Some(VolumeNode {
            name,
            is_ready: true,
            space: Some(_),
        }) => Ok(name),
        Some(VolumeNode {
            name,
            is_ready: true,
            space: None,
        }) => Err(Failure::new(
            FailureCode::Skew,
            format!("the agent of node {name} cannot back up volumes"),
        )
        .fix("upgrade it to the version of the servers")),
        _ => Err(Failure::new(
            FailureCode::Unavailable,
            format!("node {} is not ready", first.hostname),
        )
        .fix("see `kontiki status`")),
    }
}

/// Creates the password, unless the repositories have backups that need an earlier one.
async fn establish_password(
    context: &VolumeOpsContext,
    folder: &VolumeBackupDestination,
    group: &[BuiltInVolume],
) -> Result<RepositoryPassword, Failure> {
    let keyring = Some(context.keyring());

    if let Some(password) = RepositoryPassword::read(&context.client, keyring).await? {
        return Ok(password);
    }

    for volume in group {
        if !folder
            .repository(&volume.name, None)?
            .backup_files()
            .await?
            .is_empty()
        {
            return Err(RepositoryPassword::missing());
        }
    }

    RepositoryPassword::establish(&context.client, keyring).await
}

async fn append(
    context: &VolumeOpsContext,
    command: (&str, VolumeCommand),
    (repositories, share): (&[VolumeRepository], Option<Arc<NamespaceShare>>),
    password: &RepositoryPassword,
    progress: OnProgress<'_>,
) -> Result<VolumeCommandOutcome, Failure> {
    let caches: Vec<_> = repositories
        .iter()
        .map(|repository| cache::of(context, repository))
        .collect();

    let mut warnings = Vec::new();
    let mut locks = Vec::new();

    for (repository, cache) in repositories.iter().zip(&caches) {
        locks.push(locking::take(context, repository, password, LockPurpose::Backup).await?);
        warnings.extend(repository.prepare(password, cache.clone()).await?);
    }

    let storage = |(repository, cache): (&VolumeRepository, &Option<Arc<CachedStorage>>)| match cache {
        Some(cache) => cache.clone(),
        None => repository.storage(),
    };

    let mut storages: Vec<Arc<dyn RepositoryStorage>> =
        repositories.iter().zip(&caches).map(storage).collect();

    if let Some(share) = share {
        storages = storages.into_iter().map(|files| share.limit(files)).collect();
    }

    let mut outcome = serve(context, command, (&storages, RepositoryAccess::Append), progress).await?;
    outcome.warnings.append(&mut warnings);

    for lock in locks {
        lock.release().await;
    }

    drop(tasks::spawn_blocking(move || caches.iter().flatten().for_each(|cache| cache.trim())).await);
    Ok(outcome)
}

async fn serve(
    context: &VolumeOpsContext,
    (node, command): (&str, VolumeCommand),
    (storages, rights): (&[Arc<dyn RepositoryStorage>], RepositoryAccess),
    progress: OnProgress<'_>,
) -> Result<VolumeCommandOutcome, Failure> {
    let stream = nodes::open_stream(context, node, command).await?;

    server::serve(stream, storages, rights, progress)
        .await
        .map_err(|error| {
            let node = node.to_owned();

            match error {
                server::SessionError::Stream(_)
                | server::SessionError::Closed
                | server::SessionError::Silent => nodes::NodeCommandError::Unreachable {
                    node,
                    why: error.to_string(),
                }
                .into(),
                server::SessionError::Failed(reason) => {
                    nodes::NodeCommandError::Failed { node, reason }.into()
                }
                other => Failure::new(FailureCode::Other, other.to_string()),
            }
        })
}

/// Lets a verification of the manual backup of that time miss its volumes, also in a copy of the destination.
async fn amend_description(
    destination: &Path,
    of_objects: Timestamp,
    change: impl FnOnce(&mut Backup) + Send + 'static,
) {
    let dir = destination.to_owned();
    let is_it = move |backup: &Backup| !backup.scheduled && backup.time == of_objects;
    let amending = move || folder::amend(&dir, is_it, change);

    if let Err(failure) = tasks::spawn_blocking(amending)
        .await
        .step("it was interrupted")
        .flatten()
    {
        tracing::warn!(
            failure = failure.summary(),
            "cannot add volumes to the description of a backup"
        );
    }
}

async fn record(
    context: &VolumeOpsContext,
    group: &[BuiltInVolume],
    (destination, is_on_same_host): (&Path, bool),
    outcome: &VolumeCommandOutcome,
) {
    let own = context.own();

    // The files are saved, but may lack the dump that a restore needs. Nodes of all versions begin the warning like this.
    let is_of_hook = |warning: &&String| {
        ["the pre hook of", "the post hook of"]
            .iter()
            .any(|start| warning.starts_with(start))
    };

    let of_hook = outcome.warnings.iter().find(is_of_hook);
    let of_hook = of_hook.map(|warning| status::shortened(&format!("the files are saved, but {warning}")));

    for (volume, snapshot) in group.iter().zip(&outcome.snapshots) {
        let last = CompletedBackup {
            time: snapshot.time,
            destination: destination.display().to_string(),
            server: own.name.clone(),
            server_id: own.id.clone(),
            is_on_same_host,
            pause_ms: outcome.pause_ms,
            bytes: snapshot.bytes,
            has_failed_hook: of_hook.is_some(),
        };

        tracing::info!(
            volume = %volume.name,
            bytes = last.bytes,
            pause_ms = last.pause_ms,
            "backed up a volume"
        );

        let mistake = || {
            volume
                .bound_claim(&context.state())
                .and_then(|claim| coverage::mistake(&claim))
        };

        let failure = of_hook.clone().or_else(mistake);

        status::write(context, volume, &|_| VolumeBackupStatus {
            last: Some(last.clone()),
            failure: failure.clone(),
            running: None,
        })
        .await;
    }
}
