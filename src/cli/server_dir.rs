//! Creates the directory of a server from a backup or a witness, so that a crash never leaves one that is incomplete.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use command::failure::{Failure, FailureCode, FailureContext as _};
use kontiki_cluster::data_dir;

/// The parent may be a folder of the user, so this must differ from the names that people choose.
const UNFINISHED: &str = "kontiki-unfinished";

/// Creates the directory of a server, which must not exist. It gets its name only when `fill` has completed it.
pub(super) fn create_server_dir(
    dir: &Path,
    fill: impl FnOnce(&Path) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let dir = std::path::absolute(dir).step("cannot find the data directory")?;

    let parent = dir
        .parent()
        .ok_or_else(|| Failure::new(FailureCode::Usage, "/ cannot be a data directory"))?;

    let unfinished = dir.with_added_extension(UNFINISHED);
    let failed = |error: io::Error| data_dir::explained(parent, "cannot write the restored data", &error);
    fs::create_dir_all(parent).map_err(failed)?;

    let Some(_lock) = claim(&unfinished).map_err(failed)? else {
        return Err(Failure::new(
            FailureCode::Conflict,
            format!("another command writes to {}", dir.display()),
        )
        .fix("wait until it has finished"));
    };

    fill(&unfinished)?;

    durable::rename(&unfinished, &dir).map_err(failed)
}

/// Creates and locks an empty directory, without what an interrupted attempt has left. Returns `None` if another process uses it.
fn claim(unfinished: &Path) -> io::Result<Option<File>> {
    let lock = || {
        let dir = File::open(unfinished)?;

        match dir.try_lock() {
            Err(TryLockError::WouldBlock) => Ok(None),
            // Some network file systems cannot lock a directory.
            Ok(()) | Err(TryLockError::Error(_)) => io::Result::Ok(Some(dir)),
        }
    };

    if unfinished.exists() {
        let Some(_left) = lock()? else { return Ok(None) };
        fs::remove_dir_all(unfinished)?;
    }

    DirBuilder::new().mode(0o700).create(unfinished)?;
    lock()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writing(name: &str) -> impl FnOnce(&Path) -> Result<(), Failure> {
        move |dir| fs::write(dir.join(name), "").step("cannot write")
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> = dir
            .read_dir()
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();

        names.sort();
        names
    }

    #[test]
    fn only_what_an_interrupted_attempt_has_left_is_removed() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("data");

        for other in ["restoring", UNFINISHED].map(|end| dir.with_added_extension(end)) {
            fs::create_dir(&other).unwrap();
            writing("earlier")(&other).unwrap();
        }

        create_server_dir(&dir, writing("store")).unwrap();
        assert_eq!(names(parent.path()), ["data", "data.restoring"]);
        assert_eq!(names(&dir), ["store"]);
        assert_eq!(names(&parent.path().join("data.restoring")), ["earlier"]);
    }

    #[test]
    fn a_second_command_is_refused_while_the_first_one_writes() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("data");

        create_server_dir(&dir, |unfinished| {
            writing("keys")(unfinished)?;
            let refusal = create_server_dir(&dir, writing("other")).unwrap_err();

            assert!(
                refusal.to_string().contains("another command writes to"),
                "{refusal}"
            );

            writing("store")(unfinished)
        })
        .unwrap();

        assert_eq!(names(&dir), ["keys", "store"]);
    }
}
