//! Lets the node agent end its pods when the whole host shuts down. When only this process stops, they continue to run.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

/// Time for systemd to answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct HostShutdown {
    /// Tells the node agent to end its pods.
    pub(super) begun: CancellationToken,
    /// Cancelled when the node agent has stopped.
    pub(super) ended: CancellationToken,
}

impl HostShutdown {
    /// Returns when the other components may stop. Until then, the pods need the API, the proxy and the cluster DNS.
    pub(super) async fn end_pods_if_begun(&self) {
        let mut ask = tokio::process::Command::new("systemctl");

        let answer = tokio::time::timeout(
            ANSWER_MAX,
            ask.arg("is-system-running").kill_on_drop(true).output(),
        )
        .await;

        if matches!(answer, Ok(Ok(output)) if output.stdout.trim_ascii() == b"stopping") {
            self.begun.cancel();
            self.ended.cancelled().await;
        }
    }
}
