//! Applies commands to the state and publishes the result to readers, watchers and proposers.
//!
//! Only the apply task owns a [`StateMachine`]. All other tasks use [`PublishedState`], which is updated once per batch and only
//! with committed commands.

use std::collections::{HashMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};

use arc_swap::ArcSwap;
use mvcc::{Change, Command, CommandOutcome, Compacted, ProposalId, Revision, StoreState, Term, View};
use tokio::sync::{oneshot, watch};

use crate::env::HashSeed;
use crate::housekeeping::StoreLimits;
use crate::hub::WatchHub;
use crate::unread::UnreadChanges;

/// Number of old views that are kept for clients that read a list in pages. Each costs the tree nodes that have changed
/// since; sixteen are enough for as many paginated lists at a time.
const OLD_VIEWS_MAX: usize = 16;

/// Number of changes between two views that are always kept. Undoing a change takes about ten microseconds, so every
/// old revision can be restored within a tenth of a second. A full history has eight of these views.
const CHECKPOINT_INTERVAL: u64 = 8192;

/// The published state, shared by the apply task with readers, watchers and proposers.
pub(crate) struct PublishedState {
    state: ArcSwap<StoreState>,
    applied: watch::Sender<Revision>,
    /// Changes when watchers should report their progress.
    pub(crate) progress_due: watch::Sender<()>,
    pub(crate) hub: WatchHub,
    pub(crate) unread: UnreadChanges,
    proposals: Mutex<HashMap<ProposalId, oneshot::Sender<CommandOutcome>, HashSeed>>,
    old_views: Mutex<OldViews>,
}

/// Views at earlier revisions. Views at other revisions are computed from them by undoing changes.
#[derive(Default)]
struct OldViews {
    /// Views at regular intervals.
    checkpoints: VecDeque<View>,
    /// The views that were requested last.
    asked: VecDeque<View>,
}

impl OldViews {
    /// The view at the lowest revision of a range.
    fn nearest(&self, revisions: &RangeInclusive<Revision>) -> Option<View> {
        let views = self.checkpoints.iter().chain(&self.asked);

        views
            .filter(|view| revisions.contains(&view.revision()))
            .min_by_key(|view| view.revision())
            .cloned()
    }

    fn keep(&mut self, view: View) {
        if self.asked.len() == OLD_VIEWS_MAX {
            self.asked.pop_front();
        }

        self.asked.push_back(view);
    }

    /// Removes the views below the compaction point, which can no longer be requested.
    fn expire(&mut self, oldest: Revision) {
        self.checkpoints.retain(|view| view.revision() >= oldest);
        self.asked.retain(|view| view.revision() >= oldest);
    }

    fn checkpoint(&mut self, view: &View) {
        let last = self.checkpoints.back().map_or(Revision::ZERO, View::revision);

        if view.revision().0 >= last.0 + CHECKPOINT_INTERVAL {
            self.checkpoints.push_back(view.clone());
        }
    }
}

impl PublishedState {
    pub(crate) fn new(state: StoreState, seed: HashSeed) -> Arc<Self> {
        let revision = state.revision();

        Arc::new(Self {
            state: ArcSwap::from_pointee(state),
            applied: watch::Sender::new(revision),
            progress_due: watch::Sender::new(()),
            hub: WatchHub::new(seed, revision),
            unread: UnreadChanges::default(),
            proposals: Mutex::new(HashMap::with_hasher(seed)),
            old_views: Mutex::default(),
        })
    }

    /// The published state.
    pub(crate) fn state(&self) -> arc_swap::Guard<Arc<StoreState>> {
        self.state.load()
    }

    /// Subscribes to the published revision.
    pub(crate) fn applied(&self) -> watch::Receiver<Revision> {
        self.applied.subscribe()
    }

    /// Registers a proposal. Must be called before the proposal is submitted, because it may be applied at once.
    pub(crate) fn expect_outcome(&self, proposal: ProposalId) -> oneshot::Receiver<CommandOutcome> {
        let (sender, receiver) = oneshot::channel();

        self.proposals
            .lock()
            .expect("no panic while the lock is held")
            .insert(proposal, sender);

        receiver
    }

    /// Removes a proposal whose outcome is no longer awaited.
    pub(crate) fn forget_outcome(&self, proposal: ProposalId) {
        self.proposals
            .lock()
            .expect("no panic while the lock is held")
            .remove(&proposal);
    }

    /// Removes all proposals, because a snapshot has replaced the state: the outcomes of the commands that it contains
    /// are not known here.
    fn abandon_outcomes(&self) {
        self.proposals
            .lock()
            .expect("no panic while the lock is held")
            .clear();
    }

    fn resolve(&self, outcomes: Vec<(ProposalId, CommandOutcome)>) {
        let mut proposals = self.proposals.lock().expect("no panic while the lock is held");

        for (proposal, outcome) in outcomes {
            if let Some(waiting) = proposals.remove(&proposal) {
                // The caller may have been cancelled. The write is applied nevertheless.
                let _ = waiting.send(outcome);
            }
        }
    }

    /// The view at a revision, computed from the nearest view that is available.
    pub(crate) fn view_at(&self, at: Revision) -> Result<View, Compacted> {
        let state = self.state.load_full();
        let wanted = state.history().visible(at)?;

        if wanted == state.revision() {
            return Ok(state.view().clone());
        }

        // Another thread may have kept a view of a later state, whose last changes are missing from this history.
        let nearest = self.old_views().nearest(&(wanted..=state.revision()));

        let view = nearest
            .as_ref()
            .unwrap_or(state.view())
            .rewound(state.history(), wanted)?;

        if nearest.is_none_or(|nearest| nearest.revision() != wanted) {
            self.old_views().keep(view.clone());
        }

        Ok(view)
    }

