//! Backs up volumes. Each pass stores what differs from the pass before, and only the last one gets a snapshot.

use std::sync::Arc;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use rustic_core::repofile::SnapshotFile;

use super::TOP;
use super::archive::{ArchivedView, archive};
use super::backend::{RusticBackend, describe};
use super::holes::HOLE_BYTES_MAX;
use crate::failure::{Result, WorkerError};
use crate::instant::{FileListing, PassCopier, PassThresholds, PointInTimeCopy};
use crate::jobs::{BackupVolume, ScratchSpace};
use crate::link::WorkerPipes;
use crate::requests::RepositoryFileKind;
use crate::volume_commands::{QuiesceMode, ResticSnapshot, VolumeCommandOutcome};

struct Archiver {
    link: Arc<WorkerPipes>,
    backend: Arc<RusticBackend>,
    /// The newest earlier backup.
    parent: Option<SnapshotFile>,
    last_pass: Option<ArchivedView>,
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
        let parent = backend.snapshots(&mut warnings)?.pop();

        archivers.push(Archiver {
            link: link.clone(),
            backend,
            parent,
            last_pass: None,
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

impl Archiver {
    fn publish(self, time: Timestamp, host: &str, tags: &[String]) -> Result<ResticSnapshot> {
        let archived = self.last_pass.expect("each volume has a live pass");

        let mut snapshot = SnapshotFile {
            time: time.to_zoned(TimeZone::UTC),
            hostname: host.to_owned(),
            parent: self.parent.map(|parent| parent.id),
            tree: archived.tree,
            summary: Some(archived.summary),
            ..SnapshotFile::default()
        };

        snapshot.paths.add(format!("/{TOP}"));
        tags.iter().for_each(|tag| snapshot.tags.add(tag.clone()));
        snapshot.id = self
            .backend
            .add_json(RepositoryFileKind::Snapshot, &snapshot)?
            .into();
        Ok(describe(&snapshot))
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
        let of_last_pass = self.last_pass.as_ref().map(|archived| archived.tree);
        let parent = of_last_pass.or(self.parent.as_ref().map(|snapshot| snapshot.tree));
        self.last_pass = Some(archive(&self.link, &self.backend, view, parent)?);
        Ok(())
    }
}
