//! Turns a privileged container of the image `kontiki-node` into a host for a node.
//!
//! An init system does this work on other hosts. An engine such as Docker leaves the mounts private, puts all processes into
//! the container's top cgroup, and keeps /run across restarts.

use std::fs;
use std::io;
use std::path::Path;

use command::failure::{Failure, FailureCode, FailureContext};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use values::mountinfo;

use crate::files::{RUNTIME_STATE, replace};
use crate::top_cgroup::{CGROUPS, delegate_controllers, has_cgroup_v2};

/// Only the image has this file. Other containers have their own init system, or a user who prepares them.
const MARK: &str = "/opt/kontiki/node-image";
/// The target of the image's link /etc/machine-id. It is in the volume, so a new container keeps it.
const MACHINE_ID: &str = "/var/lib/machine-id";
/// What the runtime expects to be empty after a boot. The rest of /run may have mounts of the user, such as /run/secrets.
/// The last one shows that the container is prepared.
const VOLATILE: [&str; 3] = ["/run/netns", "/run/containerd", RUNTIME_STATE];
/// Number of loop devices that get a file. All containers of the machine share the devices.
const LOOP_DEVICES: u64 = 256;
const LOOP_MAJOR: u64 = 7;

/// Whether this process runs in a container of the image.
pub fn is_this_host() -> bool {
    Path::new(MARK).exists()
}

/// Prepares the container once after each of its starts, and does nothing on other hosts. Call it in the main thread before the
/// node starts, because only later threads and processes get the new cgroup namespace.
///
/// # Errors
/// The container is not privileged, or the kernel refuses a step.
pub fn prepare() -> Result<(), Failure> {
    if !is_this_host() || is_prepared() {
        return Ok(());
    }

    share_mounts()?;
    enter_cgroup_namespace().step("cannot give the container a cgroup namespace")?;
    delegate_controllers().step("cannot enable the cgroup controllers of the container")?;
    keep_machine_id().step(&format!("cannot write {MACHINE_ID}"))?;

    if let Err(error) = add_loop_devices() {
        tracing::warn!(%error, "cannot create the files of loop devices, so volumes may get no size limit");
    }

    for folder in VOLATILE {
        mount_empty(folder).step(&format!("cannot mount a tmpfs on {folder}"))?;
    }

    Ok(())
}

/// A process that follows a new address starts again in the same container.
fn is_prepared() -> bool {
    let table = fs::read(mountinfo::PATH).unwrap_or_default();
    mountinfo::parse(&table).any(|entry| entry.point == Path::new(RUNTIME_STATE))
}

/// Volumes with `mountPropagation` need shared mounts.
fn share_mounts() -> Result<(), Failure> {
    let flags = MsFlags::MS_REC | MsFlags::MS_SHARED;
    let shared = mount(None::<&str>, "/", None::<&str>, flags, None::<&str>);
    let may_configure = nix::unistd::access("/proc/sys/net/ipv4/ip_forward", nix::unistd::AccessFlags::W_OK);

    match shared.and(may_configure) {
        Err(Errno::EPERM | Errno::EACCES | Errno::EROFS) => Err(Failure::new(
            FailureCode::Permission,
            "a worker node needs a privileged container",
        )
        .why("it creates mounts, cgroups and network rules")
        .fix("create the container with --privileged, or run a server with --no-agent")),
        result => result.step("cannot make the mounts of the container shared"),
    }
}

/// Makes the container's cgroup the top one, also if the engine has left it in the namespace of the machine. Otherwise the pods
/// of all containers would share /kubepods, outside the limits of their container.
fn enter_cgroup_namespace() -> io::Result<()> {
    let sees_machine = has_cgroup_v2() && !is_at_top(&fs::read_to_string("/proc/self/cgroup")?);
    unshare(CloneFlags::CLONE_NEWCGROUP)?;

    // With cgroup v1, engines mount only the container's part of each hierarchy.
    if sees_machine {
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        umount2(CGROUPS, MntFlags::MNT_DETACH)?;
        mount(Some("cgroup2"), CGROUPS, Some("cgroup2"), flags, None::<&str>)?;
    }

    Ok(())
}

/// `own` is the content of /proc/self/cgroup.
fn is_at_top(own: &str) -> bool {
    own.lines().any(|line| line == "0::/")
}

fn keep_machine_id() -> io::Result<()> {
    if Path::new(MACHINE_ID).exists() {
        return Ok(());
    }

    let random = fs::read_to_string("/proc/sys/kernel/random/uuid")?;
    replace(Path::new(MACHINE_ID), 0o444, &random.replace('-', ""))
}

/// The /dev of a container has only the devices that existed at its start, and the kernel adds a loop device for each volume.
fn add_loop_devices() -> io::Result<()> {
    // Each device is followed by the numbers of its partitions.
    let partitions = fs::read_to_string("/sys/module/loop/parameters/max_part").unwrap_or_default();
    let spacing = partitions.trim().parse::<u64>().unwrap_or(0) + 1;

    for number in 0..LOOP_DEVICES {
        let file = format!("/dev/loop{number}");
        let device = makedev(LOOP_MAJOR, number * spacing);

        match mknod(
            file.as_str(),
            SFlag::S_IFBLK,
            Mode::S_IRUSR | Mode::S_IWUSR,
            device,
        ) {
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }

    Ok(())
}

fn mount_empty(folder: &str) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    mount(
        Some("tmpfs"),
        folder,
        Some("tmpfs"),
        MsFlags::empty(),
        Some("mode=711"),
    )?;
    Ok(())
}
