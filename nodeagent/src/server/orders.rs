//! Accepts the stream on which a server gives an order for the volumes of this node.
//!
//! An order reads or replaces the data of any volume, so no role permits it. The proxy of the API for nodes presents the
//! certificate of the servers too, but never passes on their header.

use std::sync::Arc;

use api_objects::datasets::SERVER_HEADER;
use axum::extract::{Request, State};
use axum::response::Response;
use http::StatusCode;
use hyper_util::rt::TokioIo;
use volume_data::volume_commands::PROTOCOL;

use super::extract::RunningAgent;
use super::identity::AuthenticatedClient;
use super::reply::{self, HttpRefusal};

pub async fn take(State(agent): State<RunningAgent>, request: Request) -> Result<Response, HttpRefusal> {
    let has = |name: &str, value: &str| request.headers().get(name).is_some_and(|given| given == value);

    // Only a certificate puts an identity there.
    let is_server = request
        .extensions()
        .get::<AuthenticatedClient>()
        .is_some_and(AuthenticatedClient::is_server);

    if !is_server || !has(SERVER_HEADER, &agent.context.options.node_name) {
        return Err(HttpRefusal::new(
            StatusCode::FORBIDDEN,
            "only the servers of the cluster give orders to this node",
        ));
    }

    if !has("upgrade", PROTOCOL) {
        return Err(HttpRefusal::bad_request(format!(
            "this path needs an upgrade to {PROTOCOL}"
        )));
    }

    let orders = Arc::clone(&agent.orders);

    tasks::spawn(::controller_runtime::panics::contained(
        "volume-order",
        "",
        async move {
            match hyper::upgrade::on(request).await {
                Ok(upgraded) => orders.serve(TokioIo::new(upgraded)).await,
                Err(error) => tracing::debug!(%error, "server disconnected before the upgrade"),
            }
        },
    ));

    Ok(reply::switching(&[
        ("connection", "Upgrade"),
        ("upgrade", PROTOCOL),
    ]))
}