    fn old_views(&self) -> MutexGuard<'_, OldViews> {
        self.old_views.lock().expect("no panic while the lock is held")
    }
}

/// The state and the batch of commands that is being applied to it.
pub(crate) struct StateMachine {
    state: StoreState,
    shared: Arc<PublishedState>,
    /// Changes and outcomes of the current batch.
    changes: Vec<Arc<Change>>,
    outcomes: Vec<(ProposalId, CommandOutcome)>,
    /// Number and size of the changes since progress was last due.
    unreported_changes: usize,
    unreported_bytes: usize,
}

impl StateMachine {
    pub(crate) fn new(state: StoreState, seed: HashSeed) -> Self {
        let shared = PublishedState::new(state.clone(), seed);

        Self {
            state,
            shared,
            changes: Vec::new(),
            outcomes: Vec::new(),
            unreported_changes: 0,
            unreported_bytes: 0,
        }
    }

    pub(crate) fn shared(&self) -> &Arc<PublishedState> {
        &self.shared
    }

    pub(crate) fn state(&self) -> &StoreState {
        &self.state
    }

    /// Replaces the state with that of a snapshot. Watches continue if its history contains the changes that they have
    /// not received yet; otherwise they end.
    pub(crate) fn replace(&mut self, state: StoreState) {
        let seen = self.shared.hub.dispatched();

        let missed: Option<Vec<_>> = state
            .history()
            .after(seen)
            .ok()
            .map(|changes| changes.cloned().collect());

        self.state = state;
        self.changes.clear();
        self.shared.unread.take(Revision(u64::MAX));
        let revision = self.state.revision();
        let oldest = self.state.history().oldest();
        *self.shared.old_views() = OldViews::default();
        self.shared.state.store(Arc::new(self.state.clone()));
        self.shared.applied.send_replace(revision);
        self.shared.abandon_outcomes();

        match missed {
            Some(changes) => self.shared.hub.dispatch(changes.iter(), revision),
            None => self.shared.hub.lose_history(oldest, revision),
        }
    }

    /// Modifies the state without a command, for tests.
    #[cfg(test)]
    pub(crate) fn spoil(&mut self, spoil: impl FnOnce(&mut StoreState)) {
        spoil(&mut self.state);
        self.publish_state();
    }

    /// Ends every watch, because the changes that it has received may be wrong.
    pub(crate) fn disown(&mut self) {
        let revision = self.state.revision();
        self.shared.hub.lose_history(revision, revision);
    }

    /// Applies a committed command. The result is not visible before [`StateMachine::publish`].
    pub(crate) fn apply(&mut self, command: &Command, term: Term) {
        let applied = self.state.apply(command, term);
        self.changes.extend(applied.changes);
        self.outcomes.push((command.proposal, applied.outcome));
    }

    /// Refuses a committed command whose only precondition does not hold.
    pub(crate) fn refuse(&mut self, command: &Command) {
        self.outcomes.push((
            command.proposal,
            CommandOutcome::Refused {
                precondition: 0,
                current: None,
            },
        ));
    }

    /// Makes the batch visible: first to readers, then to watchers, then to proposers. A write can therefore be read by
    /// every client that has been notified of it.
    pub(crate) fn publish(&mut self) {
        if self.outcomes.is_empty() {
            return;
        }

        let revision = self.state.revision();
        let oldest = self.state.history().oldest();

        assert_eq!(
            self.shared.state().revision().0 + self.changes.len() as u64,
            revision.0,
            "a batch continues the published state without a gap"
        );

        debug_assert!(
            self.shared.hub.dispatched() <= revision,
            "watchers are never ahead of the state"
        );

        {
            let mut old_views = self.shared.old_views();
            old_views.checkpoint(self.state.view());

            if oldest != self.shared.state().history().oldest() {
                old_views.expire(oldest);
            }
        }

        self.shared.unread.add(&self.changes);
        self.publish_state();
        self.shared.hub.dispatch(self.changes.iter(), revision);

        self.unreported_changes += self.changes.len();
        self.unreported_bytes += self.changes.iter().map(|change| change.cost()).sum::<usize>();

        let limits = StoreLimits::default().for_state(self.state.view());

        if limits.wants_progress(self.unreported_changes, self.unreported_bytes) {
            self.unreported_changes = 0;
            self.unreported_bytes = 0;
            self.shared.progress_due.send_replace(());
        }

        self.shared.resolve(std::mem::take(&mut self.outcomes));
        self.changes.clear();
    }

    fn publish_state(&self) {
        self.shared.state.store(Arc::new(self.state.clone()));
        self.shared.applied.send_replace(self.state.revision());
    }
}

#[cfg(test)]
mod tests {
    use mvcc::CommandBody;

    use super::*;
    use crate::tests::fixture::put;

    /// Regression test: `publish` keeps a checkpoint before it publishes the state. A reader in between rewound that
    /// checkpoint with the older history, and got a view that still contained the newest batch.
    #[test]
    fn an_old_view_contains_nothing_of_a_batch_that_is_being_published() {
        let create = |name| Command::new(ProposalId(0), CommandBody::Transact(put(name, "v")));
        let mut machine = StateMachine::new(StoreState::default(), HashSeed(0));
        machine.apply(&create("a"), Term(1));
        let first = machine.state().hash();
        machine.apply(&create("b"), Term(1));
        machine.publish();
        machine.apply(&create("c"), Term(1));

        machine
            .shared
            .old_views()
            .checkpoints
            .push_back(machine.state().view().clone());

        let view = machine.shared.view_at(Revision(1)).expect("nothing is compacted");

        assert_eq!((view.len(), view.hash()), (1, first));
    }
}
