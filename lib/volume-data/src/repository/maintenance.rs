//! Prepares, lists, prunes and verifies a repository.
//!
//! The server holds the lock of the repository for a task. Restores and servers of 0.5.0 take none, so a prune writes
//! new packs and index files before it removes old ones, and deletes a pack only if an earlier
//! prune has marked it and no snapshot has come to use it since.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use api_objects::ids;
use jiff::{SignedDuration, Span};
use rustic_core::repofile::{Chunker, ConfigFile, SnapshotId};
use rustic_core::{
    CheckOptions, CheckResults, DataId, Id, KeyOptions, LimitOption, PruneOptions, ReadSubsetOption,
    Repository,
};

use super::backend::{RusticBackend, describe, one_line};
use super::packs::{DATA_PACK_BYTES, TREE_PACK_BYTES};
use super::repair::{damaged_content, repair_index};
use super::trees::TreeCheck;
use super::{BLOB_BYTES, COMPRESSION};
use crate::failure::{ErrorContext as _, Result, WorkerError};
use crate::jobs::{DataSubset, RepositoryTask};
use crate::link::WorkerPipes;
use crate::requests::{RepositoryFileKind, RepositoryFileName, StorageOperation, hash, id_of};
use crate::volume_commands::{RepositoryKey, VolumeCommandOutcome};

/// The format requires an irreducible polynomial of degree 53. It would only choose the borders of blobs in backups made by restic.
const POLYNOMIAL: u64 = 0x003D_A335_8B4D_C173;
/// A backup that ends during each of this many prunes in a row is left to the next task.
const PRUNES_MAX: usize = 4;
/// A check begins this often if rustic's loaders of trees end too late. Such an attempt has read no data yet.
const CHECKS_MAX: usize = 10;
/// A verification names this many of the snapshots that lack data.
const NAMED_SNAPSHOTS_MAX: usize = 5;

pub(crate) fn maintain(
    link: &Arc<WorkerPipes>,
    key: &RepositoryKey,
    task: &RepositoryTask,
) -> Result<VolumeCommandOutcome> {
    let backend = RusticBackend::new(link, 0, key)?;

    match task {
        RepositoryTask::Prepare { password, suspects } => prepare(&backend, key, password, suspects),
        RepositoryTask::Snapshots | RepositoryTask::Prune { .. } if is_unused(&backend)? => {
            Ok(VolumeCommandOutcome::default())
        }
        RepositoryTask::Snapshots => list(link, &backend),
        RepositoryTask::Prune { forget, grace } => {
            prune(&backend, forget, *grace).map(|()| VolumeCommandOutcome::default())
        }
        RepositoryTask::Verify(share) => verify(link, &backend, *share).and_then(|()| list(link, &backend)),
    }
}

/// Snapshots without a configuration are a damaged repository, and not a missing one.
fn is_unused(backend: &RusticBackend) -> Result<bool> {
    Ok(!backend.exists()? && backend.files(RepositoryFileKind::Snapshot)?.is_empty())
}

fn prepare(
    backend: &Arc<RusticBackend>,
    key: &RepositoryKey,
    password: &str,
    suspects: &[String],
) -> Result<VolumeCommandOutcome> {
    prepare_configuration(backend, key)?;
    prepare_key_file(backend, password)?;

    let suspects = suspects.iter().filter_map(|path| id_of(path)).collect();
    let warning = repair_index(backend, &suspects)?;

    Ok(VolumeCommandOutcome {
        warnings: warning.into_iter().collect(),
        ..VolumeCommandOutcome::default()
    })
}

/// A lost or damaged configuration is replaced only if a snapshot shows that the key is the right one.
fn prepare_configuration(backend: &Arc<RusticBackend>, key: &RepositoryKey) -> Result<()> {
    let name = RepositoryFileName {
        kind: RepositoryFileKind::Config,
        id: Id::default(),
    };

    match backend.fetch(name)? {
        Some(content) if backend.cipher.open(&content).is_some() => return Ok(()),
        Some(_) if opens_a_snapshot(backend)? => backend.remove_file(name)?,
        Some(_) => return backend.open().map(drop),
        None if is_unused(backend)? || opens_a_snapshot(backend)? => {}
        None => {
            return Err(WorkerError::Damaged("the repository has snapshots, but its file config is missing; put it back, or move the repository away".to_owned()));
        }
    }

    backend.create(configuration(key)).map(drop)
}

