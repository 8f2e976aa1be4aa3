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

use crate::failure::{ErrorContext as _, Result, WorkerError};
use crate::instant::{ContentState, FileListing, ListedFile, PassCopier};
use crate::link::{DataStream, WorkerPipes};
use crate::requests::sha256;
use crate::tree::{
    FileChange, FileContents, FileEntry, FileEntryKind, FileTime, LinkKey, SpillLog, SpillLogReader,
    SpillLogWriter, compare, encode,
};

/// The hashes of a terabyte take 350 MB of scratch space.
const PIECE_BYTES: u64 = 128 << 10;
const BUFFER_BYTES: usize = 512 << 10;

pub(super) struct VolumeSender<'a> {
    link: &'a WorkerPipes,
    stream: BufWriter<DataStream<'a>>,
    scratch: &'a Path,
    /// What the receiver has.
    sent: Option<(Arc<FileListing>, SpillLog<SentPiece>)>,
    /// The files with several names that were sent exactly, by device, inode and ctime.
    linked: HashMap<(u64, u64, FileTime), LinkKey>,
    keys_used: u64,
}

/// A part of a file that the receiver has, and that has no other name there.
#[derive(Serialize, Deserialize)]
struct SentPiece {
    /// The number of the file's record.
    file: u64,
    offset: u64,
    hash: [u8; 32],
}

struct SendPass<'a, 'b> {
    sender: &'a mut VolumeSender<'b>,
    view: &'a FileListing,
    before: Option<(SpillLogReader<ListedFile>, SpillLogReader<SentPiece>)>,
    /// The last entry that was removed, with all that is below it.
    removed: Option<FileEntry>,
    pieces: SpillLogWriter<SentPiece>,
}

/// Why a file was not sent to its end.
enum SendFileError {
    Unreadable(io::Error),
    Fatal(WorkerError),
}

impl From<io::Error> for SendFileError {
    fn from(error: io::Error) -> Self {
        Self::Unreadable(error)
    }
}

impl From<WorkerError> for SendFileError {
    fn from(reason: WorkerError) -> Self {
        Self::Fatal(reason)
    }
}

impl<'a> VolumeSender<'a> {
    pub fn new(link: &'a WorkerPipes, scratch: &'a Path, version: u8) -> Result<Self> {
        let stream = BufWriter::with_capacity(BUFFER_BYTES, link.stream());

        let mut sender = Self {
            link,
            stream,
            scratch,
            sent: None,
            linked: HashMap::new(),
            keys_used: 0,
        };

        sender.send(&version).map(|()| sender)
    }

    /// Completes each directory after those below it.
    pub fn finish(mut self) -> Result<()> {
        let (view, _) = self.sent.take().expect("each volume has a live pass");
        let mut records = view.records.records();
        let mut open = Vec::<FileEntry>::new();

        while let Some(ListedFile { entry, .. }) = records.take()? {
            while let Some(directory) = open.pop_if(|directory| !directory.contains(&entry.path)) {
                self.send(&FileChange::Complete(directory))?;
            }

            if entry.is_directory() {
                open.push(entry);
            }
        }

        open.into_iter()
            .rev()
            .try_for_each(|directory| self.send(&FileChange::Complete(directory)))?;

        self.stream.flush().cannot("send the files")
    }

    fn send(&mut self, message: &impl Serialize) -> Result<()> {
        encode(&mut self.stream, message).cannot("send the files")
    }
}

