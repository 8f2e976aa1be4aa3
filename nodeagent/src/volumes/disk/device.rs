//! Finds, formats, checks, mounts and removes the block device of a disk.
//!
//! Upstream: `k8s.io/mount-utils`.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use tokio::io::AsyncReadExt as _;

use super::error::DiskError;
use crate::volumes::program;

/// How often the links are read, once in 100 ms, until udev has created one.
const LOOKS_MAX: usize = 100;
/// Bits of the exit code of `fsck`.
const UNCORRECTED: i32 = 4;
const NOT_CHECKED: i32 = 8;

/// The devices whose links have one of these names, possibly after the address of an adapter.
fn find(links: &[String]) -> Vec<PathBuf> {
    let folders = ["/dev/disk/by-path", "/dev/disk/by-id"].into_iter().flat_map(std::fs::read_dir);
    let is_wanted = |name: &str| {
        links
            .iter()
            .filter_map(|link| name.strip_suffix(link))
            .any(|rest| rest.is_empty() || rest.ends_with('-'))
    };
    let found = folders.flatten().flatten().filter(|link| is_wanted(&link.file_name().to_string_lossy()));
    found.filter_map(|link| link.path().canonicalize().ok()).collect()
}

fn in_sysfs(device: &Path) -> PathBuf {
    Path::new("/sys/block").join(device.file_name().unwrap_or_default())
}

/// The device of multipathd that contains this one.
fn multipath(device: &Path) -> Option<PathBuf> {
    let mut holders = std::fs::read_dir(in_sysfs(device).join("holders")).ok()?.flatten();
    let is_multipath = |holder: &std::fs::DirEntry| {
        std::fs::read_to_string(holder.path().join("dm/uuid")).is_ok_and(|uuid| uuid.starts_with("mpath-"))
    };
    holders.find(is_multipath).map(|holder| Path::new("/dev").join(holder.file_name()))
}

/// Waits for a disk. With `scans`, the adapters look for it if it is not there.
pub(super) async fn wait(links: &[String], scans: bool) -> Result<PathBuf, DiskError> {
    if scans && find(links).is_empty() {
        for adapter in std::fs::read_dir("/sys/class/scsi_host").into_iter().flatten().flatten() {
            // The disk may be at another adapter.
            let _ = tokio::fs::write(adapter.path().join("scan"), "- - -").await;
        }
    }
    for _ in 0..LOOKS_MAX {
        let devices = find(links);
        if let Some(device) = devices.iter().find_map(|one| multipath(one)).or(devices.first().cloned()) {
            return Ok(device);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Err(DiskError::NotFound { links: links.to_vec() })
}

/// Mounts a device. A writable one is formatted first if it has no signature of any kind, and checked otherwise.
pub(super) async fn mount(
    device: &Path,
    system: &str,
    options: &[&str],
    path: &Path,
) -> Result<(), DiskError> {
    if !system.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err(DiskError::InvalidFileSystem { name: system.to_owned() });
    }
    // blkid answers the same for an empty device and for one that it cannot read.
    let read = async { tokio::fs::File::open(device).await?.read_exact(&mut [0; 4096]).await };
    read.await.map_err(|error| DiskError::Read { device: device.to_owned(), error })?;
    let (is_mounted, device) = (is_busy(device), &*device.to_string_lossy());
    let signatures = program::run("blkid", &["-p", "-o", "export", device], &[2]).await?;
    if signatures.trim().is_empty() {
        if options.contains(&"ro") {
            return Err(DiskError::Unformatted { device: device.to_owned() });
        }
        let flags: &[&str] = if system.starts_with("ext") { &["-F", "-m0"] } else { &[] };
        program::run(&format!("mkfs.{system}"), &[flags, &[device]].concat(), &[]).await?;
    } else if !is_mounted
        && !options.contains(&"ro")
        && signatures.lines().any(|line| line == "USAGE=filesystem")
    {
        check(device).await?;
    }
    let options = [&["defaults"], options].concat().join(",");
    program::run("mount", &["-t", system, "-o", &options, device, &path.to_string_lossy()], &[]).await?;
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
    let ended = tokio::spawn(async move { command.output().await }).await;
    let output = match ended.unwrap_or_else(|error| Err(error.into())) {
        Ok(output) => output,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            tracing::warn!(device, "fsck is not installed, mounting a file system without a check");
            return Ok(());
        }
        Err(error) => return Err(DiskError::CheckNotStarted(error)),
    };
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match output.status.code() {
        Some(0) => {}
        Some(code) if code & (UNCORRECTED | NOT_CHECKED) == UNCORRECTED => {
            return Err(DiskError::Damaged { device: device.to_owned(), output: text });
        }
        // For example, the file system is newer than the program. The kernel decides then.
        Some(code) if code >= NOT_CHECKED => {
            tracing::warn!(device, code, output = text, "failed to check a file system")
        }
        Some(_) => tracing::warn!(device, output = text, "repaired a file system"),
        None => return Err(DiskError::CheckInterrupted { device: device.to_owned(), status: output.status }),
    }
    Ok(())
}

/// Has the kernel forget a disk, whose number the storage system may give to another one.
///
/// Fails while the disk is busy. An unmounted file system lives on while a process has one of its files open, and may have
/// data that is not on the disk yet.
pub(super) async fn remove(links: &[String]) -> Result<(), DiskError> {
    let devices = find(links);
    for device in devices.iter().map(|device| multipath(device).unwrap_or_else(|| device.clone())) {
        if is_busy(&device) {
            return Err(DiskError::Busy { device });
        }
    }
    if let Some(whole) = devices.iter().find_map(|device| multipath(device)) {
        program::run("multipath", &["-f", &whole.to_string_lossy()], &[]).await?;
    }
    for switch in
        devices.iter().map(|device| in_sysfs(device).join("device/delete")).filter(|file| file.exists())
    {
        tokio::fs::write(&switch, "1")
            .await
            .map_err(|error| DiskError::Remove { path: switch.clone(), error })?;
    }
    Ok(())
}
