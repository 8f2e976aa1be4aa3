//! Opens and closes a database of sled, for the index of the log and for the history.

use std::fs;
use std::io;
use std::path::Path;

use super::lock;

/// sled's cache. Values are rarely read twice.
const CACHE_BYTES: u64 = 1 << 20;

/// The beginning of the name of sled's own index.
pub(super) const SNAPSHOT: &str = "snap.";

/// Closes sled without passing on its panics. sled syncs when it is closed and panics if that fails, which would end
/// the task that opens the log again after a disk failure. The sync is not needed: acknowledged data has been synced
/// before.
pub(crate) struct SledDatabase(Option<::sled::Db>);

impl std::ops::Deref for SledDatabase {
    type Target = ::sled::Db;

    fn deref(&self) -> &::sled::Db {
        self.0.as_ref().expect("taken when dropped")
    }
}

impl Drop for SledDatabase {
    fn drop(&mut self) {
        let database = self.0.take();

        if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(database))).is_err() {
            tracing::warn!("failed to sync a database while closing it");
        }
    }
}

impl SledDatabase {
    /// Opens or creates a database. The size of its segments must never change.
    pub(crate) fn open(dir: &Path, segment_bytes: usize) -> io::Result<Self> {
        remove_unfinished(dir)?;

        let attempt = || {
            let config = ::sled::Config::new()
                .path(dir)
                .cache_capacity(CACHE_BYTES)
                .mode(::sled::Mode::LowSpace)
                .use_compression(false)
                .flush_every_ms(None)
                .segment_size(segment_bytes);

            Ok(Self(Some(config.open()?)))
        };

        lock::patiently(dir, is_locked, attempt)
    }
}

/// Whether another process has the database open. sled has no error code for this, only a text.
fn is_locked(error: &io::Error) -> bool {
    error.to_string().contains("could not acquire lock")
}

/// Removes the incomplete file that a crash leaves while sled writes its own index: sled would report it as damage. The
/// file is never needed, because sled renames it only after it is complete and synced.
fn remove_unfinished(dir: &Path) -> io::Result<()> {
    for file in fs::read_dir(dir)? {
        let path = file?.path();

        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or_default();

        if name.starts_with(SNAPSHOT) && name.ends_with(".generating") {
            fs::remove_file(&path)?;
        }
    }

    Ok(())
}
