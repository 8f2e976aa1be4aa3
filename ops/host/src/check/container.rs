//! What a node needs of a host that is a container with a user namespace.

use std::path::Path;

use command::failure::{Failure, FailureContext};
use command::shell;

use super::IntendedUse;
use crate::finding::HostFinding;
use crate::{own_runtime, user_namespace};

const NAME: &str = "container";
/// The checks whose fixes change the kernel, which root in a container cannot do.
const OF_KERNEL: [&str; 5] = ["cgroups", "overlay", "bridge", "swap", "inotify"];
const NESTING: &str = "on the host of this container, allow nesting (Proxmox: pct set ID --features nesting=1,keyctl=1; \
                       Incus: incus config set NAME security.nesting=true), and restart the container";

/// Adds the findings about the container, and sends the user to its host for changes of the kernel.
pub(super) fn complete(findings: &mut Vec<HostFinding>, wanted: &IntendedUse) {
    for finding in findings
        .iter_mut()
        .filter(|finding| OF_KERNEL.contains(&finding.check))
    {
        finding.repair = None;

        if let Some(fix) = &mut finding.fix {
            fix.insert_str(0, "on the host of this container: ");
        }
    }

    // The trials need root, and so does the installation.
    let is_root = nix::unistd::geteuid().is_root();
    let obstacle = if is_root { obstacle(wanted) } else { None };

    findings.push(obstacle.unwrap_or_else(limitations));
}

fn obstacle(wanted: &IntendedUse) -> Option<HostFinding> {
    // A host without the program is not refused.
    shell::find("unshare")?;

    let nested = shell::run_for(
        "this unprivileged container cannot run containers",
        &[
            "unshare",
            "--mount",
            "--net",
            "--pid",
            "--fork",
            "--mount-proc",
            "true",
        ],
    );

    if let Err(failure) = nested {
        return Some(HostFinding::fail(NAME, failure.summary(), NESTING));
    }

    if !wanted.has_own_runtime {
        return None;
    }

    let fix = format!(
        "give {} a disk with ext4, xfs, btrfs or ZFS 2.2, on Linux 5.11 or newer",
        own_runtime::DIR
    );

    let failure = mount_overlay().err()?;
    Some(HostFinding::fail(NAME, failure.summary(), fix))
}

/// Mounts an overlay on the disk of the images. The mount ends with its namespace.
fn mount_overlay() -> Result<(), Failure> {
    const SCRIPT: &str = r#"cd "$0" && mkdir lower upper work merged &&
        mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay merged && touch merged/file"#;

    let mut folders = Path::new(own_runtime::DIR).ancestors();
    let disk = folders.find(|folder| folder.exists()).unwrap_or(Path::new("/"));
    let trial = tempfile::tempdir_in(disk).step(&format!("cannot write to {}", disk.display()))?;

    let what = "this unprivileged container cannot mount overlays, the file systems of containers";
    shell::run_for(
        what,
        &[
            "unshare",
            "--mount",
            "sh",
            "-c",
            SCRIPT,
            &trial.path().to_string_lossy(),
        ],
    )
    .map(drop)
}

fn limitations() -> HostFinding {
    let mut lacks = Vec::new();

    if !user_namespace::may_lower_oom_scores() {
        lacks.push("protection from the OOM killer");
    }

    if !user_namespace::has_apparmor() {
        lacks.push("AppArmor profiles");
    }

    lacks.push("block devices");

    HostFinding::warn(
        NAME,
        format!(
            "this host is an unprivileged container, so pods get no {}",
            lacks.join(", no ")
        ),
        "if they need these, or `hostUsers: false`, use a virtual machine",
    )
}
