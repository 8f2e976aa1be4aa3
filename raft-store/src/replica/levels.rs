//! Feature levels of the members: asks which levels they support, and keeps members out that do not support the
//! cluster's level.
//!
//! A member is asked with `ReadIndex`, because every release answers it; those without feature levels leave the
//! field out, which means 0. The answer is never stored: a server may be rolled back at any time.

use std::time::Duration;

use futures::future::join_all;
use mvcc::{FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN};
use openraft::rt::WatchReceiver as _;
use proto::peer::{self as wire, ReplicationState};

use super::member::Member;
use super::membership::{MemberInfo, MembershipError, infos};
use super::moving::{ReadIndexError, read_index};
use super::types::{RaftNode, membership_index};
use super::witness::role;
use crate::error::{ProposeError, StoreReadError};
use crate::member_id::MemberId;

/// How long a member may take to say which feature level it supports. A leader first waits for a quorum.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// The reason why the feature level of a member is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoAnswerError {
    /// The caller lists the members without asking them.
    #[error("the member was not asked")]
    NotAsked,
    /// The request has failed.
    #[error("{reason}")]
    Request {
        /// The message of the transport.
        reason: String,
    },
}

/// A member with its answer: the feature levels that it supports, and how much of the log it has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberLevel {
    /// The member.
    pub member: MemberInfo,
    /// The highest feature level that the member supports.
    pub supported: Result<u32, NoAnswerError>,
    /// Index of the last entry in the member's log, if the member has answered.
    pub last_index: Option<u64>,
    /// The version of the member's program, under the same condition.
    pub version: Option<String>,
    /// How far the member's clock is ahead of that of the asking member, less the time of the answer on the network.
    pub skew_ms: Option<i64>,
    /// Whether the member receives the log; unspecified if it has not answered.
    pub replication: ReplicationState,
}

/// The reason why the feature level was not raised.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaiseLevelError {
    /// A member runs a version that does not support the level.
    #[error("server {member} at {address} supports feature level {supported}, not {wanted}")]
    Unsupported {
        /// The member that lacks the level.
        member: MemberId,
        /// Its address.
        address: String,
        /// The highest level that it supports.
        supported: u32,
        /// The level that was to be used.
        wanted: u32,
    },
    /// A member did not say which level it supports.
    #[error("server {member} at {address} does not answer, so its version is unknown: {reason}")]
    Unanswered {
        /// The silent member.
        member: MemberId,
        /// Its address.
        address: String,
        /// The error of the request.
        reason: String,
    },
    /// A member joined or left while the members were asked.
    #[error("the servers of the cluster changed while the feature level was being raised")]
    MembersChanged,
    /// No leader confirmed which members there are.
    #[error(transparent)]
    Unconfirmed(#[from] StoreReadError),
    /// The command was not committed, or its outcome is unknown.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// A member that runs a release before the previous one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "member {member} at {address} supports feature level {supported}, and this version needs at least \
     {FEATURE_LEVEL_MIN}"
)]
pub struct OutdatedMember {
    /// Its id.
    pub member: MemberId,
    /// Its address.
    pub address: String,
    /// The highest level that it supports.
    pub supported: u32,
}

