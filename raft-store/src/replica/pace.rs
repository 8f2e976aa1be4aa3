//! Decides when the leader sends its next append to a member. A commit needs only the fastest followers, so:
//!
//! - A member that the quorum does not need gets the entries of [`REST`] in one append and with one sync.
//! - A new commit index waits up to [`COMMIT_HOLD`] for entries with which it can travel.
//!
//! Neither applies to a member whose clients wait for it to apply the log, which it shows by forwarding a write or a read.
//! A server never rests because a witness is ahead: that witness would have to win the next election.
//! Only the time of a message changes, so the safety of Raft does not depend on this module.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

/// The time between two appends to a member that the quorum does not need. If a faster follower fails, one commit takes this
/// much longer.
pub(super) const REST: Duration = Duration::from_millis(10);

/// How long an append without entries is held back.
pub(super) const COMMIT_HOLD: Duration = Duration::from_millis(2);

/// How long a member gets everything at once after one of its requests.
const URGENT: Duration = Duration::from_millis(100);

/// The progress of the followers, from which the leader paces its appends.
#[derive(Default)]
pub(crate) struct AppendPacer(Mutex<PacerState>);

#[derive(Default)]
struct PacerState {
    /// Empty while the membership changes.
    voters: Vec<u64>,
    /// The witnesses among them.
    witnesses: Vec<u64>,
    followers: BTreeMap<u64, PacedFollower>,
}

#[derive(Default)]
struct PacedFollower {
    /// The last index that it has acknowledged; `None` if it rests or does not answer.
    acknowledged: Option<u64>,
    urged: Option<Instant>,
    wake: Arc<Notify>,
}

impl PacedFollower {
    fn is_urgent(&self) -> bool {
        self.urged.is_some_and(|urged| urged.elapsed() < URGENT)
    }
}

impl AppendPacer {
    /// Sets the voters, the leader included, each with whether it is a witness. Without any, nothing is delayed.
    pub(super) fn set_voters(&self, voters: impl Iterator<Item = (u64, bool)> + Clone) {
        let mut members = self.members();

        members
            .followers
            .values_mut()
            .for_each(|follower| follower.acknowledged = None);

        members.witnesses = voters
            .clone()
            .filter(|(_, is_witness)| *is_witness)
            .map(|(id, _)| id)
            .collect();

        members.voters = voters.map(|(id, _)| id).collect();
    }

    /// Notified when the appends to a member must no longer wait.
    pub(super) fn wake_of(&self, member: u64) -> Arc<Notify> {
        self.members().followers.entry(member).or_default().wake.clone()
    }

    /// Records that clients of a member wait for it to apply the log.
    pub(super) fn urge(&self, member: u64) {
        if let Some(follower) = self.members().followers.get_mut(&member) {
            follower.urged = Some(Instant::now());
            follower.wake.notify_waiters();
        }
    }

    /// Whether an append to a member may wait at all.
    pub(super) fn may_wait(&self, member: u64) -> bool {
        let members = self.members();

        !members.voters.is_empty()
            && !members
                .followers
                .get(&member)
                .is_some_and(PacedFollower::is_urgent)
    }

    /// Records an acknowledgement, and returns whether the member may rest: the leader and followers that do not rest were a
    /// quorum for this index without it.
    pub(super) fn acknowledge(&self, member: u64, index: u64) -> bool {
        let PacerState {
            voters,
            witnesses,
            followers,
        } = &mut *self.members();

        let is_ahead = |voter: &&u64| {
            **voter != member
                && !witnesses.contains(voter)
                && followers
                    .get(*voter)
                    .is_some_and(|other| other.acknowledged >= Some(index))
        };

        let is_spare = voters.iter().filter(is_ahead).count() >= voters.len() / 2;
        let follower = followers.entry(member).or_default();
        let rests = is_spare && !voters.is_empty() && !follower.is_urgent();
        follower.acknowledged = (!rests).then_some(index);
        rests
    }

    /// Records that the appends to a member have ended.
    pub(super) fn forget(&self, member: u64) {
        if let Some(follower) = self.members().followers.get_mut(&member) {
            follower.acknowledged = None;
        }
    }

    fn members(&self) -> MutexGuard<'_, PacerState> {
        self.0.lock().expect("no panic while the lock is held")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITNESS: u64 = 9;

    /// A member acknowledges the log up to an index.
    #[derive(Debug)]
    struct Acknowledgement {
        member: u64,
        index: u64,
        may_rest: bool,
    }

    fn rests(member: u64, index: u64) -> Acknowledgement {
        Acknowledgement {
            member,
            index,
            may_rest: true,
        }
    }

    fn goes_on(member: u64, index: u64) -> Acknowledgement {
        Acknowledgement {
            member,
            index,
            may_rest: false,
        }
    }

    /// The servers from 1 to `servers` vote, and the first leads. The witness votes if it acknowledges anything.
    fn check(servers: u64, steps: &[Acknowledgement]) {
        let mut voters: Vec<u64> = (1..=servers).collect();

        if steps.iter().any(|step| step.member == WITNESS) {
            voters.push(WITNESS);
        }

        let pacer = AppendPacer::default();
        pacer.set_voters(voters.into_iter().map(|id| (id, id == WITNESS)));

        for step in steps {
            let may_rest = pacer.acknowledge(step.member, step.index);
            assert_eq!(may_rest, step.may_rest, "{step:?} in {steps:?}");
        }
    }

    #[test]
    fn only_members_that_the_quorum_does_not_need_rest() {
        check(
            3,
            &[
                goes_on(2, 1),
                rests(3, 1),
                goes_on(2, 2),
                goes_on(2, 3),
                rests(3, 2),
                goes_on(3, 4),
                rests(2, 4),
                goes_on(3, 5),
            ],
        );
        check(
            5,
            &[
                goes_on(2, 1),
                goes_on(3, 1),
                rests(4, 1),
                rests(5, 1),
                goes_on(4, 2),
                goes_on(2, 2),
                rests(3, 2),
            ],
        );
        check(2, &[goes_on(2, 1), goes_on(2, 2)]);
    }

    #[test]
    fn a_witness_rests_but_lets_no_server_rest() {
        check(
            2,
            &[
                goes_on(WITNESS, 1),
                goes_on(2, 1),
                goes_on(2, 2),
                rests(WITNESS, 2),
                goes_on(WITNESS, 3),
                goes_on(2, 3),
            ],
        );
    }

    #[test]
    fn a_learner_does_not_count_for_the_quorum() {
        check(3, &[goes_on(4, 1), goes_on(2, 1), rests(3, 1), rests(4, 1)]);
    }

    #[test]
    fn no_member_rests_while_the_membership_changes() {
        check(0, &[goes_on(2, 1), goes_on(3, 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_with_waiting_clients_does_not_rest() {
        let pace = AppendPacer::default();
        pace.set_voters((1..=3).map(|id| (id, false)));
        assert!(!pace.acknowledge(2, 9) && pace.acknowledge(3, 1) && pace.may_wait(3));
        pace.urge(3);
        assert!(!pace.acknowledge(3, 2) && !pace.may_wait(3));
        tokio::time::sleep(URGENT).await;
        assert!(pace.acknowledge(3, 3) && pace.may_wait(3));
    }
}
