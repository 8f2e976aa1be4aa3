//! Lists a volume, and decides for each file whether the pass before has copied it.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::Timestamp;

use super::capture::VolumeCapture;
use super::view::{Content, Record, Summary, View};
use crate::failure::{Result, quoted};
use crate::tree::{Entry, Found, Kind, LogWriter, Records, Root, Stamp, Time, Visit, Walk, compare};

pub(super) enum Mode<'a> {
    Live { hot_since: Timestamp, margin: Duration },
    Paused(VolumeCapture<'a>),
    Stopped,
}

struct Scan<'a> {
    root: &'a Arc<Root>,
    mode: Mode<'a>,
    previous: Option<(&'a View, Records<Record>)>,
    /// The entry of the present path in the previous view, if it cannot be relied on.
    before: Option<Entry>,
    records: LogWriter<Record>,
    summary: Summary,
}

pub(super) fn scan<'a>(
    root: &'a Arc<Root>,
    scratch: &Path,
    previous: Option<&'a View>,
    mode: Mode<'a>,
) -> Result<Arc<View>> {
    let walk = Walk { root, is_live: matches!(mode, Mode::Live { .. }) };
    let mut scan = Scan {
        root,
        mode,
        previous: previous.map(|view| (view, view.records.records())),
        before: None,
        records: LogWriter::new(scratch),
        summary: Summary::default(),
    };
    walk.run(&mut scan)?;
    // If no entry is new and the numbers are equal, none is gone.
    scan.summary.differs |= previous.is_none_or(|view| view.records.count() != scan.records.count());
    let captured = match scan.mode {
        Mode::Paused(capture) => Some(capture.finish()?),
        Mode::Live { .. } | Mode::Stopped => None,
    };
    let (records, summary) = (scan.records.finish(), scan.summary);
    Ok(Arc::new(View { records, summary, root: root.clone(), captured, missed: Mutex::default() }))
}

impl Visit for Scan<'_> {
    fn known(&mut self, path: &[u8], stamp: &Stamp) -> Result<Option<Entry>> {
        self.before = None;
        let Some((view, records)) = &mut self.previous else { return Ok(None) };
        while let Some(record) = records.take_if(|record| compare(&record.entry.path, path).is_le())? {
            if record.entry.path != path {
                continue;
            }
            let is_exact = record.content != Content::Hot && !view.has_missed(&record);
            if is_exact && record.entry.stamp == *stamp {
                return Ok(Some(record.entry));
            }
            self.before = Some(record.entry);
            break;
        }
        Ok(None)
    }

    fn found(&mut self, Found { entry, is_known, data_bytes }: Found) -> Result<()> {
        if let Mode::Paused(capture) = &self.mode {
            capture.check_time()?;
        }
        let is_file = entry.kind == Kind::File;
        let content = match &mut self.mode {
            _ if is_known => Content::Same,
            Mode::Live { hot_since, margin } if is_hot(entry.stamp.changed, *hot_since, *margin) => {
                Content::Hot
            }
            Mode::Paused(capture) if is_file => {
                Content::Captured(capture.take(self.root, &entry, data_bytes)?)
            }
            _ => Content::New,
        };
        let summary = &mut self.summary;
        if !is_known {
            // A pass has all of a directory when it has its entry.
            summary.differs |= !entry.is_directory() || self.before.as_ref() != Some(&entry);
        }
        summary.data_bytes += data_bytes / entry.stamp.links.max(1);
        summary.hole_bytes = summary.hole_bytes.saturating_add(entry.bytes() - data_bytes);
        match content {
            Content::Hot => summary.hot_bytes += data_bytes,
            Content::New => {
                summary.due_bytes += data_bytes;
                summary.new_bytes += data_bytes;
                summary.new_files += u64::from(is_file);
            }
            Content::Captured(_) => summary.due_bytes += data_bytes,
            Content::Same => {}
        }
        self.records.push(&Record { number: self.records.count(), entry, content, data_bytes })
    }

    fn mount(&mut self, path: &[u8]) {
        self.summary.mounts.get_or_insert_with(|| (0, quoted(path))).0 += 1;
    }
}

/// A ctime far in the future remains from a clock that was wrong. Any write would replace it.
fn is_hot(changed: Time, hot_since: Timestamp, margin: Duration) -> bool {
    changed >= hot_since.into() && changed <= (Timestamp::now() + margin).into()
}
