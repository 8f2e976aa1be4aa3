//! Starts the controller that orders the certificates of Ingresses, on the leader.

use apiserver::proxy::{is_direct, variable};
use runtime::Client;
use runtime::panics::restarting;
use tokio_util::sync::CancellationToken;

/// Runs the controller until `stop`.
pub(super) async fn lead(client: Client, stop: CancellationToken) {
    let proxy = variable("HTTPS_PROXY").map(|url| acme::HttpProxy { url, is_direct });
    restarting("acme", stop, |stop| acme::control(client.clone(), proxy.clone(), stop)).await;
}
