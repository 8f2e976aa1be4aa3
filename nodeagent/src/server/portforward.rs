//! `/portForward`.
//!
//! SPDY is passed through, either directly or inside a WebSocket. The older channel protocol is translated.
//!
//! Upstream: `k8s.io/cri-streaming/pkg/streaming/portforward`.

use std::io;

use axum::extract::{Path, Request, State};
use axum::response::Response;
use futures::{SinkExt, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::Message;

use super::channels::{ChannelProtocol, ClientMessage};
use super::extract::{PodPath, RunningAgent};
use super::passthrough;
use super::query::AgentQuery;
use super::reply::HttpRefusal;
use super::spdy::session::{SpdySession, SpdySink};
use super::upstream::{self, UpgradedConnection};
use super::websocket::{self, ChannelSocket};
use crate::model::spec;

/// SPDY inside a WebSocket.
const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";
const KNOWN: [&str; 3] = [TUNNEL, "v4.channel.k8s.io", "v4.base64.channel.k8s.io"];
/// Messages that wait for a slow client. Beyond that, the pod blocks when it writes.
const MESSAGES_MAX: usize = 16;
/// Largest message of the tunnel, in bytes.
const CHUNK: usize = 32 * 1024;

/// Connects the client with ports of a pod.
pub async fn port_forward(
    State(agent): State<RunningAgent>,
    Path(PodPath { namespace, pod }): Path<PodPath>,
    query: AgentQuery,
    request: Request,
) -> Result<Response, HttpRefusal> {
    let entry = agent
        .pods
        .find_observed(&namespace, &pod)
        .await
        .ok_or_else(|| HttpRefusal::not_found("pod does not exist"))?;

    let host_network = spec::host_network(&entry.desired.borrow().pod);
    let observed = entry.observation.borrow().observed.clone();

    let Some(sandbox) = observed.usable_sandbox(host_network) else {
        return Err(HttpRefusal::not_found(format!(
            "failed to find sandbox for pod {pod:?}"
        )));
    };

    let url = agent.context.runtime.port_forward_url(sandbox.id.clone()).await?;

    if !websocket::is_wanted(request.headers()) {
        return passthrough::ports(&url, request).await;
    }

    let name = websocket::choose(request.headers(), &KNOWN)?;
    let ports = ports(&query).map_err(HttpRefusal::bad_request)?;

    if name != TUNNEL && ports.is_empty() {
        return Err(HttpRefusal::bad_request("query parameter \"port\" is required"));
    }

    let upgraded = upstream::upgrade(&url, &["portforward.k8s.io".to_owned()]).await?;

    let serve = move |socket| async move {
        let result = match name {
            TUNNEL => tunnel(socket, upgraded).await,
            name => carry(socket, ChannelProtocol::named(name), upgraded, ports).await,
        };

        if let Err(error) = result {
            tracing::debug!(%error, "port-forward session failed");
        }
    };

    websocket::accept(request, name, Box::new(move |socket| Box::pin(serve(socket))))
}

/// Ports of the query: `ports=80&ports=81` or `ports=80,81`.
fn ports(query: &AgentQuery) -> Result<Vec<u16>, String> {
    let values = query
        .all("ports")
        .chain(query.all("port"))
        .flat_map(|value| value.split(','));

    values
        .filter(|value| !value.is_empty())
        .map(|value| match value.parse() {
            Ok(0) | Err(_) => Err(format!("port {value:?} must be a number between 1 and 65535")),
            Ok(port) => Ok(port),
        })
        .collect()
}

/// Copies bytes in both directions, to and from binary messages.
async fn tunnel(socket: ChannelSocket, upgraded: UpgradedConnection) -> io::Result<()> {
    let (mut sink, mut source) = socket.split();
    let (mut read, mut write) = upgraded.stream.into_split();

    let inwards = async {
        while let Some(Ok(message)) = source.next().await {
            match message {
                // If the runtime is gone, its last output is still passed on.
                Message::Binary(bytes) => drop(write.write_all(&bytes).await),
                Message::Close(_) => break,
                _ => {}
            }
        }
    };

    let outwards = async {
        let mut bytes = upgraded.early;
        let mut sent_bytes = 0;

        loop {
            if !bytes.is_empty() {
                let chunk = bytes.split_to(bytes.len().min(CHUNK)).freeze();
                sent_bytes += chunk.len() as u64;
                sink.send(Message::Binary(chunk)).await?;
                continue;
            }

            bytes.reserve(CHUNK);

            if !matches!(read.read_buf(&mut bytes).await, Ok(1..)) {
                return sink.send(websocket::normal_close()).await.map(|()| sent_bytes);
            }
        }
    };

    let sent_bytes = tokio::select! {
        () = inwards => return Ok(()),
        sent = outwards => sent.map_err(io::Error::other)?,
    };

    drop((read, write));
    websocket::linger(sink, source, sent_bytes).await;
    Ok(())
}

/// Translates two channels per port: data, then errors. The first message of each holds the port, two bytes in
/// little-endian order.
async fn carry(
    socket: ChannelSocket,
    protocol: ChannelProtocol,
    upgraded: UpgradedConnection,
    ports: Vec<u16>,
) -> io::Result<()> {
    let session = SpdySession::new(upgraded.stream, upgraded.early);
    let (messages, outgoing) = mpsc::channel(MESSAGES_MAX);
    let mut inputs = Vec::new();

    for (index, port) in ports.into_iter().enumerate() {
        let channel = u8::try_from(2 * index).map_err(|_| io::Error::other("too many ports"))?;
        let port_text = port.to_string();
        let request_id = index.to_string();

        let headers = |kind| {
            [
                ("streamtype", kind),
                ("port", port_text.as_str()),
                ("requestid", request_id.as_str()),
            ]
        };

        let error = session.open(&headers("error")).await?;
        error.sink.close().await?;
        let data = session.open(&headers("data")).await?;

        for (channel, source) in [(channel, data.source), (channel + 1, error.source)] {
            let first = protocol.write(channel, &port.to_le_bytes());

            // The receiver exists until this function returns.
            let _ = messages.send(first).await;
            tasks::spawn(websocket::carry_out(source, channel, protocol, messages.clone()));
        }

        inputs.push((channel, data.sink));
    }

    drop(messages);
    let (sink, mut source) = socket.split();
    let writer = tasks::spawn(websocket::write(sink, outgoing));

    while let Some(Ok(message)) = source.next().await {
        if !carry_in(protocol.read(message), &inputs).await? {
            break;
        }
    }

    writer.abort();
    drop(session);
    Ok(())
}

async fn carry_in(word: ClientMessage, inputs: &[(u8, SpdySink)]) -> io::Result<bool> {
    match word {
        ClientMessage::Data(channel, bytes) => {
            if let Some((_, sink)) = inputs.iter().find(|(other, _)| *other == channel) {
                sink.send(&bytes).await?;
            }
        }
        ClientMessage::Close(_) | ClientMessage::Nothing => {}
        ClientMessage::End => return Ok(false),
    }

    Ok(true)
}
