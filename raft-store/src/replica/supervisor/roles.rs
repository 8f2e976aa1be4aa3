//! This member's role in the cluster, and the transfer of leadership, which a witness begins by itself.

use std::time::Duration;

use mvcc::Term;
use tokio::sync::watch;

use super::Replica;
use crate::raft_metrics::ElectionCause;
use crate::replica::membership::{HANDOVER_MAX, MemberInfo};

/// Pause between two attempts of a witness to hand over.
const HANDOVER_PAUSE: Duration = Duration::from_millis(100);

impl Replica {
    /// Whether this member was started as a witness.
    pub(crate) fn is_witness(&self) -> bool {
        self.factory
            .peering
            .as_ref()
            .is_some_and(|peering| peering.is_witness)
    }

    /// This member; `None` without peers.
    pub(crate) fn own_member(&self) -> Option<MemberInfo> {
        let address = self.factory.peering.as_ref()?.address.to_string();
        let id = self.factory.id;

        let is_voter = self
            .members()
            .iter()
            .any(|member| member.id == id && member.is_voter);

        Some(MemberInfo {
            id,
            address,
            is_voter,
            is_witness: self.is_witness(),
        })
    }

    /// Transfers leadership to a voting server. Returns whether another member leads.
    pub(crate) async fn hand_over(&self) -> bool {
        let member = self.member();

        if member.is_sole() || !self.has_peers() || member.leads().is_none() {
            return false;
        }

        self.factory.raft_metrics.expect(ElectionCause::Transfer);

        self.uncancellable(async move { member.hand_over(HANDOVER_MAX).await })
            .await
            .unwrap_or(false)
    }

    /// Whenever this member leads, hands over as soon as a server has caught up. Until then it does all the work of a leader.
    pub(crate) async fn keep_handing_over(self, mut leadership: watch::Receiver<Option<Term>>) {
        while leadership.wait_for(Option::is_some).await.is_ok() {
            if self.member().server_caught_up().await {
                tracing::info!("witness has won an election, handing over to a server");
                self.hand_over().await;
            }

            tokio::time::sleep(HANDOVER_PAUSE).await;
        }
    }
}
