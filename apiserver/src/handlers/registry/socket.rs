//! Watches and logs over a WebSocket. Each event of a watch is one message, text for JSON and binary for
//! protobuf; a log is sent in pieces, as bytes or in base64. Contains the handshake and the end of the
//! connection; the caller produces the data.
//!
//! Upstream: `k8s.io/apimachinery/pkg/util/httpstream/wsstream`.

use crate::filters::bodies::PieceReceiver;
use crate::resources::encoding::negotiate::MediaFormat;
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::state::record::ConnectionRecord;
use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes};
use futures::{SinkExt as _, StreamExt as _};
use http::header::{
    CONNECTION, HeaderName, HeaderValue, ORIGIN, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{HeaderMap, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt as _;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{self, Message, Utf8Bytes};

/// The only defined version of the WebSocket protocol.
const VERSION: &str = "13";
/// Clients send no messages on a watch; a larger message closes the connection.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// The buffer for what clients send. tungstenite's own has 128 KiB.
const READ_BYTES: usize = 1024;
/// Length of the size prefix of a protobuf event, which a message does not need.
const LENGTH_BYTES: usize = 4;
/// The protocol of a log in binary messages.
const BINARY: &str = "binary.k8s.io";
/// The protocol of a log in text messages with base64.
const BASE64: &str = "base64.binary.k8s.io";
/// The reason in the close message of a log that the node has broken off.
const CUT: &str = "the log is incomplete";

type UpgradedSocket = WebSocketStream<TokioIo<hyper::upgrade::Upgraded>>;

/// Whether a request asks for an upgrade to a WebSocket.
pub(crate) fn is_asked(headers: &HeaderMap) -> bool {
    let holds = |name, word: &str| {
        text(headers, name)
            .split(',')
            .any(|part| part.trim().eq_ignore_ascii_case(word))
    };

    holds(UPGRADE, "websocket") && holds(CONNECTION, "upgrade")
}

/// Accepts the handshake and sends the events of a watch as messages until the watch ends or the client
/// closes the connection.
pub(super) fn serve(
    headers: &HeaderMap,
    upgrade: OnUpgrade,
    format: MediaFormat,
    frames: PieceReceiver,
) -> ApiResponse {
    if let Some(refused) = refusal(headers) {
        return refused;
    }

    let protocol = protocols(headers).next();

    open(headers, protocol, upgrade, move |socket| {
        send(socket, format, frames)
    })
}

/// Accepts the handshake and sends a log until it ends or the client closes the connection.
pub(crate) fn serve_log(headers: &HeaderMap, upgrade: OnUpgrade, log: Body) -> ApiResponse {
    if is_malformed(headers) {
        return malformed();
    }

    let mut wanted = protocols(headers).peekable();
    let is_plain = wanted.peek().is_none();
    let protocol = wanted.find(|protocol| matches!(*protocol, BINARY | BASE64));

    if protocol.is_none() && !is_plain {
        return reply::empty(403);
    }

    let in_base64 = protocol == Some(BASE64);

    open(headers, protocol, upgrade, move |socket| {
        send_log(socket, in_base64, log)
    })
}

/// Answers the handshake, and runs `serve` with the socket. The connection counts as open until it returns.
fn open<F: Future<Output = ()> + Send>(
    headers: &HeaderMap,
    protocol: Option<&str>,
    upgrade: OnUpgrade,
    serve: impl FnOnce(UpgradedSocket) -> F + Send + 'static,
) -> ApiResponse {
    let record = ConnectionRecord::default();
    let kept = record.clone();

    tasks::spawn(panics::contained("request", "websocket", async move {
        let _kept = kept;
        let Ok(connection) = upgrade.await else { return };

        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BYTES)
            .max_message_size(Some(MESSAGE_BYTES_MAX))
            .max_frame_size(Some(MESSAGE_BYTES_MAX));

        serve(WebSocketStream::from_raw_socket(TokioIo::new(connection), Role::Server, Some(config)).await)
            .await;
    }));

    let mut reply = accept(headers, protocol);
    reply.extensions_mut().insert(record);
    reply
}

/// Sends an empty message, which tells the client that the log begins, and then the log.
async fn send_log(mut socket: UpgradedSocket, in_base64: bool, log: Body) {
    let encoded = |bytes: Bytes| {
        if in_base64 {
            Message::text(STANDARD.encode(bytes))
        } else {
            Message::Binary(bytes)
        }
    };

    let mut log = log.into_data_stream();
    let mut next = encoded(Bytes::new());
    let mut sent_bytes = 0;

    loop {
        sent_bytes += next.len() as u64;

        if write(&mut socket, next).await.is_err() {
            return;
        }

        next = loop {
            tokio::select! {
                piece = log.next() => match piece {
                    Some(Ok(piece)) => break encoded(piece),
                    end => {
                        drop(log);
                        let cut = end.map(|_| CloseFrame { code: CloseCode::Error, reason: CUT.into() });
                        return close(socket, cut, sent_bytes).await;
                    }
                },
                received = socket.next() => if is_closed(received.as_ref()) { return },
            }
        };
    }
}

/// Whether the connection has ended. Reading answers pings; other messages from the client are ignored.
fn is_closed(received: Option<&Result<Message, tungstenite::Error>>) -> bool {
    matches!(received, Some(Ok(Message::Close(_)) | Err(_)) | None)
}

async fn send(mut socket: UpgradedSocket, format: MediaFormat, mut frames: PieceReceiver) {
    let mut sent_bytes = 0;

    loop {
        tokio::select! {
            frame = frames.recv() => {
                let Some(Ok(frame)) = frame else { break };
                sent_bytes += frame.len() as u64;

                if write(&mut socket, message(format, frame)).await.is_err() {
                    return;
                }
            }
            received = socket.next() => if is_closed(received.as_ref()) { return },
        }
    }

    drop(frames);
    close(socket, None, sent_bytes).await;
}

/// Sends the close message, and keeps the connection until a slow client has read it.
async fn close(mut socket: UpgradedSocket, frame: Option<CloseFrame>, sent_bytes: u64) {
    if socket.close(frame).await.is_ok() {
        Box::pin(listener::linger(socket.into_inner(), sent_bytes)).await;
    }
}

/// Writes a message from where it is. tungstenite would copy it into a buffer that keeps its size and is not counted.
async fn write(socket: &mut UpgradedSocket, message: Message) -> Result<(), tungstenite::Error> {
    // An answer to a ping may be half written.
    socket.flush().await?;

    let opcode = OpCode::Data(if message.is_text() {
        Data::Text
    } else {
        Data::Binary
    });

    let payload = message.into_data();
    let mut header = Vec::new();

    FrameHeader {
        opcode,
        ..FrameHeader::default()
    }
    .format(payload.len() as u64, &mut header)?;

    socket
        .get_mut()
        .write_all_buf(&mut Buf::chain(header.as_slice(), payload))
        .await?;

    Ok(socket.get_mut().flush().await?)
}

fn message(format: MediaFormat, frame: Bytes) -> Message {
    if format == MediaFormat::Protobuf {
        return Message::Binary(frame.slice(LENGTH_BYTES..));
    }

    match Utf8Bytes::try_from(frame.clone()) {
        Ok(text) => Message::Text(text),
        Err(_) => Message::Binary(frame),
    }
}

fn text(headers: &HeaderMap, name: HeaderName) -> &str {
    headers
        .get(name)
        .and_then(|value: &HeaderValue| value.to_str().ok())
        .unwrap_or_default()
}

fn protocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    text(headers, SEC_WEBSOCKET_PROTOCOL)
        .split(',')
        .map(str::trim)
        .filter(|protocol| !protocol.is_empty())
}

