//! Limits the size of the logs of a local cluster, whose hosts have no journal.
//!
//! The processes append to descriptors that they have inherited, so a full log is copied and truncated instead of renamed.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use crate::clusters::hosts;
use crate::layout::ClusterLayout;

/// The size from which a log is rotated; the default for the logs of containers.
const BYTES_MAX: u64 = 10 << 20;
const INTERVAL: Duration = Duration::from_secs(10);

/// Rotates the logs of a cluster for as long as the process runs.
pub fn run(cluster: &ClusterLayout) -> ! {
    loop {
        std::thread::sleep(INTERVAL);

        let of_hosts = hosts(cluster)
            .into_iter()
            .flat_map(|host| [host.log(), host.runtime_log()]);

        for log in of_hosts.chain([cluster.balancer_log()]) {
            match rotate(&log, BYTES_MAX) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!(%error, file = %log.display(), "failed to rotate a log, retrying");
                }
                _ => {}
            }
        }
    }
}

/// Moves the content of a full log to `NAME.1`; of a log with more than twice the limit, only that much.
fn rotate(path: &Path, bytes_max: u64) -> io::Result<()> {
    let mut log = File::options()
        .read(true)
        .write(true)
        .custom_flags(nix::libc::O_NOFOLLOW)
        .open(path)?;

    let metadata = log.metadata()?;

    if metadata.len() < bytes_max {
        return Ok(());
    }

    let mut copy = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path))?;
    copy.as_file().set_permissions(metadata.permissions())?;
    log.seek(SeekFrom::Start(metadata.len().saturating_sub(2 * bytes_max)))?;
    io::copy(&mut log, &mut copy)?;
    let mut copy = copy.persist(path.with_added_extension("1"))?;

    // The lines that were written meanwhile.
    io::copy(&mut log, &mut copy)?;
    log.set_len(0)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_full_log_has_one_predecessor_and_its_writer_continues() -> io::Result<()> {
        let folder = tempfile::tempdir()?;
        let read = |name| std::fs::read_to_string(folder.path().join(name)).unwrap_or_default();
        let path = folder.path().join("a.log");
        let mut writer = File::options().create(true).append(true).open(&path)?;

        for (written, expected) in [
            ("ab", ["ab", ""]),
            ("cd", ["", "abcd"]),
            ("e", ["e", "abcd"]),
            ("fghijk", ["", "fghijk"]),
        ] {
            writer.write_all(written.as_bytes())?;
            rotate(&path, 3)?;
            assert_eq!(["a.log", "a.log.1"].map(read), expected);
        }

        assert_eq!(std::fs::read_dir(folder.path())?.count(), 2);
        Ok(())
    }
}
