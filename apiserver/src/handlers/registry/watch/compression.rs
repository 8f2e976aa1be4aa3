//! Compresses a watch with gzip, so that the client can read each event as soon as it arrives.
//!
//! The response is one stream of gzip. The events that wait at the same time become a run of blocks that does not refer to
//! earlier ones, so an idle watch keeps only a checksum and no compressor.

use crate::filters::bodies::{self, PieceReceiver};
use axum::body::Body;
use bytes::Bytes;
use flate2::write::DeflateEncoder;
use flate2::{Compression, Crc};
use futures::StreamExt as _;
use std::io::Write as _;
use tokio_stream::wrappers::ReceiverStream;

/// The header of gzip without a name and a time.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// An empty block. Go's decompressor passes on what it has only when it reads one.
const FLUSH: [u8; 5] = [0, 0, 0, 0xff, 0xff];
/// An empty block that is the last one.
const END: [u8; 5] = [1, 0, 0, 0xff, 0xff];
/// Size from which on events are compressed. Below it, the start of a compressor costs more than the transfer.
const COMPRESSED_BYTES_MIN: u16 = 8 << 10;
/// Number of events that are compressed together.
const EVENTS_MAX: usize = 64;

/// The body with the events of a watch.
pub(super) fn body(events: PieceReceiver) -> Body {
    let batches = ReceiverStream::new(events).ready_chunks(EVENTS_MAX);
    let start = Some((batches, GzipStream::default()));

    Body::from_stream(futures::stream::unfold(start, |state| async move {
        let (mut batches, mut stream) = state?;

        let Some(batch) = batches.next().await else {
            return Some((Ok(stream.finish()), None));
        };

        match batch.into_iter().collect::<Result<Vec<_>, _>>() {
            Ok(events) => Some((Ok(stream.append(events)), Some((batches, stream)))),
            Err(broken) => Some((Err(broken), None)),
        }
    }))
}

#[derive(Default)]
struct GzipStream {
    checksum: Crc,
    has_header: bool,
}

/// Blocks with the events that they contain. These count as unsent until the connection drops the blocks.
struct CompressedEvents {
    blocks: Vec<u8>,
    _events: Vec<Bytes>,
}

impl GzipStream {
    /// The next part of the stream.
    fn append(&mut self, events: Vec<Bytes>) -> Bytes {
        let length: usize = events.iter().map(Bytes::len).sum();
        let mut blocks = self.begin();

        bodies::pass(length, || {
            events.iter().for_each(|event| self.checksum.update(event));

            match u16::try_from(length) {
                Ok(length) if length < COMPRESSED_BYTES_MIN => store(&events, length, &mut blocks),
                _ => compress(&events, &mut blocks),
            }
        });

        Bytes::from_owner(CompressedEvents {
            blocks,
            _events: events,
        })
    }

    /// The last part of the stream.
    fn finish(mut self) -> Bytes {
        let mut bytes = self.begin();
        bytes.extend(END);
        bytes.extend(self.checksum.sum().to_le_bytes());
        bytes.extend(self.checksum.amount().to_le_bytes());
        bytes.into()
    }

    /// The beginning of a part.
    fn begin(&mut self) -> Vec<u8> {
        if std::mem::replace(&mut self.has_header, true) {
            Vec::new()
        } else {
            HEADER.to_vec()
        }
    }
}

/// Appends a block that contains the events as they are. `length` is the sum of their sizes.
fn store(events: &[Bytes], length: u16, blocks: &mut Vec<u8>) {
    blocks.push(0);
    blocks.extend(length.to_le_bytes());
    blocks.extend((!length).to_le_bytes());
    events.iter().for_each(|event| blocks.extend_from_slice(event));
    blocks.extend(FLUSH);
}

fn compress(events: &[Bytes], blocks: &mut Vec<u8>) {
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());

    for event in events {
        encoder
            .write_all(event)
            .expect("writing to a vector does not fail");
    }

    // The flush ends with an empty block. What the encoder writes when it is dropped would end the stream.
    encoder.flush().expect("writing to a vector does not fail");
    blocks.extend_from_slice(encoder.get_ref());
}

impl AsRef<[u8]> for CompressedEvents {
    fn as_ref(&self) -> &[u8] {
        &self.blocks
    }
}
