//! Sends the differences between two views of a volume.
//!
//! The sender remembers the hash of each piece of a large file that the receiver has. When the file has changed, it is read again,
//! but only the pieces that differ are sent. The files of a database therefore need not be sent again while it is stopped.

use std::collections::HashMap;
use std::io::{self, BufWriter, Write as _};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::failure::{Context as _, Error, Result};
use crate::instant::{Content, Copier, Record, View};
use crate::link::{Link, Stream};
use crate::requests::sha256;
use crate::tree::{
    Contents, Entry, FileChange, Kind, LinkKey, Log, LogWriter, Records, Time, compare, encode,
};

/// The hashes of a terabyte take 350 MB of scratch space.
const PIECE_BYTES: u64 = 128 << 10;
const BUFFER_BYTES: usize = 512 << 10;

pub(super) struct Sender<'a> {
    link: &'a Link,
    stream: BufWriter<Stream<'a>>,
    scratch: &'a Path,
    /// What the receiver has.
    sent: Option<(Arc<View>, Log<Piece>)>,
    /// The files with several names that were sent exactly, by device, inode and ctime.
    linked: HashMap<(u64, u64, Time), LinkKey>,
    keys_used: u64,
}

/// A part of a file that the receiver has, and that has no other name there.
#[derive(Serialize, Deserialize)]
struct Piece {
    /// The number of the file's record.
    file: u64,
    offset: u64,
    hash: [u8; 32],
}

struct Pass<'a, 'b> {
    sender: &'a mut Sender<'b>,
    view: &'a View,
    before: Option<(Records<Record>, Records<Piece>)>,
    /// The last entry that was removed, with all that is below it.
    removed: Option<Entry>,
    pieces: LogWriter<Piece>,
}

/// Why a file was not sent to its end.
enum Interruption {
    Unreadable(io::Error),
    Fatal(Error),
}

impl From<io::Error> for Interruption {
    fn from(error: io::Error) -> Self {
        Self::Unreadable(error)
    }
}

impl From<Error> for Interruption {
    fn from(reason: Error) -> Self {
        Self::Fatal(reason)
    }
}

impl<'a> Sender<'a> {
    pub fn new(link: &'a Link, scratch: &'a Path, version: u8) -> Result<Self> {
        let stream = BufWriter::with_capacity(BUFFER_BYTES, link.stream());
        let mut sender = Self { link, stream, scratch, sent: None, linked: HashMap::new(), keys_used: 0 };
        sender.send(&version).map(|()| sender)
    }

    /// Completes each directory after those below it.
    pub fn finish(mut self) -> Result<()> {
        let (view, _) = self.sent.take().expect("each volume has a live pass");
        let (mut records, mut open) = (view.records.records(), Vec::<Entry>::new());
        while let Some(Record { entry, .. }) = records.take()? {
            while let Some(directory) = open.pop_if(|directory| !directory.contains(&entry.path)) {
                self.send(&FileChange::Complete(directory))?;
            }
            if entry.is_directory() {
                open.push(entry);
            }
        }
        open.into_iter().rev().try_for_each(|directory| self.send(&FileChange::Complete(directory)))?;
        self.stream.flush().cannot("send the files")
    }

    fn send(&mut self, message: &impl Serialize) -> Result<()> {
        encode(&mut self.stream, message).cannot("send the files")
    }
}

impl Copier for Sender<'_> {
    fn copy(&mut self, view: &Arc<View>) -> Result<()> {
        self.link.set_total(view.summary.data_bytes);
        let before = self.sent.take().map(|(view, pieces)| (view.records.records(), pieces.records()));
        let pieces = LogWriter::new(self.scratch);
        let mut pass = Pass { sender: self, view, before, removed: None, pieces };
        let mut records = view.records.records();
        while let Some(record) = records.take()? {
            pass.record(&record)?;
        }
        while let Some(gone) = pass.take_before(|_| true)? {
            pass.remove(gone.entry)?;
        }
        let pieces = pass.pieces.finish();
        self.sent = Some((view.clone(), pieces));
        self.stream.flush().cannot("send the files")
    }
}

impl Pass<'_, '_> {
    fn record(&mut self, record: &Record) -> Result<()> {
        let entry = &record.entry;
        while let Some(gone) = self.take_before(|path| compare(path, &entry.path).is_lt())? {
            self.remove(gone.entry)?;
        }
        let before = match self.take_before(|path| path == &*entry.path)? {
            Some(other) if other.entry.is_directory() != entry.is_directory() => {
                self.remove(other.entry).map(|()| None)?
            }
            before => before.map(|before| before.number),
        };
        match (entry.is_directory(), record.content) {
            (true, _) if before.is_some() || entry.path.is_empty() => Ok(()),
            (true, _) => self.sender.send(&FileChange::Directory(entry.path.clone())),
            (false, Content::Same) => {
                while let Some(piece) = self.take_piece(before, u64::MAX)? {
                    self.pieces.push(&Piece { file: record.number, ..piece })?;
                }
                Ok(())
            }
            (false, _) if entry.is_linked() => self.linked(record),
            (false, _) => self.entry(record, before, None).map(drop),
        }
    }