impl MemberLevel {
    /// Checks that the member may run beside this one. A member that has not answered passes.
    pub(crate) fn check_minimum(&self) -> Result<(), OutdatedMember> {
        match self.supported {
            Ok(supported) if supported < FEATURE_LEVEL_MIN => Err(OutdatedMember {
                member: self.member.id,
                address: self.member.address.clone(),
                supported,
            }),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Checks that the member supports a level.
    pub(crate) fn check(&self, wanted: u32) -> Result<(), RaiseLevelError> {
        let member = self.member.id;
        let address = self.member.address.clone();

        match self.supported.clone() {
            Ok(supported) if supported >= wanted => Ok(()),
            Ok(supported) => Err(RaiseLevelError::Unsupported {
                member,
                address,
                supported,
                wanted,
            }),
            Err(error) => Err(RaiseLevelError::Unanswered {
                member,
                address,
                reason: error.to_string(),
            }),
        }
    }
}

impl Member {
    /// Asks every member, learners included. Also returns the log index of the membership that was asked.
    pub(super) async fn member_levels(&self) -> (u64, Vec<MemberLevel>) {
        let (membership, members) = {
            let metrics = self.metrics();
            let now = metrics.borrow_watched();

            (
                membership_index(&now.membership_config),
                infos(&now.membership_config),
            )
        };

        let asking = members.into_iter().map(|member| async {
            let asked = self.ask(member.id, &member.address).await;

            let reply = asked.as_ref().ok();
            let last_index = reply.map(|reply| reply.last_index);
            let version = reply.map(|reply| reply.version.clone());
            let skew_ms = reply.and_then(|reply| reply.time_ms.checked_signed_diff(self.time_ms()));

            let replication = reply.map(wire::ReadIndexReply::replication).unwrap_or_default();

            MemberLevel {
                member,
                replication,
                supported: asked
                    .map(|reply| reply.feature_level)
                    .map_err(|error| NoAnswerError::Request {
                        reason: error.to_string(),
                    }),
                last_index,
                version,
                skew_ms,
            }
        });

        (membership, join_all(asking).await)
    }

    /// Whether another member knows that this one was removed from the cluster. Members that do not answer are ignored.
    pub(super) async fn is_removed(&self) -> bool {
        let (known, members) = {
            let metrics = self.metrics();
            let now = metrics.borrow_watched();

            (
                membership_index(&now.membership_config),
                infos(&now.membership_config),
            )
        };

        let was_member = members.iter().any(|member| member.id == self.id());
        let others = members.into_iter().filter(|member| member.id != self.id());

        let replies =
            join_all(others.map(|member| async move { self.ask(member.id, &member.address).await }));

        replies.await.into_iter().flatten().any(|reply| match was_member {
            true => reply.excluded_at > known,
            // This member may have been admitted again after the membership that it knows. Only the leader is certain.
            false => reply.excluded_at > 0 && reply.position.is_some(),
        })
    }

    /// Asks one member for its position and its highest feature level.
    async fn ask(&self, id: MemberId, address: &str) -> Result<wire::ReadIndexReply, ReadIndexError> {
        if id == self.id() {
            return Ok(wire::ReadIndexReply {
                feature_level: FEATURE_LEVEL_MAX,
                last_index: self.last_index(),
                time_ms: self.time_ms(),
                version: env!("CARGO_PKG_VERSION").to_owned(),
                is_witness: self.peers().is_witness(),
                replication: self.listed_replication().into(),
                ..wire::ReadIndexReply::default()
            });
        }

        // Servers ask regularly, which corrects a member that has followed this one to an address that was never listed.
        read_index(
            self.peers().client(id, address),
            &self.own_address().unwrap_or_default(),
            ANSWER_MAX,
        )
        .await
    }

    /// Index of the last entry in this member's log.
    pub(super) fn last_index(&self) -> u64 {
        self.metrics().borrow_watched().last_log_index.unwrap_or_default()
    }

    /// Log index of the committed membership if `id` does not belong to it; otherwise 0.
    pub(super) fn excluded_at(&self, id: MemberId) -> u64 {
        let metrics = self.metrics();
        let now = metrics.borrow_watched();
        let committed = &now.committed_membership_config;
        let is_member = committed.membership().nodes().any(|(known, _)| *known == id.0);
        if is_member { 0 } else { membership_index(committed) }
    }

    /// Checks that a newcomer supports the cluster's feature level, and runs in its role.
    pub(super) async fn check_newcomer(&self, id: MemberId, peer: &RaftNode) -> Result<(), MembershipError> {
        let used = self.feature_level();
        let address = &peer.address;
        let wanted = role(peer.is_witness);

        // A store leaves level 0 when it starts, and asks all members for that.
        if used == 0 {
            return Ok(());
        }

        match self
            .ask(id, address)
            .await
            .map(|reply| (reply.feature_level, role(reply.is_witness)))
        {
            Ok((supported, found)) if supported >= used && found == wanted => Ok(()),
            Ok((supported, found)) if supported >= used => Err(MembershipError::Refused {
                reason: format!("the process at {address} runs as a {found}, and cannot join as a {wanted}"),
            }),
            Ok((supported, _)) => Err(MembershipError::Refused {
                reason: format!(
                    "the cluster uses feature level {used}, and the new {wanted} supports levels up to {supported}; \
                     install the version that the other servers run"
                ),
            }),
            Err(reason) => Err(MembershipError::Unknown {
                reason: format!("cannot reach the new {wanted} at {address}: {reason}"),
            }),
        }
    }
}
