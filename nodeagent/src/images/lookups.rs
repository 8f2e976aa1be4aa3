//! Remembers whether the cluster has pushed images. In one that has none, containers start without a server.

use std::sync::Mutex;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::state::{StateDb, StateRecord};

const KEY: &str = "cluster";
/// After a failure that has taken this long, the node does not ask for some time.
const SLOW: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_secs(30);

/// Exists while the last response has said that the cluster has a pushed image.
#[derive(PartialEq, Serialize, Deserialize)]
struct HasPushed;

impl StateRecord for HasPushed {
    const KIND: &'static str = "pushed";
}

/// What the node knows from its earlier questions to the servers.
pub struct PushedImageLookups {
    state: StateDb,
    paused_until: Mutex<Option<Instant>>,
}

impl PushedImageLookups {
    pub fn new(state: StateDb) -> Self {
        Self {
            state,
            paused_until: Mutex::default(),
        }
    }

    /// Whether the node knows of no pushed image. A record that cannot be read still exists.
    pub fn has_none(&self) -> bool {
        matches!(self.state.get::<HasPushed>(KEY), Ok(None))
    }

    pub fn is_paused(&self, now: Instant) -> bool {
        let until = *self.paused_until.lock().expect("no panic while held");
        until.is_some_and(|until| now < until) && self.has_none()
    }

    pub fn failed(&self, began: Instant, now: Instant) {
        if now.duration_since(began) >= SLOW {
            *self.paused_until.lock().expect("no panic while held") = Some(now + PAUSE);
        }
    }

    /// Writes only if the response differs from the last one.
    pub async fn answered(&self, has_pushed: bool) {
        if self.has_none() == has_pushed
            && let Err(error) = self.state.put(KEY, has_pushed.then_some(&HasPushed)).await
        {
            tracing::warn!(%error, "failed to record whether the cluster has pushed images");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_node_that_knows_of_a_pushed_image_waits_for_the_servers() {
        let folder = tempfile::tempdir().unwrap();
        let state = StateDb::open(folder.path()).await;
        let lookups = PushedImageLookups::new(state.clone());
        let now = Instant::now();
        assert!(lookups.has_none());
        lookups.failed(now, now);
        assert!(!lookups.is_paused(now));
        lookups.failed(now, now + SLOW);
        assert!(lookups.is_paused(now + SLOW) && !lookups.is_paused(now + SLOW + PAUSE));
        lookups.answered(true).await;
        assert!(!lookups.is_paused(now + SLOW) && !PushedImageLookups::new(state.clone()).has_none());
        lookups.answered(false).await;
        assert!(PushedImageLookups::new(state).has_none());
    }
}
