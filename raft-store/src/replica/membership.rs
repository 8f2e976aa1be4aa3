//! Changes of the membership: admits members, removes them, and transfers leadership.
//!
//! Upstream: `go.etcd.io/etcd/server/v3/etcdserver/api/membership`.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

#[cfg(test)]
use openraft::EntryPayload;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::rt::{Instant as _, WatchReceiver as _};
use openraft::{ChangeMembers, Precondition, ServerState};
use proto::peer as wire;
use proto::store as stored;
use tokio::time::Instant;

use super::member::Member;
use super::transport::PeerRefusal;
#[cfg(test)]
use super::types::Membership;
use super::types::{LogId, RaftNode, StoredMembership};
use super::witness::{self, WitnessRuleError, role};
use crate::member_id::MemberId;

/// Number of entries that a learner may be behind when it becomes a voter. One round of replication sends the rest.
const LAG_MAX: u64 = 256;
/// How long a learner may take to catch up before it has to ask again.
const CATCH_UP_MAX: Duration = Duration::from_secs(30);
/// Pause between two attempts of a leader that waits for its first quorum.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How long a change of the membership may take to commit.
pub(super) const CHANGE_MAX: Duration = Duration::from_secs(10);
/// How long a new leader waits for answers of a quorum before it reports that there is none.
const HEARING_MAX: Duration = Duration::from_secs(1);
/// How long a transfer of leadership may delay a shutdown or a removal.
pub(super) const HANDOVER_MAX: Duration = Duration::from_millis(250);
/// A voter that has not answered for this long counts as lost when another one is removed: twenty heartbeats.
const LIVE_MAX: Duration = Duration::from_secs(2);

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    /// The id, which never changes.
    pub id: MemberId,
    /// `host:port` at which the other members reach this one.
    pub address: String,
    /// Whether the member votes. A learner only receives the log.
    pub is_voter: bool,
    /// Whether the member is a witness, which serves no clients and has none of the keys of a server.
    pub is_witness: bool,
}

/// The reason why the membership was not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// Only the leader can change the membership.
    #[error("this server is not the leader")]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<MemberId>,
    },
    /// The new member is a learner and has not caught up in time. The next attempt continues from there.
    #[error("server {member} has not caught up with the log")]
    Behind {
        /// The new member.
        member: MemberId,
    },
    /// Another member has this address, or the member has another address.
    #[error("server {member} is already a member, with the address {address}")]
    Taken {
        /// The existing member.
        member: MemberId,
        /// Its address.
        address: String,
    },
    /// The last voter cannot be removed.
    #[error("server {member} is the last voter")]
    Last {
        /// The member that was to be removed.
        member: MemberId,
    },
    /// After the removal the reachable voters would be no quorum, and could not even add the member again.
    #[error("without server {member} only {live} of {voters} voters would be reachable, which is no quorum")]
    Unsafe {
        /// The member that was to be removed.
        member: MemberId,
        /// Remaining voters that have answered recently.
        live: usize,
        /// Remaining voters.
        voters: usize,
    },
    /// The leader refused the change.
    #[error("{reason}")]
    Refused {
        /// The leader's reason.
        reason: String,
    },
    /// The change may or may not have happened. The list of members shows the result.
    #[error("the membership change did not complete: {reason}")]
    Unknown {
        /// The error of the operation.
        reason: String,
    },
}

impl Member {
    /// The members of the newest membership in the log, which may not be committed yet.
    pub(super) fn members(&self) -> Vec<MemberInfo> {
        infos(&self.metrics().borrow_watched().membership_config)
    }

    /// The newest membership in the log.
    pub(super) fn membership(&self) -> Arc<StoredMembership> {
        self.metrics().borrow_watched().membership_config.clone()
    }

    /// The log position of the newest membership. It changes with every change of the membership.
    pub(super) fn membership_position(&self) -> Option<LogId> {
        *self.metrics().borrow_watched().membership_config.log_id()
    }

    /// Whether no membership change is in progress: the newest membership in this member's log is not a joint one, and
    /// it is committed as far as this member knows.
    pub(super) fn is_settled(&self) -> bool {
        let metrics = self.metrics();
        let now = metrics.borrow_watched();

        !is_joint(&now.membership_config)
            && now.membership_config.log_id() == now.committed_membership_config.log_id()
    }

