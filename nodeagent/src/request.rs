//! When to give up a request to the API server. A server that hangs or has lost its power never answers, and a task that
//! waits for it would not reach the other servers.
//!
//! Upstream: `k8s.io/client-go/rest`.

use std::time::Duration;

/// The limit for the Node, its lease, and reads that a pod waits for; upstream's limit for heartbeats.
pub const SHORT: Duration = Duration::from_secs(10);
/// The limit for other writes. A webhook may take 30 seconds.
pub const LONG: Duration = Duration::from_secs(35);

pub const CONFLICT: u16 = 409;
const TOO_MANY_REQUESTS: u16 = 429;

/// Fails if `request` takes longer than `limit`. A write may still happen after that.
pub async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, kube::Error>>,
) -> Result<T, kube::Error> {
    tokio::time::timeout(limit, request)
        .await
        .map_err(|elapsed| kube::Error::Service(elapsed.into()))?
}

/// Whether the same request would be refused again.
pub fn is_refused(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else {
        return false;
    };

    let is_client_error = (400..500).contains(&status.code);
    let is_temporary = matches!(status.code, CONFLICT | TOO_MANY_REQUESTS);

    is_client_error && !is_temporary
}
