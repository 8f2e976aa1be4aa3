//! Writes files with secrets or settings: keys, tokens, kubeconfigs and the small files of a data directory.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;

use crate::failure::{Failure, FailureCode};

/// Earlier versions wrote to a file with this extension first. One that a crash has left may contain a secret.
const OLD_TEMPORARY: &str = "kontiki-unfinished";

/// Atomically and durably writes a file that only its owner can read. The owner is that of the directory: with sudo, the
/// kubeconfig belongs to the user who called sudo.
///
/// # Errors
/// The file or its directory cannot be written, and the file did not have this content before.
pub fn write_private(path: &Path, text: &str) -> Result<(), Failure> {
    let inode_before = inode(path);

    let Err(error) = replace(path, text) else {
        return Ok(());
    };

    // A server starts on a full disk. If the file was replaced, its directory could not be synced, and that is a failure.
    let is_untouched = inode(path) == inode_before;
    if is_untouched && fs::read(path).is_ok_and(|present| present == text.as_bytes()) {
        return Ok(());
    }

    let what = format!("cannot write {}", path.display());
    let folder = path.parent().unwrap_or(path).display();
    let fix = format!("see the free space and the owner of its directory: df -h {folder}; ls -ld {folder}");

    Err(Failure::new(FailureCode::Other, what).why(error).fix(fix))
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    let directory = durable::directory_of(path);
    fs::create_dir_all(directory)?;
    let owner = fs::metadata(directory)?;

    let _ = fs::remove_file(path.with_added_extension(OLD_TEMPORARY));

    durable::write_with(path, durable::PRIVATE, |file| {
        // Only root may do this, and root can read the file in any case.
        let _ = fchown(&*file, Some(owner.uid()), Some(owner.gid()));

        file.write_all(text.as_bytes())
    })
}

fn inode(path: &Path) -> Option<u64> {
    let metadata = fs::symlink_metadata(path).ok()?;
    Some(metadata.ino())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_temporary_file_of_an_earlier_version_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let left = dir.path().join("token.kontiki-unfinished");
        fs::write(&left, "an old secret").unwrap();

        write_private(&dir.path().join("token"), "text").unwrap();

        assert!(!left.exists());
    }

    #[test]
    fn the_files_beside_it_stay() {
        let dir = tempfile::tempdir().unwrap();
        let others = ["config.new", "config.yaml.new", "config.tmp"].map(|name| dir.path().join(name));

        for other in &others {
            fs::write(other, "mine").unwrap();
        }

        write_private(&dir.path().join("config.yaml"), "text").unwrap();
        assert_eq!(fs::read(dir.path().join("config.yaml")).unwrap(), b"text");

        assert!(
            others
                .iter()
                .all(|other| fs::read(other).is_ok_and(|text| text == b"mine"))
        );

        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), others.len() + 1);
    }
}
