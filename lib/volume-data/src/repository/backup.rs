//! Backs up volumes. Each pass is a backup of rustic whose parent is the pass before, and only the last snapshot reaches the server.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use rustic_core::repofile::{SnapshotFile, SnapshotId};
use rustic_core::{BackupOptions, IndexedIdsStatus, Repository};

use super::TOP;
use super::backend::{Backend, describe};
use super::source::{EMPTY_DIRECTORY, Source};
use crate::failure::{Error, Result};
use crate::instant::{Copier, Procedure, Tuning, View};
use crate::jobs::{BackupVolume, Scratch};
use crate::link::Link;
use crate::orders::{Outcome, Snapshot, Stillness};

struct Archiver {
    link: Arc<Link>,
    backend: Arc<Backend>,
    /// The newest earlier backup.
    parent: Option<SnapshotId>,
    /// The result of the last pass.
    draft: Option<SnapshotFile>,
}

pub(crate) fn back_up(
    link: &Arc<Link>,
    tuning: Tuning,
    volumes: &[BackupVolume],
    scratch: &Scratch,
    host: &str,
) -> Result<Outcome> {
    let (mut archivers, mut warnings) = (Vec::new(), Vec::new());
    for (number, volume) in volumes.iter().enumerate() {
        let backend = Backend::new(link, number, &volume.key)?;
        let parent = backend.snapshots(&mut warnings)?.last().map(|snapshot| snapshot.id);
        archivers.push(Archiver { link: link.clone(), backend, parent, draft: None });
    }
    let sources = Vec::from_iter(volumes.iter().map(|volume| &volume.source));
    let taken =
        Procedure { link, tuning, scratch, stillness: Stillness::Paused }.run(&sources, &mut archivers)?;
    let publish =
        |(archiver, volume): (Archiver, &BackupVolume)| archiver.publish(taken.time, host, &volume.tags);
    let snapshots = archivers.into_iter().zip(volumes).map(publish).collect::<Result<_>>()?;
    Ok(Outcome {
        snapshots,
        pause_ms: taken.pause_ms(),
        warnings: [warnings, taken.warnings].concat(),
        last_change: None,
    })
}

impl Archiver {
    fn publish(self, time: Timestamp, host: &str, tags: &[String]) -> Result<Snapshot> {
        let mut snapshot = self.draft.expect("each volume has a live pass");
        (snapshot.time, snapshot.hostname) = (time.to_zoned(TimeZone::UTC), host.to_owned());
        (snapshot.parent, snapshot.parents) = (self.parent, Vec::new());
        tags.iter().for_each(|tag| snapshot.tags.add(tag.clone()));
        self.backend
            .explain("write the snapshot", self.backend.open()?.save_snapshots(vec![snapshot.clone()]))?;
        snapshot.id = self.backend.publish()?.into();
        Ok(describe(&snapshot))
    }

    /// Returns the snapshot, and the files that it lacks because their content is that of an empty directory.
    fn archive(
        &self,
        repository: &Repository<IndexedIdsStatus>,
        source: &Source,
        parents: &[SnapshotId],
    ) -> Result<(SnapshotFile, BTreeSet<u64>)> {
        let mut options = BackupOptions::default().no_scan(true);
        options.parent_opts.force = parents.is_empty();
        options.parent_opts.parents = parents.iter().map(|id| id.to_hex().to_string()).collect();
        // rustic 0.13 compares inodes only if this is set. Without it, two exchanged directories could pass as unchanged.
        options.parent_opts.ignore_inode = true;
        let archived =
            repository.archive(&options, source, SnapshotFile::default(), &[Path::new("/").join(TOP)]);
        let snapshot = self.backend.explain("store the files", archived)?;
        let stored = snapshot.summary.as_ref().map_or(0, |summary| summary.total_files_processed);
        Ok((snapshot, source.account(stored)?))
    }
}

impl Copier for Archiver {
    /// rustic confuses a blob of a file with a blob of a directory if both have the same bytes, and then stores or keeps only one.
    /// A file that reads like an empty directory is therefore cut in two by a run of its own, whose snapshot is a further parent.
    fn copy(&mut self, view: &Arc<View>) -> Result<()> {
        self.link.expect_bytes(view.summary.due_length);
        let source = |only| Source::new(&self.link, &self.backend, view, only);
        let indexed = || self.backend.indexed(Repository::to_indexed_ids);
        let parent = self.draft.as_ref().map(|draft| draft.id).or(self.parent);
        let (mut draft, mut deferred) = self.archive(&indexed()?, &source(None), parent.as_slice())?;
        if !deferred.is_empty() {
            let halving = self
                .backend
                .open_with(|settings| settings.chunk_size = Some(EMPTY_DIRECTORY.len() / 2 + 1))?;
            let halving =
                self.backend.explain("read the index of the repository", halving.to_indexed_ids())?;
            let (halves, _) = self.archive(&halving, &source(Some(deferred)), &[])?;
            drop(halving);
            (draft, deferred) = self.archive(&indexed()?, &source(None), &[draft.id, halves.id])?;
        }
        if !deferred.is_empty() {
            return Err(Error::Incomplete);
        }
        self.draft = Some(draft);
        Ok(())
    }
}
