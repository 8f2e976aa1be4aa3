//! Replaces a directory with a copy, in such a way that a crash leaves either the original or the copy.
//!
//! ```text
//! raft/  raft.new/            the copy is complete and synced
//! raft.old/  raft.new/        after a crash here, the copy becomes the log
//! raft.old/  raft/            after a crash here, the original is removed
//! ```

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Returns the directory for the copy, and removes what an earlier attempt has left there.
pub(super) fn copy_dir(dir: &Path) -> io::Result<PathBuf> {
    let copy = beside(dir, "new");
    remove(&copy)?;
    Ok(copy)
}

/// Replaces the original with the complete copy.
pub(super) fn swap(dir: &Path) -> io::Result<()> {
    remove(&beside(dir, "old"))?;
    durable::rename(dir, &beside(dir, "old"))?;
    durable::rename(&beside(dir, "new"), dir)?;
    remove(&beside(dir, "old"))
}

/// Completes or undoes a replacement that a crash has interrupted.
pub(super) fn finish(dir: &Path) -> io::Result<()> {
    let copy = beside(dir, "new");
    let old = beside(dir, "old");

    if old.exists() && !dir.exists() {
        durable::rename(if copy.exists() { &copy } else { &old }, dir)?;
    }

    remove(&copy)?;
    remove(&old)
}

fn beside(dir: &Path, suffix: &str) -> PathBuf {
    dir.with_added_extension(suffix)
}

fn remove(dir: &Path) -> io::Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir)
    } else {
        Ok(())
    }
}
