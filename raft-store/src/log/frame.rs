//! The encoding of a batch of operations in a segment.
//!
//! ```text
//! frame  <crc u32> <length u32> <sequence u64> <format> <operation>*       length is that of format and operations
//! append     1 <first index u64> <count u32> (<length u32> <bytes>)*
//! truncate   2 <from u64>
//! purge      3 <through u64> <length u32> <marker>
//! vote       4 <length u32> <bytes>
//! committed  5 <length u32> <bytes>
//! ```
//!
//! The checksum is initialized with the checksum of the previous frame. Frames from an earlier use of the file, and
//! object bytes that look like a frame, are therefore never read as the next frame.

use std::io;

use bytes::{Buf, BufMut, Bytes};
use proto::FORMAT_VERSION;

use super::{LogOp, LogRecord, damaged};

pub(super) const HEADER_BYTES: usize = 16;
const CRC_BYTES: usize = 4;

const APPEND: u8 = 1;
const TRUNCATE: u8 = 2;
const PURGE: u8 = 3;
const VOTE: u8 = 4;
const COMMITTED: u8 = 5;

/// A position in the sequence of frames.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct FramePosition {
    pub(super) sequence: u64,
    /// The checksum of the frame with this number.
    pub(super) crc: u32,
}

impl FramePosition {
    /// Length of an encoded position.
    pub(super) const BYTES: usize = 12;

    pub(super) fn to_bytes(self) -> Bytes {
        [&self.sequence.to_be_bytes()[..], &self.crc.to_be_bytes()[..]]
            .concat()
            .into()
    }

    pub(super) fn read(mut bytes: &[u8]) -> io::Result<Self> {
        let sequence = bytes.try_get_u64().map_err(ends_early)?;
        let crc = bytes.try_get_u32().map_err(ends_early)?;
        Ok(Self { sequence, crc })
    }
}

/// Encodes a frame into the buffer, replacing its content. Returns the position that the next frame follows.
pub(super) fn write(frame: &mut Vec<u8>, before: FramePosition, ops: &[LogOp]) -> FramePosition {
    let sequence = before.sequence + 1;
    frame.clear();
    frame.reserve_exact(bytes(ops));
    frame.put_bytes(0, CRC_BYTES + 4);
    frame.put_u64(sequence);
    frame.put_u8(FORMAT_VERSION);
    ops.iter().for_each(|op| put(frame, op));
    let length = size(frame.len() - HEADER_BYTES);
    frame[CRC_BYTES..CRC_BYTES + 4].copy_from_slice(&length.to_be_bytes());
    let crc = chained(before.crc, &frame[CRC_BYTES..]);
    frame[..CRC_BYTES].copy_from_slice(&crc.to_be_bytes());
    FramePosition { sequence, crc }
}

/// The size of the frame that [`write`] will produce.
pub(super) fn bytes(ops: &[LogOp]) -> usize {
    let op = |op: &LogOp| match op {
        LogOp::Append(records) => 13 + records.iter().map(|record| 4 + record.bytes.len()).sum::<usize>(),
        LogOp::Truncate { .. } => 9,
        LogOp::Purge { marker, .. } => 13 + marker.len(),
        LogOp::Vote(bytes) | LogOp::Committed(bytes) => 5 + bytes.len(),
    };

    HEADER_BYTES + 1 + ops.iter().map(op).sum::<usize>()
}

/// Decodes the frame at the start of `bytes` and returns it with its length; `None` if it does not follow `before`,
/// which is the end of the sequence.
pub(super) fn read(
    bytes: &Bytes,
    before: FramePosition,
) -> io::Result<Option<(FramePosition, Vec<LogOp>, usize)>> {
    let Some((position, length)) = header(bytes, before.sequence + 1) else {
        return Ok(None);
    };

    if chained(before.crc, &bytes[CRC_BYTES..length]) != position.crc {
        // A crash can only leave the last frame incomplete. If a valid frame follows, this one was damaged later.
        let later = bytes.slice(length..);

        if let Some((next, length)) = header(&later, position.sequence + 1)
            && chained(position.crc, &later[CRC_BYTES..length]) == next.crc
        {
            return Err(damaged(
                "a frame of the log has a wrong checksum, and valid frames follow it",
            ));
        }

        return Ok(None);
    }

    Ok(Some((
        position,
        read_ops(bytes.slice(HEADER_BYTES..length))?,
        length,
    )))
}

fn header(bytes: &Bytes, sequence: u64) -> Option<(FramePosition, usize)> {
    let mut header = bytes.get(..HEADER_BYTES)?;
    let crc = header.get_u32();
    let length = HEADER_BYTES + header.get_u32() as usize;

    (header.get_u64() == sequence && length <= bytes.len())
        .then_some((FramePosition { sequence, crc }, length))
}

fn chained(before: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(before);
    hasher.update(bytes);
    hasher.finalize()
}

fn put(frame: &mut Vec<u8>, op: &LogOp) {
    match op {
        LogOp::Append(records) => {
            frame.put_u8(APPEND);
            frame.put_u64(records.first().map_or(0, |record| record.index));
            frame.put_u32(size(records.len()));
            records.iter().for_each(|record| put_bytes(frame, &record.bytes));
        }
        LogOp::Truncate { from } => {
            frame.put_u8(TRUNCATE);
            frame.put_u64(*from);
        }
        LogOp::Purge { through, marker } => {
            frame.put_u8(PURGE);
            frame.put_u64(*through);
            put_bytes(frame, marker);
        }
        LogOp::Vote(vote) => {
            frame.put_u8(VOTE);
            put_bytes(frame, vote);
        }
        LogOp::Committed(committed) => {
            frame.put_u8(COMMITTED);
            put_bytes(frame, committed);
        }
    }
}

