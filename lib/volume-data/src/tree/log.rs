//! A list that is written once and read in order. Only its end is in memory, and the rest is in an unnamed file.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::marker::PhantomData;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bincode::Options as _;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::failure::{ErrorContext as _, Result};

/// The list of 20,000 files fits, so that a usual volume can be moved away from a full disk.
const MEMORY_BYTES_MAX: usize = 2 << 20;
/// Twice the extended attributes of a file, which are the largest part of any record.
const RECORD_BYTES_MAX: u64 = 2 << 20;

pub(crate) struct SpillLogWriter<T> {
    directory: PathBuf,
    file: Option<File>,
    tail: Vec<u8>,
    count: u64,
    record: PhantomData<fn() -> T>,
}

pub(crate) struct SpillLog<T> {
    file: Option<Arc<File>>,
    tail: Bytes,
    count: u64,
    record: PhantomData<fn() -> T>,
}

/// Reads a [`SpillLog`].
pub(crate) struct SpillLogReader<T> {
    reader: BufReader<SpillCursor>,
    left: u64,
    peeked: Option<T>,
}

struct SpillCursor {
    file: Option<Arc<File>>,
    offset: u64,
    tail: io::Cursor<Bytes>,
}

impl<T: Serialize> SpillLogWriter<T> {
    pub fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            file: None,
            tail: Vec::new(),
            count: 0,
            record: PhantomData,
        }
    }

    pub fn push(&mut self, record: &T) -> Result<()> {
        encode(&mut self.tail, record).cannot("encode the list of files")?;
        self.count += 1;

        if self.tail.len() > MEMORY_BYTES_MAX {
            self.spill().cannot(&format!(
                "write the list of files to {}",
                self.directory.display()
            ))?;
        }

        Ok(())
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn finish(self) -> SpillLog<T> {
        SpillLog {
            file: self.file.map(Arc::new),
            tail: self.tail.into(),
            count: self.count,
            record: PhantomData,
        }
    }

    fn spill(&mut self) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            missing => missing.insert(tempfile::tempfile_in(&self.directory)?),
        };

        file.write_all(&self.tail).map(|()| self.tail.clear())
    }
}

impl<T> SpillLog<T> {
    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn records(&self) -> SpillLogReader<T> {
        let position = SpillCursor {
            file: self.file.clone(),
            offset: 0,
            tail: io::Cursor::new(self.tail.clone()),
        };

        SpillLogReader {
            reader: BufReader::with_capacity(64 << 10, position),
            left: self.count,
            peeked: None,
        }
    }
}

impl<T: DeserializeOwned> SpillLogReader<T> {
    pub fn peek(&mut self) -> Result<Option<&T>> {
        if self.peeked.is_none() && self.left > 0 {
            self.left -= 1;
            self.peeked = Some(decode(&mut self.reader).cannot("read the list of files")?);
        }

        Ok(self.peeked.as_ref())
    }

    /// Returns the next record if there is one and it meets the condition.
    pub fn take_if(&mut self, condition: impl FnOnce(&T) -> bool) -> Result<Option<T>> {
        Ok(if self.peek()?.is_some_and(condition) {
            self.peeked.take()
        } else {
            None
        })
    }

    pub fn take(&mut self) -> Result<Option<T>> {
        self.take_if(|_| true)
    }
}

impl Read for SpillCursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self
            .file
            .as_ref()
            .map_or(Ok(0), |file| file.read_at(buffer, self.offset))?;

        self.offset += read as u64;

        if read == 0 {
            self.tail.read(buffer)
        } else {
            Ok(read)
        }
    }
}

pub(crate) fn encode(to: impl Write, record: &impl Serialize) -> bincode::Result<()> {
    bincode::options().serialize_into(to, record)
}

/// Takes a bounded amount of memory for any input.
pub(crate) fn decode<T: DeserializeOwned>(from: impl Read) -> bincode::Result<T> {
    bincode::options()
        .with_limit(RECORD_BYTES_MAX)
        .deserialize_from(from)
}
