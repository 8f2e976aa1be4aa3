//! Mounts below the agent's directories.
//!
//! There are two tests for a mount. [`is_mount_point`] only compares device numbers, so it misses a bind mount from the same
//! file system. [`is_mounted`] finds that too, but reads the whole mount table.
//!
//! Upstream: `k8s.io/mount-utils`.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use proto::containerd::FileSystem;
use rustix::fs::StatVfsMountFlags;
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_bind, mount_remount, unmount};
use values::mountinfo;

use super::{VolumeError, may_hang};

/// The options of a bind mount that forbid something: the name, the flag, and how `statvfs` shows it.
const RESTRICTIONS: [(&str, MountFlags, StatVfsMountFlags); 4] = [
    ("ro", MountFlags::RDONLY, StatVfsMountFlags::RDONLY),
    ("nosuid", MountFlags::NOSUID, StatVfsMountFlags::NOSUID),
    ("nodev", MountFlags::NODEV, StatVfsMountFlags::NODEV),
    ("noexec", MountFlags::NOEXEC, StatVfsMountFlags::NOEXEC),
];

/// The other options that belong to a mount and not to its file system. The kernel ignores all others for a bind mount.
const PREFERENCES: [(&str, MountFlags); 5] = [
    ("noatime", MountFlags::NOATIME),
    ("nodiratime", MountFlags::NODIRATIME),
    ("relatime", MountFlags::RELATIME),
    ("strictatime", MountFlags::STRICTATIME),
    ("nosymfollow", MountFlags::NOSYMFOLLOW),
];

/// Mounts a tmpfs on a directory unless something is mounted there. `size` is in bytes.
pub fn tmpfs(path: &Path, size: Option<u64>) -> Result<(), VolumeError> {
    without_swap(size, |options| in_memory("tmpfs", path, options))
}

fn without_swap<E>(size: Option<u64>, mut mount: impl FnMut(String) -> Result<(), E>) -> Result<(), E> {
    let size = size.map(|size| format!("size={size}"));

    let options = size
        .as_deref()
        .into_iter()
        .chain(["noswap"])
        .collect::<Vec<_>>()
        .join(",");

    // Kernels before 6.4 and user namespaces refuse the option.
    mount(options).or_else(|_| mount(size.unwrap_or_default()))
}

/// Like [`tmpfs`], with huge pages of this size in bytes.
pub fn huge_pages(path: &Path, page: i64) -> Result<(), VolumeError> {
    in_memory("hugetlbfs", path, format!("pagesize={page}"))
}

fn in_memory(kind: &str, path: &Path, data: String) -> Result<(), VolumeError> {
    if is_mount_point(path).map_err(VolumeError::io("read the metadata of", path))? {
        return Ok(());
    }

    let data = std::ffi::CString::new(data).expect("digits hold no zero byte");

    mount(kind, path, kind, MountFlags::empty(), Some(data.as_c_str()))
        .map_err(VolumeError::io("mount memory on", path))
}

/// Mounts the file or directory that `source` refers to on `target`.
pub fn bind_fd(source: &std::os::fd::OwnedFd, target: &Path) -> Result<(), VolumeError> {
    let source = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(source));
    mount_bind(&*source, target).map_err(VolumeError::io("bind mount on", target))?;
    super::freezing::arrange();
    Ok(())
}

/// Applies `options` to a bind mount, and keeps the restrictions that it has. A failure removes the mount.
pub fn restrict(path: &Path, options: &[&str]) -> Result<(), VolumeError> {
    let wanted = restrictions(options);
    let preferred = named(options, PREFERENCES);

    if (wanted | preferred).is_empty() {
        return Ok(());
    }

    let restricted = may_hang(|| rustix::fs::statvfs(path)).and_then(|system| {
        let present = RESTRICTIONS
            .iter()
            .filter(|(_, _, shown)| system.f_flag.contains(*shown));

        let flags = present.fold(MountFlags::BIND | wanted, |all, (_, flag, _)| all | *flag);

        // A user namespace cannot change how the times of access are kept.
        let permitted = flags | (preferred & MountFlags::NOSYMFOLLOW);
        mount_remount(path, flags | preferred, "").or_else(|_| mount_remount(path, permitted, ""))
    });

    restricted
        .inspect_err(|_| drop(detach(path)))
        .map_err(VolumeError::io("apply the mount options to", path))
}

fn restrictions(options: &[&str]) -> MountFlags {
    named(options, RESTRICTIONS.map(|(name, flag, _)| (name, flag)))
}

fn named<const N: usize>(options: &[&str], table: [(&str, MountFlags); N]) -> MountFlags {
    let words = || options.iter().flat_map(|option| option.split(','));

    let found = table
        .into_iter()
        .filter(|(name, _)| words().any(|word| word == *name));

    found.map(|(_, flag)| flag).collect()
}

