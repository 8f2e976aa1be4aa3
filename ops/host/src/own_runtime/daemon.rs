//! The process of a runtime, and whether the installed programs can take over from it.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use command::shell;
use nix::sys::socket::{getsockopt, sockopt};

use super::UNIT;
use crate::containerd;

pub(super) const SHIM: &str = "containerd-shim-runc-v2";
/// The first series with version 1 of CRI.
const SERIES_MIN: (u32, u32) = (1, 6);

/// The process that listens on the socket of a runtime.
#[derive(Debug)]
pub(crate) struct RuntimeDaemon {
    /// Its link in /proc, which still leads to a program that has been deleted.
    program: PathBuf,
}

/// Why a restart of containerd would make things worse. An upgrade that is under way or was interrupted looks like this.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PackageError {
    #[error("{0} is missing")]
    Missing(String),
    #[error("`{} --version` fails", .0.display())]
    Unusable(PathBuf),
    #[error("containerd {0} is too old")]
    TooOld(String),
    #[error("containerd has version {daemon}, but {SHIM} has {shim}")]
    Mixed { daemon: String, shim: String },
}

impl RuntimeDaemon {
    /// `None` also if systemd listens for the runtime, or if that is in another PID namespace.
    pub(crate) fn at(socket: &Path) -> Option<Self> {
        let stream = UnixStream::connect(socket).ok()?;
        let pid = getsockopt(&stream, sockopt::PeerCredentials).ok()?.pid();

        (pid > 1).then(|| Self {
            program: format!("/proc/{pid}/exe").into(),
        })
    }

    /// The path of its program, if another file or none has that path now.
    pub(crate) fn replaced_program(&self) -> Option<String> {
        let target = self.program.read_link().ok()?;
        Some(target.to_str()?.strip_suffix(" (deleted)")?.to_owned())
    }

    /// Its version, if that is of a later series than `installed`. containerd ends the containers whose shims it does not
    /// understand, as 1.7 does with those of 2.0.
    pub(crate) fn version_after(&self, installed: &str) -> Option<String> {
        let running = version_of(&self.program)?;
        (series(&running)? > series(installed)?).then_some(running)
    }
}

/// The program that the service starts, or that a new one would start.
pub(super) fn program() -> Option<PathBuf> {
    let unit = std::fs::read_to_string(UNIT).unwrap_or_default();
    let command = unit.lines().find_map(|line| line.strip_prefix("ExecStart="));

    match command.and_then(|command| command.split_once(" --config ")) {
        Some((program, _)) => Some(program.into()),
        None => containerd::program("containerd"),
    }
}

/// The program of this name that containerd finds. Its own folder is the first of its search path.
pub(super) fn companion(daemon: &Path, name: &str) -> Option<PathBuf> {
    let beside = daemon.with_file_name(name);

    if beside.is_file() {
        Some(beside)
    } else {
        containerd::program(name)
    }
}

/// Returns the version of the containerd at this path, if it has all that it needs.
pub(crate) fn examine(daemon: &Path) -> Result<String, PackageError> {
    if !daemon.exists() {
        return Err(PackageError::Missing(daemon.display().to_string()));
    }

    let version = version_of(daemon).ok_or_else(|| PackageError::Unusable(daemon.to_owned()))?;
    let shim = companion(daemon, SHIM).ok_or_else(|| PackageError::Missing(SHIM.to_owned()))?;
    containerd::program("runc").ok_or_else(|| PackageError::Missing("runc".to_owned()))?;

    let output = shell::run_parts(&[&shim.to_string_lossy(), "-v"]).unwrap_or_default();
    let of_shim = output
        .lines()
        .find_map(|line| line.trim().strip_prefix("Version:"));

    compare(
        &version,
        of_shim.unwrap_or_default().trim().trim_start_matches('v'),
    )?;
    Ok(version)
}

/// A version that is not made of numbers is not refused.
fn compare(daemon: &str, shim: &str) -> Result<(), PackageError> {
    match (series(daemon), series(shim)) {
        (Some(own), _) if own < SERIES_MIN => Err(PackageError::TooOld(daemon.to_owned())),
        (Some(own), Some(other)) if own != other => Err(PackageError::Mixed {
            daemon: daemon.to_owned(),
            shim: shim.to_owned(),
        }),
        _ => Ok(()),
    }
}

fn version_of(program: &Path) -> Option<String> {
    let output = shell::run_parts(&[program.to_str()?, "--version"]).ok()?;
    Some(
        output
            .split_whitespace()
            .nth(2)?
            .trim_start_matches('v')
            .to_owned(),
    )
}

fn series(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(daemon: &str, shim: &str) -> String {
        match compare(daemon, shim) {
            Ok(()) => "usable".to_owned(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn versions_before_the_first_stable_cri_are_too_old() {
        for version in ["1.4.13~ds1", "1.5.9-0ubuntu3"] {
            assert_eq!(
                verdict(version, version),
                format!("containerd {version} is too old")
            );
        }

        for version in ["1.6.20~ds1", "1.10.0", "2.1.9+unknown", "main"] {
            assert_eq!(verdict(version, version), "usable");
        }
    }

    #[test]
    fn the_shim_must_be_of_the_same_series() {
        assert_eq!(verdict("1.7.24", "1.7.28"), "usable");
        assert_eq!(verdict("1.7.24", ""), "usable");

        assert_eq!(
            verdict("2.2.7", "2.3.0"),
            "containerd has version 2.2.7, but containerd-shim-runc-v2 has 2.3.0"
        );
    }
}
