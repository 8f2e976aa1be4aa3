//! The size and the compression of a chunk, which is a row of records in a generation or in a block of kept changes.
//!
//! ```text
//! 1 <size u32> <zstd frame>     since store format 5
//! 0 <size u32> <LZ4 block>      formats 2 to 4
//! <records>                     format 1; a record begins with its length, which is above 1
//! ```
//!
//! The versions of an object differ little. LZ4 looks back only 64 KiB, so it stores each version of a larger object in full.

use std::io;

use mvcc::StoreState;
use mvcc::feature::Feature;

use super::record::damaged;

const LZ4: u8 = 0;
const ZSTD: u8 = 1;
/// The lowest level that looks back 2 MiB.
const ZSTD_LEVEL: i32 = 3;
/// A read decodes a whole chunk, so a chunk ends with the record that exceeds this size.
const USUAL_BYTES: usize = 128 << 10;
/// A chunk of large objects grows until it has this many records or bytes. Only its first version of each takes space.
const RECORDS_MIN: usize = 16;
const LARGE_BYTES: usize = 2 << 20;
/// Far above a large chunk with a last record of the largest size. A damaged size must not allocate more.
const DECODED_BYTES_MAX: usize = 64 << 20;

/// How new chunks are compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChunkCompression {
    /// Upgrade from 0.5.0: a server may still go back to that release.
    Lz4,
    Zstd,
}

impl ChunkCompression {
    pub(super) fn of(state: &StoreState) -> Self {
        if state.has(Feature::ZstdHistory) {
            Self::Zstd
        } else {
            Self::Lz4
        }
    }

    pub(super) fn compress(self, records: &[u8]) -> io::Result<Vec<u8>> {
        let size = u32::try_from(records.len()).expect("a chunk is small");

        let (tag, compressed) = match self {
            Self::Lz4 => (LZ4, lz4_flex::block::compress(records)),
            Self::Zstd => (ZSTD, zstd::bulk::compress(records, ZSTD_LEVEL)?),
        };

        Ok([&[tag][..], &size.to_le_bytes(), &compressed].concat())
    }
}

/// Whether a chunk with this many records of this size takes no further one.
pub(super) fn is_full(records: usize, bytes: usize) -> bool {
    bytes >= LARGE_BYTES || (bytes >= USUAL_BYTES && records >= RECORDS_MIN)
}

pub(super) fn decompress(chunk: Vec<u8>) -> io::Result<Vec<u8>> {
    let [tag @ (LZ4 | ZSTD), rest @ ..] = &chunk[..] else {
        return Ok(chunk);
    };

    let (size, compressed) = rest
        .split_first_chunk()
        .ok_or_else(|| damaged("a chunk has no size"))?;
    let size = u32::from_le_bytes(*size) as usize;

    if size > DECODED_BYTES_MAX {
        return Err(damaged("a chunk has an impossible size"));
    }

    if *tag == LZ4 {
        lz4_flex::block::decompress(compressed, size).map_err(damaged)
    } else {
        zstd::bulk::decompress(compressed, size).map_err(damaged)
    }
}
