//! Finds, formats, checks, mounts and removes the block device of a disk.
//!
//! Formatting cannot be undone, so the agent formats only a device that is certainly blank, that is not in use, and that the
//! pod mounts writable. It neither formats nor repairs a device with other content than a file system, such as a partition
//! table.
//!
//! Upstream: `k8s.io/mount-utils`.

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::blank::{self, DeviceContent};
use super::multi_mount::{self, MountProtection};
use crate::locks::KeyedGuard;
use crate::volumes::error::DiskError;
use crate::volumes::program;

/// How often the links are read, once in 100 ms, until udev has created one.
const LOOKS_MAX: usize = 100;
/// Bits of the exit code of `fsck`.
const UNCORRECTED: i32 = 4;
const NOT_CHECKED: i32 = 8;

/// The devices whose links have one of these names, possibly after the address of an adapter.
fn find(links: &[String]) -> Vec<PathBuf> {
    let folders = ["/dev/disk/by-path", "/dev/disk/by-id"]
        .into_iter()
        .flat_map(std::fs::read_dir);

    let is_wanted = |name: &str| {
        links
            .iter()
            .filter_map(|link| name.strip_suffix(link))
            .any(|rest| rest.is_empty() || rest.ends_with('-'))
    };

    let found = folders
        .flatten()
        .flatten()
        .filter(|link| is_wanted(&link.file_name().to_string_lossy()));

    found.filter_map(|link| link.path().canonicalize().ok()).collect()
}

fn in_sysfs(device: &Path) -> PathBuf {
    Path::new("/sys/block").join(device.file_name().unwrap_or_default())
}

/// The device of multipathd that contains this one.
fn multipath(device: &Path) -> Option<PathBuf> {
    let mut holders = std::fs::read_dir(in_sysfs(device).join("holders"))
        .ok()?
        .flatten();

    let is_multipath = |holder: &std::fs::DirEntry| {
        std::fs::read_to_string(holder.path().join("dm/uuid")).is_ok_and(|uuid| uuid.starts_with("mpath-"))
    };

    holders
        .find(is_multipath)
        .map(|holder| Path::new("/dev").join(holder.file_name()))
}

/// Waits for a disk. With `scans`, the adapters look for it if it is not there.
pub(super) async fn wait(links: &[String], scans: bool) -> Result<PathBuf, DiskError> {
    if scans && find(links).is_empty() {
        for adapter in std::fs::read_dir("/sys/class/scsi_host")
            .into_iter()
            .flatten()
            .flatten()
        {
            // The disk may be at another adapter.
            let _ = tokio::fs::write(adapter.path().join("scan"), "- - -").await;
        }
    }

    for _ in 0..LOOKS_MAX {
        let devices = find(links);

        if let Some(device) = devices
            .iter()
            .find_map(|one| multipath(one))
            .or(devices.first().cloned())
        {
            return Ok(device);
        }

        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    Err(DiskError::NotFound {
        links: links.to_vec(),
    })
}

/// The file system that a device is mounted with, and that a blank one gets.
#[derive(Clone, Copy)]
pub(super) struct FileSystemChoice<'a> {
    pub(super) name: &'a str,
    /// Whether other hosts can reach the device.
    pub(super) is_shared: bool,
}

impl FileSystemChoice<'_> {
    fn format_flags(self) -> Vec<&'static str> {
        let mut flags = Vec::new();

        if self.name.starts_with("ext") {
            flags.extend(["-F", "-m0"]);
        }

        if self.name == "ext4" && self.is_shared {
            flags.extend(multi_mount::FORMAT_FLAGS);
        }

        flags
    }
}

/// What happens to a device before it is mounted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Preparation {
    Format,
    Check,
    Nothing,
}

/// The state of a device and of the mount that is asked for.
#[derive(Clone, Copy)]
struct DeviceUse {
    is_read_only: bool,
    is_busy: bool,
}