/// Whether another file system is mounted on the directory.
pub fn is_mount_point(path: &Path) -> io::Result<bool> {
    let Some(parent) = path.parent() else {
        return Ok(true);
    };

    Ok(std::fs::metadata(path)?.dev() != std::fs::metadata(parent)?.dev())
}

/// Largest options of a mount, in bytes: a page with a zero byte at the end.
const OPTIONS_MAX: usize = 4095;

/// Mounts a file system so that nothing in it can be changed or has special rights.
pub fn read_only(path: &Path, system: &FileSystem) -> io::Result<()> {
    let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;

    if system
        .options
        .iter()
        .any(|option| option == "bind" || option == "rbind")
    {
        mount_bind(&*system.source, path)?;
        return Ok(mount_remount(path, MountFlags::BIND | flags, "")?);
    }

    let is_data = |option: &&String| !matches!(option.as_str(), "ro" | "rw" | "nosuid" | "nodev");

    let mut data = system
        .options
        .iter()
        .filter(is_data)
        .cloned()
        .collect::<Vec<_>>()
        .join(",");

    // Stays open until the file system is mounted.
    let mut directory = None;

    if data.len() > OPTIONS_MAX
        && let Some(common) = common_directory(&data)
    {
        let opened = std::fs::File::open(&common)?;
        let short = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&opened));
        data = data.replace(&common, &short);
        directory = Some(opened);
    }

    let data = std::ffi::CString::new(data)?;

    let mounted = mount(
        &*system.source,
        path,
        &*system.r#type,
        flags,
        Some(data.as_c_str()),
    );

    drop(directory);
    Ok(mounted?)
}

/// Returns the directory of the layers in the options of an overlay: `/s` of `lowerdir=/s/2/fs:/s/1/fs`.
fn common_directory(options: &str) -> Option<String> {
    let layers = options
        .split(',')
        .find_map(|option| option.strip_prefix("lowerdir="))?;

    let directory = Path::new(layers.split(':').next()?).parent()?.parent()?;
    Some(directory.to_string_lossy().into_owned())
}

/// Whether something is mounted exactly on `path`, possibly a part of the same file system.
pub fn is_mounted(path: &Path) -> io::Result<bool> {
    Ok(mounts_below(path)?.iter().any(|point| point == path))
}

/// Unmounts what is mounted on `path`, if anything. Open files stay usable, so that no process can delay this.
pub fn detach(path: &Path) -> io::Result<()> {
    // With the last mount of a share, the kernel ends its session with the file server.
    match may_hang(|| unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)) {
        // Not a mount point, or already removed.
        Ok(()) | Err(Errno::INVAL | Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Unmounts everything on and below a directory, the newest mount first. Fails if a mount remains.
pub fn unmount_below(dir: &Path) -> io::Result<()> {
    let points = mounts_below(dir)?;

    if points.is_empty() {
        return Ok(());
    }

    points.iter().rev().try_for_each(|point| detach(point))?;

    match mounts_below(dir)?.first() {
        None => Ok(()),
        Some(point) => Err(io::Error::other(format!("{} is still mounted", point.display()))),
    }
}

/// Mount points on and below `dir` in the order of mounting.
fn mounts_below(dir: &Path) -> io::Result<Vec<PathBuf>> {
    // The kernel lists paths without links, and the agent's directory may be a link to another disk.
    let real = dir
        .parent()
        .and_then(|parent| parent.canonicalize().ok())
        .zip(dir.file_name());

    let real = real.map_or_else(|| dir.to_owned(), |(parent, name)| parent.join(name));
    let table = std::fs::read(mountinfo::PATH)?;
    let points = mountinfo::parse(&table).map(|mount| mount.point);

    Ok(points
        .filter_map(|point| Some(dir.iter().chain(point.strip_prefix(&real).ok()?).collect()))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_that_forbid_something_become_flags() {
        assert_eq!(restrictions(&["noatime", "rw"]), MountFlags::empty());

        assert_eq!(
            restrictions(&["ro", "noatime,noexec"]),
            MountFlags::RDONLY | MountFlags::NOEXEC
        );
    }

    #[test]
    fn the_provisioner_warns_of_exactly_the_options_that_a_node_ignores() {
        let names = RESTRICTIONS
            .iter()
            .map(|one| one.0)
            .chain(PREFERENCES.iter().map(|one| one.0));

        assert_eq!(
            names.into_iter().collect::<Vec<_>>(),
            api_objects::provisioning::MOUNT_OPTIONS
        );
    }

    #[test]
    fn memory_is_mounted_without_swap_unless_the_kernel_refuses_that() {
        let attempts = |size, has_option: bool| {
            let mut all = Vec::new();

            let mounted = without_swap(size, |options| {
                let is_accepted = has_option || !options.contains("noswap");
                all.push(options);
                is_accepted.then_some(()).ok_or(())
            });

            assert_eq!(mounted, Ok(()));
            all
        };

        assert_eq!(attempts(None, true), ["noswap"]);
        assert_eq!(attempts(Some(9), false), ["size=9,noswap", "size=9"]);
    }
}