    /// Writes only the first of the two entries of a change of voters, as a leader that fails in between does.
    #[cfg(test)]
    pub(super) async fn half_change(&self, voters: Vec<BTreeSet<u64>>) {
        let nodes = {
            let metrics = self.metrics();
            let now = metrics.borrow_watched();

            now.membership_config
                .membership()
                .nodes()
                .map(|(id, peer)| (*id, peer.clone()))
                .collect()
        };

        let nodes: std::collections::BTreeMap<u64, RaftNode> = nodes;
        let joint = Membership::new(voters, nodes).expect("voters that are members");

        self.raft()
            .append_membership(joint, EntryPayload::Blank, [])
            .await
            .expect("a leader");
    }

    /// Completes a membership change that a previous leader has left incomplete. Until then both the old and the new
    /// voters need a quorum, so the loss of one member could stop the cluster.
    pub(super) async fn settle(&self) -> Result<(), MembershipError> {
        self.lead_or_say()?;
        let mut metrics = self.metrics();

        if is_joint(&metrics.borrow_watched().membership_config) {
            // A voter that was removed must not stay as a learner: if it is the leader, it would go on leading.
            self.change(ChangeMembers::AddVoterIds(BTreeSet::new()), false)
                .await?;
        }

        let deadline = Instant::now() + CHANGE_MAX;

        while !self.is_settled() {
            self.lead_or_say()?;

            if !matches!(
                tokio::time::timeout_at(deadline, metrics.changed()).await,
                Ok(Ok(()))
            ) {
                return Err(MembershipError::Unknown {
                    reason: "the previous change is not committed".into(),
                });
            }
        }

        self.lead_or_say()
    }

    /// Makes a new member a learner, waits until it has caught up, and makes it a voter. Does nothing if it is one.
    pub(super) async fn admit(&self, id: MemberId, peer: RaftNode) -> Result<(), MembershipError> {
        self.settle().await?;
        let members = self.members();

        let other = members
            .iter()
            .find(|member| (member.id == id) != (member.address == peer.address));

        if let Some(other) = other {
            return Err(MembershipError::Taken {
                member: other.id,
                address: other.address.clone(),
            });
        }

        let known = members.iter().find(|member| member.id == id);

        if let Some(known) = known.filter(|known| known.is_witness != peer.is_witness) {
            let is = role(known.is_witness);
            let wanted = role(peer.is_witness);

            let reason = format!(
                "member {id} is a {is}; to make it a {wanted}, remove it and let it join without data"
            );

            return Err(MembershipError::Refused { reason });
        }

        if known.is_some_and(|known| known.is_voter) {
            return Ok(());
        }

        if peer.is_witness && known.is_none() {
            witness::check_room(self.membership().membership()).map_err(refusal)?;
        }

        self.give_up_soleness();
        self.tell_own_address(&members).await?;

        if known.is_none() {
            self.check_newcomer(id, &peer).await?;

            self.change(ChangeMembers::AddNodes([(id.0, peer.clone())].into()), true)
                .await?;
        }

        let promoted = self.promote(id, &peer).await;

        if matches!(promoted, Err(MembershipError::Refused { .. })) {
            self.change(ChangeMembers::RemoveNodes([id.0].into()), false)
                .await?;
        }

        promoted
    }

    /// Makes a learner a voter once it has caught up.
    async fn promote(&self, id: MemberId, peer: &RaftNode) -> Result<(), MembershipError> {
        // The feature level may have been raised just before the newcomer became a member. From now on it is raised
        // only to a level that the newcomer supports.
        self.check_newcomer(id, peer).await?;
        self.caught_up(id).await?;
        self.change(ChangeMembers::AddVoterIds([id.0].into()), true).await
    }

