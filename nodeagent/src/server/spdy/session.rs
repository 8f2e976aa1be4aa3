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

use super::frame::{DATA_MAX, Encoder, Frame};

/// Chunks that wait for a slow reader of one stream. Beyond that, the whole connection waits, because there is no flow
/// control per stream.
const CHUNKS_MAX: usize = 16;

/// Receivers of the streams that the peer has not closed, by stream id.
type Incoming = Arc<std::sync::Mutex<HashMap<u32, mpsc::Sender<Bytes>>>>;

/// A connection. Dropping it closes all streams.
pub struct Session {
    writer: Arc<Mutex<Writer>>,
    incoming: Incoming,
    next: AtomicU32,
    reader: JoinHandle<()>,
}

struct Writer {
    half: OwnedWriteHalf,
    encoder: Encoder,
}

impl Writer {
    async fn send(&mut self, frame: &Frame) -> io::Result<()> {
        let mut out = BytesMut::new();
        self.encoder.encode(frame, &mut out);
        self.half.write_all(&out).await
    }
}

/// The sending side of a stream.
#[derive(Clone)]
pub struct Sink {
    writer: Arc<Mutex<Writer>>,
    id: u32,
}

impl Sink {
    /// Sends bytes.
    pub async fn send(&self, data: &[u8]) -> io::Result<()> {
        for chunk in data.chunks(DATA_MAX) {
            let frame = Frame::Data { stream: self.id, fin: false, data: Bytes::copy_from_slice(chunk) };
            self.writer.lock().await.send(&frame).await?;
        }
        Ok(())
    }

    /// Half-closes the stream: the peer learns that no more data will follow.
    pub async fn close(&self) -> io::Result<()> {
        let frame = Frame::Data { stream: self.id, fin: true, data: Bytes::new() };
        self.writer.lock().await.send(&frame).await
    }
}

/// A stream. `source` ends when the peer has closed its side.
#[allow(missing_docs, reason = "the field names say everything")]
pub struct Stream {
    pub sink: Sink,
    pub source: mpsc::Receiver<Bytes>,
}

impl Session {
    /// Starts a session on an upgraded connection. `early` holds bytes that were read together with the answer's head.
    pub fn new(stream: TcpStream, early: BytesMut) -> Self {
        let (read, write) = stream.into_split();
        let writer = Arc::new(Mutex::new(Writer { half: write, encoder: Encoder::default() }));
        let incoming = Incoming::default();
        let reader = tokio::spawn({
            let (writer, incoming) = (Arc::clone(&writer), Arc::clone(&incoming));
            async move {
                if let Err(error) = read_frames(read, early, &writer, &incoming).await {
                    tracing::debug!(%error, "connection to the runtime's streaming server failed");
                }
                // Ends every stream for its reader.
                incoming.lock().expect("no panic while held").clear();
            }
        });
        Session { writer, incoming, next: AtomicU32::new(1), reader }
    }

    /// Opens a stream.
    pub async fn open(&self, headers: &[(&str, &str)]) -> io::Result<Stream> {
        // The ids of a client's streams are odd and must arrive in ascending order, so the lock covers id and frame.
        let mut writer = self.writer.lock().await;
        let id = self.next.fetch_add(2, Ordering::Relaxed);
        let (sender, source) = mpsc::channel(CHUNKS_MAX);
        self.incoming.lock().expect("no panic while held").insert(id, sender);
        let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        writer.send(&Frame::Open { stream: id, fin: false, headers }).await?;
        Ok(Stream { sink: Sink { writer: Arc::clone(&self.writer), id }, source })
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

async fn read_frames(
    mut half: OwnedReadHalf,
    mut input: BytesMut,
    writer: &Mutex<Writer>,
    incoming: &Incoming,
) -> io::Result<()> {
    loop {
        while let Some(frame) = Frame::decode(&mut input)? {
            on_frame(frame, writer, incoming).await?;
        }
        if half.read_buf(&mut input).await? == 0 {
            return Ok(());
        }
    }
}

async fn on_frame(frame: Frame, writer: &Mutex<Writer>, incoming: &Incoming) -> io::Result<()> {
    let end = |stream| drop(incoming.lock().expect("no panic while held").remove(&stream));
    match frame {
        Frame::Data { stream, fin, data } => {
            let sender = incoming.lock().expect("no panic while held").get(&stream).cloned();
            if let Some(sender) = sender.filter(|_| !data.is_empty()) {
                // Fails only if the reader was dropped, which means that the data is not needed.
                let _ = sender.send(data).await;
            }
            if fin {
                end(stream);
            }
        }
        Frame::Accepted { stream, fin: true } | Frame::Reset { stream, .. } => end(stream),
        Frame::Ping(id) => writer.lock().await.send(&Frame::Ping(id)).await?,
        // The agent accepts no streams; 3 is REFUSED_STREAM.
        Frame::Open { stream, .. } => writer.lock().await.send(&Frame::Reset { stream, status: 3 }).await?,
        Frame::Accepted { .. } | Frame::GoAway | Frame::Other(_) => {}
    }
    Ok(())
}
