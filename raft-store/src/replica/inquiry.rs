//! After each start, asks the other voters for their terms and positions, until this member follows a leader.
//!
//! The question is a pre-vote for term 0. A voter refuses that at once, without an effect, and tells its vote and its last
//! entry. A voter that does not answer is not waited for, so that a cluster starts with any quorum.

use std::convert::Infallible;
use std::time::Duration;

use futures::future::join_all;
use proto::peer as wire;
use tokio::time::Instant;

use super::convert;
use super::floor::{OwnKnowledge, PeerKnowledge, term_of};
use super::guard::GuardPhase;
use super::member::Member;
use super::membership::infos;
use super::network::PeerClient;
use super::transport::{PeerReply, PeerRequest};
use super::types::Vote;

/// The term of a request that only asks. No candidate has it.
pub(super) const INQUIRY_TERM: u64 = 0;

/// How long a voter may take to answer. The engine refuses its vote for longer after a start, so this delays no election.
const ANSWER_MAX: Duration = Duration::from_millis(500);

/// Pause between two rounds. A voter that starts meanwhile is asked before it can begin an election.
const ROUND_PAUSE: Duration = Duration::from_millis(250);

/// How long a voter with a newer log is preferred. It may be unable to win, for example behind a one-way firewall.
const PREFERENCE_MAX: Duration = Duration::from_secs(10);

/// Another voter.
struct AskedVoter {
    id: u64,
    client: PeerClient,
    first_answer: Option<Instant>,
}

impl Member {
    /// Opens the guard after the first round of questions. Never returns.
    pub(super) async fn inquire(&self) -> Infallible {
        let guard = self.peers().guard();
        let at_start = self.log().knowledge();
        let mut voters = self.other_voters();

        while !voters.is_empty() {
            join_all(voters.iter_mut().map(|voter| self.ask_voter(voter, at_start))).await;

            // The engine fails with its next write, and its successor asks again.
            if let Err(error) = self.save_floor().await {
                tracing::warn!(%error, "failed to store the positions of the other servers");
            }

            guard.enter(GuardPhase::Open);
            tokio::time::sleep(ROUND_PAUSE).await;

            if self.is_in_step() {
                break;
            }

            voters.retain(|voter| {
                let is_over = voter
                    .first_answer
                    .is_some_and(|at| at.elapsed() >= PREFERENCE_MAX);

                if is_over {
                    guard.set_other_log(voter.id, None);
                }

                !is_over
            });
        }

        guard.forget_other_logs();
        guard.enter(GuardPhase::Open);
        std::future::pending().await
    }

    fn other_voters(&self) -> Vec<AskedVoter> {
        let others = infos(self.membership_at_start())
            .into_iter()
            .filter(|member| member.is_voter && member.id != self.id());

        others
            .map(|member| AskedVoter {
                id: member.id.0,
                client: self.peers().client(member.id, &member.address),
                first_answer: None,
            })
            .collect()
    }

    async fn ask_voter(&self, voter: &mut AskedVoter, at_start: OwnKnowledge) {
        let guard = self.peers().guard();

        let request = PeerRequest::PreVote(wire::VoteRequest {
            envelope: voter.client.envelope(),
            vote: Some(convert::vote(&Vote::new(INQUIRY_TERM, self.id().0))),
            ..wire::VoteRequest::default()
        });

        let Ok(PeerReply::Vote(reply)) = voter.client.call(request, ANSWER_MAX).await else {
            return guard.set_other_log(voter.id, None);
        };

        guard.set_other_log(voter.id, reply.last.map(convert::read_position));

        // Later answers are about the time since the start, of which this member has forgotten nothing.
        if voter.first_answer.is_some() {
            return;
        }

        voter.first_answer = Some(Instant::now());

        // Once the guard is open, this member acknowledges entries, and a later leader may remove some of them again.
        let is_comparable =
            guard.phase() == GuardPhase::Asking && reply.vote.is_some_and(|vote| vote.term >= at_start.term);

        let acknowledged = if is_comparable { reply.acknowledged } else { None };

        let peer = PeerKnowledge {
            vote: reply.vote.map(convert::read_vote),
            committed: reply.committed.map(convert::read_position),
            acknowledged: acknowledged.map(convert::read_position),
        };

        guard.raise(self.log().knowledge(), peer);
    }

    /// Whether this member has an entry of the current leader, and therefore everything that the earlier ones have committed.
    fn is_in_step(&self) -> bool {
        let own = self.log().knowledge();
        own.last.map(term_of) == Some(own.term) && self.in_contact(ANSWER_MAX)
    }
}
