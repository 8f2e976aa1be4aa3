//! Handles the requests of other members.

use futures::future::join_all;
use mvcc::{Command, FEATURE_LEVEL_MAX};
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendError, ReadPolicy, TransferLeaderRequest, VoteRequest};
use openraft::rt::WatchReceiver as _;
use proto::peer as wire;
use proto::store as stored;
use tokio::time::Instant;

use super::convert;
use super::floor::PeerKnowledge;
use super::member::{COMMIT_WAIT_MAX, Member};
use super::rollback::Ballot;
use super::snapshot::RaftSnapshot;
use super::transport::{PeerRefusal, PeerReply, PeerRequest};
use super::types::{SnapshotMeta, TypeConfig, Vote};
use crate::member_id::MemberId;

impl Member {
    /// Handles a request that is addressed to this member.
    pub(super) async fn answer(&self, request: PeerRequest) -> Result<PeerReply, PeerRefusal> {
        match request {
            PeerRequest::Append(request) => self.append(request).await.map(PeerReply::Append),
            PeerRequest::Vote(request) => {
                let own = self.metrics().borrow_watched().vote;
                let request = read_vote_request(request, Some(own))?;
                self.answer_candidate(Ballot::Vote, request)
                    .await
                    .map(PeerReply::Vote)
            }
            PeerRequest::PreVote(request) => {
                let request = read_vote_request(request, None)?;
                self.answer_candidate(Ballot::PreVote, request)
                    .await
                    .map(PeerReply::Vote)
            }
            PeerRequest::Snapshot(offer, body) => {
                let (vote, meta) = read_offer(offer)?;

                // Verified before the engine installs it: the engine treats a failed installation as a disk failure.
                if body.0.verified().map_err(malformed)? != meta {
                    return Err(malformed("the snapshot does not match its description"));
                }

                let vote = match self.follow_to(vote, &meta).await? {
                    Some(vote) => vote,
                    None => {
                        let snapshot = RaftSnapshot {
                            meta,
                            snapshot: body.0,
                        };

                        self.raft()
                            .install_full_snapshot(vote, snapshot)
                            .await
                            .map_err(stopped)?
                            .vote
                    }
                };

                self.hear();

                Ok(PeerReply::Snapshot(wire::SnapshotReply {
                    vote: Some(convert::vote(&vote)),
                }))
            }
            PeerRequest::Transfer(request) => {
                if request.to == self.id().0 && self.peers().is_witness() {
                    return Ok(PeerReply::Transfer(wire::TransferReply { accepted: false }));
                }

                let request = read_transfer(request)?;

                self.context()
                    .raft_metrics
                    .expect(crate::raft_metrics::ElectionCause::Transfer);

                let answer = self
                    .raft()
                    .handle_transfer_leader(request)
                    .await
                    .map_err(stopped)?;

                Ok(PeerReply::Transfer(wire::TransferReply {
                    accepted: answer.is_ok(),
                }))
            }
            PeerRequest::ReadIndex(request) => {
                let from = request.envelope.map_or(0, |envelope| envelope.from);
                let addresses = self.answer_address(from, &request.address).await;

                let position = match self
                    .urged(from, self.raft().get_read_log_id(ReadPolicy::ReadIndex))
                    .await
                {
                    Ok((read, _)) => Some(convert::position(read.log_id())),
                    Err(RaftError::APIError(_)) => None,
                    Err(RaftError::Fatal(fatal)) => return Err(stopped(fatal)),
                };

                Ok(PeerReply::ReadIndex(wire::ReadIndexReply {
                    position,
                    feature_level: FEATURE_LEVEL_MAX,
                    last_index: self.last_index(),
                    excluded_at: self.excluded_at(MemberId(from)),
                    time_ms: self.time_ms(),
                    version: env!("CARGO_PKG_VERSION").to_owned(),
                    is_witness: self.peers().is_witness(),
                    replication: self.listed_replication().into(),
                    ..addresses
                }))
            }
            PeerRequest::Propose(request) => {
                let from = request.envelope.as_ref().map_or(0, |envelope| envelope.from);
                self.urged(from, self.take(request)).await.map(PeerReply::Propose)
            }
            PeerRequest::Admit(request) => self.answer_admission(request).await.map(PeerReply::Admit),
            PeerRequest::Remove(request) => Ok(PeerReply::Remove(self.answer_removal(request).await)),
            PeerRequest::Fetch(request, _) => self.answer_fetch(request).await.map(PeerReply::Fetch),
            PeerRequest::History(_) => Err(PeerRefusal::History {
                what: "the engine has no history".into(),
            }),
            PeerRequest::Summary(_) => Err(malformed("the engine has no summary")),
        }
    }

