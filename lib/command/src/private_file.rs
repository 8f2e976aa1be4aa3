//! Writes files with secrets or settings: keys, tokens, kubeconfigs and the small files of a data directory.

use std::path::Path;

use crate::failure::{Failure, FailureCode};

/// Atomically writes a file that only its owner can read. The owner is that of the directory: with sudo, the kubeconfig
/// belongs to the user who called sudo.
///
/// # Errors
/// The file or its directory cannot be written.
pub fn write_private(path: &Path, text: &str) -> Result<(), Failure> {
    use std::io::Write;
    use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};

    // The directory may be the user's, so the name must differ from those of the user's files.
    let temporary = path.with_added_extension("kontiki-unfinished");

    let written = || -> std::io::Result<()> {
        let folder = path
            .parent()
            .filter(|folder| !folder.as_os_str().is_empty())
            .unwrap_or(Path::new("."));

        std::fs::create_dir_all(folder)?;

        // A file that a crash left may belong to another user.
        let _ = std::fs::remove_file(&temporary);

        let mut file = std::fs::File::options()
            .create_new(true)
            .write(true)
            .mode(0o600)
            .open(&temporary)?;

        let owner = std::fs::metadata(folder)?;

        // Only root may do this, and root can read the file in any case.
        let _ = fchown(&file, Some(owner.uid()), Some(owner.gid()));
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)
    };

    written().or_else(|error| {
        let _ = std::fs::remove_file(&temporary);

        // A server starts on a full disk.
        if std::fs::read(path).is_ok_and(|present| present == text.as_bytes()) {
            return Ok(());
        }

        let folder = path.parent().unwrap_or(path).display();

        Err(
            Failure::new(FailureCode::Other, format!("cannot write {}", path.display()))
                .why(error)
                .fix(format!(
                    "see the free space and the owner of its directory: df -h {folder}; ls -ld {folder}"
                )),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_beside_it_stay() {
        let dir = tempfile::tempdir().unwrap();
        let others = ["config.new", "config.yaml.new", "config.tmp"].map(|name| dir.path().join(name));

        for other in &others {
            std::fs::write(other, "mine").unwrap();
        }

        write_private(&dir.path().join("config.yaml"), "text").unwrap();
        assert_eq!(std::fs::read(dir.path().join("config.yaml")).unwrap(), b"text");

        assert!(
            others
                .iter()
                .all(|other| std::fs::read(other).is_ok_and(|text| text == b"mine"))
        );

        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), others.len() + 1);
    }
}
