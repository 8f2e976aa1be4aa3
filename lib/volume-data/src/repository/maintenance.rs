//! Creates, lists, prunes and verifies a repository.
//!
//! No task takes a lock. A prune writes new packs and index files before it removes old ones, and deletes a pack only if an earlier
//! prune has marked it and no snapshot has come to use it since.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use api_objects::ids;
use jiff::{SignedDuration, Span};
use rustic_core::repofile::{Chunker, ConfigFile, SnapshotId};
use rustic_core::{CheckOptions, CheckResults, Id, KeyOptions, LimitOption, PruneOptions, ReadSubsetOption};

use super::BLOB_BYTES;
use super::backend::{RusticBackend, describe, one_line};
use crate::failure::{ErrorContext as _, Result, WorkerError};
use crate::jobs::{DataSubset, RepositoryTask};
use crate::link::WorkerPipes;
use crate::requests::{RepositoryFileKind, RepositoryFileName, StorageOperation, hash};
use crate::volume_commands::{RepositoryKey, VolumeCommandOutcome};

/// rustic holds up to eight packs in memory, and a server one for each stream.
const DATA_PACK_BYTES: u32 = 8 << 20;
/// These are read as a whole.
pub(super) const TREE_PACK_BYTES: u32 = 2 << 20;
/// The format requires an irreducible polynomial of degree 53. It would only choose the borders of blobs in backups made by restic.
const POLYNOMIAL: u64 = 0x003D_A335_8B4D_C173;
/// The level of zstd. Higher ones have larger tables, which are cleared for each small file.
pub(super) const COMPRESSION: i32 = 1;
/// A backup that ends during each of this many prunes in a row is left to the next task.
const PRUNES_MAX: usize = 4;

pub(crate) fn maintain(
    link: &Arc<WorkerPipes>,
    key: &RepositoryKey,
    task: &RepositoryTask,
) -> Result<VolumeCommandOutcome> {
    let backend = RusticBackend::new(link, 0, key)?;

    match task {
        RepositoryTask::Init { password } => {
            init(&backend, key, password).map(|()| VolumeCommandOutcome::default())
        }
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

fn init(backend: &Arc<RusticBackend>, key: &RepositoryKey, password: &str) -> Result<()> {
    if !backend.exists()? {
        if !is_unused(backend)? {
            return Err(WorkerError::Damaged("the repository has snapshots, but its file config is missing; put it back, or move the repository away".to_owned()));
        }

        backend.create(configuration(key))?;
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
        let before = ids(backend, RepositoryFileKind::Snapshot)?;
        result = result.and(once());

        // A backup that has ended meanwhile may use packs that are now marked. Another prune removes these marks.
        if ids(backend, RepositoryFileKind::Snapshot)?.is_subset(&before) {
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
            &ids(backend, RepositoryFileKind::Index)? | &ids(backend, RepositoryFileKind::Snapshot)?,
        )
    };

    let before = known()?;

    match check(backend, share) {
        // A prune has removed files under the check.
        Err(_) if !before.is_subset(&known()?) => check(backend, share),
        result => result,
    }
}

fn check(backend: &Arc<RusticBackend>, DataSubset { number, of }: DataSubset) -> Result<()> {
    let repository = backend.open()?;
    let keys = ids(backend, RepositoryFileKind::Key)?;

    keys.iter().try_for_each(|id| {
        backend
            .whole(RepositoryFileName {
                kind: RepositoryFileKind::Key,
                id: *id,
            })
            .map(drop)
    })?;

    if keys.is_empty() && !ids(backend, RepositoryFileKind::Snapshot)?.is_empty() {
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
    catch_unwind(AssertUnwindSafe(|| run(options)))
        .unwrap_or_else(|_| run(options.read_data(false)).and_then(|()| run(options)))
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

fn ids(backend: &RusticBackend, kind: RepositoryFileKind) -> Result<BTreeSet<Id>> {
    Ok(backend.files(kind)?.into_iter().map(|(id, _)| id).collect())
}
