//! Checks where the directory of a cluster is, and deletes directories so that no half of one is taken for a cluster or a host.

use std::io;
use std::path::{Path, PathBuf};

use command::failure::{Failure, FailureCode};
use nix::sys::statfs::{OVERLAYFS_SUPER_MAGIC, statfs};

/// Refuses a directory on an overlay, such as the root of a container. The kernel keeps the changes of no other overlay there.
pub(crate) fn check_file_system(dir: &Path) -> Result<(), Failure> {
    let nearest = dir.ancestors().find_map(|folder| statfs(folder).ok());

    if nearest.is_none_or(|found| found.filesystem_type() != OVERLAYFS_SUPER_MAGIC) {
        return Ok(());
    }

    Err(Failure::new(
        FailureCode::Unfit,
        format!("cannot keep a cluster in {}", dir.display()),
    )
    .why("it is on an overlay, which cannot hold the overlays of hosts and containers")
    .fix("set XDG_DATA_HOME to a directory on another file system; in a container, use a volume"))
}

/// Deletes a directory. It loses its name first.
pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    let remains = remains(dir);

    if remains.exists() {
        std::fs::remove_dir_all(&remains)?;
    }

    match std::fs::rename(dir, &remains) {
        Ok(()) => std::fs::remove_dir_all(&remains),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        // A mount point cannot be renamed, and a full disk may have no room for the longer name.
        Err(_) => std::fs::remove_dir_all(dir),
    }
}

/// Where an interrupted [`remove`] leaves the rest of a directory. No cluster or host has such a name.
pub(crate) fn remains(dir: &Path) -> PathBuf {
    let name = dir.file_name().unwrap_or_default();
    dir.with_file_name(format!(".{}.deleted", name.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_removal_finishes_an_interrupted_one() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("demo");

        for exists_again in [false, true] {
            std::fs::create_dir_all(remains(&dir).join("server-0")).unwrap();

            if exists_again {
                std::fs::create_dir_all(dir.join("server-0")).unwrap();
            }

            remove(&dir).unwrap();
            assert_eq!(std::fs::read_dir(home.path()).unwrap().count(), 0);
        }
    }
}
