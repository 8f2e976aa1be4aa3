//! Compressed documents that consist of pieces. A change compresses only the pieces that it concerns, and a whole document
//! is put together without compressing anything.

use bytes::Bytes;
use crc32fast::Hasher;
use flate2::{Compress, Compression, FlushCompress};

/// Length of the checksum and the length of the content, which precede the compressed content of a piece.
const HEAD: usize = 8;
/// The header of gzip without a name and a time.
const GZIP: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// An empty last block. The blocks of a piece are not marked as the last ones.
const END: [u8; 2] = [3, 0];

/// Compresses a piece, which ends at a whole byte.
pub(super) fn pack(content: &[u8]) -> Bytes {
    let length = u32::try_from(content.len()).expect("a piece describes one group of resources");
    let mut packed = Vec::with_capacity(content.len() / 6 + 1024);
    packed.extend(crc32fast::hash(content).to_le_bytes());
    packed.extend(length.to_le_bytes());
    let mut compress = Compress::new(Compression::default(), false);

    loop {
        let read = usize::try_from(compress.total_in()).expect("at most the length of the content");
        let flushed = compress.compress_vec(&content[read..], &mut packed, FlushCompress::Sync);
        flushed.expect("the compressor accepts every input");

        if compress.total_in() == u64::from(length) && packed.len() < packed.capacity() {
            return packed.into();
        }

        packed.reserve(content.len() / 6 + 1024);
    }
}

/// Joins pieces to a file in the format gzip.
pub(super) fn gzip(pieces: &[Bytes]) -> Bytes {
    let number =
        |piece: &Bytes, at: usize| u32::from_le_bytes(piece[at..at + 4].try_into().expect("four bytes"));

    let mut file =
        Vec::with_capacity(pieces.iter().map(Bytes::len).sum::<usize>() + GZIP.len() + HEAD + END.len());

    file.extend(GZIP);
    let mut checksum = Hasher::new();
    let mut length = 0u32;

    for piece in pieces {
        file.extend_from_slice(&piece[HEAD..]);
        let own = number(piece, 4);
        checksum.combine(&Hasher::new_with_initial_len(number(piece, 0), own.into()));

        // The format has the length modulo 2^32.
        length = length.wrapping_add(own);
    }

    file.extend(END);
    file.extend(checksum.finalize().to_le_bytes());
    file.extend(length.to_le_bytes());
    file.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::read::GzDecoder;
    use std::io::Read as _;

    #[test]
    fn joined_pieces_are_one_file() {
        let long: String = (0..50_000).map(|number| format!("{number},")).collect();
        let texts = ["{\"a\": 1", "", &long, "}"];
        let pieces: Vec<Bytes> = texts.iter().map(|text| pack(text.as_bytes())).collect();
        let mut read = String::new();

        // The decoder checks the checksum and the length.
        GzDecoder::new(&*gzip(&pieces))
            .read_to_string(&mut read)
            .expect("a valid file");

        assert_eq!(read, texts.concat());

        assert_eq!(
            GzDecoder::new(&*gzip(&[]))
                .read_to_string(&mut read)
                .expect("a valid file"),
            0
        );
    }
}
