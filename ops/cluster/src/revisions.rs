//! Keeps the only server from using a revision twice after its data has gone back to a snapshot or a copy. Clients have seen the
//! lost revisions, and a watch or a conditional write with one of them must fail.
//!
//! Old data cannot tell that it is old, and any client can name any revision. So the server skips to the [revision of the
//! date](of_date) unless the file `last-start` shows that neither the host has booted nor the directory was copied since. Watches
//! therefore continue after a restart of the process. A server with other members takes what it has forgotten from them.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use command::failure::{Failure, FailureContext as _};
use command::private_file::write_private;
use jiff::Timestamp;
use raft_store::{MemberId, MountedFileSystem, RESERVE_BYTES, Revision, StoppedMember};

const FILE: &str = "last-start";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// A revision above all that a cluster has used before a time: the microseconds since 1970. No store writes a million objects in
/// a second, and the number stays exact in the floating-point numbers of JSON.
pub fn of_date(now: Timestamp) -> Revision {
    Revision(u64::try_from(now.as_microsecond()).unwrap_or(0))
}

/// Must be called before the store is opened. The server starts also after a failure, and its next start tries again.
pub fn skip_used(dir: &Path, member: MemberId) {
    let boot = fs::read_to_string(BOOT_ID).unwrap_or_default();

    if let Err(failure) = skip_unless_continued(dir, member, boot.trim(), Timestamp::now()) {
        tracing::warn!(
            failure = failure.summary(),
            "cannot make sure that no revision is used twice"
        );
    }
}

fn skip_unless_continued(dir: &Path, member: MemberId, boot: &str, now: Timestamp) -> Result<(), Failure> {
    let path = dir.join(FILE);

    let is_continued = match fs::read_to_string(&path) {
        Ok(noted) => identity(&path, boot).is_ok_and(|present| present == noted),
        // The directory is new, or an earlier version has run last.
        Err(error) => error.kind() == ErrorKind::NotFound,
    };

    if !is_continued {
        skip(dir, member, now).step("cannot advance the revision")?;
    }

    // Each start makes a new file, because a copy may be written back into the existing one.
    write_private(&path, "")?;

    identity(&path, boot)
        .and_then(|identity| fs::write(&path, identity))
        .step(&format!("cannot write {}", path.display()))
}

/// Differs after a boot, and for a copy of the file. Some file systems do not know when a file was created.
fn identity(path: &Path, boot: &str) -> io::Result<String> {
    let file = path.metadata()?;
    let created = file.created().unwrap_or(UNIX_EPOCH);
    let created_ns = created.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();

    Ok(format!("{boot} {} {created_ns}\n", file.ino()))
}

fn skip(dir: &Path, member: MemberId, now: Timestamp) -> io::Result<()> {
    let data = StoppedMember::open(dir)?;
    let is_alone = data.members().iter().map(|listed| listed.id).eq([member]);

    if !is_alone {
        return Ok(());
    }

    // This writes a snapshot, and then the recent history, which would be lost without room.
    if MountedFileSystem::free_bytes(dir)? < data.view().bytes() as u64 + RESERVE_BYTES {
        return Err(ErrorKind::StorageFull.into());
    }

    let revision = data.continue_alone(member, of_date(now))?;
    tracing::info!(%revision, "advanced the revision, because the host has booted or the data was copied");
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use raft_store::{Env, Store, StoreOptions};

    use super::*;

    /// Starts the server at a second of 1970, and returns its revision.
    fn start(dir: &Path, boot: &str, second: i64) -> u64 {
        let now = Timestamp::from_second(second).unwrap();
        skip_unless_continued(dir, MemberId(1), boot, now).unwrap();
        StoppedMember::open(dir).unwrap().revision().0
    }

    fn copy(from: &Path, to: &Path) {
        let copying = Command::new("cp").arg("-aT").arg(from).arg(to).status();
        assert!(copying.unwrap().success());
    }

    #[test]
    fn only_a_boot_or_a_copy_advances_the_revision() {
        let top = tempfile::tempdir().unwrap();
        let dir = top.path().join("server");
        let saved = top.path().join("saved");
        fs::create_dir(&dir).unwrap();

        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let store = Store::open(StoreOptions::in_dir(&dir), Env::system()).await;
            store.unwrap().shutdown().await;
        });

        fs::remove_file(dir.join("reserve")).ok();
        assert_eq!(start(&dir, "first", 1), 0);
        assert_eq!(start(&dir, "first", 2), 0);
        assert_eq!(start(&dir, "second", 3), 3_000_000);

        copy(&dir, &saved);
        assert_eq!(start(&dir, "second", 4), 3_000_000);
        copy(&saved, &dir);
        assert_eq!(start(&dir, "second", 5), 5_000_000, "written into the same files");
        assert_eq!(start(&saved, "second", 6), 6_000_000, "the same copy once more");

        assert!(start(&dir, "third", 0) > 5_000_000, "the date is wrong");
    }
}