impl PassCopier for VolumeSender<'_> {
    fn copy(&mut self, view: &Arc<FileListing>) -> Result<()> {
        self.link.set_total(view.summary.data_bytes);

        let before = self
            .sent
            .take()
            .map(|(view, pieces)| (view.records.records(), pieces.records()));

        let pieces = SpillLogWriter::new(self.scratch);

        let mut pass = SendPass {
            sender: self,
            view,
            before,
            removed: None,
            pieces,
        };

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

impl SendPass<'_, '_> {
    fn record(&mut self, record: &ListedFile) -> Result<()> {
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
            (false, ContentState::Same) => {
                while let Some(piece) = self.take_piece(before, u64::MAX)? {
                    self.pieces.push(&SentPiece {
                        file: record.number,
                        ..piece
                    })?;
                }

                Ok(())
            }
            (false, _) if entry.is_linked() => self.linked(record),
            (false, _) => self.entry(record, before, None).map(drop),
        }
    }

    fn take_before(&mut self, condition: impl FnOnce(&[u8]) -> bool) -> Result<Option<ListedFile>> {
        self.before.as_mut().map_or(Ok(None), |(records, _)| {
            records.take_if(|record| condition(&record.entry.path))
        })
    }

    /// The next piece of a file of the view before, up to this offset.
    fn take_piece(&mut self, file: Option<u64>, offset_max: u64) -> Result<Option<SentPiece>> {
        let Some(file) = file else {
            return Ok(None);
        };

        let Some((_, pieces)) = &mut self.before else {
            return Ok(None);
        };

        while pieces.take_if(|piece| piece.file < file)?.is_some() {}
        pieces.take_if(|piece| piece.file == file && piece.offset <= offset_max)
    }

    fn has_pieces(&mut self, file: Option<u64>) -> Result<bool> {
        let Some(file) = file else {
            return Ok(false);
        };

        let Some((_, pieces)) = &mut self.before else {
            return Ok(false);
        };

        while pieces.take_if(|piece| piece.file < file)?.is_some() {}
        Ok(pieces.peek()?.is_some_and(|piece| piece.file == file))
    }

    fn remove(&mut self, entry: FileEntry) -> Result<()> {
        if self
            .removed
            .as_ref()
            .is_some_and(|removed| removed.contains(&entry.path))
        {
            return Ok(());
        }

        self.sender
            .send(&FileChange::Remove(entry.path.clone()))
            .map(|()| self.removed = Some(entry))
    }

    /// A hot file waits for a later pass, because a further name must not be linked to an inexact copy.
    fn linked(&mut self, record: &ListedFile) -> Result<()> {
        let entry = &record.entry;
        let sender = &mut *self.sender;
        let identity = (entry.stamp.device, entry.stamp.inode, entry.stamp.changed);
        let known = sender.linked.get(&identity).copied();

        if known.is_some() || record.content == ContentState::Hot {
            return known.map_or(Ok(()), |key| {
                sender.send(&FileChange::Link(entry.path.clone(), key))
            });
        }

        sender.keys_used += 1;
        let key = (0, sender.keys_used);

        if self.entry(record, None, Some(key))? {
            self.sender.linked.insert(identity, key);
        }

        Ok(())
    }

    /// Sends anything but a directory, and returns whether the receiver has it exactly.
    fn entry(&mut self, record: &ListedFile, before: Option<u64>, key: Option<LinkKey>) -> Result<bool> {
        let entry = record.entry.clone();

        if entry.kind != FileEntryKind::File {
            return self.sender.send(&FileChange::Create(entry, key)).map(|()| true);
        }

        let sent = self
            .view
            .open(record)
            .map_err(SendFileError::from)
            .and_then(|contents| {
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
            Err(SendFileError::Fatal(reason)) => Err(reason),
            Err(SendFileError::Unreadable(error)) => {
                self.view.miss(record, &error);
                Ok(false)
            }
        }
    }

    fn contents(
        &mut self,
        record: &ListedFile,
        contents: &FileContents,
        patched: Option<u64>,
    ) -> std::result::Result<(), SendFileError> {
        let mut offset = 0;

        while offset < contents.bytes() {
            let data = contents
                .next_data(offset)?
                .unwrap_or(contents.bytes()..contents.bytes());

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
        record: &ListedFile,
        contents: &FileContents,
        patched: Option<u64>,
        range: Range<u64>,
    ) -> std::result::Result<(), SendFileError> {
        let offset = range.start;
        let mut bytes = vec![0; (range.end - range.start) as usize];
        contents.read(&mut bytes, offset)?;
        let mut is_there = false;

        if contents.bytes() > PIECE_BYTES && !record.entry.is_linked() {
            let hash = sha256(&bytes);

            while let Some(piece) = self.take_piece(patched, offset)? {
                is_there = piece.offset == offset && piece.hash == hash;
            }

            self.pieces.push(&SentPiece {
                file: record.number,
                offset,
                hash,
            })?;
        }

        if !is_there {
            self.sender.send(&FileChange::Data(offset, bytes.into()))?;
        }

        Ok(())
    }
}