    /// Writes this member's own address into the membership if it is missing or has changed, before other members need
    /// it. A member that founded its cluster alone may not have had one.
    async fn tell_own_address(&self, members: &[MemberInfo]) -> Result<(), MembershipError> {
        let Some(address) = self.own_address() else {
            return Ok(());
        };

        if members
            .iter()
            .any(|member| member.id == self.id() && *member.address == *address)
        {
            return Ok(());
        }

        let peer = RaftNode {
            address: address.to_string(),
            is_witness: self.peers().is_witness(),
        };

        self.change(ChangeMembers::SetNodes([(self.id().0, peer)].into()), true)
            .await
    }

    /// Removes a voter or a learner from the membership.
    pub(super) async fn remove(&self, id: MemberId) -> Result<(), MembershipError> {
        self.settle().await?;
        let members = self.members();

        if !members.iter().any(|member| member.id == id) {
            return Ok(());
        }

        if members.iter().any(|member| member.is_voter && member.id == id) {
            if members.iter().filter(|member| member.is_voter).count() == 1 {
                return Err(MembershipError::Last { member: id });
            }

            witness::check_removal(self.membership().membership(), id.0).map_err(refusal)?;
            self.stays_able(id, &members).await?;

            self.change(ChangeMembers::RemoveVoters([id.0].into()), false)
                .await
        } else {
            self.change(ChangeMembers::RemoveNodes([id.0].into()), false)
                .await
        }
    }

