//! The root directory of a host: an overlay of the machine's root, so that neither the node nor a `hostPath` volume writes to
//! the machine. `root.sh` mounts it.

use std::path::{Path, PathBuf};

use command::failure::{Failure, FailureContext};
use command::shell::run_for;
use values::mountinfo;

use crate::layout::HostLayout;
use crate::settings::HostMount;

const SCRIPT: &str = include_str!("root.sh");

/// Directories whose mounts belong to the kernel, to the running system or to other container runtimes.
const FOREIGN: [&str; 10] = [
    "/proc",
    "/sys",
    "/dev",
    "/run",
    "/snap",
    "/var/lib/docker",
    "/var/lib/containerd",
    "/var/lib/containers",
    "/var/lib/kontiki/volumes",
    "/var/lib/kubelet",
];

/// Mounts the root directory in the mount namespace that is bound to the file `pinned`.
///
/// # Errors
/// The source of a mount does not exist, or `mount` failed.
pub fn create(host: &HostLayout, pinned: &str, shared: &[HostMount]) -> Result<(), Failure> {
    let mounts = std::fs::read(mountinfo::PATH).step("cannot read the mounts of this process")?;

    let mut words = vec![
        "nsenter".to_owned(),
        format!("--mount={pinned}"),
        "sh".to_owned(),
        "-c".to_owned(),
        SCRIPT.to_owned(),
        "root.sh".to_owned(),
        host.cluster().dir().display().to_string(),
        host.dir().display().to_string(),
    ];

    for point in file_systems(&mounts, host.cluster().dir()) {
        words.extend(["-o".to_owned(), point.display().to_string()]);
    }

    for HostMount { source, target } in shared {
        // A missing source is an error of the user, and the message of `mount` would not name it.
        std::fs::metadata(source).step(&format!("cannot share {}", source.display()))?;

        words.extend([
            "-m".to_owned(),
            source.display().to_string(),
            target.display().to_string(),
        ]);
    }

    let words: Vec<&str> = words.iter().map(|word| &**word).collect();
    run_for("cannot mount the root directory of the host", &words).map(drop)
}

/// The mount points of the machine's other file systems, in the order in which they were mounted.
fn file_systems(table: &[u8], cluster: &Path) -> Vec<PathBuf> {
    let mut points: Vec<PathBuf> = Vec::new();

    for point in mountinfo::parse(table).map(|mount| mount.point) {
        let is_foreign =
            FOREIGN.iter().any(|foreign| point.starts_with(foreign)) || point.starts_with(cluster);

        if !is_foreign && point != Path::new("/") && point.is_dir() && !points.contains(&point) {
            points.push(point);
        }
    }

    points
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_file_systems_of_users_are_added() {
        let mounts = b"22 1 254:0 / / rw - ext4 /dev/vda rw\n\
            23 22 0:5 / /proc rw - proc proc rw\n\
            24 22 0:6 / /usr/bin rw shared:1 - ext4 /dev/vdb rw\n\
            25 22 0:6 / /usr/bin rw - ext4 /dev/vdc rw\n\
            26 22 0:7 / /run/user/0 rw - tmpfs tmpfs rw\n\
            27 22 0:8 / /tmp rw - tmpfs tmpfs rw\n\
            28 22 0:8 / /no\\040such rw - tmpfs tmpfs rw\n";

        assert_eq!(file_systems(mounts, Path::new("/tmp")), [Path::new("/usr/bin")]);
    }
}
