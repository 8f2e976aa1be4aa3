//! WebSockets that carry several channels: the handshake, and sending messages. [`super::channels`] defines the messages.
//!
//! Upstream: `k8s.io/streaming/pkg/httpstream/wsstream`.

use axum::extract::Request;
use axum::response::Response;
use futures::SinkExt;
use futures::future::BoxFuture;
use futures::stream::{SplitSink, SplitStream};
use http::HeaderMap;
use hyper_util::rt::TokioIo;
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

use super::channels::ChannelProtocol;
use super::reply::{HttpRefusal, switching};

/// An upgraded connection.
pub type ChannelSocket = WebSocketStream<TokioIo<hyper::upgrade::Upgraded>>;

/// Largest accepted message.
const MESSAGE_MAX: usize = 4 << 20;
/// Bytes that wait to be written. Only the answers to pings of a client that does not read come near it.
const UNWRITTEN_MAX: usize = 4 << 20;

/// The last message of a successful session. Without this code, clients of the v5 protocol report every stream as failed.
pub fn normal_close() -> Message {
    Message::Close(Some(CloseFrame {
        code: CloseCode::Normal,
        reason: "".into(),
    }))
}

/// Sends the bytes of a stream as messages of its channel, until the stream ends or the client disconnects.
pub async fn carry_out(
    mut source: mpsc::Receiver<bytes::Bytes>,
    channel: u8,
    protocol: ChannelProtocol,
    messages: mpsc::Sender<Message>,
) {
    while let Some(bytes) = source.recv().await {
        if messages.send(protocol.write(channel, &bytes)).await.is_err() {
            return;
        }
    }
}

/// Sends messages until there are no more, then closes the socket. Stops when the client disconnects.
pub async fn write(mut sink: SplitSink<ChannelSocket, Message>, mut outgoing: mpsc::Receiver<Message>) {
    while let Some(message) = outgoing.recv().await {
        if sink.send(message).await.is_err() {
            return;
        }
    }

    // The client may have disconnected, which is an end as well.
    let _ = sink.send(normal_close()).await;
    let _ = sink.close().await;
}

/// Closes the connection after the close message, once the client has had the time to read `sent_bytes`.
pub async fn linger(
    sink: SplitSink<ChannelSocket, Message>,
    source: SplitStream<ChannelSocket>,
    sent_bytes: u64,
) {
    let socket = sink.reunite(source).expect("both are halves of one socket");
    listener::linger(socket.into_inner(), sent_bytes).await;
}

/// Whether the client asks for a WebSocket.
pub fn is_wanted(headers: &HeaderMap) -> bool {
    headers
        .get("upgrade")
        .and_then(|value| value.to_str().ok())
        .is_some_and(|value| value.eq_ignore_ascii_case("websocket"))
}

/// The first protocol offered by the client that is in `known`; empty if the client offers none.
pub fn choose(headers: &HeaderMap, known: &[&'static str]) -> Result<&'static str, HttpRefusal> {
    let values = headers
        .get_all("sec-websocket-protocol")
        .iter()
        .filter_map(|value| value.to_str().ok());

    let offered: Vec<String> = values
        .flat_map(|value| value.split(','))
        .map(|value| value.trim().to_owned())
        .filter(|value| !value.is_empty())
        .collect();

    if offered.is_empty() {
        return Ok("");
    }

    let mut shared = offered
        .iter()
        .filter_map(|offer| known.iter().find(|known| *known == offer));

    shared.next().copied().ok_or_else(|| {
        let message = format!("unable to upgrade: protocol mismatch: none of {offered:?} is supported");
        HttpRefusal::bad_request(message)
    })
}

/// Runs on the socket after the handshake.
pub type SocketHandler = Box<dyn FnOnce(ChannelSocket) -> BoxFuture<'static, ()> + Send>;

/// Answers the handshake and runs `serve` on the socket.
pub fn accept(request: Request, protocol: &str, serve: SocketHandler) -> Result<Response, HttpRefusal> {
    let headers = request.headers();

    let version = headers
        .get("sec-websocket-version")
        .and_then(|value| value.to_str().ok());

    let Some(key) = headers.get("sec-websocket-key").filter(|_| version == Some("13")) else {
        return Err(HttpRefusal::bad_request("bad WebSocket handshake"));
    };

    let answer = derive_accept_key(key.as_bytes());

    tasks::spawn(async move {
        match hyper::upgrade::on(request).await {
            Ok(upgraded) => {
                let config = WebSocketConfig::default()
                    .max_message_size(Some(MESSAGE_MAX))
                    .max_write_buffer_size(UNWRITTEN_MAX);

                let io = TokioIo::new(upgraded);
                serve(WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await).await;
            }
            Err(error) => tracing::debug!(%error, "client disconnected before the upgrade"),
        }
    });

    let mut headers = vec![
        ("connection", "Upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-accept", &answer),
    ];

    if !protocol.is_empty() {
        headers.push(("sec-websocket-protocol", protocol));
    }

    Ok(switching(&headers))
}
