//! The volume file of a dataset: a fully allocated file with a file system, which is mounted through a loop device. All
//! functions block.
//!
//! The mount point exists only while the volume file is mounted, so a volume file that cannot be mounted never appears as an
//! empty directory. The loop device frees itself with the last mount.
//!
//! A plain directory has no size, so one pod could fill the disk of its node. Project quotas and LVM need a prepared disk. A
//! sparse file would fail writes below its file system when the disk is full, which shuts that file system down or damages it.
//! This module runs `mount`, `losetup` and `mkfs` because their ioctls would need unsafe code.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use rustix::fs::{FallocateFlags, FlockOperation, IFlags};
use rustix::io::Errno;
use rustix::mount::UnmountFlags;
use values::mountinfo;

use super::devices;
use super::geometry::{MIB, VolumeFileFormat, VolumeFileSupport};
use crate::volumes::error::DatasetError;
pub(super) use crate::volumes::freezing::MOUNT;
use crate::volumes::program::ProgramError;
use crate::volumes::{VolumeError, disk, freezing, mounts};

/// The name of the volume file in the directory of a dataset.
pub(super) const VOLUME_FILE: &str = "image";
/// The types of file systems that cannot allocate space in advance: ZFS, FUSE, 9p, NFS and SMB.
const WITHOUT_ALLOCATION: [u32; 5] = [0x2fc1_2fc1, 0x6573_5546, 0x0102_1997, 0x6969, 0xfe53_4d42];
/// How often, and with which pause, an unmounted volume file is checked for its loop device.
const RELEASE_CHECKS: usize = 40;
const RELEASE_PAUSE: Duration = Duration::from_millis(50);

/// The volume file in the directory of a dataset, which no other program of an agent works on.
pub(super) struct DatasetVolumeFile {
    file: PathBuf,
    point: PathBuf,
    /// The locked directory. Each program inherits it, so that an agent waits for those that its predecessor has left running.
    lock: File,
}

/// Whether a node can have volume files below `root`.
pub(super) fn support(root: &Path) -> VolumeFileSupport {
    VolumeFileSupport {
        obstacle: obstacle(root, true),
        has_xfs: is_installed("mkfs.xfs"),
    }
}

/// Why a node cannot have volume files below `root`. Only the user of the agent can try to open the devices.
pub(super) fn obstacle(root: &Path, is_user_of_agent: bool) -> Option<&'static str> {
    let system = root.ancestors().find_map(|path| rustix::fs::statfs(path).ok());
    let control = Path::new("/dev/loop-control");
    let opens = || File::options().read(true).write(true).open(control).is_ok();

    if !control.exists() || (is_user_of_agent && !opens()) {
        Some("it has no loop devices")
    } else if !devices::next_has_a_file() {
        Some("its /dev has no file for the next loop device, as in many containers")
    } else if !["mkfs.ext4", "e2fsck", "losetup", "mount"]
        .into_iter()
        .all(is_installed)
    {
        Some("the package e2fsprogs or util-linux is not installed")
    } else if system.is_some_and(|system| WITHOUT_ALLOCATION.contains(&(system.f_type as u32))) {
        Some("the file system of its disk cannot allocate space in advance")
    } else {
        None
    }
}

fn is_installed(program: &str) -> bool {
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
        .any(|dir| dir.join(program).is_file())
}

/// The length of the volume file in a directory, and how much of it is allocated. `None` if the directory has no volume file.
pub(super) fn extent(directory: &Path) -> Option<(u64, u64)> {
    let file = directory.join(VOLUME_FILE).metadata().ok()?;
    Some((file.len(), (file.blocks() * 512).min(file.len())))
}

/// Whether a volume file is mounted in a directory, also if its file system has shut down.
pub(super) fn is_mounted(directory: &Path) -> bool {
    mounts::is_mount_point(&directory.join(MOUNT)).unwrap_or_else(|error| is_shutdown(&error))
}

/// Whether the mounted volume file in a directory has shut down or become read-only. Only a new mount ends that.
pub(super) fn is_broken(directory: &Path) -> io::Result<bool> {
    let point = directory.canonicalize()?.join(MOUNT);

    if point.metadata().is_err_and(|error| is_shutdown(&error)) {
        return Ok(true);
    }

    // Newer kernels show a failed ext4 as `rw`, with an option of its own.
    let has_failed = |mount: mountinfo::MountEntry| {
        mount.point == point
            && ["ro", "emergency_ro", "shutdown"]
                .iter()
                .any(|name| mount.has_option(name))
    };

    Ok(mountinfo::containing(&fs::read(mountinfo::PATH)?, &point).is_some_and(has_failed))
}

/// After a shutdown, xfs answers even `stat` with this error.
fn is_shutdown(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO)
}

