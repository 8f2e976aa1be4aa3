//! Lists a volume, and decides for each file whether the pass before has copied it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;

use super::capture::VolumeCapture;
use super::listing::{ContentState, FileListing, ListedFile, ScanSummary};
use crate::failure::{Result, quoted};
use crate::tree::{
    EntryVisitor, FileEntry, FileEntryKind, FileTime, FoundEntry, InodeStamp, SpillLogReader, SpillLogWriter,
    TreeRoot, VolumeWalk, compare,
};

pub(super) enum ScanMode<'a> {
    Live { hot_since: Timestamp, margin: Duration },
    Paused(VolumeCapture<'a>),
    Stopped,
}

struct VolumeScan<'a> {
    root: &'a Arc<TreeRoot>,
    mode: ScanMode<'a>,
    previous: Option<(&'a FileListing, SpillLogReader<ListedFile>)>,
    /// The entry of the present path in the previous view, if it cannot be relied on.
    before: Option<FileEntry>,
    records: SpillLogWriter<ListedFile>,
    summary: ScanSummary,
}

pub(super) fn scan<'a>(
    root: &'a Arc<TreeRoot>,
    scratch: &Path,
    previous: Option<&'a FileListing>,
    mode: ScanMode<'a>,
) -> Result<Arc<FileListing>> {
    let walk = VolumeWalk {
        root,
        is_live: matches!(mode, ScanMode::Live { .. }),
    };

    let mut scan = VolumeScan {
        root,
        mode,
        previous: previous.map(|view| (view, view.records.records())),
        before: None,
        records: SpillLogWriter::new(scratch),
        summary: ScanSummary::default(),
    };

    walk.run(&mut scan)?;

    // If no entry is new and the numbers are equal, none is gone.
    scan.summary.differs |= previous.is_none_or(|view| view.records.count() != scan.records.count());

    let captured = match scan.mode {
        ScanMode::Paused(capture) => Some(capture.finish()?),
        ScanMode::Live { .. } | ScanMode::Stopped => None,
    };

    let records = scan.records.finish();
    let summary = scan.summary;

    Ok(Arc::new(FileListing {
        records,
        summary,
        root: root.clone(),
        captured,
        missed: Mutex::default(),
    }))
}

impl EntryVisitor for VolumeScan<'_> {
    fn known(&mut self, path: &[u8], stamp: &InodeStamp) -> Result<Option<FileEntry>> {
        self.before = None;

        let Some((view, records)) = &mut self.previous else {
            return Ok(None);
        };

        while let Some(record) = records.take_if(|record| compare(&record.entry.path, path).is_le())? {
            if record.entry.path != path {
                continue;
            }

            let is_exact = record.content != ContentState::Hot && !view.has_missed(&record);

            if is_exact && record.entry.stamp == *stamp {
                return Ok(Some(record.entry));
            }

            self.before = Some(record.entry);
            break;
        }

        Ok(None)
    }

    fn found(
        &mut self,
        FoundEntry {
            entry,
            is_known,
            data_bytes,
        }: FoundEntry,
    ) -> Result<()> {
        if let ScanMode::Paused(capture) = &self.mode {
            capture.check_time()?;
        }

        let is_file = entry.kind == FileEntryKind::File;

        let content = match &mut self.mode {
            _ if is_known => ContentState::Same,
            ScanMode::Live { hot_since, margin } if is_hot(entry.stamp.changed, *hot_since, *margin) => {
                ContentState::Hot
            }
            ScanMode::Paused(capture) if is_file => {
                ContentState::Captured(capture.take(self.root, &entry, data_bytes)?)
            }
            _ => ContentState::New,
        };

        let summary = &mut self.summary;

        if !is_known {
            // A pass has all of a directory when it has its entry.
            summary.differs |= !entry.is_directory() || self.before.as_ref() != Some(&entry);
        }

        summary.data_bytes += data_bytes / entry.stamp.links.max(1);
        summary.hole_bytes = summary.hole_bytes.saturating_add(entry.bytes() - data_bytes);

        match content {
            ContentState::Hot => summary.hot_bytes += data_bytes,
            ContentState::New => {
                summary.due_bytes += data_bytes;
                summary.new_bytes += data_bytes;
                summary.new_files += u64::from(is_file);
            }
            ContentState::Captured(_) => summary.due_bytes += data_bytes,
            ContentState::Same => {}
        }

        self.records.push(&ListedFile {
            number: self.records.count(),
            entry,
            content,
            data_bytes,
        })
    }

    fn mount(&mut self, path: &[u8]) {
        self.summary.mounts.get_or_insert_with(|| (0, quoted(path))).0 += 1;
    }
}

/// A ctime far in the future remains from a clock that was wrong. Any write would replace it.
fn is_hot(changed: FileTime, hot_since: Timestamp, margin: Duration) -> bool {
    changed >= hot_since.into() && changed <= (Timestamp::now() + margin).into()
}
