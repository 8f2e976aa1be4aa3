//! Appends to an archive in a bucket. An object cannot grow, so each append is a part, and sixteen parts are merged into one.
//!
//! Sixteen merged parts are merged again. The 21,600 appends of six hours thus leave at most 50 parts that a reader needs.
//! No object is written twice, because a bucket with versions would keep every copy.

use std::collections::VecDeque;
use std::io;

use object_store::path::Path as Name;

use super::Bucket;
use crate::parts::ArchivePart;

const MERGED_AT_ONCE: usize = 16;
/// A part of this size is not merged again. It bounds the memory, and the time for which a merge delays the next frame.
const MERGED_BYTES_MAX: usize = 8 << 20;
/// The number of replaced parts that stay for a few minutes. A reader or a tool that copies the bucket may have listed them.
const REPLACED_KEPT: usize = 256;

pub(crate) struct ArchiveAppender {
    bucket: &'static Bucket,
    prefix: Name,
    offset: u64,
    /// Upgrade from 0.5.0: `None` for a plain archive, because that release knows no merged parts.
    tail: Option<MergeableTail>,
    /// The parts that a merged one contains, oldest first.
    replaced: VecDeque<Name>,
    /// Why the last removal of replaced parts has failed.
    pub(crate) removal_error: Option<io::Error>,
}

/// The parts at the end of an archive that may still be merged.
#[derive(Default)]
struct MergeableTail {
    parts: Vec<ArchivePart>,
    bytes: Vec<u8>,
    appends: usize,
}

impl ArchiveAppender {
    pub(crate) fn new(bucket: &'static Bucket, prefix: Name, offset: u64, merges: bool) -> Self {
        Self {
            bucket,
            prefix,
            offset,
            tail: merges.then(MergeableTail::default),
            replaced: VecDeque::new(),
            removal_error: None,
        }
    }

    /// After an error, the caller must repeat the same bytes: the first request may still arrive.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let part = ArchivePart::single(self.offset..self.offset + bytes.len() as u64);
        self.bucket.put(&self.name_of(&part), bytes)?;
        self.offset = part.range.end;

        if let Some(mut tail) = self.tail.take() {
            tail.parts.push(part);
            tail.bytes.extend_from_slice(bytes);
            tail.appends += 1;

            // The frames are safe either way.
            let merged = self.merge(&mut tail);

            if let Err(error) = &merged {
                tracing::warn!(%error, "cannot merge parts of the archive");
            }

            if merged.is_err() || tail.bytes.len() >= MERGED_BYTES_MAX {
                tail = MergeableTail::default();
            }

            self.tail = Some(tail);
        }

        Ok(())
    }

    fn merge(&mut self, tail: &mut MergeableTail) -> io::Result<()> {
        let count = tail.parts_to_merge();

        if count == 1 {
            return Ok(());
        }

        let parts = tail.parts.split_off(tail.parts.len() - count);
        let merged = ArchivePart::merged(parts[0].range.start..self.offset);
        let start = tail.bytes.len() - merged.bytes() as usize;

        self.bucket.put(&self.name_of(&merged), &tail.bytes[start..])?;
        tail.parts.push(merged);

        let names: Vec<Name> = parts.iter().map(|part| self.name_of(part)).collect();
        self.replaced.extend(names);

        if self.replaced.len() > REPLACED_KEPT {
            let oldest = self
                .replaced
                .drain(..self.replaced.len() - REPLACED_KEPT)
                .collect();
            self.removal_error = self.bucket.delete_all(oldest).err();
        }

        Ok(())
    }

    fn name_of(&self, part: &ArchivePart) -> Name {
        self.prefix.clone().join(&*part.name)
    }
}

impl MergeableTail {
    /// How many of the last parts become one. It is the carry of a hexadecimal counter: each final zero of `appends` takes the
    /// fifteen parts of one size.
    fn parts_to_merge(&self) -> usize {
        if self.bytes.len() >= MERGED_BYTES_MAX {
            return self.parts.len();
        }

        let final_zeros = self.appends.trailing_zeros() / MERGED_AT_ONCE.ilog2();
        1 + (MERGED_AT_ONCE - 1) * final_zeros as usize
    }
}
