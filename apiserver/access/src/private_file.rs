//! Files that only their owner can read and that are always replaced as a whole.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// Writes a file with mode 0600, and creates its directory with mode 0700. A reader sees either the old or the new content, even
/// after a power failure.
pub fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let directory = durable::directory_of(path);
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;

    remove_leftover(path)?;
    durable::write(path, durable::PRIVATE, content)
}

/// Earlier releases wrote to `NAME.new` first, so a crash may have left a key under that name.
fn remove_leftover(path: &Path) -> io::Result<()> {
    let mut leftover = path.as_os_str().to_owned();
    leftover.push(".new");

    match fs::remove_file(leftover) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Reads a file. Returns `None` if it does not exist.
pub(crate) fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_written_file_is_private_and_replaces_the_old_one() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("deep/key");
        write(&path, b"one").expect("written");
        write(&path, b"two").expect("replaced");
        assert_eq!(read(&path).expect("read").as_deref(), Some(&b"two"[..]));
        let mode = fs::metadata(&path).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);

        assert_eq!(
            fs::read_dir(path.parent().expect("deep"))
                .expect("listed")
                .count(),
            1
        );

        assert_eq!(read(&directory.path().join("none")).expect("read"), None);
    }

    #[test]
    fn a_write_removes_the_temporary_file_of_an_earlier_release() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let leftover = directory.path().join("key.new");
        fs::write(&leftover, "an old key").expect("written");

        write(&directory.path().join("key"), b"one").expect("written");

        assert!(!leftover.exists());
    }
}
