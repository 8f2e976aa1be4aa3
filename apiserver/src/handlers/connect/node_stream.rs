//! Opens streams and sends requests to node agents for the program that embeds the server. No user chooses their paths.
//!
//! A node can report the address of another one, so the agent's certificate must also have the name of the node. The
//! agent knows the server by its certificate and by a header that no proxy passes on.

use super::location::{self, StreamLocation};
use super::transport::BackendUnreachable;
use super::tunnel::RELAY;
use crate::resources::storage::objects::StoredObjectView;
use crate::state::ApiServerState;
use axum::body::Body;
use http::header::{CONNECTION, HOST, UPGRADE};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use std::time::Duration;

/// Time limit for the connection, also through a tunnel at another server, and for the response of the agent.
const OPENING_MAX: Duration = Duration::from_secs(20);
/// The part of a refusal that is shown.
const TEXT_BYTES_MAX: usize = 1 << 10;

/// A connection to a node agent, after the upgrade.
pub type NodeStream = TokioIo<hyper::upgrade::Upgraded>;

/// Why there is no stream to a node agent.
#[derive(Debug, thiserror::Error)]
pub enum NodeStreamError {
    /// The cluster has no such Node.
    #[error("the node {node} is not in the cluster")]
    Unknown {
        /// The name of the node.
        node: String,
    },
    /// The agent does not answer, or has not proved that it is that of the node.
    #[error("cannot reach the agent of the node {node}: {reason}")]
    Unreachable {
        /// The name of the node.
        node: String,
        /// The cause.
        reason: String,
    },
    /// The agent has not upgraded the connection.
    #[error("the agent of the node {node} has refused the request with status {status}: {text}")]
    Refused {
        /// The name of the node.
        node: String,
        /// The status of the response.
        status: u16,
        /// The beginning of its body.
        text: String,
    },
}

pub(crate) async fn open(
    server: &ApiServerState,
    node: &str,
    path: &str,
    protocol: &str,
) -> Result<NodeStream, NodeStreamError> {
    let unreachable = |reason: String| NodeStreamError::Unreachable {
        node: node.to_owned(),
        reason,
    };

    let location = locate(server, node, path)?;

    let opening = async {
        let answer = ask(server, &location, node, protocol)
            .await
            .map_err(|why| unreachable(why.0))?;

        if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
            let status = answer.status().as_u16();
            let text = beginning(answer.into_body()).await;

            return Err(NodeStreamError::Refused {
                node: node.to_owned(),
                status,
                text,
            });
        }

        hyper::upgrade::on(answer)
            .await
            .map(TokioIo::new)
            .map_err(|error| unreachable(error.to_string()))
    };

    let opened = tokio::time::timeout(OPENING_MAX, opening).await;
    opened.unwrap_or_else(|_| Err(unreachable(format!("no response within {OPENING_MAX:?}"))))
}

pub(crate) async fn send(
    server: &ApiServerState,
    node: &str,
    mut request: Request<Body>,
) -> Result<Response<Body>, NodeStreamError> {
    let location = locate(server, node, request.uri().path())?;

    let sending = async {
        request
            .headers_mut()
            .insert(HOST, location.authority().try_into()?);

        request.headers_mut().insert(RELAY, node.try_into()?);
        let dialing = tokio::time::timeout(OPENING_MAX, server.agents.dial_node(&location, node));

        let mut sender = dialing
            .await
            .map_err(|_| BackendUnreachable(format!("no response within {OPENING_MAX:?}")))??;

        Ok(sender.send_request(request).await?.map(Body::new))
    };

    sending
        .await
        .map_err(|BackendUnreachable(reason)| NodeStreamError::Unreachable {
            node: node.to_owned(),
            reason,
        })
}

fn locate(server: &ApiServerState, node: &str, path: &str) -> Result<StreamLocation, NodeStreamError> {
    let catalog = server.catalog();
    let view = server.store.view();

    let object = StoredObjectView {
        codec: &server.codec,
        catalog: &catalog,
        view: &view,
    }
    .core("nodes", "", node);

    let object = object.ok_or_else(|| NodeStreamError::Unknown {
        node: node.to_owned(),
    })?;

    location::of_node(server, &object, path.to_owned()).map_err(|error| NodeStreamError::Unreachable {
        node: node.to_owned(),
        reason: error.to_string(),
    })
}

async fn ask(
    server: &ApiServerState,
    location: &StreamLocation,
    node: &str,
    protocol: &str,
) -> Result<Response<Incoming>, BackendUnreachable> {
    let request = Request::post(&location.target)
        .header(HOST, location.authority())
        .header(RELAY, node);

    let request = request
        .header(CONNECTION, "upgrade")
        .header(UPGRADE, protocol)
        .body(Body::empty())?;

    Ok(server
        .agents
        .dial_node(location, node)
        .await?
        .send_request(request)
        .await?)
}

async fn beginning(mut body: Incoming) -> String {
    let frame = body.frame().await.and_then(Result::ok);
    let bytes = frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default();

    String::from_utf8_lossy(&bytes[..bytes.len().min(TEXT_BYTES_MAX)])
        .trim()
        .to_owned()
}
