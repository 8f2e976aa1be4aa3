//! Sends and receives a snapshot in chunks: first an offer, then bytes with a checksum. Disk access runs on blocking
//! threads.

use std::io::{self, Read as _};

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use proto::peer as wire;
use proto::peer::snapshot_chunk::Part;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{CHUNK_BYTES, CHUNKS_MAX};
use crate::peers::{SnapshotBody, SnapshotReceiver};

/// Returns a stream of the offer and the chunks, which a separate thread reads from disk.
pub(super) fn sent(offer: wire::SnapshotOffer, body: SnapshotBody) -> ReceiverStream<wire::SnapshotChunk> {
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);

    tasks::spawn_blocking(move || {
        let send = |part, crc| {
            sender
                .blocking_send(wire::SnapshotChunk {
                    part: Some(part),
                    crc,
                })
                .is_ok()
        };

        let Ok(mut reader) = body.reader() else { return };

        if !send(Part::Offer(offer), None) {
            return;
        }

        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);

            // After an error the stream ends early, and the receiver refuses the incomplete snapshot.
            match reader.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk) {
                Ok(0) | Err(_) => return,
                Ok(_) => {
                    let crc = crc32fast::hash(&chunk);

                    if !send(Part::Bytes(Bytes::from(chunk)), Some(crc)) {
                        return;
                    }
                }
            }
        }
    });

    ReceiverStream::new(receiver)
}

/// Writes chunks to disk as they arrive. A damaged chunk ends the transfer, and the file is removed.
pub(super) async fn spool(
    receiver: io::Result<SnapshotReceiver>,
    chunks: impl Stream<Item = Result<wire::SnapshotChunk, Status>>,
) -> Result<SnapshotBody, Status> {
    let mut receiver = receiver.map_err(refused)?;
    let (sender, mut pieces) = mpsc::channel::<Bytes>(CHUNKS_MAX);

    let writing = tasks::spawn_blocking(move || {
        while let Some(piece) = pieces.blocking_recv() {
            receiver.write(&piece)?;
        }

        receiver.finish()
    });

    let mut chunks = std::pin::pin!(chunks);

    while let Some(chunk) = chunks.next().await {
        if sender.send(checked(chunk?)?).await.is_err() {
            break;
        }
    }

    drop(sender);

    writing
        .await
        .map_err(|error| Status::internal(error.to_string()))?
        .map_err(refused)
}

fn checked(chunk: wire::SnapshotChunk) -> Result<Bytes, Status> {
    let Some(Part::Bytes(piece)) = chunk.part else {
        return Err(Status::invalid_argument(
            "a snapshot consists of one offer and then bytes",
        ));
    };

    if piece.len() > CHUNK_BYTES {
        return Err(Status::invalid_argument("a chunk of the snapshot is too large"));
    }

    if chunk.crc != Some(crc32fast::hash(&piece)) {
        return Err(Status::invalid_argument(
            "a chunk of the snapshot has a wrong checksum",
        ));
    }

    Ok(piece)
}

#[expect(clippy::needless_pass_by_value, reason = "a callback")]
fn refused(error: io::Error) -> Status {
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::Unsupported => {
            Status::invalid_argument(error.to_string())
        }
        _ => Status::unavailable(format!("cannot write the snapshot: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(bytes: &'static [u8], crc: Option<u32>) -> wire::SnapshotChunk {
        wire::SnapshotChunk {
            part: Some(Part::Bytes(Bytes::from_static(bytes))),
            crc,
        }
    }

    #[test]
    fn a_damaged_chunk_is_refused_on_arrival() {
        assert!(checked(chunk(b"piece", Some(crc32fast::hash(b"piece")))).is_ok());
        assert!(checked(chunk(b"piece", None)).is_err());
        assert!(checked(chunk(b"peace", Some(crc32fast::hash(b"piece")))).is_err());
        let large = Bytes::from(vec![0; CHUNK_BYTES + 1]);

        assert!(
            checked(wire::SnapshotChunk {
                part: Some(Part::Bytes(large)),
                crc: None
            })
            .is_err()
        );

        assert!(
            checked(wire::SnapshotChunk {
                part: None,
                crc: None
            })
            .is_err()
        );
    }
}