/// Mounts a device. A writable one is formatted first if it has no signature of any kind, and checked otherwise.
/// `guard` is the lock of the device.
pub(super) async fn mount(
    guard: &KeyedGuard,
    device: &Path,
    choice: FileSystemChoice<'_>,
    options: &[&str],
    path: &Path,
) -> Result<(), DiskError> {
    let system = choice.name;

    if !system.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err(DiskError::InvalidFileSystem {
            name: system.to_owned(),
        });
    }

    let options: Vec<&str> = options.iter().flat_map(|option| option.split(',')).collect();
    let content = blank::probe(&blank::BLKID, device).await?;

    let state = DeviceUse {
        is_read_only: options.contains(&"ro"),
        is_busy: is_busy(device),
    };

    let protection = MountProtection::of(device).await;

    let preparation = match preparation(device, content, state)? {
        Preparation::Check if protection == MountProtection::Released => Preparation::Nothing,
        other => other,
    };

    let device = &*device.to_string_lossy();

    // A disk that is formatted in part is neither blank nor usable, so the end of the pod does not interrupt this.
    guard
        .run_to_end(prepare(
            preparation,
            device.to_owned(),
            system.to_owned(),
            choice.format_flags(),
        ))
        .await?;

    let all = [&["defaults"], &options[..]].concat().join(",");
    let target = &*path.to_string_lossy();
    let mut arguments = vec!["-t", system, "-o", &all, device, target];

    // Without this flag, mount falls back to a read-only mount if another pod has one.
    arguments.extend((state.is_busy && !state.is_read_only).then_some("-w"));
    let mounted = program::run("mount", &arguments, &[]).await;

    if mounted.is_err() && state.is_busy && state.is_read_only {
        // The mounts of a device share one file system, which is writable for another pod. The caller restricts this mount.
        let shared: Vec<&str> = all.split(',').filter(|option| *option != "ro").collect();

        program::run(
            "mount",
            &["-t", system, "-o", &shared.join(","), device, target],
            &[],
        )
        .await?;

        return Ok(());
    }

    match mounted {
        Err(error) if protection == MountProtection::NotReleased && !state.is_busy => {
            Err(DiskError::MountedElsewhere {
                device: device.to_owned(),
                error: Box::new(error),
            })
        }
        other => Ok(other.map(drop)?),
    }
}

async fn prepare(
    preparation: Preparation,
    device: String,
    system: String,
    format_flags: Vec<&'static str>,
) -> Result<(), DiskError> {
    match preparation {
        Preparation::Format => {
            let flags: &[&str] = &format_flags;
            program::run(&format!("mkfs.{system}"), &[flags, &[&device]].concat(), &[]).await?;
            Ok(())
        }
        Preparation::Check => check(&device).await,
        Preparation::Nothing => Ok(()),
    }
}

fn preparation(device: &Path, content: DeviceContent, state: DeviceUse) -> Result<Preparation, DiskError> {
    match content {
        DeviceContent::Blank if state.is_read_only => Err(DiskError::Unformatted {
            device: device.display().to_string(),
        }),
        // Encryption without a header has no signature, for example.
        DeviceContent::Blank if state.is_busy => Err(DiskError::Busy {
            device: device.to_owned(),
        }),
        DeviceContent::Blank => Ok(Preparation::Format),
        DeviceContent::FileSystem if !state.is_read_only && !state.is_busy => Ok(Preparation::Check),
        DeviceContent::FileSystem | DeviceContent::Other => Ok(Preparation::Nothing),
    }
}

/// Enlarges the file system that is mounted on `path` to the size of its device.
pub(super) async fn grow(device: &Path, system: &str, path: &Path) -> Result<(), DiskError> {
    let device = &*device.to_string_lossy();
    let path = &*path.to_string_lossy();

    let command: &[&str] = match system {
        "ext3" | "ext4" => &["resize2fs", device],
        "xfs" => &["xfs_growfs", "-d", path],
        "btrfs" => &["btrfs", "filesystem", "resize", "max", path],
        _ => {
            return Err(DiskError::FixedSize {
                name: system.to_owned(),
            });
        }
    };

    program::run(command[0], &command[1..], &[]).await?;
    Ok(())
}

