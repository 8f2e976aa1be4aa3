//! The programs that a worker node starts.

use command::shell;

use super::IntendedUse;
use crate::finding::HostFinding;
use crate::{cni_plugins, containerd, packages};

/// Programs with the Debian package that contains them, and what needs them.
const PROGRAMS: [(&str, &str, &str); 2] = [("nft", "nftables", "Services"), IPTABLES];
const IPTABLES: (&str, &str, &str) = ("iptables", "iptables", "the network of pods");

pub(super) fn check(wanted: &IntendedUse) -> HostFinding {
    let mut missing: Vec<(&str, &str, &str)> = PROGRAMS
        .into_iter()
        .filter(|(program, _, _)| shell::find(program).is_none())
        .collect();

    let lacks_iptables = missing.contains(&IPTABLES);

    if lacks_iptables
        && wanted.has_own_runtime
        && containerd::plugin_folder().is_some_and(cni_plugins::works_without_iptables)
    {
        missing.retain(|program| *program != IPTABLES);
    }

    // Another runtime says itself where it looks for them.
    if wanted.has_own_runtime && containerd::plugin_folder().is_none() {
        missing.push(("bridge", packages::CNI_PLUGINS, "the network of pods"));
    }

    if missing.is_empty() {
        let names = if lacks_iptables {
            "nft and the CNI plugins"
        } else if wanted.has_own_runtime {
            "nft, iptables and the CNI plugins"
        } else {
            "nft and iptables"
        };

        HostFinding::ok("programs", format!("{names} are installed"))
    } else {
        let names: Vec<String> = missing
            .iter()
            .map(|(program, _, purpose)| format!("{program} (for {purpose})"))
            .collect();

        let packages: Vec<&str> = missing.iter().map(|(_, package, _)| *package).collect();
        let text = format!("missing programs: {}", names.join(", "));
        HostFinding::fail("programs", text, packages::advice(&packages))
    }
}

/// Whether the volumes of the default class can have volume files, which limit them to their size.
pub(super) fn check_volumes() -> HostFinding {
    let lacks = |programs: &[&str]| programs.iter().any(|program| shell::find(program).is_none());
    let unlimited = "so volumes are directories without a size limit";

    if lacks(&["mkfs.ext4", "e2fsck", "resize2fs", "losetup", "mount"]) {
        let fix = packages::advice(&["e2fsprogs", "xfsprogs", "mount"]);

        HostFinding::warn(
            "volumes",
            format!("e2fsprogs or losetup is missing, {unlimited}"),
            fix,
        )
    } else if let Some(obstacle) = nodeagent::obstacle_to_sized_volumes() {
        let fix = if obstacle.contains("loop") {
            "modprobe loop; in a container, mount the /dev of its host"
        } else {
            "mount a disk with ext4, xfs or btrfs on /var/lib/kontiki/volumes"
        };

        HostFinding::warn(
            "volumes",
            format!("the host cannot mount volume files, {unlimited}: {obstacle}"),
            fix,
        )
    } else if lacks(&["mkfs.xfs", "xfs_growfs"]) {
        let text = "xfsprogs is missing, so large volumes get ext4, whose backups pause pods for longer";
        HostFinding::warn("volumes", text, packages::advice(&["xfsprogs"]))
    } else {
        HostFinding::ok("volumes", "the host has loop devices, e2fsprogs and xfsprogs")
    }
}
