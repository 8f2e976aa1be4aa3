//! A connection on which the agent opens streams.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinHandle;

use super::frame::{DATA_MAX, SpdyEncoder, SpdyFrame};

/// Chunks that wait for a slow reader of one stream. Beyond that, the whole connection waits, because there is no flow
/// control per stream.
const CHUNKS_MAX: usize = 16;

/// Receivers of the streams that the peer has not closed, by stream id.
type IncomingStreams = Arc<std::sync::Mutex<HashMap<u32, mpsc::Sender<Bytes>>>>;

/// A connection. Dropping it closes all streams.
pub struct SpdySession {
    writer: Arc<Mutex<SpdyWriter>>,
    incoming: IncomingStreams,
    next: AtomicU32,
    reader: JoinHandle<()>,
}

struct SpdyWriter {
    half: OwnedWriteHalf,
    encoder: SpdyEncoder,
}

impl SpdyWriter {
    async fn send(&mut self, frame: &SpdyFrame) -> io::Result<()> {
        let mut out = BytesMut::new();
        self.encoder.encode(frame, &mut out);
        self.half.write_all(&out).await
    }
}

/// The sending side of a stream.
#[derive(Clone)]
pub struct SpdySink {
    writer: Arc<Mutex<SpdyWriter>>,
    id: u32,
}

impl SpdySink {
    /// Sends bytes.
    pub async fn send(&self, data: &[u8]) -> io::Result<()> {
        for chunk in data.chunks(DATA_MAX) {
            let frame = SpdyFrame::Data {
                stream: self.id,
                fin: false,
                data: Bytes::copy_from_slice(chunk),
            };

            self.writer.lock().await.send(&frame).await?;
        }

        Ok(())
    }

    /// Half-closes the stream: the peer learns that no more data will follow.
    pub async fn close(&self) -> io::Result<()> {
        let frame = SpdyFrame::Data {
            stream: self.id,
            fin: true,
            data: Bytes::new(),
        };

        self.writer.lock().await.send(&frame).await
    }
}

/// A stream. `source` ends when the peer has closed its side.
#[allow(missing_docs, reason = "the field names say everything")]
pub struct SpdyStream {
    pub sink: SpdySink,
    pub source: mpsc::Receiver<Bytes>,
}

impl SpdySession {
    /// Starts a session on an upgraded connection. `early` holds bytes that were read together with the answer's head.
    pub fn new(stream: TcpStream, early: BytesMut) -> Self {
        let (read, write) = stream.into_split();

        let writer = Arc::new(Mutex::new(SpdyWriter {
            half: write,
            encoder: SpdyEncoder::default(),
        }));

        let incoming = IncomingStreams::default();

        let reader = tasks::spawn({
            let writer = Arc::clone(&writer);
            let incoming = Arc::clone(&incoming);

            async move {
                if let Err(error) = read_frames(read, early, &writer, &incoming).await {
                    tracing::debug!(%error, "connection to the runtime's streaming server failed");
                }

                // Ends every stream for its reader.
                incoming.lock().expect("no panic while held").clear();
            }
        });

        SpdySession {
            writer,
            incoming,
            next: AtomicU32::new(1),
            reader,
        }
    }

    /// Opens a stream.
    pub async fn open(&self, headers: &[(&str, &str)]) -> io::Result<SpdyStream> {
        // The ids of a client's streams are odd and must arrive in ascending order, so the lock covers id and frame.
        let mut writer = self.writer.lock().await;
        let id = self.next.fetch_add(2, Ordering::Relaxed);
        let (sender, source) = mpsc::channel(CHUNKS_MAX);

        self.incoming
            .lock()
            .expect("no panic while held")
            .insert(id, sender);

        let headers = headers
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();

        writer
            .send(&SpdyFrame::Open {
                stream: id,
                fin: false,
                headers,
            })
            .await?;

        Ok(SpdyStream {
            sink: SpdySink {
                writer: Arc::clone(&self.writer),
                id,
            },
            source,
        })
    }
}

impl Drop for SpdySession {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

async fn read_frames(
    mut half: OwnedReadHalf,
    mut input: BytesMut,
    writer: &Mutex<SpdyWriter>,
    incoming: &IncomingStreams,
) -> io::Result<()> {
    loop {
        while let Some(frame) = SpdyFrame::decode(&mut input)? {
            on_frame(frame, writer, incoming).await?;
        }

        if half.read_buf(&mut input).await? == 0 {
            return Ok(());
        }
    }
}

async fn on_frame(
    frame: SpdyFrame,
    writer: &Mutex<SpdyWriter>,
    incoming: &IncomingStreams,
) -> io::Result<()> {
    let end = |stream| drop(incoming.lock().expect("no panic while held").remove(&stream));

    match frame {
        SpdyFrame::Data { stream, fin, data } => {
            let sender = incoming
                .lock()
                .expect("no panic while held")
                .get(&stream)
                .cloned();

            if let Some(sender) = sender.filter(|_| !data.is_empty()) {
                // Fails only if the reader was dropped, which means that the data is not needed.
                let _ = sender.send(data).await;
            }

            if fin {
                end(stream);
            }
        }
        SpdyFrame::Accepted { stream, fin: true } | SpdyFrame::Reset { stream, .. } => end(stream),
        SpdyFrame::Ping(id) => writer.lock().await.send(&SpdyFrame::Ping(id)).await?,
        // The agent accepts no streams; 3 is REFUSED_STREAM.
        SpdyFrame::Open { stream, .. } => {
            writer
                .lock()
                .await
                .send(&SpdyFrame::Reset { stream, status: 3 })
                .await?
        }
        SpdyFrame::Accepted { .. } | SpdyFrame::GoAway | SpdyFrame::Other(_) => {}
    }

    Ok(())
}