    /// Checks that the remaining voters are able to commit: they answer, and have what was committed before. A leader that
    /// was just elected waits for their first answers.
    async fn stays_able(&self, id: MemberId, members: &[MemberInfo]) -> Result<(), MembershipError> {
        let left: Vec<MemberId> = members
            .iter()
            .filter(|member| member.is_voter && member.id != id)
            .map(|member| member.id)
            .collect();

        let voters = left.len();
        let committed = self.log().committed();
        let deadline = Instant::now() + HEARING_MAX;

        loop {
            let answered = self.answered();

            let is_live = |voter: &&MemberId| {
                let since = answered
                    .iter()
                    .find(|(other, _)| other == *voter)
                    .and_then(|(_, since)| *since);

                let answers = since.is_some_and(|since| since < LIVE_MAX);
                **voter == self.id() || (answers && self.matched(**voter) >= committed)
            };

            let live = left.iter().filter(is_live).count();

            if live > voters / 2 {
                return Ok(());
            }

            if Instant::now() >= deadline {
                return Err(MembershipError::Unsafe {
                    member: id,
                    live,
                    voters,
                });
            }

            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// The last entry that another member has of this leader's log.
    fn matched(&self, id: MemberId) -> Option<LogId> {
        let metrics = self.metrics();
        let now = metrics.borrow_watched();
        *now.replication.as_ref()?.get(&id.0)?
    }

    /// The other members, each with the time since it last answered. Empty if this member is not the leader.
    pub(super) fn answered(&self) -> Vec<(MemberId, Option<Duration>)> {
        let metrics = self.metrics();
        let now = metrics.borrow_watched();

        let all = now
            .heartbeat
            .iter()
            .flatten()
            .filter(|(id, _)| **id != self.id().0);

        all.map(|(id, acked)| (MemberId(*id), acked.map(|acked| acked.elapsed())))
            .collect()
    }

    /// Handles another member's request to remove a member.
    pub(super) async fn answer_removal(&self, request: wire::RemoveRequest) -> wire::RemoveReply {
        use wire::remove_reply::Reply;

        if request.id == self.id().0 {
            if let Err(error) = witness::check_removal(self.membership().membership(), request.id) {
                return wire::RemoveReply {
                    reply: Some(Reply::Refused(error.to_string())),
                };
            }

            // The next leader removes this one.
            self.hand_over(HANDOVER_MAX).await;

            return wire::RemoveReply {
                reply: Some(Reply::NotLeader(true)),
            };
        }

        let reply = match self.remove(MemberId(request.id)).await {
            Ok(()) => Reply::Removed(true),
            Err(MembershipError::NotLeader { .. }) => Reply::NotLeader(true),
            Err(MembershipError::Unknown { reason }) => Reply::Unknown(reason),
            Err(refused) => Reply::Refused(refused.to_string()),
        };

        wire::RemoveReply { reply: Some(reply) }
    }

    /// Changes the membership. With `retain`, a removed voter stays as a learner.
    async fn change(
        &self,
        change: ChangeMembers<u64, RaftNode>,
        retain: bool,
    ) -> Result<(), MembershipError> {
        let before = self.membership_position();

        let changing = async {
            loop {
                let now = self.membership();
                witness::check_change(now.membership(), &change).map_err(refusal)?;

                // Two changes may each be allowed, but not both.
                let unchanged = Precondition::LastMembershipLogId {
                    last_membership_log_id: *now.log_id(),
                };

                match self
                    .raft()
                    .change_membership_if(change.clone(), retain, [unchanged])
                    .await
                {
                    Ok(_) => return Ok(()),
                    Err(RaftError::APIError(ClientWriteError::PreconditionFailed(_))) => {}
                    // This member was just elected and no quorum has answered yet. Nothing was appended.
                    Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))
                        if forward.leader_id.is_none() && self.leads().is_some() => {}
                    // Another change, or the first entry of this leader, is not committed yet.
                    Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                        ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
                    ))) => {}
                    // Nothing was appended. If the first of the two entries were in the log, the outcome would be
                    // unknown.
                    Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))
                        if self.membership_position() == before =>
                    {
                        return Err(MembershipError::NotLeader {
                            leader: forward.leader_id.map(MemberId),
                        });
                    }
                    Err(error) => {
                        return Err(MembershipError::Unknown {
                            reason: error.to_string(),
                        });
                    }
                }

                tokio::time::sleep(RETRY_PAUSE).await;

                // The change in progress may have removed this member.
                self.lead_or_say()?;
            }
        };

        tokio::time::timeout(CHANGE_MAX, changing)
            .await
            .unwrap_or_else(|_| {
                Err(MembershipError::Unknown {
                    reason: format!("not committed within {CHANGE_MAX:?}"),
                })
            })
    }

    fn lead_or_say(&self) -> Result<(), MembershipError> {
        if self.leads().is_none() {
            return Err(MembershipError::NotLeader {
                leader: self.leader_id().map(MemberId),
            });
        }

        // A removed member can still be elected by members that do not have that log entry yet. It must not change the
        // membership.
        let is_voter = self
            .members()
            .iter()
            .any(|member| member.id == self.id() && member.is_voter);

        if is_voter {
            Ok(())
        } else {
            Err(MembershipError::NotLeader { leader: None })
        }
    }

    async fn caught_up(&self, id: MemberId) -> Result<(), MembershipError> {
        let mut metrics = self.metrics();
        let behind = || MembershipError::Behind { member: id };
        let deadline = Instant::now() + CATCH_UP_MAX;

        loop {
            {
                let now = metrics.borrow_watched();
                let last = now.last_log_index.unwrap_or_default();
                let replication = now.replication.as_ref();

                let matched = replication
                    .and_then(|all| all.get(&id.0))
                    .and_then(Option::as_ref);

                if matched.is_some_and(|matched| matched.index() + LAG_MAX >= last) {
                    return Ok(());
                }

                if replication.is_none() {
                    return Err(MembershipError::NotLeader {
                        leader: now.current_leader.map(MemberId),
                    });
                }
            }

            match tokio::time::timeout_at(deadline, metrics.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) | Err(_) => return Err(behind()),
            }
        }
    }

    /// Transfers leadership to the voting server whose log is most complete, and waits until another member leads.
    pub(super) async fn hand_over(&self, within: Duration) -> bool {
        let Some(term) = self.leads() else { return true };
        let mut metrics = self.metrics();
        let Some(heir) = self.heir() else { return false };
        self.keep_contact();

        if self.raft().trigger().transfer_leader(heir).await.is_err() {
            return false;
        }

        let deadline = Instant::now() + within;

        loop {
            {
                let now = metrics.borrow_watched();
                let others_lead = now.current_leader.is_some_and(|leader| leader != self.id().0);

                if now.current_term > term.0 && others_lead {
                    return true;
                }
            }

            if !matches!(
                tokio::time::timeout_at(deadline, metrics.changed()).await,
                Ok(Ok(()))
            ) {
                return false;
            }
        }
    }

    /// Waits until a voting server has an entry of this leader's term, and so everything that the leader has taken over. Returns
    /// false if this member stops leading before that.
    pub(super) async fn server_caught_up(&self) -> bool {
        let mut metrics = self.metrics();

        loop {
            {
                let now = metrics.borrow_watched();

                if now.running_state.is_err() || now.state != ServerState::Leader {
                    return false;
                }

                let membership = now.membership_config.membership();
                let is_current = |matched: &LogId| matched.committed_leader_id().term == now.current_term;

                let has_all = |id: u64| {
                    let matched = now.replication.as_ref().and_then(|all| all.get(&id));
                    matched.and_then(Option::as_ref).is_some_and(is_current)
                };

                if membership
                    .voter_ids()
                    .any(|id| !witness::is_witness(membership, id) && has_all(id))
                {
                    return true;
                }
            }

            if metrics.changed().await.is_err() {
                return false;
            }
        }
    }

    fn heir(&self) -> Option<u64> {
        let members = self.members();
        let answered = self.answered();

        // A witness keeps up the quorum while all other servers are down. A transfer to one of them would only interrupt writes.
        let has_witness = members.iter().any(|member| member.is_witness && member.is_voter);

        let is_live = |id| {
            answered
                .iter()
                .any(|(other, since)| *other == id && since.is_some_and(|since| since < LIVE_MAX))
        };

        let may_lead = |member: &&MemberInfo| {
            member.id != self.id()
                && member.is_voter
                && !member.is_witness
                && (!has_witness || is_live(member.id))
        };

        let metrics = self.metrics();
        let now = metrics.borrow_watched();

        let matched = |member: &MemberInfo| {
            Some((
                *now.replication.as_ref()?.get(&member.id.0)?,
                Reverse(member.id.0),
            ))
        };

        members
            .iter()
            .filter(may_lead)
            .filter_map(matched)
            .max()
            .map(|(_, Reverse(id))| id)
    }

    /// Handles the request of a new server or witness to be admitted.
    pub(super) async fn answer_admission(
        &self,
        request: wire::AdmitRequest,
    ) -> Result<wire::AdmitReply, PeerRefusal> {
        let is_witness = request.witness.is_some();
        let newcomer = request.witness.or(request.member);

        let stored::Member { id, address, .. } = newcomer.ok_or_else(|| PeerRefusal::Malformed {
            what: "`member` is missing".into(),
        })?;

        match self.admit(MemberId(id), RaftNode { address, is_witness }).await {
            Ok(()) => Ok(wire::AdmitReply {
                admitted: true,
                ..wire::AdmitReply::default()
            }),
            Err(MembershipError::NotLeader { leader }) => {
                let members = self.members();
                let leader = members.into_iter().find(|member| Some(member.id) == leader);

                let leader = leader.map(
                    |MemberInfo {
                         id,
                         address,
                         is_witness,
                         ..
                     }| stored::Member {
                        id: id.0,
                        address,
                        is_witness,
                    },
                );

                Ok(wire::AdmitReply {
                    leader,
                    ..wire::AdmitReply::default()
                })
            }
            Err(
                error @ (MembershipError::Taken { .. }
                | MembershipError::Last { .. }
                | MembershipError::Unsafe { .. }
                | MembershipError::Refused { .. }),
            ) => Ok(wire::AdmitReply {
                refused: error.to_string(),
                ..wire::AdmitReply::default()
            }),
            Err(MembershipError::Behind { .. } | MembershipError::Unknown { .. }) => {
                Ok(wire::AdmitReply::default())
            }
        }
    }
}

fn refusal(error: WitnessRuleError) -> MembershipError {
    MembershipError::Refused {
        reason: error.to_string(),
    }
}

/// The members of a membership.
pub(super) fn infos(membership: &StoredMembership) -> Vec<MemberInfo> {
    let membership = membership.membership();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();

    let info = |(id, peer): (&u64, &RaftNode)| MemberInfo {
        id: MemberId(*id),
        address: peer.address.clone(),
        is_voter: voters.contains(id),
        is_witness: peer.is_witness,
    };

    membership.nodes().map(info).collect()
}

/// Whether a membership contains the voters from before a change as well as those from after it.
fn is_joint(membership: &StoredMembership) -> bool {
    membership.membership().get_joint_config().len() > 1
}
