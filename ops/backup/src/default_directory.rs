//! The directory of backups that a server uses if a command names none. All functions block.

use std::path::{Path, PathBuf};

use command::machine;
use raft_store::View;

use crate::schedule::BackupSchedule;

/// The file in the data directory that names the directory of the last `kontiki backup create`.
const LAST: &str = "backup-directory";

/// The directory of the schedule, or else that of the last backup of the server with this data directory.
pub(crate) fn find(view: &View, data: &Path) -> Option<PathBuf> {
    let scheduled = BackupSchedule::of(view)
        .ok()
        .flatten()
        .map(|schedule| schedule.directory);

    let last = |dir: &Path| std::fs::read_to_string(dir.join(LAST)).ok().map(PathBuf::from);

    scheduled
        .or_else(|| last(machine::memory(data)))
        .or_else(|| last(data))
}

/// Remembers the directory of a manual backup.
pub(crate) fn record(data: &Path, directory: &Path) {
    let path = machine::memory(data).join(LAST);

    if let Err(error) = std::fs::write(path, directory.as_os_str().as_encoded_bytes()) {
        tracing::warn!(%error, "cannot record the directory of the last backup");
    }
}
