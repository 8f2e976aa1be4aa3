//! Decides whether containerd can use the drop-ins of this host, without changing the service.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use toml::Table;

use super::daemon;
use super::drop_ins::{self, DropIn, DropInError};
use crate::containerd::ContainerdConfig;

/// Has [`fingerprint`] and the error, after containerd has not started with the drop-ins. Each attempt interrupts the runtime, so
/// the next one waits for a changed file or a reboot.
const NO_START: &str = "/run/kontiki-containerd/refused-drop-ins";

/// Drop-ins that containerd can read.
#[derive(Debug, Default)]
pub(super) struct ReviewedSettings {
    pub settings: Table,
    /// A setting that has no effect.
    pub ignored: Option<DropInError>,
}

/// `program` is containerd.
pub(super) fn review(program: &Path, base: &ContainerdConfig) -> Result<ReviewedSettings, DropInError> {
    let drop_ins = drop_ins::read(Path::new(drop_ins::DIR))?;

    if drop_ins.is_empty() {
        return Ok(ReviewedSettings::default());
    }

    let is_installed = |name: &str| daemon::companion(program, name).is_some();
    drop_ins::validate(&table(base), &drop_ins, is_installed)?;

    let settings = drop_ins::combined(&drop_ins);
    let dumped =
        dump(program, &text(base, &settings)).map_err(|error| blame(program, base, &drop_ins, error))?;
    let recorded = std::fs::read_to_string(NO_START).unwrap_or_default();

    if let Some(message) = recorded.strip_prefix(&fingerprint(program)) {
        let message = message.to_owned();
        return Err(DropInError::NoStart { message });
    }

    Ok(ReviewedSettings {
        settings,
        ignored: drop_ins::ignored(&drop_ins, &dumped),
    })
}

/// Makes [`review`] refuse the files that had this fingerprint.
pub(super) fn record_no_start(fingerprint: &str, message: &str) -> std::io::Result<()> {
    durable::write(
        Path::new(NO_START),
        durable::PRIVATE,
        format!("{fingerprint}{message}"),
    )
}

/// A line that changes with containerd and with each drop-in.
pub(super) fn fingerprint(program: &Path) -> String {
    let mut hasher = DefaultHasher::new();
    stamp(program, &mut hasher);

    for file in drop_ins::files(Path::new(drop_ins::DIR)).unwrap_or_default() {
        stamp(&file, &mut hasher);
    }

    format!("{:016x}\n", hasher.finish())
}

/// Hashes what changes when a file is written, replaced or removed.
pub(super) fn stamp(path: &Path, hasher: &mut DefaultHasher) {
    let file = path.metadata().ok();
    let state = file.map(|file| (file.ino(), file.len(), file.ctime(), file.ctime_nsec()));

    (path, state).hash(hasher);
}

/// The file config.toml without its first line.
pub(super) fn text(base: &ContainerdConfig, settings: &Table) -> String {
    if settings.is_empty() {
        return base.to_string();
    }

    drop_ins::configuration(&table(base), settings).to_string()
}

fn table(base: &ContainerdConfig) -> Table {
    base.to_string().parse().expect("Kontiki writes valid TOML")
}

/// Lets containerd read a configuration, and returns what it has understood.
pub(super) fn dump(program: &Path, text: &str) -> std::io::Result<String> {
    let mut file =
        tempfile::NamedTempFile::new_in(super::STATE).or_else(|_| tempfile::NamedTempFile::new())?;
    file.write_all(text.as_bytes())?;

    let mut command = Command::new(program);
    let output = command
        .arg("--config")
        .arg(file.path())
        .args(["config", "dump"])
        .output()?;

    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }

    // Warnings precede the error, and a stack trace follows a panic.
    let errors = String::from_utf8_lossy(&output.stderr);
    let message = errors.lines().find(|line| !line.starts_with("time="));
    let message = message.unwrap_or("it has ended without a message");
    let message = message.trim_start_matches("containerd: ");

    Err(std::io::Error::other(
        with_key(message, text).unwrap_or_else(|| message.to_owned()),
    ))
}

/// containerd 1 begins a message with a position in the merged file, which the user does not see. This names the key instead.
fn with_key(message: &str, text: &str) -> Option<String> {
    let (position, rest) = message.strip_prefix('(')?.split_once("): ")?;
    let (line, _) = position.split_once(',')?;
    let index = line.parse::<usize>().ok()?.checked_sub(1)?;
    let (key, _) = text.lines().nth(index)?.split_once(" = ")?;

    Some(format!("{key}: {rest}"))
}

/// Names the first file with which containerd refuses the configuration.
fn blame(program: &Path, base: &ContainerdConfig, drop_ins: &[DropIn], error: std::io::Error) -> DropInError {
    let is_refused =
        |last: &usize| dump(program, &text(base, &drop_ins::combined(&drop_ins[..=*last]))).is_err();
    let last = drop_ins.len() - 1;
    let first_refused = (0..last).find(is_refused).unwrap_or(last);

    DropInError::Refused {
        path: drop_ins[first_refused].path.clone(),
        message: error.to_string(),
    }
}
