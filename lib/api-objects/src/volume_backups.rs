//! How often the data of a built-in volume is backed up, and what its last backup was.

use std::time::Duration;

use jiff::Timestamp;
use json_tree::Value;
use serde::{Deserialize, Serialize};

use crate::directories::{self, annotation};
use crate::kept;
use crate::tree::list_at;

/// The setting of the cluster with the interval of volumes whose claims name none, and its default.
pub const SETTING: (&str, &str) = ("volume-backup-interval", "1h");
/// Annotation of a claim: its own interval.
pub const INTERVAL: &str = "kontiki.local/backup-interval";
/// Annotation of a volume, a [`VolumeBackupStatus`] in JSON.
pub const STATUS: &str = "kontiki.local/backup";
/// The Secret in kube-system with the password of the repositories.
pub const SECRET: &str = "kontiki-volume-backups";

/// The interval that excludes a volume.
pub const NEVER: &str = "never";
/// The shortest interval.
pub const INTERVAL_MIN: Duration = Duration::from_mins(1);

/// The time that the pods of a volume get to start on other data. A hook such as a dump fails while its database recovers.
pub const STARTUP: Duration = Duration::from_mins(5);

/// The time between two writes of [`VolumeBackupStatus::running`]. A shorter backup writes none.
pub const PROGRESS_EVERY: Duration = Duration::from_secs(10);

/// The backups of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeBackupStatus {
    /// The newest complete backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<CompletedBackup>,
    /// Why the attempts since then have failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// A backup that takes long. Its server may have died, so readers use [`VolumeBackupStatus::progress`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running: Option<BackupProgress>,
}

/// How far a backup has come, with all volumes that it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupProgress {
    /// When this was written.
    pub updated: Timestamp,
    /// The bytes that are done.
    pub bytes: u64,
    /// All bytes; 0 while they are unknown.
    pub total: u64,
}

/// A complete backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CompletedBackup {
    /// The instant that it shows.
    pub time: Timestamp,
    /// The directory or URL of the schedule.
    pub destination: String,
    /// The server that wrote it. A directory is one of its host.
    pub server: String,
    /// The id of that server, which also its backups of the objects have. The records of earlier releases lack it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub server_id: String,
    /// Whether the backup would be lost together with the host of the volume.
    pub is_on_same_host: bool,
    /// How long the pods were paused.
    pub pause_ms: u64,
    /// The size of the files.
    pub bytes: u64,
    /// Whether a hook has failed. The files are saved, but may lack the dump that a restore needs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_failed_hook: bool,
}

impl VolumeBackupStatus {
    /// The status in a volume; empty if it has none.
    pub fn of(volume: &Value) -> Self {
        annotation(volume, STATUS)
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }

    /// The backup that runs at this time.
    pub fn progress(&self, now: Timestamp) -> Option<BackupProgress> {
        self.running
            .filter(|running| now.duration_since(running.updated).unsigned_abs() < 3 * PROGRESS_EVERY)
    }
}

/// The interval of a claim's volume, given the value of [`SETTING`]. `None` is [`NEVER`]. The setting does not apply to the claim
/// of an ephemeral volume, which ends with its pod.
pub fn interval_of(claim: &Value, setting: &str) -> Option<Duration> {
    let setting = if is_ephemeral(claim) { NEVER } else { setting };

    annotation(claim, INTERVAL)
        .into_iter()
        .chain([setting])
        .find_map(|text| interval(text).ok())
        .flatten()
}

/// Whether an instant is within [`STARTUP`] of the last move, restore or recovery of a volume. Clocks differ, so it may be earlier.
pub fn is_starting(volume: &Value, time: Timestamp) -> bool {
    kept::replaced_at(volume).is_some_and(|replaced| time.duration_since(replaced).unsigned_abs() < STARTUP)
}

/// Whether a claim is that of a generic ephemeral volume.
pub fn is_ephemeral(claim: &Value) -> bool {
    let is_its_pod = |owner: &Value| owner["kind"] == "Pod" && owner["controller"] == true;
    list_at(claim, "metadata.ownerReferences").iter().any(is_its_pod)
}

/// A text that [`interval`] refuses.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("expected a time of at least 1m, such as 15m or 6h, or never")]
pub struct InvalidInterval;

/// Reads a value of [`SETTING`] or [`INTERVAL`]. `None` is [`NEVER`].
///
/// # Errors
/// The text is no time, or too short a time.
pub fn interval(text: &str) -> Result<Option<Duration>, InvalidInterval> {
    if text.trim() == NEVER {
        return Ok(None);
    }

    let read = directories::age(text).filter(|interval| *interval >= INTERVAL_MIN);

    read.map(Some).ok_or(InvalidInterval)
}
