//! Checks the data directory of a server before anything is written to it, and explains why it cannot be used.
//!
//! The error of a later write would name a system call and not what the administrator has to do. Free space is demanded only of a
//! new server: one that has data must start on a full disk, so that its objects can be deleted.

pub mod required;

use std::error::Error;
use std::fs::DirBuilder;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use command::failure::{Failure, FailureCode};
use nix::unistd::{AccessFlags, access};
use raft_store::{FREE_BYTES_MIN, MountedFileSystem, OpenError};
use values::command_line;

/// The file with the keys that encrypt objects at rest.
pub(crate) const ENCRYPTION_KEY: &str = "encryption.key";

const MEBIBYTE: u64 = 1 << 20;

const REPLACE: &str =
    "move the directory away and join as a new server; for the only server: kontiki restore --cluster";

/// Creates the directory if it does not exist, and checks that this server can use it.
///
/// # Errors
/// Another process uses it, it cannot be written to, or there is no space for a new server.
pub fn check(dir: &Path) -> Result<(), Failure> {
    let usable = || -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        access(dir, AccessFlags::R_OK | AccessFlags::W_OK | AccessFlags::X_OK)?;
        raft_store::check_unused(dir)?;

        // A server that has data starts on a full disk: it has a reserve, and its objects can be deleted.
        let is_new = !dir.join("raft").exists();

        if is_new && MountedFileSystem::free_bytes(dir)? < FREE_BYTES_MIN {
            return Err(ErrorKind::StorageFull.into());
        }

        Ok(())
    };

    usable().map_err(|error| explained(dir, "cannot use the data directory", &error))
}

/// Explains why the store could not be opened.
pub fn unopened(dir: &Path, error: &OpenError) -> Failure {
    match error {
        OpenError::Medium(cause) => explained(dir, "cannot open the store", cause),
        OpenError::Damaged { what } => damaged(dir, what),
        OpenError::Role { what } => {
            Failure::new(FailureCode::Conflict, format!("cannot open the store in {}", dir.display()))
                .why(what)
                .fix("start it in its own role; to change the role, remove the member and join with an empty directory")
        }
        OpenError::Replication { .. } => {
            Failure::new(FailureCode::Other, format!("cannot open the store in {}", dir.display()))
                .why(error)
                .fix(REPLACE)
        }
    }
}

