//! Verifies a snapshot while its bytes arrive: one record at a time, and without keeping the records.
//!
//! It checks the format, the record counts, the order of the history, the hash of the state and the checksum of the
//! file. Whether the history leads to the state is checked when the snapshot is loaded, because that needs all records.

use std::io::{self, Write};

use bytes::{Buf as _, Bytes, BytesMut};
use mvcc::records::StateHasher;
use prost::Message;
use proto::store as wire;
use sha2::{Digest as _, Sha256};

use super::{CHECKSUM, HEAD, check_head, check_header, meta_of};
use crate::replica::convert::damaged;
use crate::replica::types::SnapshotMeta;

/// The largest record: a change that contains the largest object twice, before and after. Bounds the memory used.
const RECORD_BYTES_MAX: usize = 32 << 20;
const LENGTH_BYTES: usize = 4;

/// Accepts the bytes of a snapshot in pieces of any size.
#[derive(Default)]
pub(crate) struct Verifier {
    /// The received bytes of the current part.
    pending: BytesMut,
    next: Section,
    hash: Sha256,
    /// Magic and format version.
    head: Bytes,
    header: wire::SnapshotHeader,
    state_hash: StateHasher,
    entries: u64,
    changes: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Section {
    #[default]
    Magic,
    Header,
    Entries,
    Changes,
    Checksum,
    End,
}

impl Verifier {
    /// Verifies the next bytes.
    ///
    /// # Errors
    /// They do not belong to a valid snapshot.
    pub(crate) fn take(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.pending.extend_from_slice(bytes);
        while self.step()? {}
        Ok(())
    }

    /// Ends the verification and returns the metadata of the snapshot.
    ///
    /// # Errors
    /// The snapshot is incomplete.
    pub(crate) fn finish(self) -> io::Result<SnapshotMeta> {
        if self.next != Section::End || !self.pending.is_empty() {
            return Err(damaged("a snapshot is incomplete"));
        }
        meta_of(self.header)
    }

    /// Verifies the next part if it has arrived completely.
    fn step(&mut self) -> io::Result<bool> {
        self.next = match self.next {
            Section::Magic if self.pending.len() >= HEAD => {
                self.head = self.hashed(HEAD);
                check_head(&self.head)?;
                Section::Header
            }
            Section::Header => {
                let Some(record) = self.record()? else { return Ok(false) };
                self.header = read(record)?;
                check_header(&self.head, &self.header)?;
                Section::Entries
            }
            Section::Entries if self.entries == self.header.entries => {
                if self.state_hash.hash().to_bytes()[..] != self.header.state_hash[..] {
                    return Err(damaged("a snapshot has a wrong state hash"));
                }
                Section::Changes
            }
            Section::Entries => {
                let Some(record) = self.record()? else { return Ok(false) };
                self.state_hash.add(read(record)?).map_err(invalid)?;
                self.entries += 1;
                Section::Entries
            }
            Section::Changes if self.changes == self.header.changes => Section::Checksum,
            Section::Changes => {
                let Some(record) = self.record()? else { return Ok(false) };
                let change: wire::Change = read(record)?;
                self.changes += 1;
                if Some(change.revision) != self.header.compacted.checked_add(self.changes) {
                    return Err(damaged("the history of a snapshot has a gap"));
                }
                Section::Changes
            }
            Section::Checksum if self.pending.len() >= CHECKSUM => {
                let expected = std::mem::take(&mut self.hash).finalize();
                if self.pending.split_to(CHECKSUM)[..] != expected[..] {
                    return Err(damaged("a snapshot has a wrong checksum"));
                }
                Section::End
            }
            Section::End if !self.pending.is_empty() => {
                return Err(damaged("a snapshot is followed by other bytes"));
            }
            Section::Magic | Section::Checksum | Section::End => return Ok(false),
        };
        Ok(true)
    }

    /// The next record, if it has arrived completely.
    fn record(&mut self) -> io::Result<Option<Bytes>> {
        let Some(mut length) = self.pending.get(..LENGTH_BYTES) else { return Ok(None) };
        let length = length.get_u32() as usize;
        if length > RECORD_BYTES_MAX {
            return Err(damaged("a record of a snapshot is too large"));
        }
        if self.pending.len() < LENGTH_BYTES + length {
            return Ok(None);
        }
        Ok(Some(self.hashed(LENGTH_BYTES + length).slice(LENGTH_BYTES..)))
    }

    fn hashed(&mut self, length: usize) -> Bytes {
        let bytes = self.pending.split_to(length).freeze();
        self.hash.update(&bytes);
        bytes
    }
}

impl Write for Verifier {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.take(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn read<M: Message + Default>(record: Bytes) -> io::Result<M> {
    M::decode(record).map_err(invalid)
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