/// Undoes `fsfreeze -f` on the volume file in a directory. It takes no lock, because the holder may be waiting for this.
pub(super) fn thaw(directory: &Path) {
    // Without a mounted volume file, the file system would be that of the host.
    if extent(directory).is_some() && is_mounted(directory) {
        // It fails in the usual case, in which the file system is not frozen.
        let _ = Command::new("fsfreeze")
            .arg("-u")
            .arg(directory.join(MOUNT))
            .output();
    }
}

/// The file system of the volume file in a directory.
pub(super) fn format(directory: &Path) -> Result<VolumeFileFormat, VolumeError> {
    let path = directory.join(VOLUME_FILE);
    let mut magic = [0; 4];

    File::open(&path)
        .and_then(|mut file| file.read_exact(&mut magic))
        .map_err(VolumeError::io("read", &path))?;

    Ok(if &magic == b"XFSB" {
        VolumeFileFormat::Xfs
    } else {
        VolumeFileFormat::Ext4
    })
}

impl DatasetVolumeFile {
    /// `None` if the directory has no volume file.
    pub(super) fn of(directory: &Path) -> Result<Option<Self>, VolumeError> {
        let exists = directory
            .join(VOLUME_FILE)
            .try_exists()
            .map_err(VolumeError::io("read", directory))?;

        exists.then(|| Self::locked(directory)).transpose()
    }

    fn locked(directory: &Path) -> Result<Self, VolumeError> {
        let lock = File::open(directory).map_err(VolumeError::io("open", directory))?;

        rustix::io::retry_on_intr(|| rustix::fs::flock(&lock, FlockOperation::LockExclusive))
            .map_err(VolumeError::io("lock", directory))?;

        Ok(Self {
            file: directory.join(VOLUME_FILE),
            point: directory.join(MOUNT),
            lock,
        })
    }

    /// Creates, formats and mounts a volume file for files of `bytes`.
    pub(super) fn create(directory: &Path, format: VolumeFileFormat, bytes: u64) -> Result<(), VolumeError> {
        let volume_file = Self::locked(directory)?;
        let length = format.file_bytes(bytes);

        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&volume_file.file);

        let file = file.map_err(VolumeError::io("create", &volume_file.file))?;

        // btrfs would need a new block for each write. Other file systems refuse or ignore the flag.
        let _ = rustix::fs::ioctl_getflags(&file)
            .and_then(|flags| rustix::fs::ioctl_setflags(&file, flags | IFlags::NOCOW));

        volume_file.allocate(length)?;
        let (program, arguments) = format.mkfs(bytes);

        volume_file
            .run(program, &arguments, &[volume_file.file.as_ref()])
            .map_err(DatasetError::from)?;