/// Explains a failed operation in the data directory. `what` names the operation, for causes without a message of their
/// own.
pub fn explained(dir: &Path, what: &str, error: &(dyn Error + 'static)) -> Failure {
    let mut causes = vec![error];

    while let Some(cause) = causes.last().copied().and_then(Error::source) {
        causes.push(cause);
    }

    let known = causes
        .iter()
        .find_map(|cause| known(dir, cause.downcast_ref::<io::Error>()?));

    known.unwrap_or_else(|| {
        let texts: Vec<String> = causes.iter().map(ToString::to_string).collect();
        Failure::new(FailureCode::Other, what).why(texts.join(": "))
    })
}

/// The file with the version that has opened the data last.
const VERSION: &str = "version";

/// Records that this version has opened the data, so that an older one can name it.
pub fn note_version(dir: &Path) {
    let path = dir.join(VERSION);
    let text = concat!(env!("CARGO_PKG_VERSION"), "\n");

    if std::fs::read_to_string(&path).ok().as_deref() != Some(text)
        && let Err(error) = std::fs::write(&path, text)
    {
        tracing::warn!(%error, "cannot record the version in the data directory");
    }
}

/// The causes that an administrator can remove.
fn known(dir: &Path, error: &io::Error) -> Option<Failure> {
    let path = dir.display();
    let volume = || MountedFileSystem::of(dir);

    // Our own errors have a kind, but no number.
    let is_ours = error.raw_os_error().is_none();

    Some(match error.kind() {
        ErrorKind::StorageFull => no_space(dir),
        ErrorKind::QuotaExceeded => Failure::new(
            FailureCode::Other,
            format!("the disk quota on {} is used up", volume()),
        )
        .why(need(dir))
        .fix("delete files of this user, or raise its quota; `quota -s` shows it"),
        ErrorKind::PermissionDenied => {
            Failure::new(FailureCode::Permission, format!("no permission to use {path}"))
                .why(error)
                .fix(format!(
                    "run kontiki as the owner of the directory, which `ls -ld {path}` shows, or with sudo"
                ))
        }
        ErrorKind::AlreadyExists | ErrorKind::NotADirectory => {
            Failure::new(FailureCode::Usage, format!("{path} is not a directory"))
                .why("there is a file with this name, or with the name of a parent directory")
                .fix("choose another directory with --data-dir")
        }
        ErrorKind::ReadOnlyFilesystem => Failure::new(
            FailureCode::Other,
            format!("{} is read-only", volume()),
        )
        .why("it was mounted so, or the kernel has found errors on the disk and accepts no more writes")
        .fix(format!(
            "look for errors with `dmesg`, then run: mount -o remount,rw {}",
            volume().mount.display()
        )),
        ErrorKind::ResourceBusy if is_ours => Failure::new(FailureCode::Conflict, error.to_string())
            .fix("stop that process, or choose another directory with --data-dir"),
        ErrorKind::Unsupported if is_ours => {
            let noted = std::fs::read_to_string(dir.join(VERSION));

            let version = noted.map_or("the version that this server ran before".to_owned(), |text| {
                format!("kontiki {}", text.trim())
            });

            Failure::new(
                FailureCode::Other,
                format!("the data in {path} needs a newer version of kontiki"),
            )
            .why(error)
            .fix(format!(
                "start {version}; an upgrade cannot be undone after `kontiki upgrade commit`"
            ))
        }
        ErrorKind::InvalidData if is_ours => damaged(dir, &error.to_string()),
        ErrorKind::NotFound => Failure::new(
            FailureCode::NotFound,
            format!("{path} does not exist and cannot be created"),
        )
        .why("it is a link to a missing directory, or its file system is not mounted")
        .fix(format!("see where it leads: ls -ld {path}")),
        _ => return by_number(dir, error),
    })
}

/// Causes for which the standard library has no kind.
fn by_number(dir: &Path, error: &io::Error) -> Option<Failure> {
    use nix::errno::Errno;

    match Errno::from_raw(error.raw_os_error()?) {
        Errno::EIO => Some(
            Failure::new(FailureCode::Other, format!("input/output error on {}", MountedFileSystem::of(dir)))
                .why("the disk, or the connection to it, has failed")
                .fix("see the messages of the kernel with `dmesg`; replace the disk and join as a new server, or restore a copy of the data"),
        ),
        Errno::EMFILE | Errno::ENFILE => Some(
            Failure::new(FailureCode::Other, "too many open files")
                .why(error)
                .fix("raise the limit: LimitNOFILE= in the systemd unit, or `ulimit -n`"),
        ),
        _ => None,
    }
}

fn no_space(dir: &Path) -> Failure {
    let volume = MountedFileSystem::of(dir);
    let list = command_line!("du -xhd2 {} | sort -h | tail", volume.mount);

    Failure::new(FailureCode::Other, format!("no space left on {volume}"))
        .why(need(dir))
        .fix(format!(
            "delete files that are not needed; this lists the largest directories: {list}"
        ))
}

fn need(dir: &Path) -> String {
    let free = MountedFileSystem::free_bytes(dir.ancestors().find(|dir| dir.exists()).unwrap_or(dir))
        .unwrap_or_default();

    let needed = FREE_BYTES_MIN / MEBIBYTE;
    let free = free / MEBIBYTE;

    format!(
        "{} needs at least {needed} MiB of free space, and there are {free} MiB",
        dir.display()
    )
}

fn damaged(dir: &Path, what: &str) -> Failure {
    Failure::new(
        FailureCode::Other,
        format!("the data in {} is damaged", dir.display()),
    )
    .why(what)
    .fix(REPLACE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_has_a_message() {
        let os = |number| io::Error::from_raw_os_error(number);
        let ours = |kind: ErrorKind| io::Error::new(kind, "our text");
        let dir = std::env::temp_dir();

        for (error, code, what) in [
            (os(28), 1, "no space left on "),
            (os(122), 1, "the disk quota on "),
            (os(13), 8, "no permission to use "),
            (os(20), 2, " is not a directory"),
            (os(17), 2, " is not a directory"),
            (os(30), 1, " is read-only"),
            (os(5), 1, "input/output error on "),
            (os(24), 1, "too many open files"),
            (os(2), 6, "cannot be created"),
            (os(16), 1, "cannot use it"),
            (ours(ErrorKind::ResourceBusy), 7, "our text"),
            (ours(ErrorKind::Unsupported), 1, "needs a newer version"),
            (ours(ErrorKind::InvalidData), 1, " is damaged"),
        ] {
            let failure = explained(&dir, "cannot use it", &error);
            assert_eq!(failure.code(), code, "{error}: {failure}");
            let first = failure.to_string().lines().next().unwrap_or_default().to_owned();
            assert!(first.contains(what), "{error}: {failure}");
        }
    }

    #[test]
    fn a_file_is_no_data_directory() {
        let path = std::env::temp_dir().join(format!("kontiki-data-dir-{}", std::process::id()));
        std::fs::write(&path, "").expect("a writable folder");

        for dir in [path.clone(), path.join("below")] {
            let refused = check(&dir).expect_err("it is a file").to_string();
            assert!(refused.contains("is not a directory"), "{refused}");
        }

        std::fs::remove_file(&path).expect("our own file");
        check(&path).expect("it is created");
        std::fs::remove_dir(&path).expect("our own folder");
    }
}
