//! Backs up volumes. Each pass is a backup of rustic whose parent is the pass before, and only the last snapshot reaches the server.

use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use rustic_core::repofile::{SnapshotFile, SnapshotId};
use rustic_core::{BackupOptions, Repository};

use super::TOP;
use super::backend::{RusticBackend, describe};
use super::gaps::{self, HOLE_BYTES_MAX};
use super::source::ListingSource;
use super::trees::TreeCheck;
use crate::failure::{Result, WorkerError};
use crate::instant::{FileListing, PassCopier, PassThresholds, PointInTimeCopy};
use crate::jobs::{BackupVolume, ScratchSpace};
use crate::link::WorkerPipes;
use crate::volume_commands::{QuiesceMode, ResticSnapshot, VolumeCommandOutcome};

struct Archiver {
    link: Arc<WorkerPipes>,
    backend: Arc<RusticBackend>,
    /// The newest earlier backup, if all its directories can be read.
    parent: Option<SnapshotId>,
    /// Whether the newest earlier backup lacks a directory.
    follows_damage: bool,
    /// The result of the last pass.
    draft: Option<SnapshotFile>,
}

pub(crate) fn back_up(
    link: &Arc<WorkerPipes>,
    tuning: PassThresholds,
    volumes: &[BackupVolume],
    scratch: &ScratchSpace,
    host: &str,
) -> Result<VolumeCommandOutcome> {
    let mut archivers = Vec::new();
    let mut warnings = Vec::new();

    for (number, volume) in volumes.iter().enumerate() {
        let backend = RusticBackend::new(link, number, &volume.key)?;

        let (parent, follows_damage) = match backend.snapshots(&mut warnings)?.pop() {
            Some(newest) if has_directories(&backend, &newest)? => (Some(newest.id), false),
            newest => (None, newest.is_some()),
        };

        archivers.push(Archiver {
            link: link.clone(),
            backend,
            parent,
            follows_damage,
            draft: None,
        });
    }

    let sources: Vec<_> = volumes.iter().map(|volume| &volume.source).collect();

    let taken = PointInTimeCopy {
        link,
        tuning,
        scratch,
        stillness: QuiesceMode::Paused,
    }
    .run(&sources, &mut archivers)?;

    let publish =
        |(archiver, volume): (Archiver, &BackupVolume)| archiver.publish(taken.time, host, &volume.tags);

    let snapshots = archivers
        .into_iter()
        .zip(volumes)
        .map(publish)
        .collect::<Result<_>>()?;

    Ok(VolumeCommandOutcome {
        snapshots,
        pause_ms: taken.pause_ms(),
        warnings: [warnings, taken.warnings].concat(),
        last_change: None,
    })
}

/// rustic reads a file again if the index lacks one of its blobs. But it stores no directory that is equal to that of the parent,
/// also if the repository has lost it.
fn has_directories(backend: &Arc<RusticBackend>, snapshot: &SnapshotFile) -> Result<bool> {
    let repository = backend.indexed(Repository::to_indexed_ids)?;
    TreeCheck::new(backend, &repository, &|_| true).is_whole(snapshot.tree)
}

impl Archiver {
    fn publish(self, time: Timestamp, host: &str, tags: &[String]) -> Result<ResticSnapshot> {
        let mut snapshot = self.draft.expect("each volume has a live pass");

        // The index still names a directory whose pack is damaged, if that has the right size.
        if self.follows_damage && !has_directories(&self.backend, &snapshot)? {
            return Err(WorkerError::Damaged(
                "the backup needs a damaged file of the destination; run `kontiki backup verify`, and the next backup replaces it"
                    .to_owned(),
            ));
        }

        snapshot.time = time.to_zoned(TimeZone::UTC);
        snapshot.hostname = host.to_owned();
        snapshot.parent = self.parent;
        snapshot.parents = Vec::new();
        tags.iter().for_each(|tag| snapshot.tags.add(tag.clone()));
        let snapshot = self.backend.draft(snapshot)?;
        self.backend.publish().map(|()| describe(&snapshot))
    }
}

impl PassCopier for Archiver {
    fn copy(&mut self, view: &Arc<FileListing>) -> Result<()> {
        if view.summary.hole_bytes > HOLE_BYTES_MAX {
            return Err(WorkerError::Limit(format!(
                "the sparse files of the volume have more than {} TiB of holes; shorten or remove some",
                HOLE_BYTES_MAX >> 40
            )));
        }

        self.link.expect_bytes(view.summary.due_bytes);
        let parent = self.draft.as_ref().map(|draft| draft.id).or(self.parent);
        let mut options = BackupOptions::default().no_scan(true);
        options.parent_opts.force = parent.is_none();
        options.parent_opts.parents = parent.iter().map(|id| id.to_hex().to_string()).collect();

        // rustic 0.13 compares inodes only if this is set. Without it, two exchanged directories could pass as unchanged.
        options.parent_opts.ignore_inode = true;
        let source = ListingSource::new(&self.link, &self.backend, view);
        let indexed = || self.backend.indexed(Repository::to_indexed_ids);

        let archived = indexed()?.archive(
            &options,
            &source,
            SnapshotFile::default(),
            &[Path::new("/").join(TOP)],
        );

        let mut draft = self.backend.explain("store the files", archived)?;

        let stored = draft
            .summary
            .as_ref()
            .map_or(0, |summary| summary.total_files_processed);

        let incomplete = source.account(stored)?;

        if !incomplete.is_empty() {
            gaps::fill(&self.backend, &indexed()?, &mut draft, incomplete)?;
            draft = self.backend.draft(draft)?;
        }

        self.draft = Some(draft);
        Ok(())
    }
}
