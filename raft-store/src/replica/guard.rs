//! The state with which a member protects the cluster from its own disk, which may have gone back in time.
//!
//! The engine knows nothing of this. The guard decides which requests for votes reach it or leave it, and `rollback` applies
//! the guard to the requests of a leader. docs/decisions/0020-rollback.md has the reasons.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::watch;

use super::floor::{OwnKnowledge, PeerKnowledge, VoteFloor};
use super::types::{LogId, Vote};

/// How long a request waits for the end of the first inquiry, which includes one write to the disk.
const OPENING_MAX: Duration = Duration::from_secs(1);

/// Whether a member takes part in elections and replication.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum GuardPhase {
    /// It has started, and asks the other voters what it may have forgotten.
    #[default]
    Asking,
    /// It takes part, within the limits of its floor.
    Open,
    /// It was the leader, and its memory went back in time. Its engine has to be replaced.
    Resumed,
    /// It has committed entries that the leader lacks. It keeps them, and takes no part until its next start.
    Forked,
}

/// The guard's judgement of a candidate, which may be this member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Candidacy {
    Allowed,
    /// This member may have voted in the candidate's term or a later one, as this vote shows.
    Outdated(Vote),
    /// The candidate may lack an acknowledged write, or this member takes no part.
    Refused,
}

/// The guard of one engine.
#[derive(Default)]
pub(super) struct RollbackGuard {
    phase: watch::Sender<GuardPhase>,
    state: Mutex<GuardState>,
}

#[derive(Default)]
struct GuardState {
    floor: VoteFloor,
    /// The last entries of the voters that answer the inquiry. After a restart, none of them may know that it is committed.
    other_logs: BTreeMap<u64, LogId>,
    /// Whether the log of the process has reported a rollback, and not yet its end.
    is_reported: bool,
}

impl RollbackGuard {
    pub(super) fn phase(&self) -> GuardPhase {
        *self.phase.borrow()
    }

    /// Moves to a later phase, and returns whether that is a change. The last two phases are final.
    pub(super) fn enter(&self, next: GuardPhase) -> bool {
        self.phase.send_if_modified(|phase| {
            let is_change = matches!(phase, GuardPhase::Asking | GuardPhase::Open) && *phase != next;

            if is_change {
                *phase = next;
            }

            is_change
        })
    }

    /// Waits for the end of the first inquiry, and returns whether this member takes part.
    pub(super) async fn is_open(&self) -> bool {
        if self.phase() == GuardPhase::Asking {
            let mut phases = self.phase.subscribe();
            let opening = phases.wait_for(|phase| *phase != GuardPhase::Asking);

            // After the timeout, the phase is still `Asking`.
            let _ = tokio::time::timeout(OPENING_MAX, opening).await;
        }

        self.phase() == GuardPhase::Open
    }

    /// Returns once the phase is [`GuardPhase::Resumed`].
    pub(super) async fn found_resumed(&self) {
        let mut phases = self.phase.subscribe();

        // This cannot fail, because `self` owns the sender.
        let _ = phases.wait_for(|phase| *phase == GuardPhase::Resumed).await;
    }

    /// Decides whether this member may vote for a candidate with this term and this last entry.
    pub(super) async fn judge(&self, term: u64, last: Option<LogId>) -> Candidacy {
        if !self.is_open().await {
            return Candidacy::Refused;
        }

        let state = self.state();

        if let Some(vote) = state.floor.vote_since(term) {
            return Candidacy::Outdated(vote);
        }

        let is_newest = state.other_logs.values().all(|other| last >= Some(*other));

        if is_newest && state.floor.is_reached(last) {
            Candidacy::Allowed
        } else {
            Candidacy::Refused
        }
    }

    pub(super) fn floor(&self) -> VoteFloor {
        self.state().floor
    }

    /// Continues with the stored floor.
    pub(super) fn load(&self, floor: VoteFloor) {
        self.state().floor = floor;
    }

    /// Raises the floor. The caller stores it.
    pub(super) fn raise(&self, own: OwnKnowledge, peer: PeerKnowledge) {
        let mut state = self.state();
        state.floor = state.floor.raised(own, peer);

        if state.floor.is_rolled_back(own.last) && !state.is_reported {
            state.is_reported = true;

            tracing::warn!(
                last_index = own.last.map(|last| last.index()),
                "data went back in time, voting only for a server that has the lost writes"
            );
        }
    }

    /// Whether a log that ends here has reached the floor. Reports the end of a rollback.
    pub(super) fn is_caught_up(&self, last: Option<LogId>) -> bool {
        let mut state = self.state();
        let is_reached = state.floor.is_reached(last);

        if is_reached && state.is_reported {
            state.is_reported = false;
            tracing::info!("caught up after the data went back in time");
        }

        is_reached
    }

    /// Sets the last entry that a candidate needs because of another voter.
    pub(super) fn set_other_log(&self, member: u64, last: Option<LogId>) {
        let mut state = self.state();

        match last {
            Some(last) => state.other_logs.insert(member, last),
            None => state.other_logs.remove(&member),
        };
    }

    pub(super) fn forget_other_logs(&self) {
        self.state().other_logs.clear();
    }

    fn state(&self) -> MutexGuard<'_, GuardState> {
        self.state.lock().expect("no panic while the lock is held")
    }
}