    /// Answers a member that is going to wait until it has applied the log, and sends it the log without delay.
    async fn urged<T>(&self, member: u64, answering: impl Future<Output = T>) -> T {
        self.peers().pace().urge(member);
        let answer = answering.await;
        self.peers().pace().urge(member);
        answer
    }

    pub(super) async fn append(
        &self,
        request: wire::AppendRequest,
    ) -> Result<wire::AppendReply, PeerRefusal> {
        use wire::append_reply::Reply;
        let is_heartbeat = request.entries.is_empty();
        let agreed = request.agreed.clone();
        let acknowledged = request.acknowledged.map(convert::read_position);
        let leader_last = request.last.map(convert::read_position);
        let request = read_append(request)?;
        let last = request.last_log_id();
        let committed = request.leader_commit;

        let later_vote = self.check_leader(&request, acknowledged).await?;
        let own = self.log().knowledge();

        let answer = match later_vote {
            Some(vote) => Err(AppendError::HigherVote(vote)),
            None => self.raft().append_entries(request).await.map_err(stopped)?,
        };

        match &answer {
            Ok(accepted) => {
                self.hear();
                self.consistency().hear(agreed.as_ref());

                if leader_last.is_some() {
                    self.peers()
                        .stall()
                        .observe(*accepted, leader_last, Instant::now());
                }
            }
            Err(AppendError::Conflict { .. }) => {
                let leader = PeerKnowledge {
                    vote: None,
                    committed,
                    acknowledged,
                };

                self.on_conflict(own, leader).await?;
            }
            Err(AppendError::HigherVote(_)) => {}
        }

        let marks = if is_heartbeat {
            self.consistency().own_marks()
        } else {
            Vec::new()
        };

        let reply = match answer {
            Ok(accepted) if accepted == last => Reply::Success(true),
            Ok(Some(accepted)) => Reply::Partial(convert::position(&accepted)),
            // No entry was accepted, as if the position before them were missing.
            Ok(None) | Err(AppendError::Conflict { .. }) => Reply::Conflict(true),
            Err(AppendError::HigherVote(vote)) => Reply::HigherVote(convert::vote(&vote)),
        };

        Ok(wire::AppendReply {
            reply: Some(reply),
            marks,
            last: own.last.as_ref().map(convert::position),
        })
    }

    /// Handles an offered snapshot as an append without entries after the snapshot's end, and returns the vote for the
    /// reply; `None` if this member's log does not contain that end, so that the snapshot has to be installed.
    ///
    /// A leader that has purged its log while it was isolated sends a snapshot that may end before the log of its
    /// follower. Installing it would be useless, and the engine's position of submitted writes would go back.
    async fn follow_to(&self, vote: Vote, meta: &SnapshotMeta) -> Result<Option<Vote>, PeerRefusal> {
        let end = meta.last_log_id;

        let nothing = AppendEntriesRequest {
            vote,
            prev_log_id: end,
            entries: Vec::new(),
            leader_commit: end,
        };

        if let Some(later) = self.check_leader(&nothing, None).await? {
            return Ok(Some(later));
        }

        match self.raft().append_entries(nothing).await.map_err(stopped)? {
            Ok(accepted) if accepted == end => Ok(Some(vote)),
            Err(AppendError::HigherVote(higher)) => Ok(Some(higher)),
            Ok(_) | Err(AppendError::Conflict { .. }) => Ok(None),
        }
    }

    /// Appends the proposals that a follower has forwarded. A repeated request is accepted only once.
    async fn take(&self, request: wire::ProposeRequest) -> Result<wire::ProposeReply, PeerRefusal> {
        let commands = read_commands(request.commands)?;

        // The request is recorded even if this member is not the leader. Otherwise one copy could be accepted and the
        // other one answered with "not appended", and the sender would propose the command again.
        let is_new = self.arrivals().is_new(request.sender, request.sequence);
        let leads = self.leads().is_some_and(|term| term.0 == request.term);

        let outcomes = if !is_new {
            commands
                .iter()
                .map(|_| outcome(wire::propose_outcome::Outcome::Unknown(true)))
                .collect()
        } else if !leads {
            commands.iter().map(|_| not_leader(self.leader_id())).collect()
        } else {
            join_all(commands.into_iter().map(|command| self.take_one(command))).await
        };

        Ok(wire::ProposeReply { outcomes })
    }

