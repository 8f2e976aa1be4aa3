//! The format has no holes, and terabytes of zeros must not be hashed. So a hole becomes blobs of zeros, whose ids are known.

use std::sync::OnceLock;

use aws_lc_rs::digest::{Context, SHA256};
use rustic_core::{DataId, Id};

use super::BLOB_BYTES;

/// A blob of zeros is as long as 1, 2, 4 … 64 usual blobs. Larger ones would shorten the lists of blobs, but restic and a
/// verification hold a whole blob in memory.
const ZERO_SIZES: usize = 7;
/// The limit for the holes of a volume. Their ids then take 70 MB in the lists of its directories.
pub(super) const HOLE_BYTES_MAX: u64 = 64 << 40;

/// Equal blobs of zeros in a row.
pub(super) struct ZeroBlobs {
    pub id: Id,
    /// The length of each.
    pub bytes: usize,
    pub count: usize,
}

/// The blobs for a hole that is as long as `length` usual blobs, the largest first.
pub(super) fn blobs_of_hole(mut length: usize) -> Vec<ZeroBlobs> {
    let mut blobs = Vec::new();

    for size in (0..ZERO_SIZES).rev() {
        let count = length >> size;
        length -= count << size;

        if count > 0 {
            blobs.push(ZeroBlobs {
                id: zeros(size),
                bytes: BLOB_BYTES << size,
                count,
            });
        }
    }

    blobs
}

/// Whether a blob has only zeros and need not be read.
pub(super) fn is_hole(id: DataId, length: u64) -> bool {
    (0..ZERO_SIZES).any(|size| (BLOB_BYTES << size) as u64 == length && zeros(size) == *id)
}

/// The id of a blob of zeros.
fn zeros(size: usize) -> Id {
    static IDS: [OnceLock<Id>; ZERO_SIZES] = [const { OnceLock::new() }; ZERO_SIZES];

    *IDS[size].get_or_init(|| {
        let mut digest = Context::new(&SHA256);
        let blob = vec![0; BLOB_BYTES];
        (0..1 << size).for_each(|_| digest.update(&blob));
        Id::new(digest.finish().as_ref().try_into().expect("SHA-256 has 32 bytes"))
    })
}
