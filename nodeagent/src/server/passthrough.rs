//! Connects a client that speaks SPDY with the runtime.
//!
//! Such a client takes an error stream that ends without a message for success, also if the connection has broken. The agent
//! therefore begins that stream with a space. The Status stays valid JSON, and a session that is cut at any hop leaves a
//! message that is not.
//!
//! Upstream: `pkg/kubelet/server`, `k8s.io/client-go/tools/remotecommand`.

use std::io;

use axum::extract::Request;
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http::HeaderMap;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::mpsc;

use super::channels::ChannelProtocol;
use super::reply::{HttpRefusal, switching};
use super::spdy::frame::{DATA_MAX, SpdyEncoder, SpdyFrame};
use super::spdy::link::{self, SpdyConnection};
use super::upstream::{self, UpgradedConnection};

/// The first stream of a connection. Each version of the protocol opens the error stream first.
const ERROR_STREAM: u32 = 1;
/// Pings that wait for their answer. client-go has one at a time.
const PINGS_MAX: usize = 4;
/// The id of a probe. A client ignores an odd id that it has not sent, and spdystream stays below this one.
const PROBE: u32 = u32::MAX;

type ClientIo = TokioIo<hyper::upgrade::Upgraded>;

/// What the client has received of the error stream.
struct ErrorStream {
    /// The protocol has a Status also for success.
    as_status: bool,
    has_message: bool,
    has_ended: bool,
}

/// Passes on a session of exec or attach, frame by frame.
pub async fn command(url: &str, request: Request) -> Result<Response, HttpRefusal> {
    accept(url, request, |client, runtime| Box::pin(carry(client, runtime))).await
}

/// Passes on a session of port-forward, as bytes. The runtime keeps it open for as long as the client does.
pub async fn ports(url: &str, request: Request) -> Result<Response, HttpRefusal> {
    accept(url, request, |mut client, runtime| {
        Box::pin(async move {
            if client.write_all(&runtime.early).await.is_ok() {
                listener::relay_to_server(client, runtime.stream).await;
            }
        })
    })
    .await
}

async fn accept(
    url: &str,
    request: Request,
    serve: fn(ClientIo, UpgradedConnection) -> BoxFuture<'static, ()>,
) -> Result<Response, HttpRefusal> {
    let runtime = upstream::upgrade(url, &offered_protocols(request.headers())).await?;
    let mut headers = vec![("connection", "Upgrade"), ("upgrade", "SPDY/3.1")];

    if !runtime.protocol.is_empty() {
        headers.push(("x-stream-protocol-version", &runtime.protocol));
    }

    let response = switching(&headers);

    tasks::spawn(async move {
        match hyper::upgrade::on(request).await {
            Ok(client) => serve(TokioIo::new(client), runtime).await,
            Err(error) => tracing::debug!(%error, "client disconnected before the upgrade"),
        }
    });

    Ok(response)
}

/// Values of X-Stream-Protocol-Version, which may repeat or hold a list separated by commas.
fn offered_protocols(headers: &HeaderMap) -> Vec<String> {
    let values = headers
        .get_all("x-stream-protocol-version")
        .iter()
        .filter_map(|value| value.to_str().ok());

    values
        .flat_map(|value| value.split(','))
        .map(|value| value.trim().to_owned())
        .filter(|value| !value.is_empty())
        .collect()
}

async fn carry(client: ClientIo, runtime: UpgradedConnection) {
    let as_status = ChannelProtocol::named(&runtime.protocol).status;

    let errors = ErrorStream {
        as_status,
        has_message: false,
        has_ended: false,
    };

    let link = SpdyConnection::new(runtime.stream, runtime.early);
    let (mut from, mut to) = tokio::io::split(client);
    let (pings, unanswered) = mpsc::channel(PINGS_MAX);

    if link
        .carry(
            carry_in(&mut from, &link, pings),
            carry_out(&link, &mut to, errors, unanswered),
        )
        .await
    {
        let sent_bytes = link.received_bytes();
        drop(link);
        listener::linger(from.unsplit(to), sent_bytes).await;
    } else {
        drop((from, to));
        link.settle().await;
    }
}

/// Passes on the frames of the client until it disconnects or sends an invalid one. The agent answers its pings.
async fn carry_in(client: &mut ReadHalf<ClientIo>, link: &SpdyConnection, pings: mpsc::Sender<Bytes>) {
    let mut input = BytesMut::new();

    while let Ok(taken) = SpdyFrame::take(&mut input) {
        match taken {
            Some((SpdyFrame::Ping(id), bytes)) if id % 2 == 1 => {
                // A client that sends pings and does not read needs no further answers.
                let _ = pings.try_send(bytes);
                link.keep_alive().await;
            }
            Some((_, bytes)) => link.send(&bytes).await,
            None => {
                input.reserve(DATA_MAX);

                let Ok(1..) = client.read_buf(&mut input).await else {
                    return;
                };
            }
        }
    }
}

async fn carry_out(
    link: &SpdyConnection,
    client: &mut WriteHalf<ClientIo>,
    mut errors: ErrorStream,
    mut pings: mpsc::Receiver<Bytes>,
) -> io::Result<()> {
    loop {
        let bytes = tokio::select! {
            Some(ping) = pings.recv() => ping,
            () = link.probe_due() => encoded(&SpdyFrame::Ping(PROBE)),
            next = link.next() => match next {
                Some((frame, bytes)) => errors.pass(&frame, bytes),
                None => break,
            },
        };

        link.deliver(write(client, &bytes)).await?;
    }

    if errors.has_message || errors.has_ended {
        return Ok(());
    }

    write(client, &on_error_stream(link::cut(errors.as_status))).await
}

async fn write(client: &mut WriteHalf<ClientIo>, bytes: &[u8]) -> io::Result<()> {
    client.write_all(bytes).await?;
    client.flush().await
}

impl ErrorStream {
    /// What the client gets for a frame of the runtime.
    fn pass(&mut self, frame: &SpdyFrame, bytes: Bytes) -> Bytes {
        let ends = match frame {
            SpdyFrame::Accepted {
                stream: ERROR_STREAM,
                fin: false,
            } if self.as_status => {
                return [bytes, on_error_stream(b" ".into())].concat().into();
            }
            SpdyFrame::Data {
                stream: ERROR_STREAM,
                fin,
                data,
            } => {
                self.has_message |= !data.is_empty();
                *fin
            }
            SpdyFrame::Reset {
                stream: ERROR_STREAM, ..
            } => true,
            _ => false,
        };

        let lacks_status = ends && self.as_status && !self.has_message && !self.has_ended;
        self.has_ended |= ends;

        if lacks_status {
            [on_error_stream(link::cut(true)), bytes].concat().into()
        } else {
            bytes
        }
    }
}

fn on_error_stream(message: Vec<u8>) -> Bytes {
    encoded(&SpdyFrame::Data {
        stream: ERROR_STREAM,
        fin: false,
        data: message.into(),
    })
}

fn encoded(frame: &SpdyFrame) -> Bytes {
    let mut bytes = BytesMut::new();
    SpdyEncoder::default().encode(frame, &mut bytes);
    bytes.freeze()
}
