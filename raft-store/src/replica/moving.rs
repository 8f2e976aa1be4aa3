//! Changes the address of a member that was started with another address than the membership has.
//!
//! The member tells its address to the others with `ReadIndex`. Each of them checks that the
//! member answers there and that no other process answers for it at the old address, and then calls it at the new one. This
//! needs no quorum. The leader also writes the address into the membership.
//!
//! A wrong address cannot count one member twice, because each request names the member that it is for.

use std::time::Duration;

use futures::future::join_all;
use openraft::rt::WatchReceiver as _;
use openraft::{ChangeMembers, Precondition};
use proto::peer as wire;
use proto::store as stored;

use super::member::{Member, WriteError};
use super::membership::{CHANGE_MAX, MemberInfo, MembershipError};
use super::network::{OTHER_REPLY, PeerClient};
use super::transport::{PeerReply, PeerRequest, TransportError};
use super::types::RaftNode;
use crate::member_id::MemberId;

/// How long a member may take to answer at an address that is being checked.
const CHECK_MAX: Duration = Duration::from_secs(2);
/// How long a member may take to check both addresses, and the leader to write the new one.
const TELL_MAX: Duration = Duration::from_secs(8);

/// The result of one attempt to make the address of this member known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AnnounceOutcome {
    /// The membership has the address.
    Listed,
    /// Other members use the address. It is in the membership as soon as a leader has written and replicated it.
    Accepted,
    /// No other member has answered.
    Unanswered,
    /// The members do not use the address, for this reason.
    Refused(String),
}

/// The reason why a member did not tell its position.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadIndexError {
    #[error("{}", .error.reason)]
    Request { error: TransportError },
    #[error("{}", OTHER_REPLY)]
    OtherReply,
}

/// The reason why the new address of a member is not used. The text is sent to that member, which shows it to the user.
#[derive(Debug, thiserror::Error)]
enum MoveError {
    #[error("server {checker} cannot reach it at {address}: {error}")]
    Unreachable {
        checker: MemberId,
        address: String,
        error: ReadIndexError,
    },
    #[error("server {member} still runs at {address}, so this data directory is a copy of its own")]
    StillRunning { member: MemberId, address: String },
    #[error(
        "server {member} has confirmed log entry {confirmed}, and this data directory ends at {last_index}, so it is an old copy"
    )]
    OldCopy {
        member: MemberId,
        confirmed: u64,
        last_index: u64,
    },
    #[error(transparent)]
    Settle(MembershipError),
    #[error(transparent)]
    Change(Box<WriteError>),
    #[error("the new address was not committed within {:?}", CHANGE_MAX)]
    NotCommitted,
}

impl Member {
    /// Tells the address of this member to the others. `elsewhere` has further addresses at which they may answer.
    pub(super) async fn announce(&self, elsewhere: Vec<stored::Member>) -> AnnounceOutcome {
        let members = self.members();

        let Some(own) = self.own_address() else {
            return AnnounceOutcome::Listed;
        };

        if members
            .iter()
            .all(|member| member.id != self.id() || *member.address == *own)
        {
            return AnnounceOutcome::Listed;
        }

        let others: Vec<&MemberInfo> = members.iter().filter(|member| member.id != self.id()).collect();

        let telling = others.iter().map(|member| async {
            let reply = read_index(self.peers().client(member.id, &member.address), &own, TELL_MAX).await;
            reply.ok().map(|reply| (member.id.0, reply))
        });

        let mut replies: Vec<_> = join_all(telling).await.into_iter().flatten().collect();

        // The leader may have moved or joined while this member was away.
        let leaders: Vec<_> = replies
            .iter()
            .filter_map(|(_, reply)| reply.leader.clone())
            .collect();

        for other in leaders.into_iter().chain(elsewhere) {
            if other.id != self.id().0 && replies.iter().all(|(id, _)| *id != other.id) {
                replies.extend(self.tell_at(&other, &own).await.map(|reply| (other.id, reply)));
            }
        }

        let announced = verdict(&own, replies.iter().map(|(_, reply)| reply));

        // A leader needs no incoming connections, so only another voter can confirm that the address works.
        let is_confirmed =
            announced == AnnounceOutcome::Accepted || others.iter().all(|member| !member.is_voter);

        if is_confirmed && self.leads().is_some() {
            return match self.list_address(self.id(), &own).await {
                Ok(()) => AnnounceOutcome::Listed,
                Err(error) => AnnounceOutcome::Refused(error.to_string()),
            };
        }

        announced
    }

    /// Tells the address of this member to one at the given address, and calls that one there if it answers.
    async fn tell_at(&self, other: &stored::Member, own: &str) -> Option<wire::ReadIndexReply> {
        let client = self.peers().client_at(MemberId(other.id), &other.address);
        let reply = read_index(client, own, TELL_MAX).await.ok()?;

        if let Some(listed) = self.listed(other.id) {
            self.peers().book().redirect(other.id, &listed, &other.address);
        }

        Some(reply)
    }