/// Whether a file system on the device is mounted in any namespace, or a program has opened the device exclusively.
fn is_busy(device: &Path) -> bool {
    let flags = OFlags::RDONLY | OFlags::EXCL | OFlags::NONBLOCK | OFlags::CLOEXEC;
    rustix::fs::open(device, flags, Mode::empty()).err() == Some(Errno::BUSY)
}

/// Repairs what is safe to repair. Writing to a file system with other errors would destroy more of it.
async fn check(device: &str) -> Result<(), DiskError> {
    let mut command = tokio::process::Command::new("fsck");
    command.args(["-a", device]).stdin(Stdio::null());

    // A repair has no time limit, and continues when the pod ends. The device is busy until then.
    let ended = tasks::spawn(async move { command.output().await }).await;
    judge_check(device, ended.unwrap_or_else(|error| Err(error.into())))
}

/// Decides from the result of fsck whether a file system may be mounted.
pub fn judge_check(device: &str, ended: std::io::Result<Output>) -> Result<(), DiskError> {
    let output = match ended {
        Ok(output) => output,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            tracing::warn!(
                device,
                "fsck is not installed, mounting a file system without a check"
            );

            return Ok(());
        }
        Err(error) => return Err(DiskError::CheckNotStarted(error)),
    };

    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");

    match output.status.code() {
        Some(0) => {}
        Some(code) if code & (UNCORRECTED | NOT_CHECKED) == UNCORRECTED => {
            return Err(DiskError::Damaged {
                device: device.to_owned(),
                output: text,
            });
        }
        // For example, the file system is newer than the program. The kernel decides then.
        Some(code) if code >= NOT_CHECKED => {
            tracing::warn!(device, code, output = text, "failed to check a file system")
        }
        Some(_) => tracing::warn!(device, output = text, "repaired a file system"),
        None => {
            return Err(DiskError::CheckInterrupted {
                device: device.to_owned(),
                status: output.status,
            });
        }
    }

    Ok(())
}

/// Has the kernel forget a disk, whose number the storage system may give to another one.
///
/// Fails while the disk is busy. An unmounted file system lives on while a process has one of its files open, and may have
/// data that is not on the disk yet.
pub(super) async fn remove(links: &[String]) -> Result<(), DiskError> {
    let devices = find(links);

    for device in devices
        .iter()
        .map(|device| multipath(device).unwrap_or_else(|| device.clone()))
    {
        if is_busy(&device) {
            return Err(DiskError::Busy { device });
        }
    }

    if let Some(whole) = devices.iter().find_map(|device| multipath(device)) {
        program::run("multipath", &["-f", &whole.to_string_lossy()], &[]).await?;
    }

    for switch in devices
        .iter()
        .map(|device| in_sysfs(device).join("device/delete"))
        .filter(|file| file.exists())
    {
        tokio::fs::write(&switch, "1")
            .await
            .map_err(|error| DiskError::Remove {
                path: switch.clone(),
                error,
            })?;
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_blank_writable_device_that_is_not_in_use_is_formatted() {
        let states = [(false, false), (true, false), (false, true), (true, true)];

        let plan = |content| {
            states.map(|(is_read_only, is_busy)| {
                preparation(
                    Path::new("d"),
                    content,
                    DeviceUse {
                        is_read_only,
                        is_busy,
                    },
                )
                .ok()
            })
        };

        let nothing = Some(Preparation::Nothing);

        assert_eq!(
            plan(DeviceContent::Blank),
            [Some(Preparation::Format), None, None, None]
        );

        assert_eq!(
            plan(DeviceContent::FileSystem),
            [Some(Preparation::Check), nothing, nothing, nothing]
        );

        assert_eq!(plan(DeviceContent::Other), [nothing; 4]);
    }
}
