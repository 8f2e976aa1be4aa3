//! The part of the public interface that concerns the members of the cluster.

use std::time::Duration;

use futures::future::BoxFuture;
use proto::peer::ReplicationState;
use tokio::sync::watch;

use super::Store;
use crate::member_id::MemberId;
use crate::replica::{AnnounceOutcome, MemberInfo, MembershipError};

impl Store {
    /// Whether no membership change is in progress, as far as this member knows.
    pub fn members_are_settled(&self) -> bool {
        self.inner.replica.is_settled()
    }

    /// Writes only the first of the two entries of a change of voters.
    #[cfg(test)]
    pub(crate) async fn half_change(&self, voters: Vec<std::collections::BTreeSet<u64>>) {
        self.inner.replica.half_change(voters).await;
    }

    /// The members of the cluster, witnesses included, as far as this member knows.
    pub fn members(&self) -> Vec<MemberInfo> {
        self.inner.replica.members()
    }

    /// The members that are no witnesses.
    pub fn servers(&self) -> Vec<MemberInfo> {
        self.members()
            .into_iter()
            .filter(|member| !member.is_witness)
            .collect()
    }

    /// This member and its address, whether it has been admitted or not; `None` without peers.
    pub fn own_member(&self) -> Option<MemberInfo> {
        self.inner.replica.own_member()
    }

    /// Makes one attempt to bring the address of this member into the membership, if that has another one. `elsewhere` has
    /// further addresses at which the other members may answer.
    pub fn announce(&self, elsewhere: Vec<proto::store::Member>) -> BoxFuture<'_, AnnounceOutcome> {
        Box::pin(self.inner.replica.announce(elsewhere))
    }

    /// The identity with which the members accept each other; `None` without peers.
    pub fn identity(&self) -> Option<&str> {
        self.inner.identity.as_deref()
    }

    /// Subscribes to [`Store::members`].
    pub fn membership(&self) -> watch::Receiver<Vec<MemberInfo>> {
        self.inner.membership.subscribe()
    }

    /// The leader, as far as this member knows. It is a witness while no server has caught up with that.
    pub fn leader(&self) -> Option<MemberId> {
        self.inner.replica.leader_id()
    }

    /// Whether this member has had contact with the leader within that time; for the leader, with a quorum. Always true
    /// for a sole voter.
    pub fn in_contact(&self, within: Duration) -> bool {
        self.inner.replica.in_contact(within)
    }

    /// Whether this member receives the log; for the leader, whether a quorum does.
    pub fn replication(&self) -> ReplicationState {
        self.inner.replica.replication()
    }

    /// Admits a member: it becomes a learner, and a voter once it has caught up with the log. Only the leader can do
    /// this.
    ///
    /// # Errors
    /// This member is not the leader, the new member does not catch up, or the outcome is unknown.
    pub async fn admit(&self, id: MemberId, address: impl Into<String>) -> Result<(), MembershipError> {
        self.inner.replica.admit(id, address.into(), false).await
    }

    /// As [`Store::admit`], for a witness.
    ///
    /// # Errors
    /// In addition, the feature level does not allow witnesses, or they would outnumber the servers.
    pub async fn admit_witness(
        &self,
        id: MemberId,
        address: impl Into<String>,
    ) -> Result<(), MembershipError> {
        self.inner.replica.admit(id, address.into(), true).await
    }

    /// Whether this member was opened as a witness.
    pub fn is_witness(&self) -> bool {
        self.inner.replica.is_witness()
    }

    /// The other members, each with the time since it last answered; `None` if it never has. Empty if this member is
    /// not the leader.
    pub fn answered(&self) -> Vec<(MemberId, Option<Duration>)> {
        self.inner.replica.answered()
    }

    /// Removes a member from the cluster. Any member may be asked, including the one to be removed.
    ///
    /// # Errors
    /// There is no leader, the member is the last voter, the remaining voters would be no quorum, the witnesses
    /// would outnumber the servers, or the outcome is unknown.
    pub fn remove(&self, id: MemberId) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move { self.inner.replica.remove(id).await })
    }

    /// Asks the other members whether this one was removed from the cluster. Members that do not answer are ignored.
    pub async fn is_removed(&self) -> bool {
        self.inner.replica.is_removed().await
    }

    /// Transfers leadership to another voting server. Returns whether another member leads now.
    pub fn hand_over(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.inner.replica.hand_over().await })
    }
}
