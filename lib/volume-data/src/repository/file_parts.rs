//! Cuts a file of a view into blobs and holes.

use std::io;

use super::BLOB_BYTES;
use crate::instant::{FileListing, ListedFile};
use crate::tree::FileContents;

const BLOB: u64 = BLOB_BYTES as u64;

pub(super) enum FilePart {
    Data(Vec<u8>),
    /// A hole that is as long as this many blobs.
    Hole(usize),
}

pub(super) struct FileParts {
    contents: FileContents,
    offset: u64,
    /// Up to here, each blob is known to have data.
    data_end: u64,
}

impl FileParts {
    pub fn open(view: &FileListing, record: &ListedFile) -> io::Result<Self> {
        Ok(Self {
            contents: view.open(record)?,
            offset: 0,
            data_end: 0,
        })
    }

    /// Returns `None` at the end, if the file has not changed since it was listed.
    pub fn read(&mut self) -> io::Result<Option<FilePart>> {
        let bytes = self.contents.bytes();

        if self.offset == bytes {
            self.contents.verify()?;
            return Ok(None);
        }

        // Only whole blobs are left out, so that the others begin where they would in a file without holes.
        if self.offset >= self.data_end && bytes - self.offset >= BLOB {
            let data = self.contents.next_data(self.offset)?.unwrap_or(bytes..bytes);
            let blobs = (data.start - self.offset) / BLOB;
            self.offset += blobs * BLOB;
            self.data_end = data.end.next_multiple_of(BLOB);

            if blobs > 0 {
                return Ok(Some(FilePart::Hole(blobs as usize)));
            }
        }

        let mut blob = vec![0; BLOB.min(bytes - self.offset) as usize];
        self.contents.read(&mut blob, self.offset)?;
        self.offset += blob.len() as u64;
        Ok(Some(FilePart::Data(blob)))
    }
}