    fn take_before(&mut self, condition: impl FnOnce(&[u8]) -> bool) -> Result<Option<Record>> {
        self.before
            .as_mut()
            .map_or(Ok(None), |(records, _)| records.take_if(|record| condition(&record.entry.path)))
    }

    /// The next piece of a file of the view before, up to this offset.
    fn take_piece(&mut self, file: Option<u64>, offset_max: u64) -> Result<Option<Piece>> {
        let (Some(file), Some((_, pieces))) = (file, &mut self.before) else { return Ok(None) };
        while pieces.take_if(|piece| piece.file < file)?.is_some() {}
        pieces.take_if(|piece| piece.file == file && piece.offset <= offset_max)
    }

    fn has_pieces(&mut self, file: Option<u64>) -> Result<bool> {
        let (Some(file), Some((_, pieces))) = (file, &mut self.before) else { return Ok(false) };
        while pieces.take_if(|piece| piece.file < file)?.is_some() {}
        Ok(pieces.peek()?.is_some_and(|piece| piece.file == file))
    }

    fn remove(&mut self, entry: Entry) -> Result<()> {
        if self.removed.as_ref().is_some_and(|removed| removed.contains(&entry.path)) {
            return Ok(());
        }
        self.sender.send(&FileChange::Remove(entry.path.clone())).map(|()| self.removed = Some(entry))
    }

    /// A hot file waits for a later pass, because a further name must not be linked to an inexact copy.
    fn linked(&mut self, record: &Record) -> Result<()> {
        let (entry, sender) = (&record.entry, &mut *self.sender);
        let identity = (entry.stamp.device, entry.stamp.inode, entry.stamp.changed);
        let known = sender.linked.get(&identity).copied();
        if known.is_some() || record.content == Content::Hot {
            return known.map_or(Ok(()), |key| sender.send(&FileChange::Link(entry.path.clone(), key)));
        }
        sender.keys_used += 1;
        let key = (0, sender.keys_used);
        if self.entry(record, None, Some(key))? {
            self.sender.linked.insert(identity, key);
        }
        Ok(())
    }

    /// Sends anything but a directory, and returns whether the receiver has it exactly.
    fn entry(&mut self, record: &Record, before: Option<u64>, key: Option<LinkKey>) -> Result<bool> {
        let entry = record.entry.clone();
        if entry.kind != Kind::File {
            return self.sender.send(&FileChange::Create(entry, key)).map(|()| true);
        }
        let sent = self.view.open(record).map_err(Interruption::from).and_then(|contents| {
            let patched = if self.has_pieces(before)? { before } else { None };
            self.sender.send(&if patched.is_some() {
                FileChange::Patch(entry)
            } else {
                FileChange::Create(entry, key)
            })?;
            let sent = self.contents(record, &contents, patched);
            self.sender.send(&FileChange::Close)?;
            sent
        });
        match sent {
            Ok(()) => Ok(true),
            Err(Interruption::Fatal(reason)) => Err(reason),
            Err(Interruption::Unreadable(error)) => {
                self.view.miss(record, &error);
                Ok(false)
            }
        }
    }

    fn contents(
        &mut self,
        record: &Record,
        contents: &Contents,
        patched: Option<u64>,
    ) -> std::result::Result<(), Interruption> {
        let mut offset = 0;
        while offset < contents.bytes() {
            let data = contents.next_data(offset)?.unwrap_or(contents.bytes()..contents.bytes());
            if patched.is_some() && data.start > offset {
                self.sender.send(&FileChange::Hole(offset..data.start))?;
            }
            offset = data.start;
            while offset < data.end {
                let end = (offset + 1).next_multiple_of(PIECE_BYTES).min(data.end);
                self.piece(record, contents, patched, offset..end)?;
                self.sender.link.advance(end - offset);
                offset = end;
            }
        }
        Ok(contents.verify()?)
    }

    fn piece(
        &mut self,
        record: &Record,
        contents: &Contents,
        patched: Option<u64>,
        range: Range<u64>,
    ) -> std::result::Result<(), Interruption> {
        let (offset, mut bytes) = (range.start, vec![0; (range.end - range.start) as usize]);
        contents.read(&mut bytes, offset)?;
        let mut is_there = false;
        if contents.bytes() > PIECE_BYTES && !record.entry.is_linked() {
            let hash = sha256(&bytes);
            while let Some(piece) = self.take_piece(patched, offset)? {
                is_there = piece.offset == offset && piece.hash == hash;
            }
            self.pieces.push(&Piece { file: record.number, offset, hash })?;
        }
        if !is_there {
            self.sender.send(&FileChange::Data(offset, bytes.into()))?;
        }
        Ok(())
    }
}
