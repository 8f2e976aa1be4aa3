//! How far the download of a backup is, for the progress line of a command.

use std::cell::Cell;
use std::fmt;
use std::io::{self, Read};

use serde::{Deserialize, Serialize};

const MIB: f64 = (1 << 20) as f64;

/// Gets the progress of a download, at most once for each percent.
pub type ProgressSink<'a> = &'a dyn Fn(&DownloadProgress);

/// How far the download of a backup is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DownloadProgress {
    /// The name of the backup.
    pub backup: String,
    /// The share of `bytes` that has arrived.
    pub percent: u64,
    /// What the restore needs of the snapshot and the archive.
    pub bytes: u64,
}

/// Counts the bytes of one download.
pub(crate) struct DownloadMeter<'a> {
    backup: &'a str,
    total: u64,
    arrived: Cell<u64>,
    sink: ProgressSink<'a>,
}

struct MeteredReader<'a> {
    file: Box<dyn Read>,
    meter: &'a DownloadMeter<'a>,
}

impl fmt::Display for DownloadProgress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "reading the backup {}: {}% of {:.1} MiB",
            self.backup,
            self.percent,
            self.bytes as f64 / MIB
        )
    }
}

impl<'a> DownloadMeter<'a> {
    pub(crate) fn new(backup: &'a str, total: u64, sink: ProgressSink<'a>) -> Self {
        Self {
            backup,
            total,
            arrived: Cell::new(0),
            sink,
        }
    }

    /// A meter that reports to no sink.
    pub(crate) fn silent() -> Self {
        Self::new("", 0, &|_| {})
    }

    /// Counts what is read from a file.
    pub(crate) fn reader(&'a self, file: Box<dyn Read>) -> impl Read + 'a {
        MeteredReader { file, meter: self }
    }

    pub(crate) fn add(&self, bytes: u64) {
        let before = self.percent();
        self.arrived.set(self.arrived.get() + bytes);

        if self.percent() > before {
            (self.sink)(&DownloadProgress {
                backup: self.backup.to_owned(),
                percent: self.percent(),
                bytes: self.total,
            });
        }
    }

    fn percent(&self) -> u64 {
        self.arrived.get().min(self.total) * 100 / self.total.max(1)
    }
}

impl Read for MeteredReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.file.read(buffer)?;
        self.meter.add(length as u64);
        Ok(length)
    }
}
