//! Decides how often the components of a server renew their Leases.
//!
//! Each renewal is a synced write, and in a cluster of one host these are most of what its disk ever gets. No other host can
//! take over there, so the Leases are renewed once a minute, and last longer by the same time.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::clock;

/// Time between two renewals; that of upstream's kubelet.
const RENEW_EVERY: Duration = Duration::from_secs(10);
/// Added to that time and to the duration of each Lease while the cluster has one host.
const EXTENSION: Duration = Duration::from_secs(50);

/// The pace of the renewals of one process. By default, it never changes.
#[derive(Clone, Default)]
pub struct LeasePace(Option<Arc<OwnHost>>);

struct OwnHost {
    node: String,
    is_whole_cluster: Box<dyn Fn() -> bool + Send + Sync>,
}

impl LeasePace {
    /// For a server that runs the controllers and the agent of `node`. The function tells whether the cluster has no other
    /// member and no other node.
    pub fn of_host(node: String, is_whole_cluster: impl Fn() -> bool + Send + Sync + 'static) -> LeasePace {
        LeasePace(Some(Arc::new(OwnHost {
            node,
            is_whole_cluster: Box::new(is_whole_cluster),
        })))
    }

    /// The time that a renewal must now add to the usual duration of its Lease.
    pub fn extension(&self) -> Duration {
        match &self.0 {
            Some(host) if (host.is_whole_cluster)() => EXTENSION,
            Some(_) | None => Duration::ZERO,
        }
    }

    /// Whether the agent of a node has this pace.
    pub fn applies_to(&self, node: &str) -> bool {
        self.0.as_ref().is_some_and(|host| host.node == node)
    }

    /// Waits until a Lease that was just renewed with `extension` is due, which it is early if another host joins.
    /// `until_next` turns an interval into the time until it next ends. `on_skip` is called for each usual renewal that is
    /// left out.
    pub async fn until_due(
        &self,
        extension: Duration,
        until_next: fn(Duration) -> Duration,
        mut on_skip: impl FnMut(),
    ) {
        let due = Instant::now() + until_next(RENEW_EVERY + extension);
        let date_max = clock::now() + RENEW_EVERY + extension;

        loop {
            let usual = Instant::now() + until_next(RENEW_EVERY);

            // Both times are those of the same renewal, apart from the drift of the clock.
            if usual + RENEW_EVERY / 2 >= due {
                return sleep_until(due).await;
            }

            sleep_until(usual).await;

            // After a suspension of the host or a jump of its date, the Lease looks expired.
            if self.extension() != extension || clock::now() > date_max {
                return;
            }

            on_skip();
        }
    }
}

impl std::fmt::Debug for LeasePace {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let node = self.0.as_ref().map(|host| &host.node);
        formatter.debug_tuple("LeasePace").field(&node).finish()
    }
}
