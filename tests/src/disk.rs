//! A small disk for a test: ext4 on a loop device. Its power can be cut and its space can be used up.
//!
//! After [`LoopDisk::cut`], the file system refuses all writes and loses the data that was not synced, like a machine
//! without power. Mounted again, it shows the data that had reached the disk. The kernel still writes back its cache of
//! the loop device, so a device with a volatile cache is not simulated.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use nix::sys::stat::{major, minor};
use tempfile::TempDir;

/// The programs that create and cut a disk, and their Debian packages.
const PROGRAMS: [(&str, &str); 3] = [
    ("/sbin/mkfs.ext4", "e2fsprogs"),
    ("/sbin/losetup", "mount"),
    ("/usr/sbin/xfs_io", "xfsprogs"),
];

/// A file system in a file.
pub struct LoopDisk {
    folder: TempDir,
    mounted: bool,
}

impl LoopDisk {
    /// The reason why this host cannot create such a disk, if there is one.
    pub fn unfit() -> Option<String> {
        let root = Command::new("id")
            .arg("-u")
            .output()
            .is_ok_and(|id| id.stdout == b"0\n");

        if !root {
            return Some("mounting needs root".into());
        }

        let missing = PROGRAMS.iter().find(|(program, _)| !Path::new(program).exists());
        missing.map(|(program, package)| format!("{program} is missing: package {package}"))
    }

    /// Creates a disk of the given size and mounts it.
    pub fn make(mebibytes: u64) -> Result<Self> {
        let mut disk = Self {
            folder: tempfile::tempdir()?,
            mounted: false,
        };

        std::fs::File::create(disk.image())?.set_len(mebibytes << 20)?;

        run(
            "mkfs.ext4",
            &["-q", "-E", "lazy_itable_init=0", &disk.image().to_string_lossy()],
        )?;

        std::fs::create_dir(disk.root())?;
        disk.mount()?;
        Ok(disk)
    }

    fn image(&self) -> PathBuf {
        self.folder.path().join("image")
    }

    /// The mount point.
    pub fn root(&self) -> PathBuf {
        self.folder.path().join("disk")
    }

    pub fn mount(&mut self) -> Result<()> {
        run(
            "mount",
            &[
                "-o",
                "loop",
                &self.image().to_string_lossy(),
                &self.root().to_string_lossy(),
            ],
        )?;

        self.mounted = true;
        Ok(())
    }

    /// Writes what the kernel has cached, and returns the number of bytes that the device has received so far.
    pub fn written_bytes(&self) -> Result<u64> {
        run("sync", &["-f", &self.root().to_string_lossy()])?;
        let device = std::fs::metadata(self.root())?.dev();
        let path = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
        let statistics = std::fs::read_to_string(path)?;

        let sectors: u64 = statistics
            .split_whitespace()
            .nth(6)
            .context("no written sectors")?
            .parse()?;

        Ok(sectors * 512)
    }

    /// Cuts the power: from now on every access fails, and data that was not synced is lost.
    pub fn cut(&self) -> Result<()> {
        run(
            "xfs_io",
            &["-x", "-c", "shutdown", &self.root().to_string_lossy()],
        )
    }

    /// Unmounts the disk. Fails if a process uses a file on it.
    pub fn unmount(&mut self) -> Result<()> {
        run("umount", &[&self.root().to_string_lossy()])?;
        self.mounted = false;
        Ok(())
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // The server of a failed test may still be running.
        if self.mounted && self.unmount().is_err() {
            let _ = run("umount", &["-l", &self.root().to_string_lossy()]);
        }
    }
}

/// Builds sick.c, the library that makes syncs slow or fail, and returns its path.
pub fn build_sick_library(folder: &Path) -> Result<PathBuf> {
    let source = folder.join("sick.c");
    let library = folder.join("sick.so");
    std::fs::write(&source, include_str!("sick.c"))?;

    run(
        "cc",
        &[
            "-shared",
            "-fPIC",
            "-o",
            &library.to_string_lossy(),
            &source.to_string_lossy(),
            "-ldl",
        ],
    )?;

    Ok(library)
}

fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let path = format!("/usr/sbin:/sbin:{}", std::env::var("PATH").unwrap_or_default());
    let output = Command::new(program).args(arguments).env("PATH", path).output();
    let output = output.with_context(|| format!("running {program}"))?;

    if !output.status.success() {
        bail!(
            "{program} {}: {}",
            arguments.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }

    Ok(())
}
