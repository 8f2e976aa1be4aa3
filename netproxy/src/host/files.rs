//! Files in the configuration of other programs.

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::{fs, io};

/// Writes a file unless it has this text, and returns whether it did. The other program never reads a part of it.
///
/// It blocks until the disk has the file, which is rare. With an await, a stop could fall between the write and the reload of
/// the other program, and the next start would see no change.
pub(super) fn write(path: &str, text: &str) -> io::Result<bool> {
    if fs::read_to_string(path).is_ok_and(|present| present == text) {
        return Ok(false);
    }

    match replace(path, text) {
        Ok(()) => Ok(true),
        Err(error) => Err(io::Error::new(
            error.kind(),
            format!("cannot write {path}: {error}"),
        )),
    }
}

fn replace(path: &str, text: &str) -> io::Result<()> {
    let path = Path::new(path);
    fs::create_dir_all(durable::directory_of(path))?;

    durable::write_with(path, durable::PUBLIC, |file| {
        // The umask must not apply, because systemd-networkd does not run as root.
        file.set_permissions(fs::Permissions::from_mode(durable::PUBLIC))?;
        file.write_all(text.as_bytes())
    })
}

/// Removes a file, and returns whether it existed.
pub(super) fn remove(path: &str) -> io::Result<bool> {
    // On a file system that is mounted read-only, the removal of a missing file fails too.
    if !Path::new(path).exists() {
        return Ok(false);
    }

    let failed = |error: io::Error| io::Error::new(error.kind(), format!("cannot remove {path}: {error}"));
    fs::remove_file(path).map(|()| true).map_err(failed)
}
