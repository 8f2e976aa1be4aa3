//! Translates exec and attach between a WebSocket and the SPDY streams of the runtime.
//!
//! client-go gives up if it reads no pong for a minute. Its pings wait behind its input, and their answers behind the output.
//! The agent therefore adds pongs to both, which WebSockets allow, so that a session lasts while it makes progress.
//!
//! Upstream: `k8s.io/apiserver/pkg/util/proxy`.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use tokio::sync::Notify;
use tokio_tungstenite::tungstenite::Message;

use super::channels::{self, ChannelProtocol, ClientMessage};
use super::spdy::frame::{DATA_MAX, SpdyEncoder, SpdyFrame};
use super::spdy::link::{self, SpdyConnection};
use super::upstream::UpgradedConnection;
use super::websocket::{self, ChannelSocket};

pub const STDIN: u8 = 0;
pub const STDOUT: u8 = 1;
pub const STDERR: u8 = 2;
pub const ERROR: u8 = 3;
pub const RESIZE: u8 = 4;
/// The type of the runtime's stream for each channel.
const STREAM_TYPES: [&str; 5] = ["stdin", "stdout", "stderr", "error", "resize"];

/// Input or output between two pongs.
const PONG_BYTES: usize = 64 << 10;
/// A Status has a few hundred bytes.
const STATUS_BYTES_MAX: usize = 256 << 10;
/// The time for answering the close message of a client.
const CLOSE_MAX: Duration = Duration::from_secs(5);

struct StreamTranslator {
    link: SpdyConnection,
    protocol: ChannelProtocol,
    /// The channels in the order of their streams.
    channels: Vec<u8>,
    has_passed_input: Notify,
}

/// Opens a stream for each of `channels`, and carries the session to its end.
pub async fn carry(
    socket: ChannelSocket,
    protocol: ChannelProtocol,
    runtime: UpgradedConnection,
    channels: Vec<u8>,
) {
    let link = SpdyConnection::new(runtime.stream, runtime.early);

    let session = StreamTranslator {
        link,
        protocol,
        channels,
        has_passed_input: Notify::new(),
    };

    session.open().await;
    let (mut sink, mut source) = socket.split();

    if session
        .link
        .carry(session.carry_in(&mut source), session.carry_out(&mut sink))
        .await
    {
        let sent_bytes = session.link.received_bytes();
        drop(session);
        websocket::linger(sink, source, sent_bytes).await;
    } else {
        // This fails if the client has disconnected without a close message.
        let _ = tokio::time::timeout(CLOSE_MAX, sink.close()).await;
        drop((sink, source));
        session.link.settle().await;
    }
}

impl StreamTranslator {
    /// The streams of a client have odd ids.
    fn streams(&self) -> impl Iterator<Item = (u32, u8)> {
        (1..).step_by(2).zip(self.channels.iter().copied())
    }

    async fn open(&self) {
        let mut encoder = SpdyEncoder::default();

        for (stream, channel) in self.streams() {
            let headers = vec![(
                "streamtype".to_owned(),
                STREAM_TYPES[usize::from(channel)].to_owned(),
            )];

            let mut bytes = BytesMut::new();

            encoder.encode(
                &SpdyFrame::Open {
                    stream,
                    fin: false,
                    headers,
                },
                &mut bytes,
            );

            self.link.send(&bytes).await;
        }
    }

    /// Passes on the messages of the client until it disconnects.
    async fn carry_in(&self, source: &mut SplitStream<ChannelSocket>) {
        let mut unreported = 0;

        while let Some(Ok(message)) = source.next().await {
            if message.is_ping() {
                self.link.keep_alive().await;
            }

            match self.protocol.read(message) {
                ClientMessage::Data(channel @ (STDIN | RESIZE), bytes) => {
                    for chunk in bytes.chunks(DATA_MAX) {
                        self.send(channel, bytes.slice_ref(chunk), false).await;

                        if self.is_pong_due(&mut unreported, chunk.len()) {
                            self.has_passed_input.notify_one();
                        }
                    }
                }
                ClientMessage::Close(STDIN) => self.send(STDIN, Bytes::new(), true).await,
                ClientMessage::Data(..) | ClientMessage::Close(_) | ClientMessage::Nothing => {}
                ClientMessage::End => return,
            }
        }
    }

    async fn send(&self, channel: u8, data: Bytes, fin: bool) {
        let Some((stream, _)) = self.streams().find(|(_, own)| *own == channel) else {
            return;
        };

        let mut bytes = BytesMut::new();
        SpdyEncoder::default().encode(&SpdyFrame::Data { stream, fin, data }, &mut bytes);
        self.link.send(&bytes).await;
    }

    /// Sends the output, then the status as one message, and then the close message.
    async fn carry_out(&self, sink: &mut SplitSink<ChannelSocket, Message>) -> io::Result<()> {
        let channel_of = |stream| {
            self.streams()
                .find(|(own, _)| *own == stream)
                .map(|(_, channel)| channel)
        };

        let mut status = Vec::new();
        let mut unreported = 0;

        loop {
            let next = tokio::select! {
                () = self.has_passed_input.notified() => {
                    self.deliver(sink, Message::Pong(Bytes::new())).await?;
                    continue;
                }
                () = self.link.probe_due() => {
                    self.deliver(sink, Message::Pong(Bytes::new())).await?;
                    continue;
                }
                next = self.link.next() => next,
            };

            let (channel, data, ends) = match next {
                Some((SpdyFrame::Data { stream, fin, data }, _)) => (channel_of(stream), data, fin),
                Some((SpdyFrame::Reset { stream, .. }, _)) => (channel_of(stream), Bytes::new(), true),
                Some(_) => continue,
                None => break,
            };

            match channel {
                Some(ERROR) => {
                    status.extend_from_slice(&data);

                    if ends || status.len() > STATUS_BYTES_MAX {
                        break;
                    }
                }
                Some(channel @ (STDOUT | STDERR)) if !data.is_empty() => {
                    self.deliver(sink, self.protocol.write(channel, &data)).await?;

                    if self.is_pong_due(&mut unreported, data.len()) {
                        self.deliver(sink, Message::Pong(Bytes::new())).await?;
                    }
                }
                _ => {}
            }
        }

        // A client takes a normal close without a status for success.
        let status = if status.is_empty() {
            link::cut(true)
        } else {
            status
        };

        let status = if self.protocol.status {
            status
        } else {
            channels::status_text(&status).into_bytes()
        };

        if !status.is_empty() {
            self.deliver(sink, self.protocol.write(ERROR, &status)).await?;
        }

        self.deliver(sink, websocket::normal_close()).await
    }

    async fn deliver(
        &self,
        sink: &mut SplitSink<ChannelSocket, Message>,
        message: Message,
    ) -> io::Result<()> {
        self.link
            .deliver(sink.send(message))
            .await
            .map_err(io::Error::other)
    }

    /// Counts bytes. Only clients of the protocol that client-go uses get additional pongs.
    fn is_pong_due(&self, unreported: &mut usize, bytes: usize) -> bool {
        *unreported += bytes;
        let is_due = *unreported >= PONG_BYTES;
        *unreported %= PONG_BYTES;
        is_due && self.protocol.half_close
    }
}