    async fn take_one(&self, command: Command) -> wire::ProposeOutcome {
        use wire::propose_outcome::Outcome;

        // The follower has stopped waiting by then.
        let appending = tokio::time::timeout(COMMIT_WAIT_MAX, self.append_command(command));

        let Ok(appended) = appending.await else {
            return outcome(Outcome::Unknown(true));
        };

        match appended {
            Ok(position) => outcome(Outcome::Position(position)),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                not_leader(forward.leader_id)
            }
            Err(_) => outcome(Outcome::Unknown(true)),
        }
    }
}

fn outcome(outcome: wire::propose_outcome::Outcome) -> wire::ProposeOutcome {
    wire::ProposeOutcome {
        outcome: Some(outcome),
    }
}

fn not_leader(leader: Option<u64>) -> wire::ProposeOutcome {
    outcome(wire::propose_outcome::Outcome::NotLeader(wire::NotLeader {
        leader,
    }))
}

pub(super) fn read_append(
    request: wire::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, PeerRefusal> {
    let mut reader = mvcc::decode::TransactionDecoder::default();

    let entries = request
        .entries
        .iter()
        .map(|entry| convert::read_sent_entry(entry, &mut reader))
        .collect::<Result<_, _>>();

    Ok(AppendEntriesRequest {
        vote: convert::read_vote(request.vote.ok_or_else(|| malformed("`vote` is missing"))?),
        prev_log_id: request.previous.map(convert::read_position),
        entries: entries.map_err(malformed)?,
        leader_commit: request.committed.map(convert::read_position),
    })
}

pub(super) fn read_offer(offer: wire::SnapshotOffer) -> Result<(Vote, SnapshotMeta), PeerRefusal> {
    let vote = convert::read_vote(offer.vote.ok_or_else(|| malformed("`vote` is missing"))?);
    let last_log_id = offer.last.map(convert::read_position);

    let last_membership =
        convert::read_stored_membership(offer.membership.unwrap_or_default()).map_err(malformed)?;

    Ok((
        vote,
        SnapshotMeta {
            last_log_id,
            last_membership,
        },
    ))
}

pub(super) fn read_transfer(
    request: wire::TransferRequest,
) -> Result<TransferLeaderRequest<TypeConfig>, PeerRefusal> {
    let from = convert::read_vote(request.from.ok_or_else(|| malformed("`from` is missing"))?);

    Ok(TransferLeaderRequest::new(
        from,
        request.to,
        request.last.map(convert::read_position),
    ))
}

pub(super) fn read_commands(commands: Vec<stored::Command>) -> Result<Vec<Command>, PeerRefusal> {
    commands
        .into_iter()
        .map(|command| {
            convert::read_command(command)
                .map(convert::detached)
                .map_err(malformed)
        })
        .collect()
}

/// `own` is the vote of the asked member. A transfer ends only the lease of the leader that has begun it. The message does
/// not name that leader, but it is the only one of the term before the candidate's.
pub(super) fn read_vote_request(
    request: wire::VoteRequest,
    own: Option<Vote>,
) -> Result<VoteRequest<TypeConfig>, PeerRefusal> {
    let vote = convert::read_vote(request.vote.ok_or_else(|| malformed("`vote` is missing"))?);

    let is_predecessor =
        |own: &Vote| own.committed && own.leader_id.term.checked_add(1) == Some(vote.leader_id.term);

    Ok(VoteRequest {
        vote,
        last_log_id: request.last.map(convert::read_position),
        leadership_transfer_from: own.filter(|own| request.leadership_transfer && is_predecessor(own)),
    })
}

fn malformed(what: impl std::fmt::Display) -> PeerRefusal {
    PeerRefusal::Malformed {
        what: what.to_string(),
    }
}

fn stopped(_: impl std::fmt::Display) -> PeerRefusal {
    PeerRefusal::Stopped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_ends_only_the_lease_of_the_leader_before_it() {
        for (leadership_transfer, own, ends) in [
            (true, Vote::new_committed(4, 1), true),
            (false, Vote::new_committed(4, 1), false),
            (true, Vote::new(4, 1), false),
            (true, Vote::new_committed(3, 1), false),
            (true, Vote::new_committed(5, 3), false),
        ] {
            let vote = Some(convert::vote(&Vote::new(5, 2)));

            let request = wire::VoteRequest {
                vote,
                leadership_transfer,
                ..wire::VoteRequest::default()
            };

            let read = read_vote_request(request, Some(own)).expect("a vote");
            assert_eq!(read.leadership_transfer_from, ends.then_some(own), "{own}");
        }
    }
}
