//! Files in the configuration of other programs.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::{fs, io};

/// Writes a file unless it has this text, and returns whether it did. The other program never reads a part of it.
pub(super) fn write(path: &str, text: &str) -> io::Result<bool> {
    if fs::read_to_string(path).is_ok_and(|present| present == text) {
        return Ok(false);
    }

    let next = format!("{path}.next");

    let written = Path::new(path)
        .parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| fs::write(&next, text))
        // systemd-networkd does not run as root.
        .and_then(|()| fs::set_permissions(&next, fs::Permissions::from_mode(0o644)))
        .and_then(|()| fs::rename(&next, path));

    written
        .map(|()| true)
        .map_err(|error| io::Error::new(error.kind(), format!("cannot write {path}: {error}")))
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