        volume_file.allocate(length)?;
        volume_file.mount_on_new_device(format)
    }

    /// Gives the volume file at least this length, and fills its holes. A failure leaves the length as it was.
    pub(super) fn allocate(&self, length: u64) -> Result<(), VolumeError> {
        let failed = || VolumeError::io::<io::Error>("allocate the space of", &self.file);
        let file = File::options().write(true).open(&self.file).map_err(failed())?;
        let before = file.metadata().map_err(failed())?.len();
        let length = length.max(before);
        let allocated = allocate_in_steps(&file, length);

        if allocated.is_err() {
            // A partial allocation would keep the disk full.
            let _ = file.set_len(before);
        }

        match allocated {
            Err(Errno::OPNOTSUPP) => return Err(DatasetError::NoAllocation.into()),
            other => other
                .map_err(io::Error::from)
                .and_then(|()| file.sync_all())
                .map_err(failed())?,
        }

        // Some file systems report success and allocate nothing.
        let is_allocated = file.metadata().map_err(failed())?.blocks() * 512 >= length / 2;

        if is_allocated {
            Ok(())
        } else {
            Err(DatasetError::NoAllocation.into())
        }
    }

    /// Checks and mounts the volume file, unless it is mounted.
    pub(super) fn mount(&self) -> Result<(), VolumeError> {
        if is_mounted(self.directory()) {
            return self.tune();
        }

        let format = format(self.directory())?;

        if let Some(device) = self.attached()? {
            // Another mount namespace still has the file system. Two devices for one volume file would destroy it.
            return self.mount_from(&device, format);
        }

        // xfs replays its log when it is mounted, and has no further check.
        if format == VolumeFileFormat::Ext4 {
            self.check("-p")?;
        }

        self.mount_on_new_device(format)
    }

    fn mount_on_new_device(&self, format: VolumeFileFormat) -> Result<(), VolumeError> {
        let cannot_mount = |error| DatasetError::Mount {
            volume_file: self.file.clone(),
            error,
        };

        let name = self
            .run("losetup", "--find --show", &[self.file.as_ref()])
            .map_err(cannot_mount)?;

        let device = Path::new(name.trim());

        // A device that is open is detached only when it is last closed, which is after its last mount.
        let held = File::open(device);
        let set = |flags| self.run("losetup", flags, &[device.as_ref()]);
        set("--detach").map_err(cannot_mount)?;
        let _held = held.map_err(VolumeError::io("open", device))?;

        // Without direct I/O, the host caches each block twice. It needs sectors as large as those of the disk, and not every
        // disk permits it. Small sectors come first, because the direct I/O of applications may depend on them.
        if set("--direct-io=on").is_err()
            && set("--sector-size 4096").is_ok()
            && set("--direct-io=on").is_err()
        {
            let _ = set("--sector-size 512");
        }

        self.mount_from(device, format)
    }

    fn mount_from(&self, source: &Path, format: VolumeFileFormat) -> Result<(), VolumeError> {
        fs::create_dir_all(&self.point).map_err(VolumeError::io("create", &self.point))?;

        // Without -w, mount falls back to a read-only mount.
        let arguments = format!("-w -t {} -o {}", format.name(), format.mount_options());

        if let Err(error) = self.run("mount", &arguments, &[source.as_ref(), self.point.as_ref()]) {
            let _ = fs::remove_dir(&self.point);

            return Err(DatasetError::Mount {
                volume_file: self.file.clone(),
                error,
            }
            .into());
        }

        self.tune()
    }

    /// Keeps ext4 from clearing small extents, which a loop device does by punching holes.
    ///
    /// Discards stay possible, and the sweep fills the holes that fstrim makes. Setting `discard_max_bytes` to 0 cannot be
    /// undone, and would apply to all later users of the device.
    fn tune(&self) -> Result<(), VolumeError> {
        let _ = fs::write(
            format!("/sys/fs/ext4/{}/extent_max_zeroout_kb", self.device_name()?),
            "0",
        );

        Ok(())
    }

    /// Unmounts the volume file, unless a process has one of its files open. Returns whether it is unmounted.
    pub(super) fn unmount(&self) -> Result<bool, VolumeError> {
        let _held = freezing::release(self.directory());

        if is_mounted(self.directory()) {
            match rustix::mount::unmount(&self.point, UnmountFlags::NOFOLLOW) {
                Err(Errno::BUSY) => return Ok(false),
                other => other.map_err(VolumeError::io("unmount", &self.point))?,
            }
        }

        // Removing a mount point also ends the copies of its mount in other mount namespaces.
        let _ = fs::remove_dir(&self.point);
        Ok(true)
    }

    /// Unmounts the volume file in any case. Open files stay usable.
    pub(super) fn detach(&self) -> Result<(), VolumeError> {
        if !self.unmount()? {
            let _held = freezing::release(self.directory());
            mounts::detach(&self.point).map_err(VolumeError::io("unmount", &self.point))?;
            let _ = fs::remove_dir(&self.point);
        }

        Ok(())
    }

    /// Gives the free blocks of a volume file without users back to the host.
    pub(super) fn trim(&self) -> Result<(), VolumeError> {
        self.mount()?;

        // Blocks count as free only after their release is in the journal.
        let _ = File::open(&self.point).map(rustix::fs::syncfs);

        self.run("fstrim", "", &[self.point.as_ref()])
            .map_err(DatasetError::from)?;

        Ok(())
    }

    /// Enlarges the mounted file system to the length of the volume file.
    pub(super) fn grow_mounted(&self, format: VolumeFileFormat) -> Result<(), VolumeError> {
        let device = self.device()?;

        self.run("losetup", "--set-capacity", &[device.as_ref()])
            .map_err(DatasetError::from)?;

        match format {
            VolumeFileFormat::Xfs => self
                .run("xfs_growfs", "-d", &[self.point.as_ref()])
                .map_err(DatasetError::from)?,
            VolumeFileFormat::Ext4 => self
                .run("resize2fs", "", &[device.as_ref()])
                .map_err(DatasetError::GrowsLater)?,
        };

        Ok(())
    }

    /// Unmounts ext4 and enlarges it. Returns false if it is in use.
    pub(super) fn grow_unmounted(&self) -> Result<bool, VolumeError> {
        if !self.unmount()? || !self.loses_its_device()? {
            return Ok(false);
        }

        self.check("-p -f")?;

        self.run("resize2fs", "", &[self.file.as_ref()])
            .map_err(DatasetError::from)?;

        Ok(true)
    }

    /// Whether the loop device frees itself soon. It stays while it is open, and udev or `losetup` open each one for a moment.
    fn loses_its_device(&self) -> Result<bool, VolumeError> {
        for _ in 0..RELEASE_CHECKS {
            if self.attached()?.is_none() {
                return Ok(true);
            }

            std::thread::sleep(RELEASE_PAUSE);
        }

        Ok(false)
    }

    fn check(&self, flags: &str) -> Result<(), VolumeError> {
        let ended = self.output("e2fsck", flags, &[self.file.as_ref()]);
        Ok(disk::judge_check(&self.file.to_string_lossy(), ended)?)
    }

    /// The loop device that has the volume file, in any mount namespace.
    fn attached(&self) -> Result<Option<PathBuf>, VolumeError> {
        let file = self
            .file
            .metadata()
            .map_err(VolumeError::io("read the metadata of", &self.file))?;

        let arguments = "--list --noheadings --raw --output NAME,BACK-INO,BACK-MAJ:MIN,BACK-FILE";
        let table = self.run("losetup", arguments, &[]).map_err(DatasetError::from)?;

        let disk = format!(
            "{}:{}",
            rustix::fs::major(file.dev()),
            rustix::fs::minor(file.dev())
        );

        let name = Path::new(self.directory().file_name().unwrap_or_default()).join(VOLUME_FILE);
        Ok(find_device(&table, file.ino(), &disk, &name)?)
    }

    fn device(&self) -> Result<PathBuf, VolumeError> {
        Ok(Path::new("/dev").join(self.device_name()?))
    }

    /// The name of the device that is mounted.
    fn device_name(&self) -> Result<String, VolumeError> {
        let number = self
            .point
            .metadata()
            .map_err(VolumeError::io("read the metadata of", &self.point))?
            .dev();

        let link = format!(
            "/sys/dev/block/{}:{}",
            rustix::fs::major(number),
            rustix::fs::minor(number)
        );

        let target = fs::read_link(&link).map_err(VolumeError::io("read", link.as_ref()))?;

        Ok(target
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned())
    }

    fn directory(&self) -> &Path {
        self.file.parent().expect("joined to a directory")
    }

    /// Runs a program to its end without a time limit, because an interruption could damage the file system.
    fn run(&self, program: &str, flags: &str, paths: &[&OsStr]) -> Result<String, ProgramError> {
        let output = self.output(program, flags, paths);

        let output = output.map_err(|error| ProgramError::Spawn {
            program: program.to_owned(),
            error,
        })?;

        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }

        let stderr = String::from_utf8_lossy(&output.stderr)
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");

        Err(ProgramError::Exit {
            program: program.to_owned(),
            status: output.status,
            stderr,
        })
    }

    fn output(&self, program: &str, flags: &str, paths: &[&OsStr]) -> io::Result<Output> {
        Command::new(program)
            .args(flags.split_whitespace())
            .args(paths)
            .stdin(self.lock.try_clone()?)
            .output()
    }
}

