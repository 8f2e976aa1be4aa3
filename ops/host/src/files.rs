//! The files of an installation, and how they are replaced.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

pub(crate) const SETTINGS: &str = "/etc/kontiki";
pub(crate) const CONFIG: &str = "/etc/kontiki/config.yaml";
pub(crate) const TOKEN: &str = "/etc/kontiki/token";
pub(crate) const UNIT: &str = "/etc/systemd/system/kontiki.service";
/// What the containerd of an installation keeps until the host stops.
pub(crate) const RUNTIME_STATE: &str = "/run/kontiki-containerd";
pub(crate) const BINARY: &str = "/usr/local/bin/kontiki";
/// The programs that `kontiki upgrade apply` keeps on a host.
pub const UPGRADE_DIR: &str = "/usr/local/lib/kontiki-upgrade";

const PROGRAM_MODE: u32 = 0o755;

/// Creates or replaces a file and its parents. It gets exactly this mode, whatever the umask is.
pub(crate) fn replace(path: &Path, mode: u32, text: &str) -> io::Result<()> {
    fs::create_dir_all(durable::directory_of(path))?;

    durable::write_with(path, mode, |file| {
        file.write_all(text.as_bytes())?;
        file.set_permissions(Permissions::from_mode(mode))
    })
}

/// Creates or replaces a program, which may be running. `write` fills the file at the path that it is given.
pub(crate) fn replace_program(path: &Path, write: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let directory = durable::directory_of(path);
    fs::create_dir_all(directory)?;

    // Writers take turns, because they share the temporary name. So each one also removes what a crash has left.
    let lock = fs::File::open(directory)?;
    lock.lock()?;

    let staged = staging_path(path);
    let _ = fs::remove_file(&staged);
    durable::write_through(&staged, path, PROGRAM_MODE, |file| {
        write(&staged)?;
        file.set_permissions(Permissions::from_mode(PROGRAM_MODE))
    })
}

fn staging_path(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.next"))
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    /// A second writer once removed the temporary file of the first, which then renamed the unfinished one of the second.
    #[test]
    fn a_program_is_whole_while_several_writers_replace_it() {
        let folder = tempfile::tempdir().expect("a directory");
        let program = folder.path().join("kontiki");
        let start = Barrier::new(4);

        let in_halves = |path: &Path| {
            let mut file = fs::File::options().append(true).open(path)?;
            file.write_all(b"first half, ")?;
            file.sync_all()?;
            file.write_all(b"second half")
        };

        let install = || {
            start.wait();

            for _ in 0..10 {
                replace_program(&program, in_halves).expect("replaced");
                assert_eq!(
                    fs::read_to_string(&program).expect("read"),
                    "first half, second half"
                );
            }
        };

        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(install);
            }
        });

        assert_eq!(fs::read_dir(folder.path()).expect("listed").count(), 1);
    }
}
