//! Receives a snapshot from another member. It is verified while it arrives, before it replaces anything.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::verifier::Verifier;
use super::{Image, Snapshots, UNFINISHED};
use crate::replica::types::SnapshotMeta;

/// The complete file of a received snapshot. It is removed with the last reference, unless it was installed.
#[derive(Debug)]
pub(crate) struct Spooled {
    file: Unfinished,
    meta: SnapshotMeta,
}

impl Spooled {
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
pub(crate) struct Unfinished(PathBuf);

impl Drop for Unfinished {
    fn drop(&mut self) {
        // An installed file has been renamed, so this does not remove it.
        let _ = fs::remove_file(&self.0);
    }
}

/// The number of received snapshots. It makes the file names unique, because the next snapshot may arrive while the
/// previous one is being installed.
static ARRIVED: AtomicU64 = AtomicU64::new(0);

/// A snapshot that is being received. A file that a crash has left is removed at the next start.
pub(crate) struct Incoming {
    verifier: Verifier,
    sink: Sink,
}

enum Sink {
    File(Unfinished, BufWriter<File>),
    Memory(Vec<u8>),
}

impl Incoming {
    pub(crate) fn new(snapshots: &Snapshots) -> io::Result<Self> {
        let sink = match snapshots {
            Snapshots::Dir(dir) => {
                let number = ARRIVED.fetch_add(1, Ordering::Relaxed);
                let path = dir.join(format!("incoming-{number}")).with_extension(UNFINISHED);
                let file = File::options().write(true).create_new(true).open(&path)?;
                Sink::File(Unfinished(path), BufWriter::new(file))
            }
            Snapshots::Memory(_) | Snapshots::Frozen(_) => Sink::Memory(Vec::new()),
        };
        Ok(Self { verifier: Verifier::default(), sink })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.verifier.take(bytes)?;
        match &mut self.sink {
            Sink::File(_, file) => file.write_all(bytes),
            Sink::Memory(all) => all.write_all(bytes),
        }
    }

    /// Must be called after the last byte. Syncs the file.
    pub(crate) fn finish(self) -> io::Result<Image> {
        let meta = self.verifier.finish()?;
        match self.sink {
            Sink::File(file, writer) => {
                writer.into_inner()?.sync_all()?;
                Ok(Image::Spooled(Arc::new(Spooled { file, meta })))
            }
            Sink::Memory(all) => Ok(Image::Memory(all.into())),
        }
    }
}
