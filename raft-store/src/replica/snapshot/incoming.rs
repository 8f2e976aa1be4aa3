//! Receives a snapshot from another member. It is verified while it arrives, before it replaces anything.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::verifier::SnapshotVerifier;
use super::{SnapshotBytes, SnapshotStorage, UNFINISHED};
use crate::replica::types::SnapshotMeta;

/// The complete file of a received snapshot. It is removed with the last reference, unless it was installed.
#[derive(Debug)]
pub(crate) struct SpooledSnapshot {
    file: PartialSnapshotFile,
    meta: SnapshotMeta,
}

impl SpooledSnapshot {
    pub(super) fn path(&self) -> &Path {
        &self.file.0
    }

    /// The metadata of the snapshot.
    pub(super) fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }
}

/// A file that is removed when this value is dropped.
#[derive(Debug)]
pub(crate) struct PartialSnapshotFile(PathBuf);

impl Drop for PartialSnapshotFile {
    fn drop(&mut self) {
        // An installed file has been renamed, so this does not remove it.
        let _ = fs::remove_file(&self.0);
    }
}

/// The number of received snapshots. It makes the file names unique, because the next snapshot may arrive while the
/// previous one is being installed.
static ARRIVED: AtomicU64 = AtomicU64::new(0);

/// A snapshot that is being received. A file that a crash has left is removed at the next start.
pub(crate) struct IncomingSnapshot {
    verifier: SnapshotVerifier,
    sink: SnapshotSink,
}

enum SnapshotSink {
    File(PartialSnapshotFile, BufWriter<File>),
    Memory(Vec<u8>),
}

impl IncomingSnapshot {
    pub(crate) fn new(snapshots: &SnapshotStorage) -> io::Result<Self> {
        let sink = match snapshots {
            SnapshotStorage::Dir(dir) => {
                let number = ARRIVED.fetch_add(1, Ordering::Relaxed);
                let path = dir.join(format!("incoming-{number}")).with_extension(UNFINISHED);
                let file = File::options().write(true).create_new(true).open(&path)?;
                SnapshotSink::File(PartialSnapshotFile(path), BufWriter::new(file))
            }
            SnapshotStorage::Memory(_) | SnapshotStorage::Frozen(_) => SnapshotSink::Memory(Vec::new()),
        };

        Ok(Self {
            verifier: SnapshotVerifier::default(),
            sink,
        })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.verifier.take(bytes)?;

        match &mut self.sink {
            SnapshotSink::File(_, file) => file.write_all(bytes),
            SnapshotSink::Memory(all) => all.write_all(bytes),
        }
    }

    /// Must be called after the last byte. Syncs the file.
    pub(crate) fn finish(self) -> io::Result<SnapshotBytes> {
        let meta = self.verifier.finish()?;

        match self.sink {
            SnapshotSink::File(file, writer) => {
                writer.into_inner()?.sync_all()?;
                Ok(SnapshotBytes::Spooled(Arc::new(SpooledSnapshot { file, meta })))
            }
            SnapshotSink::Memory(all) => Ok(SnapshotBytes::Memory(all.into())),
        }
    }
}
