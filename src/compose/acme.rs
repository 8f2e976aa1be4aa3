//! Starts the controller that orders the certificates of Ingresses, on the leader.

use controller_runtime::Client;
use controller_runtime::panics::restarting;
use tokio_util::sync::CancellationToken;

/// Runs the controller until `stop`.
pub(super) async fn lead(client: Client, stop: CancellationToken) {
    restarting("acme", stop, |stop| acme::control(client.clone(), stop)).await;
}