/// xfs wants free space for the whole range of a call, also where the file already has its blocks.
fn allocate_in_steps(file: &File, length: u64) -> Result<(), Errno> {
    let mut start = 0;
    let mut step = length;

    while start < length {
        step = step.min(length - start);

        match rustix::io::retry_on_intr(|| rustix::fs::fallocate(file, FallocateFlags::empty(), start, step))
        {
            Ok(()) => start += step,
            Err(Errno::NOSPC) if step > MIB => step = (step / 2).next_multiple_of(MIB),
            Err(error) => return Err(error),
        }
    }

    Ok(())
}

/// Finds a file in the table of loop devices. `name` is the end of its path.
///
/// An overlay has a new device number each time that it is mounted. A file with the same name and inode on another device may
/// therefore be this one, or a file of a cloned disk; the caller must neither attach it again nor use that device.
fn find_device(table: &str, inode: u64, disk: &str, name: &Path) -> Result<Option<PathBuf>, DatasetError> {
    let inode = inode.to_string();

    for line in table.lines() {
        // losetup pads the numbers of the device with escaped spaces.
        let line = line.replace("\\x20", "");

        let [device, its_inode, its_disk, path] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            continue;
        };

        if its_inode == inode && its_disk == disk {
            return Ok(Some(device.into()));
        }

        if its_inode == inode && Path::new(path).ends_with(name) {
            return Err(DatasetError::Attached {
                device: device.to_owned(),
            });
        }
    }

    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_reused_only_if_it_certainly_has_the_image() {
        let table = "/dev/loop0 7 254:0\\x20\\x20 /v/pvc-a_first/image\n/dev/loop1 8 \\x20\\x200:51 /v/pvc-b_first/image\n";

        let find = |inode, disk, name: &str| {
            find_device(table, inode, disk, &Path::new(name).join(VOLUME_FILE)).ok()
        };

        assert_eq!(find(7, "254:0", "renamed"), Some(Some("/dev/loop0".into())));
        assert_eq!(find(8, "0:51", "pvc-b_first"), Some(Some("/dev/loop1".into())));
        assert_eq!(find(8, "0:52", "pvc-b_first"), None);
        assert_eq!(find(8, "0:52", "pvc-c_first"), Some(None));
        assert_eq!(find(9, "0:52", "pvc-b_first"), Some(None));
    }
}
