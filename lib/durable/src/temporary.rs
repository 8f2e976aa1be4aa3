//! The temporary file of one writer.
//!
//! A directory has numbered names for such files, and a writer takes the first that is free. It holds a lock on its file, which
//! the kernel releases if the process crashes. So the next writer can tell an abandoned file from one in use, and removes it
//! without listing the directory.

use std::ffi::OsStr;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

/// The directory may be a user's, so the name is one that other programs neither use nor load.
const PREFIX: &str = ".kontiki-unfinished-";
/// Number of writers in one directory at a time. tokio runs at most 512 blocking tasks.
const WRITERS_MAX: usize = 1024;

/// Whether a file name is that of a write that is under way or was interrupted. Code that lists a directory skips it.
pub fn is_temporary(name: impl AsRef<OsStr>) -> bool {
    name.as_ref().as_encoded_bytes().starts_with(PREFIX.as_bytes())
}

/// Removes the file when it is dropped, unless the temporary name is no longer its own.
pub(crate) struct TemporaryFile {
    file: File,
    path: PathBuf,
    has_lost_name: bool,
}

impl TemporaryFile {
    pub(crate) fn create(directory: &Path, mode: u32) -> io::Result<Self> {
        for number in 0..WRITERS_MAX {
            let path = directory.join(format!("{PREFIX}{number}"));
            remove_if_abandoned(&path);

            if let Some(file) = create_locked(&path, mode)? {
                return Ok(Self {
                    file,
                    path,
                    has_lost_name: false,
                });
            }
        }

        Err(io::Error::new(
            ErrorKind::ResourceBusy,
            format!("the directory has {WRITERS_MAX} files named {PREFIX}NUMBER"),
        ))
    }

    pub(crate) fn file(&mut self) -> &mut File {
        &mut self.file
    }

    pub(crate) fn rename(&mut self, to: &Path) -> io::Result<()> {
        // Where hosts share a directory but not their locks, another host can have taken the name.
        if !has_name(&self.file, &self.path)? {
            self.has_lost_name = true;
            return Err(io::Error::other("another writer has removed the temporary file"));
        }

        fs::rename(&self.path, to)?;
        self.has_lost_name = true;
        Ok(())
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // The lock is still held, so the name is still that of this file. If this fails, the next writer removes it.
        if !self.has_lost_name {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Returns `None` if another writer has the name.
fn create_locked(path: &Path, mode: u32) -> io::Result<Option<File>> {
    // An existing file is never reused: it may have another mode or owner, or be a link.
    let file = match File::options().write(true).create_new(true).mode(mode).open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(None),
        Err(error) => return Err(error),
    };

    // Until it is locked, the file looks abandoned, and another writer may remove it.
    let is_ours = match file.try_lock() {
        Ok(()) => has_name(&file, path)?,
        Err(TryLockError::WouldBlock) => false,
        // On a file system without locks, no writer removes the file of another.
        Err(TryLockError::Error(_)) => true,
    };

    Ok(is_ours.then_some(file))
}

/// Removes a [temporary file](is_temporary) whose writer has crashed. In doubt the file stays.
pub fn remove_if_abandoned(path: &Path) {
    // NFS grants the lock only for a file that is open for writing.
    let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let Ok(file) = rustix::fs::open(path, flags, Mode::empty()).map(File::from) else {
        return;
    };

    // Its writer may have renamed the file and released the lock since it was opened.
    if file.try_lock().is_ok() && matches!(has_name(&file, path), Ok(true)) {
        let _ = fs::remove_file(path);
    }
}

fn has_name(file: &File, path: &Path) -> io::Result<bool> {
    let named = match fs::symlink_metadata(path) {
        Ok(named) => named,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };

    let opened = file.metadata()?;
    Ok(named.dev() == opened.dev() && named.ino() == opened.ino())
}
