//! Compares the requests of other members with this member's memory, to notice that one of them went back in time.

use std::io;
use std::time::Duration;

use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::rt::WatchReceiver as _;
use openraft::storage::RaftLogStorage as _;
use proto::peer::{self as wire, ReplicationState};
use tokio::time::Instant;

use super::convert;
use super::floor::{OwnKnowledge, PeerKnowledge, exclude_each_other};
use super::guard::{Candidacy, GuardPhase};
use super::inquiry::INQUIRY_TERM;
use super::member::Member;
use super::transport::PeerRefusal;
use super::types::{LogId, RaftEntry, TypeConfig, Vote};

/// A member without contact to the leader for this long does not replicate. Its API server is not ready then either.
const CONTACT_MAX: Duration = Duration::from_secs(5);

/// Whether a request for a vote has an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ballot {
    Vote,
    PreVote,
}

impl Member {
    /// Answers a candidate. If the guard refuses it, the engine only tells its position.
    pub(super) async fn answer_candidate(
        &self,
        ballot: Ballot,
        request: VoteRequest<TypeConfig>,
    ) -> Result<wire::VoteReply, PeerRefusal> {
        let candidate = request.vote.leader_id;
        let guard = self.peers().guard();

        let candidacy = match candidate.term {
            // The others must not wait for a member that takes no part.
            INQUIRY_TERM if guard.phase() == GuardPhase::Forked => return Err(PeerRefusal::Stopped),
            INQUIRY_TERM => Candidacy::Refused,
            term => guard.judge(term, request.last_log_id).await,
        };

        let answer = match (ballot, candidacy) {
            (Ballot::Vote, Candidacy::Allowed) => self.raft().vote(request).await,
            _ => self.raft().pre_vote(request).await,
        };

        let answer = answer.map_err(|_| PeerRefusal::Stopped)?;
        let term = answer.vote.leader_id.term;
        let acknowledged = self.peers().sent().acknowledged(term, candidate.voted_for);

        let vote = match candidacy {
            Candidacy::Outdated(later) if later.leader_id.term > term => later,
            _ => answer.vote,
        };

        Ok(wire::VoteReply {
            vote: Some(convert::vote(&vote)),
            granted: answer.vote_granted && candidacy == Candidacy::Allowed,
            last: answer.last_log_id.as_ref().map(convert::position),
            committed: self.log().committed().as_ref().map(convert::position),
            acknowledged: acknowledged.as_ref().map(convert::position),
        })
    }

    /// Checks an append before the engine gets it. Returns a later vote if the leader has been replaced.
    pub(super) async fn check_leader(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        acknowledged: Option<LogId>,
    ) -> Result<Option<Vote>, PeerRefusal> {
        let guard = self.peers().guard();

        if !guard.is_open().await {
            return Err(PeerRefusal::Stopped);
        }

        if let Some(later) = guard
            .floor()
            .vote_since(request.vote.leader_id.term.saturating_add(1))
        {
            return Ok(Some(later));
        }

        if self.is_forked_from(request) {
            if guard.enter(GuardPhase::Forked) {
                tracing::error!(
                    fix = "to drop the data of this server: kontiki member remove, and join it again; to keep only its data: kontiki recover",
                    "this server and the leader have different writes, because servers went back in time; refusing requests"
                );
            }

            return Err(PeerRefusal::Stopped);
        }

        if let Some(forgotten) = self.forgotten_as_leader(request, acknowledged) {
            self.peers().found_resumed(forgotten);
            return Err(PeerRefusal::Stopped);
        }

        Ok(None)
    }

    /// Whether the leader has committed or sent an entry that excludes one that is committed here.
    fn is_forked_from(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        // In this order, the term is at least that of the leader that has committed the entry.
        let Some(committed) = self.log().committed() else {
            return false;
        };

        let own = self.log().knowledge();

        // A former leader may have entries that were never committed.
        if request.vote.leader_id.term < own.term {
            return false;
        }

        // This member has started with data from the time before the others joined, and has continued alone.
        if self.is_sole() && request.leader_commit > own.last {
            return true;
        }

        let sent = request.entries.iter().map(|entry| entry.log_id);
        let mut of_leader = sent.chain(request.prev_log_id).chain(request.leader_commit);
        of_leader.any(|entry| exclude_each_other(entry, committed))
    }

    /// An entry which shows that this member has led, and that its memory then went back in time.
    fn forgotten_as_leader(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        acknowledged: Option<LogId>,
    ) -> Option<LogId> {
        let own = self.log().knowledge();
        let sent = self.peers().sent();

        if !sent.has_written(own.last?) || request.vote.leader_id.term < own.term {
            return None;
        }

        let entries = request.entries.iter();
        let replaced = entries
            .clone()
            .filter(|entry| sent.has_written(entry.log_id) && self.has_another(entry));

        let named = entries.map(|entry| entry.log_id).chain(request.prev_log_id);
        let unknown = named.filter(|entry| sent.has_forgotten(*entry));
        let lost = acknowledged.filter(|acknowledged| Some(*acknowledged) > own.last);

        replaced
            .map(|entry| entry.log_id)
            .chain(unknown)
            .chain(lost)
            .max()
    }

    /// Whether the log has another proposal with the same term and index. Uncommitted entries are always in memory.
    fn has_another(&self, entry: &RaftEntry) -> bool {
        let proposal = |entry: &RaftEntry| match &entry.payload {
            EntryPayload::Normal(proposal) => Some(proposal.command().proposal),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        };

        self.log()
            .held(entry.log_id.index())
            .is_some_and(|own| own.log_id == entry.log_id && proposal(&own) != proposal(entry))
    }

    /// Raises the floor after an append that did not continue the log. `own` is from before that append.
    pub(super) async fn on_conflict(
        &self,
        own: OwnKnowledge,
        leader: PeerKnowledge,
    ) -> Result<(), PeerRefusal> {
        self.peers().guard().raise(own, leader);
        self.save_floor().await.map_err(|_| PeerRefusal::Stopped)
    }

    pub(super) async fn save_floor(&self) -> io::Result<()> {
        self.log().save_floor(self.peers().guard().floor()).await
    }

    /// Removes the uncommitted entries of a leader whose memory went back in time, after its engine has stopped. It may have
    /// written other entries with the same positions before. The floor stands in for those that the cluster relies on.
    pub(super) async fn drop_uncommitted(&self) -> io::Result<()> {
        let applied = self.metrics().borrow_watched().last_applied;
        let kept = self.log().committed().max(applied).max(self.log().purged());
        self.save_floor().await?;

        if kept.is_some() && kept < self.log().last() {
            self.log().clone().truncate_after(kept).await?;
        }

        Ok(())
    }

    /// Whether this member receives the log. For a leader, [`ReplicationState::Stalled`] means that no quorum does.
    pub(super) fn replication(&self) -> ReplicationState {
        let guard = self.peers().guard();

        if guard.phase() == GuardPhase::Forked {
            ReplicationState::Forked
        } else if guard.floor().is_rolled_back(self.log().last()) {
            ReplicationState::RolledBack
        } else if !self.in_contact(CONTACT_MAX) {
            ReplicationState::Detached
        } else if self.peers().stall().is_stalled(Instant::now()) {
            ReplicationState::Stalled
        } else {
            ReplicationState::Replicating
        }
    }

    /// The state for the list of members, in which the followers answer for a stalled leader.
    pub(super) fn listed_replication(&self) -> ReplicationState {
        match self.replication() {
            ReplicationState::Stalled if self.leads().is_some() => ReplicationState::Replicating,
            state => state,
        }
    }
}