/// Whether a handshake is not one of the supported version.
fn is_malformed(headers: &HeaderMap) -> bool {
    text(headers, SEC_WEBSOCKET_VERSION) != VERSION || text(headers, SEC_WEBSOCKET_KEY).is_empty()
}

fn malformed() -> ApiResponse {
    let mut refused = reply::empty(400);

    refused
        .headers_mut()
        .insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static(VERSION));

    refused
}

/// The response to an invalid handshake for a watch.
fn refusal(headers: &HeaderMap) -> Option<ApiResponse> {
    if is_malformed(headers) || protocols(headers).nth(1).is_some() {
        return Some(malformed());
    }

    // Upstream refuses requests without an `Origin` header, as it cannot tell whether they come from a
    // browser.
    text(headers, ORIGIN).is_empty().then(|| reply::empty(403))
}

fn accept(headers: &HeaderMap, protocol: Option<&str>) -> ApiResponse {
    let mut reply = ApiResponse::new(Body::empty());
    *reply.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let key = text(headers, SEC_WEBSOCKET_KEY);
    let accepted = HeaderValue::try_from(derive_accept_key(key.as_bytes())).expect("base64 is ASCII");
    let answered = reply.headers_mut();
    answered.insert(UPGRADE, HeaderValue::from_static("websocket"));
    answered.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    answered.insert(SEC_WEBSOCKET_ACCEPT, accepted);

    if let Some(protocol) = protocol.and_then(|name| HeaderValue::from_str(name).ok()) {
        answered.insert(SEC_WEBSOCKET_PROTOCOL, protocol);
    }

    reply
}