fn opens_a_snapshot(backend: &RusticBackend) -> Result<bool> {
    let kind = RepositoryFileKind::Snapshot;

    for id in backend.ids(kind)? {
        let content = backend.fetch(RepositoryFileName { kind, id })?;

        if content.is_some_and(|content| backend.cipher.open(&content).is_some()) {
            return Ok(true);
        }
    }

    Ok(false)
}

fn prepare_key_file(backend: &Arc<RusticBackend>, password: &str) -> Result<()> {
    let kind = RepositoryFileKind::Key;

    for id in backend.ids(kind)? {
        let name = RepositoryFileName { kind, id };

        if damaged_content(backend, name)?.is_some() {
            backend.remove_file(name)?;
        }
    }

    let repository = backend.open()?;

    if backend.files(RepositoryFileKind::Key)?.is_empty() {
        backend.explain(
            "write the key file",
            repository.add_key(password, &KeyOptions::default()),
        )?;
    }

    Ok(())
}

/// It depends only on the key, so two servers that create a repository at once write the same settings.
fn configuration(key: &RepositoryKey) -> ConfigFile {
    ConfigFile {
        chunker: Some(Chunker::FixedSize),
        chunk_size: Some(BLOB_BYTES),
        compression: Some(COMPRESSION),
        datapack_size: Some(DATA_PACK_BYTES),
        datapack_growfactor: Some(0),
        treepack_size: Some(TREE_PACK_BYTES),
        treepack_growfactor: Some(0),
        ..ConfigFile::new(2, hash(format!("id of {}", key.0).as_bytes()).into(), POLYNOMIAL)
    }
}

fn list(link: &WorkerPipes, backend: &Arc<RusticBackend>) -> Result<VolumeCommandOutcome> {
    let mut warnings = Vec::new();
    let snapshots: Vec<_> = backend.snapshots(&mut warnings)?.iter().map(describe).collect();

    link.request(
        "report the snapshots",
        0,
        StorageOperation::Report,
        &[serde_json::to_vec(&snapshots)
            .cannot("encode the snapshots")?
            .into()],
    )?;

    Ok(VolumeCommandOutcome {
        warnings,
        ..VolumeCommandOutcome::default()
    })
}

fn prune(backend: &Arc<RusticBackend>, forget: &[ids::SnapshotId], grace: Duration) -> Result<()> {
    let repository = backend.open()?;

    let forget: Vec<_> = forget
        .iter()
        .filter_map(|id| id.parse::<SnapshotId>().ok())
        .collect();

    backend.explain("remove the snapshots", repository.delete_snapshots(&forget))?;

    let keep_delete = SignedDuration::try_from(grace)
        .and_then(Span::try_from)
        .cannot("use the grace period")?;

    // Each backup of a database leaves partly used packs. Rewriting them early would cost more traffic than it saves space.
    let options = PruneOptions::default().keep_delete(keep_delete).fast_repack(true);

    let options = options
        .max_unused(LimitOption::Percentage(15))
        .max_repack(LimitOption::Percentage(25));

    let once = || {
        let pruned = repository
            .prune_plan(&options)
            .and_then(|plan| repository.prune(&options, plan));

        backend.explain("prune the repository", pruned)
    };

    let mut result = if grace.is_zero() { once() } else { Ok(()) };

    for _ in 0..PRUNES_MAX {
        let before = backend.ids(RepositoryFileKind::Snapshot)?;
        result = result.and(once());

        // A backup that has ended meanwhile may use packs that are now marked. Another prune removes these marks.
        if backend.ids(RepositoryFileKind::Snapshot)?.is_subset(&before) {
            break;
        }
    }

    result
}

fn verify(link: &WorkerPipes, backend: &Arc<RusticBackend>, share: DataSubset) -> Result<()> {
    link.set_total(
        backend
            .files(RepositoryFileKind::Pack)?
            .iter()
            .map(|(_, bytes)| u64::from(*bytes))
            .sum::<u64>()
            / u64::from(share.of),
    );

    let known = || {
        Ok::<_, WorkerError>(
            &backend.ids(RepositoryFileKind::Index)? | &backend.ids(RepositoryFileKind::Snapshot)?,
        )
    };

    let before = known()?;

    let checked = match check(backend, share) {
        // A prune has removed files under the check.
        Err(_) if !before.is_subset(&known()?) => check(backend, share),
        result => result,
    };

    // If the index is unreadable, the first reason is all that is known.
    if let Err(WorkerError::Damaged(reason)) = &checked
        && let Ok(Some(incomplete)) = describe_incomplete(backend)
    {
        return Err(WorkerError::Damaged(format!("{incomplete}; {reason}")));
    }

    checked
}