fn put_bytes(frame: &mut Vec<u8>, bytes: &Bytes) {
    frame.put_u32(size(bytes.len()));
    frame.put_slice(bytes);
}

fn size(length: usize) -> u32 {
    u32::try_from(length).expect("a frame is below 4 GiB")
}

fn read_ops(mut bytes: Bytes) -> io::Result<Vec<LogOp>> {
    if bytes.try_get_u8().map_err(ends_early)? != FORMAT_VERSION {
        return Err(damaged("a frame of the log has an unknown format"));
    }

    let mut ops = Vec::new();

    while !bytes.is_empty() {
        ops.push(match bytes.get_u8() {
            APPEND => LogOp::Append(read_records(&mut bytes)?),
            TRUNCATE => LogOp::Truncate {
                from: bytes.try_get_u64().map_err(ends_early)?,
            },
            PURGE => {
                let through = bytes.try_get_u64().map_err(ends_early)?;

                LogOp::Purge {
                    through,
                    marker: read_bytes(&mut bytes)?,
                }
            }
            VOTE => LogOp::Vote(read_bytes(&mut bytes)?),
            COMMITTED => LogOp::Committed(read_bytes(&mut bytes)?),
            _ => return Err(damaged("a frame of the log has an unknown operation")),
        });
    }

    Ok(ops)
}

fn read_records(bytes: &mut Bytes) -> io::Result<Vec<LogRecord>> {
    let first = bytes.try_get_u64().map_err(ends_early)?;
    let count = u64::from(bytes.try_get_u32().map_err(ends_early)?);
    let mut records = Vec::new();

    for offset in 0..count {
        let index = first
            .checked_add(offset)
            .ok_or_else(|| damaged("a log index exceeds 64 bits"))?;

        records.push(LogRecord {
            index,
            bytes: read_bytes(bytes)?,
        });
    }

    Ok(records)
}

/// Reads a length and that many bytes. They are copied, so that a long-lived record does not keep the whole segment in
/// memory.
fn read_bytes(bytes: &mut Bytes) -> io::Result<Bytes> {
    let length = bytes.try_get_u32().map_err(ends_early)? as usize;

    if bytes.len() < length {
        return Err(damaged(INCOMPLETE));
    }

    Ok(Bytes::copy_from_slice(&bytes.split_to(length)))
}

const INCOMPLETE: &str = "a frame of the log is incomplete";

fn ends_early(_: bytes::TryGetError) -> io::Error {
    damaged(INCOMPLETE)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ops() -> Vec<LogOp> {
        let record = |index| LogRecord {
            index,
            bytes: Bytes::from(vec![7; 100]),
        };

        vec![
            LogOp::Vote(Bytes::from_static(b"vote")),
            LogOp::Append(vec![record(3), record(4)]),
            LogOp::Truncate { from: 4 },
            LogOp::Committed(Bytes::from_static(b"committed")),
            LogOp::Purge {
                through: 3,
                marker: Bytes::from_static(b"marker"),
            },
        ]
    }

    const BEGIN: FramePosition = FramePosition { sequence: 9, crc: 77 };

    fn frame(before: FramePosition) -> (FramePosition, Bytes) {
        let mut frame = Vec::new();
        let position = write(&mut frame, before, &ops());
        (position, frame.into())
    }

    #[test]
    fn a_decoded_frame_equals_the_encoded_one() {
        let (position, frame) = frame(BEGIN);
        assert_eq!(frame.len(), bytes(&ops()));

        assert_eq!(
            read(&frame, BEGIN).expect("whole"),
            Some((position, ops(), frame.len()))
        );
    }

    #[test]
    fn only_the_next_frame_is_read() {
        let (position, frame) = frame(BEGIN);

        for before in [
            FramePosition { sequence: 8, ..BEGIN },
            FramePosition { crc: 78, ..BEGIN },
            position,
        ] {
            assert_eq!(read(&frame, before).expect("an end"), None, "after {before:?}");
        }
    }

    /// A crash during a write can leave any part of the frame.
    #[test]
    fn an_incomplete_frame_ends_the_sequence() {
        let (_, frame) = frame(BEGIN);

        for position in 0..frame.len() {
            let mut torn = frame.to_vec();
            torn[position] ^= 1;

            assert_eq!(
                read(&torn.into(), BEGIN).expect("an end"),
                None,
                "byte {position}"
            );

            assert_eq!(
                read(&frame.slice(..position), BEGIN).expect("an end"),
                None,
                "{position} bytes"
            );
        }
    }

    /// Damage to acknowledged data must not look like an incomplete write.
    #[test]
    fn a_damaged_frame_before_a_valid_one_is_an_error() {
        let (position, first) = frame(BEGIN);
        let (_, second) = frame(position);
        let mut both = [first, second].concat();
        both[HEADER_BYTES + 20] ^= 1;
        assert!(read(&both.into(), BEGIN).is_err());
    }
}