    /// Handles the address in a request, and returns the fields of the reply that concern addresses.
    pub(super) async fn answer_address(&self, from: u64, address: &str) -> wire::ReadIndexReply {
        let own = self.own_address().map(|own| own.to_string()).unwrap_or_default();

        let mut reply = wire::ReadIndexReply {
            address: own,
            ..wire::ReadIndexReply::default()
        };

        if address.is_empty() || from == self.id().0 {
            return reply;
        }

        if let Err(error) = self.follow_address(MemberId(from), address).await {
            reply.sender_refused = error.to_string();
        }

        reply.sender_address = self.used(from).unwrap_or_default();

        reply.leader = self.leader_id().and_then(|id| {
            Some(stored::Member {
                id,
                address: self.used(id)?,
                is_witness: self.is_listed_as_witness(id),
            })
        });

        reply
    }

    async fn follow_address(&self, member: MemberId, address: &str) -> Result<(), MoveError> {
        let (Some(listed), Some(used)) = (self.listed(member.0), self.used(member.0)) else {
            return Ok(());
        };

        if used != address {
            self.check_move(member, &used, address).await?;
            tracing::info!(server = %member, address, before = used, "server answers at another address");
            self.peers().book().redirect(member.0, &listed, address);
        }

        if listed != address && self.leads().is_some() {
            self.list_address(member, address).await?;
        }

        Ok(())
    }

    /// Two processes with copies of one data directory would vote twice, and an old copy has forgotten entries that the
    /// member has confirmed.
    async fn check_move(&self, member: MemberId, old: &str, new: &str) -> Result<(), MoveError> {
        let confirmed = self.confirmed_by(member);
        let ask = |address| read_index(self.peers().client_at(member, address), "", CHECK_MAX);

        match tokio::join!(ask(old), ask(new)) {
            (_, Err(error)) => Err(MoveError::Unreachable {
                checker: self.id(),
                address: new.to_owned(),
                error,
            }),
            // The process listens on both addresses.
            (Ok(there), Ok(_)) if there.address == new => Ok(()),
            (Ok(_), Ok(_)) => Err(MoveError::StillRunning {
                member,
                address: old.to_owned(),
            }),
            (Err(_), Ok(reply)) if reply.last_index < confirmed => Err(MoveError::OldCopy {
                member,
                confirmed,
                last_index: reply.last_index,
            }),
            (Err(_), Ok(_)) => Ok(()),
        }
    }

    /// The last entry that a member has confirmed to this one as its leader.
    fn confirmed_by(&self, member: MemberId) -> u64 {
        let metrics = self.metrics();
        let now = metrics.borrow_watched();

        let matched = now
            .replication
            .as_ref()
            .and_then(|all| all.get(&member.0))
            .and_then(Option::as_ref);

        matched.map_or(0, |matched| matched.index())
    }

    /// Writes an address into the membership. The precondition keeps it from adding a member that is being removed.
    async fn list_address(&self, member: MemberId, address: &str) -> Result<(), MoveError> {
        self.settle().await.map_err(MoveError::Settle)?;

        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: self.membership_position(),
        };

        if self.listed(member.0).is_none_or(|listed| listed == address) {
            return Ok(());
        }

        let peer = RaftNode {
            address: address.to_owned(),
            is_witness: self.is_listed_as_witness(member.0),
        };

        let change = ChangeMembers::SetNodes([(member.0, peer)].into());
        let changing = self.raft().change_membership_if(change, true, [unchanged]);

        match tokio::time::timeout(CHANGE_MAX, changing).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(MoveError::Change(Box::new(error))),
            Err(_) => Err(MoveError::NotCommitted),
        }
    }

    fn listed(&self, member: u64) -> Option<String> {
        self.members()
            .into_iter()
            .find(|known| known.id.0 == member)
            .map(|known| known.address)
    }

    fn is_listed_as_witness(&self, member: u64) -> bool {
        self.members()
            .iter()
            .any(|known| known.id.0 == member && known.is_witness)
    }

    fn used(&self, member: u64) -> Option<String> {
        let listed = self.listed(member)?;
        Some(self.peers().book().used(member).unwrap_or(listed))
    }
}

/// Asks a member for its position, and tells it `own` unless that is empty.
pub(super) async fn read_index(
    client: PeerClient,
    own: &str,
    within: Duration,
) -> Result<wire::ReadIndexReply, ReadIndexError> {
    let request = wire::ReadIndexRequest {
        envelope: client.envelope(),
        address: own.to_owned(),
    };

    match client.call(PeerRequest::ReadIndex(request), within).await {
        Ok(PeerReply::ReadIndex(reply)) => Ok(reply),
        Ok(_) => Err(ReadIndexError::OtherReply),
        Err(error) => Err(ReadIndexError::Request { error }),
    }
}

/// What the replies of the other members mean together.
fn verdict<'a>(own: &str, replies: impl Iterator<Item = &'a wire::ReadIndexReply>) -> AnnounceOutcome {
    let mut announced = AnnounceOutcome::Unanswered;

    for reply in replies {
        let refusal = match reply.sender_refused.as_str() {
            "" if reply.address.is_empty() => "another server runs a version that cannot change addresses",
            "" if reply.sender_address != own => "it is not a member any more",
            refusal => refusal,
        };

        match (refusal, reply.position.is_some()) {
            ("", _) => announced = AnnounceOutcome::Accepted,
            // Only the leader's answer is final.
            (_, true) => return AnnounceOutcome::Refused(refusal.to_owned()),
            (_, false) if announced == AnnounceOutcome::Unanswered => {
                announced = AnnounceOutcome::Refused(refusal.to_owned())
            }
            (_, false) => {}
        }
    }

    announced
}
