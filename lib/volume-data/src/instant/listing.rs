//! The list of a volume's files for one pass, and where their content is.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::capture::{CaptureSlot, CapturedFiles};
use crate::failure::{Result, WorkerError, quoted};
use crate::tree::{FileContents, FileEntry, SpillLog, TreeRoot};

pub(crate) struct FileListing {
    /// In the order of a walk. The first is the top directory.
    pub records: SpillLog<ListedFile>,
    pub summary: ScanSummary,
    pub(super) root: Arc<TreeRoot>,
    pub(super) captured: Option<CapturedFiles>,
    pub(super) missed: Mutex<MissedFiles>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ListedFile {
    /// The position in the list.
    pub number: u64,
    pub entry: FileEntry,
    pub content: ContentState,
    /// The length of the content without its holes.
    pub data_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ContentState {
    /// The pass before has copied it.
    Same,
    /// It is in the volume, where any change would be noticed.
    New,
    /// It is in the volume, and may change unnoticed. A later pass copies it again.
    Hot,
    /// It is in a copy. The file in the volume may since have changed unnoticed.
    Captured(CaptureSlot),
}

#[derive(Default)]
pub(crate) struct ScanSummary {
    /// Whether anything differs from the view before.
    pub differs: bool,
    /// The size of all files, without holes and with each inode once.
    pub data_bytes: u64,
    /// The length of all holes, once for each name.
    pub hole_bytes: u64,
    /// The size of the files that are new or captured, without holes.
    pub due_bytes: u64,
    pub(super) new_files: u64,
    /// These sizes are without holes.
    pub(super) new_bytes: u64,
    pub(super) hot_bytes: u64,
    /// The number of mount points, and the first.
    pub(super) mounts: Option<(u64, String)>,
}

#[derive(Default)]
pub(super) struct MissedFiles {
    numbers: BTreeSet<u64>,
    reason: Option<WorkerError>,
}

impl FileListing {
    /// Opens a regular file. A captured one can be opened only once.
    pub fn open(&self, record: &ListedFile) -> io::Result<FileContents> {
        match (record.content, &self.captured) {
            (ContentState::Captured(slot), Some(captured)) => captured.open(slot, record.entry.bytes()),
            _ => FileContents::open(&self.root, &record.entry),
        }
    }

    /// Notes that the copy of a file is missing or inexact. After a live pass it counts as changed, and the last pass fails.
    pub fn miss(&self, record: &ListedFile, error: &io::Error) {
        let mut missed = self.missed.lock();
        missed.numbers.insert(record.number);

        missed.reason.get_or_insert_with(|| WorkerError::Operation {
            operation: format!("read {}", quoted(&record.entry.path)),
            cause: error.to_string(),
        });
    }

    pub fn has_missed(&self, record: &ListedFile) -> bool {
        self.missed.lock().numbers.contains(&record.number)
    }

    /// Returns the result of the last pass, with the first cause if it has failed.
    pub(super) fn check(&self, result: Result<()>) -> Result<()> {
        let Some(reason) = self.missed.lock().reason.clone() else {
            return result;
        };

        self.captured
            .as_ref()
            .map_or(Ok(()), CapturedFiles::check)
            .and(Err(reason))
    }
}

impl ScanSummary {
    pub(super) fn warning(&self) -> Option<String> {
        let (count, first) = self.mounts.as_ref()?;

        Some(format!(
            "other file systems are mounted in the volume and were left out: {count}, the first at {first}"
        ))
    }
}
