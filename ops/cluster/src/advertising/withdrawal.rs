//! Takes a server out of the endpoints before it stops, so that no pod connects to it afterwards.
//!
//! The server marks its entry in [`servers`], and the leader leaves it out until its next start has replaced that entry.

use std::collections::BTreeSet;
use std::time::Duration;

use controller_runtime::{Client, ResourceType};
use k8s::k8s_openapi::api::core::v1::Endpoints;
use raft_store::{MemberId, Store};

use super::EndpointAdvertiser;
use crate::joining::servers;

/// How long a server waits for the leader to remove it. A leader of 0.5.0 never does.
const REMOVAL_MAX: Duration = Duration::from_secs(3);
const POLL_PAUSE: Duration = Duration::from_millis(50);
/// The time that the nodes get to change their rules. They do not report it.
const NODES_PAUSE: Duration = Duration::from_secs(2);

impl EndpointAdvertiser {
    /// Returns when the nodes send no further connections to this server, or when that cannot be arranged.
    pub async fn withdraw(&self, client: &Client) {
        if self.store.view().count("nodes", None) == 0 {
            return;
        }

        let Some(own) = self.store.own_member() else {
            return;
        };

        let mut away = servers::stopped(&self.store);
        away.insert(own.id);

        if self.store.leader().is_none() || !leaves_quorum(&self.store, &away) {
            return;
        }

        self.stopping.cancel();

        if tokio::time::timeout(REMOVAL_MAX, self.until_removed(client))
            .await
            .is_ok()
        {
            tokio::time::sleep(NODES_PAUSE).await;
        }
    }

    async fn until_removed(&self, client: &Client) {
        let own = self.own.ip().to_string();

        loop {
            let resource = ResourceType::of::<Endpoints>();
            let endpoints: Result<Endpoints, _> = client.get(&resource, "default", "kubernetes").await;

            if endpoints.is_ok_and(|endpoints| !servers::addresses_in(endpoints).contains(&own)) {
                return;
            }

            tokio::time::sleep(POLL_PAUSE).await;
        }
    }
}

/// The servers that are left out because they have stopped.
///
/// If they are too many, the cluster stops as a whole, and all stay. Worker nodes remember the endpoints, and must find a server
/// in whichever majority starts again.
pub(super) fn withdrawn(store: &Store) -> BTreeSet<MemberId> {
    let stopped = servers::stopped(store);

    if leaves_quorum(store, &stopped) {
        stopped
    } else {
        BTreeSet::new()
    }
}

fn leaves_quorum(store: &Store, away: &BTreeSet<MemberId>) -> bool {
    let mut voters = store.members();
    voters.retain(|member| member.is_voter);

    let present = voters.iter().filter(|member| !away.contains(&member.id)).count();
    present > voters.len() / 2
}
