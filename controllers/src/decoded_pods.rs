//! The decoded pods of a process. The controllers and the scheduler share them, and a follower keeps them for the time when it leads.

use controller_runtime::{Cache, Client, DecodeCache, WatchSource};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::resources;
use crate::views::Pod;

/// Decodes each version of a pod once for all clones. They must read from the same cluster.
#[derive(Debug, Clone, Default)]
pub struct DecodedPods(DecodeCache<Pod>);

impl DecodedPods {
    /// Keeps all pods decoded until cancelled.
    pub fn keep(&self, client: kube::Client, cancel: CancellationToken) -> BoxFuture<'static, ()> {
        // The list of a follower may be older than the term in which the controllers start.
        DecodedPods(self.0.with_own_list()).follow(&Cache::new(), Client::new(client), cancel)
    }

    pub(crate) fn follow(
        &self,
        pods: &Cache<Pod>,
        client: Client,
        cancel: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        pods.follow_sharing(&self.0, client, WatchSource::all(&resources::PODS), cancel)
    }
}
