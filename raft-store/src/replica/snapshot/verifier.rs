//! Verifies a snapshot while its bytes arrive: one record at a time, and keeping only those to which later ones may refer.
//!
//! It checks the format, the record counts, the order of the history, the hash of the state and the checksum of the
//! file. Whether the history leads to the state is checked when the snapshot is loaded, because that needs all records.

use std::io::{self, Write};

use bytes::{Buf as _, Bytes, BytesMut};
use mvcc::records::StateHasher;
use mvcc::{Checksum, HashForm};
use proto::store as wire;

use super::{CHECKSUM, HEAD, check_head, checked_header, invalid, meta_of};
use crate::replica::convert::damaged;
use crate::replica::types::SnapshotMeta;

/// The largest record: a change that contains the largest object twice, before and after. Bounds the memory used.
const RECORD_BYTES_MAX: usize = 32 << 20;
const LENGTH_BYTES: usize = 4;

/// Accepts the bytes of a snapshot in pieces of any size.
pub(crate) struct SnapshotVerifier {
    /// The received bytes of the current part.
    pending: BytesMut,
    next: SnapshotSection,
    /// It and `state_hash` are replaced once the header has named their form.
    hash: Checksum,
    /// Magic and format version.
    head: Bytes,
    header: wire::SnapshotHeader,
    state_hash: StateHasher,
    entries: u64,
    changes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SnapshotSection {
    Magic,
    Header,
    Entries,
    Changes,
    Checksum,
    End,
}

impl Default for SnapshotVerifier {
    fn default() -> Self {
        let (pending, head, header, entries, changes) = Default::default();
        let hash = Checksum::new(HashForm::Sha256);
        let state_hash = StateHasher::new(HashForm::Sha256);

        Self {
            pending,
            next: SnapshotSection::Magic,
            hash,
            head,
            header,
            state_hash,
            entries,
            changes,
        }
    }
}

impl SnapshotVerifier {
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
        if self.next != SnapshotSection::End || !self.pending.is_empty() {
            return Err(damaged("a snapshot is incomplete"));
        }

        meta_of(self.header)
    }

    /// Verifies the next part if it has arrived completely.
    fn step(&mut self) -> io::Result<bool> {
        self.next = match self.next {
            SnapshotSection::Magic if self.pending.len() >= HEAD => {
                self.head = self.hashed(HEAD);
                check_head(&self.head)?;
                SnapshotSection::Header
            }
            SnapshotSection::Header => {
                let Some(record) = self.record()? else {
                    return Ok(false);
                };

                (self.header, self.hash) = checked_header(&self.head, &record)?;
                self.state_hash = StateHasher::new(self.hash.form());
                SnapshotSection::Entries
            }
            SnapshotSection::Entries if self.entries == self.header.entries => {
                if self.state_hash.hash().to_bytes()[..] != self.header.state_hash[..] {
                    return Err(damaged("a snapshot has a wrong state hash"));
                }

                SnapshotSection::Changes
            }
            SnapshotSection::Entries => {
                let Some(record) = self.record()? else {
                    return Ok(false);
                };

                // A copy, so that a base does not keep the whole buffer in memory.
                self.state_hash
                    .entry(&Bytes::copy_from_slice(&record))
                    .map_err(invalid)?;

                self.entries += 1;
                SnapshotSection::Entries
            }
            SnapshotSection::Changes if self.changes == self.header.changes => SnapshotSection::Checksum,
            SnapshotSection::Changes => {
                let Some(record) = self.record()? else {
                    return Ok(false);
                };

                let revision = self
                    .state_hash
                    .change(Bytes::copy_from_slice(&record))
                    .map_err(invalid)?;

                self.changes += 1;

                if Some(revision.0) != self.header.compacted.checked_add(self.changes) {
                    return Err(damaged("the history of a snapshot has a gap"));
                }

                SnapshotSection::Changes
            }
            SnapshotSection::Checksum if self.pending.len() >= CHECKSUM => {
                if self.pending.split_to(CHECKSUM)[..] != self.hash.value() {
                    return Err(damaged("a snapshot has a wrong checksum"));
                }

                SnapshotSection::End
            }
            SnapshotSection::End if !self.pending.is_empty() => {
                return Err(damaged("a snapshot is followed by other bytes"));
            }
            SnapshotSection::Magic | SnapshotSection::Checksum | SnapshotSection::End => return Ok(false),
        };

        Ok(true)
    }

    /// The next record, if it has arrived completely.
    fn record(&mut self) -> io::Result<Option<Bytes>> {
        let Some(mut length) = self.pending.get(..LENGTH_BYTES) else {
            return Ok(None);
        };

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

impl Write for SnapshotVerifier {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.take(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
