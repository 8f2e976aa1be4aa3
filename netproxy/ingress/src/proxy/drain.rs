//! Ends the connections of a proxy whose process stops. The ports stay open while the earlier requests finish, because the next
//! process can open them only after this one has ended.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The time for the connections from before the stop, and then for the later ones. The process has 10 s for all of its parts.
pub const DRAIN_MAX: [Duration; 2] = [Duration::from_secs(6), Duration::from_secs(1)];
/// A request can be on its way on a connection that looks idle. During this time, only responses close connections.
const NOTICE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub struct ConnectionDrain {
    has_begun: AtomicBool,
    generations: [ConnectionGeneration; 2],
}

#[derive(Default)]
pub struct ConnectionGeneration {
    pub connections: TaskTracker,
    /// Makes the connections refuse further requests.
    pub closing: CancellationToken,
}

impl ConnectionDrain {
    pub fn has_begun(&self) -> bool {
        self.has_begun.load(Relaxed)
    }

    /// The generation of a new connection.
    pub fn generation(&self) -> &ConnectionGeneration {
        &self.generations[usize::from(self.has_begun())]
    }

    /// Waits for the requests in progress. Dropping `listeners` must close the ports.
    pub async fn run(&self, listeners: impl Send, limits: [Duration; 2]) {
        self.has_begun.store(true, Relaxed);
        self.generations[0].end(limits[0]).await;
        drop(listeners);
        self.generations[1].end(limits[1]).await;

        let connections: usize = self
            .generations
            .iter()
            .map(|generation| generation.connections.len())
            .sum();

        if connections > 0 {
            tracing::warn!(
                connections,
                "the ingress proxy stops with connections that are still in use"
            );
        }
    }
}

impl ConnectionGeneration {
    async fn end(&self, limit: Duration) {
        self.connections.close();
        let _ = timeout(NOTICE, self.connections.wait()).await;
        self.closing.cancel();
        let _ = timeout(limit, self.connections.wait()).await;
    }
}