/// Names the snapshots that lack data, the newest first.
fn describe_incomplete(backend: &Arc<RusticBackend>) -> Result<Option<String>> {
    let repository = backend.indexed(Repository::to_indexed)?;
    let packs: BTreeMap<Id, u32> = backend.files(RepositoryFileKind::Pack)?.into_iter().collect();

    let has_blob = |id: &DataId| {
        repository.get_index_entry(id).is_ok_and(|entry| {
            let end = entry.location.offset.saturating_add(entry.location.length);
            packs.get(&*entry.pack).is_some_and(|bytes| *bytes >= end)
        })
    };

    let snapshots = backend.snapshots(&mut Vec::new())?;
    let mut check = TreeCheck::new(backend, &repository, &has_blob);
    let mut incomplete = Vec::new();

    for snapshot in snapshots.iter().rev() {
        if !check.is_whole(snapshot.tree)? {
            let id = snapshot.id.to_hex();
            incomplete.push(format!("{:.8} of {:.0}", id.as_str(), snapshot.time.timestamp()));
        }
    }

    let count = incomplete.len();

    if count > NAMED_SNAPSHOTS_MAX {
        incomplete.truncate(NAMED_SNAPSHOTS_MAX);
        incomplete.push("and earlier ones".to_owned());
    }

    Ok((count > 0).then(|| {
        format!(
            "data is missing in {count} of {} backups ({})",
            snapshots.len(),
            incomplete.join(", ")
        )
    }))
}

fn check(backend: &Arc<RusticBackend>, DataSubset { number, of }: DataSubset) -> Result<()> {
    let repository = backend.open()?;
    let keys = backend.ids(RepositoryFileKind::Key)?;

    keys.iter().try_for_each(|id| {
        backend
            .whole(RepositoryFileName {
                kind: RepositoryFileKind::Key,
                id: *id,
            })
            .map(drop)
    })?;

    if keys.is_empty() && !backend.ids(RepositoryFileKind::Snapshot)?.is_empty() {
        return Err(WorkerError::Damaged(
            "the repository has no key file, so restic cannot open it".to_owned(),
        ));
    }

    assert!(number < of, "rustic would read no pack");

    let options = CheckOptions::default()
        .read_data(true)
        .read_data_subset(ReadSubsetOption::IdSubSet((number, of)));

    let run = |options| verdict(&backend.explain("verify the repository", repository.check(options))?);

    // Before it reads the data, rustic gives the threads that load trees 100 ms to end, and then panics. They take longer on a busy
    // host, or if one has met a damaged tree while another waits for a slow store. A check without data does not wait for them.
    for _ in 1..CHECKS_MAX {
        if let Ok(result) = catch_unwind(AssertUnwindSafe(|| run(options))) {
            return result;
        }

        run(options.read_data(false))?;
    }

    run(options)
}

/// Whether a panic only shows that one of rustic's loaders of trees has outlived its use. The job can then go on.
pub(crate) fn is_about_late_loader(panic: &PanicHookInfo<'_>) -> bool {
    let message = panic.payload_as_str().unwrap_or_default();
    let is_in = |file| panic.location().is_some_and(|place| place.file().ends_with(file));

    let has_waited_in_vain = is_in("src/index.rs") && message.starts_with("index still in use");
    let has_lost_receiver = is_in("src/blob/tree.rs") && message.contains("SendError");
    has_waited_in_vain || has_lost_receiver
}

fn verdict(results: &CheckResults) -> Result<()> {
    if results.is_ok().is_ok() {
        return Ok(());
    }

    // The type of the level is not exported.
    let mut errors = results
        .0
        .iter()
        .filter(|(level, _)| format!("{level:?}") == "Error")
        .map(|(_, error)| error);

    let first = errors
        .next()
        .map(|error| one_line(&error.to_string()))
        .unwrap_or_default();

    Err(WorkerError::Damaged(format!(
        "the repository is damaged: {first} (errors: {})",
        errors.count() + 1
    )))
}
