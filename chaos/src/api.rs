//! The store as clients use it: calls in the types of the simulator, which end when the power is cut.
//!
//! Most of the deliberate bugs are here, as changes to requests and answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raft_store::{
    CommandOutcome, Compacted, MemberId, MemberInfo, MembershipError, ProposeError, Revision, Store,
    StoreReadError, StoreWatcher, View, WatchEnd,
};
use tokio_util::sync::CancellationToken;

use crate::bugs::StoreBug;
use crate::translate;
use crate::types::{
    SimCallError, SimKey, SimRequest, SimResponse, SimScope, SimTransaction, SimVersion, SimWatchEvent,
};

/// A running store. Clones share its state.
#[derive(Debug, Clone)]
pub struct SimStore {
    store: Store,
    power: CancellationToken,
    /// Number of earlier starts of its computer.
    starts: u64,
    /// Number of writes that it has acknowledged.
    acknowledged: Arc<AtomicU64>,
    bug: Option<StoreBug>,
}

impl SimStore {
    /// Wraps a store that runs until `power` is cancelled.
    pub fn new(store: Store, power: CancellationToken, starts: u64, bug: Option<StoreBug>) -> Self {
        Self {
            store,
            power,
            starts,
            acknowledged: Arc::default(),
            bug,
        }
    }

    /// The newest revision, the oldest one that can be read, and the hash of the state. The hash has the form that a member
    /// keeps at every feature level, because raising the level takes no revision.
    pub fn state(&self) -> (u64, u64, String) {
        let hash = self
            .store
            .frozen()
            .hashed_in(raft_store::HashForm::Xxh3)
            .view()
            .hash()
            .to_string();

        (
            self.store.view().revision().0,
            self.store.oldest().0,
            hash[..16].to_owned(),
        )
    }

    /// Asserts the invariants of the state. That reads every object and change, so a run does it only at its end.
    pub fn check(&self) {
        self.store.frozen().check();
    }

    /// The members that the store knows.
    pub fn members(&self) -> Vec<MemberInfo> {
        self.store.members()
    }

    /// Whether the store knows of no incomplete change of the members.
    pub fn is_settled(&self) -> bool {
        self.store.members_are_settled()
    }

    /// Makes a member a voter.
    pub async fn admit(&self, member: u64, address: String, is_witness: bool) -> Result<(), &'static str> {
        if is_witness {
            return self
                .changed(self.store.admit_witness(MemberId(member), address))
                .await;
        }

        self.changed(self.store.admit(MemberId(member), address)).await
    }

    pub async fn remove(&self, member: u64) -> Result<(), &'static str> {
        self.changed(self.store.remove(MemberId(member))).await
    }

    /// The result of a change of the members. The text of an error is only for the trace, and is the same for the same seed.
    async fn changed(
        &self,
        change: impl Future<Output = Result<(), MembershipError>>,
    ) -> Result<(), &'static str> {
        Err(match self.power.run_until_cancelled(change).await {
            None => "power",
            Some(Ok(())) => return Ok(()),
            Some(Err(MembershipError::NotLeader { .. })) => "not the leader",
            Some(Err(MembershipError::Behind { .. })) => "behind",
            Some(Err(MembershipError::Taken { .. })) => "taken",
            Some(Err(MembershipError::Last { .. })) => "the last",
            Some(Err(MembershipError::Unsafe { .. })) => "unsafe",
            Some(Err(MembershipError::Refused { .. })) => "refused",
            Some(Err(MembershipError::Unknown { .. })) => "unknown",
        })
    }

    /// Transfers leadership to another member.
    pub async fn hand_over(&self) -> bool {
        self.power
            .run_until_cancelled(self.store.hand_over())
            .await
            .unwrap_or(false)
    }

    /// Raises the feature level, and returns whether that is known to have happened.
    pub async fn raise_feature_level(&self) -> bool {
        matches!(
            self.power
                .run_until_cancelled(self.store.raise_feature_level())
                .await,
            Some(Ok(_))
        )
    }

    /// Once snapshots may contain edits, most objects are large enough to be stored as such.
    fn transaction(&self, call: u32, write: &SimTransaction) -> raft_store::Transaction {
        let padding = if self.store.feature_level() >= raft_store::earlier_levels::COMPACT_STATE {
            400
        } else {
            0
        };

        translate::transaction(call, write, padding)
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Cancelled when the power is cut.
    pub fn power(&self) -> &CancellationToken {
        &self.power
    }

    /// The term in which the store leads, if it leads.
    pub fn term(&self) -> Option<u64> {
        self.store.term().map(|term| term.0)
    }

    /// Makes a call, which ends with an answer, at the deadline, or when the power is cut.
    pub async fn call(&self, call: u32, action: &SimRequest, deadline: Duration) -> SimResponse {
        let unanswered = |why| match action {
            SimRequest::Write(_) => SimResponse::Unknown,
            _ => SimResponse::Failed(why),
        };

        let answer = tokio::select! {
            biased;
            () = self.power.cancelled() => unanswered(SimCallError::PowerLost),
            answer = tokio::time::timeout(deadline, self.answer(call, action)) => {
                answer.unwrap_or_else(|_| unanswered(SimCallError::Deadline))
            }
        };

        match (answer, action, self.bug) {
            (SimResponse::Unknown, _, Some(StoreBug::UnknownDenied)) => SimResponse::NotAppended("stopped"),
            (SimResponse::Unknown, SimRequest::Write(write), Some(StoreBug::UnknownRepeated)) => {
                self.repeat(self.transaction(call, write));
                SimResponse::Unknown
            }
            (answer, ..) => answer,
        }
    }

    async fn answer(&self, call: u32, action: &SimRequest) -> SimResponse {
        match action {
            SimRequest::Write(write) => self.write(call, write).await,
            SimRequest::Read(key) => match self.newest().await {
                Ok(view) => found(&view, key),
                Err(why) => SimResponse::Failed(why),
            },
            SimRequest::List(resource) => match self.newest().await {
                Ok(view) => self.halved(listed(&view, resource)),
                Err(why) => SimResponse::Failed(why),
            },
            SimRequest::ListAt(resource, at) => self.list_at(resource, Revision(*at)).await,
            SimRequest::Compact(at) => match self.store.compact(Revision(*at)).await {
                Ok(()) => SimResponse::Done,
                Err(_) => SimResponse::Failed(SimCallError::Compaction),
            },
            SimRequest::Snapshot => match self.store.snapshot().await {
                Ok(()) => SimResponse::Done,
                Err(_) => SimResponse::Failed(SimCallError::Snapshot),
            },
        }
    }

    /// Lists the objects at a revision that some member has reported, so this member will reach it.
    async fn list_at(&self, resource: &str, at: Revision) -> SimResponse {
        if self.store.at_least(at).await.is_err() {
            return SimResponse::Failed(SimCallError::Stopped);
        }

        match self.store.view_at(at) {
            Ok(view) => self.halved(listed(&view, resource)),
            Err(Compacted { oldest }) => SimResponse::Compacted { oldest: oldest.0 },
        }
    }

    async fn write(&self, call: u32, write: &SimTransaction) -> SimResponse {
        let mut transaction = self.transaction(call, write);

        match self.bug {
            Some(StoreBug::GuardsIgnored) => transaction.preconditions.clear(),
            Some(StoreBug::FenceIgnored) => transaction.fence = None,
            Some(StoreBug::RefusesWrongly) if call.is_multiple_of(50) && !write.guards.is_empty() => {
                return SimResponse::Refused { guard: 0 };
            }
            _ => {}
        }

        match self.store.propose(transaction).await {
            Ok(CommandOutcome::Applied { first, last, entries }) => {
                let is_first = self.acknowledged.fetch_add(1, Ordering::Relaxed) == 0;
                let reuses = self.bug == Some(StoreBug::RevisionReused) && self.starts > 0;
                let lag = u64::from(reuses && is_first && first.0 > 1);

                let mut versions: Vec<SimVersion> =
                    entries.iter().map(|entry| translate::version(entry)).collect();

                versions.iter_mut().for_each(|version| version.revision -= lag);

                SimResponse::Applied {
                    first: first.0 - lag,
                    last: last.0 - lag,
                    versions,
                }
            }
            Ok(CommandOutcome::Refused { precondition, .. }) => SimResponse::Refused { guard: precondition },
            Err(ProposeError::Unknown) => SimResponse::Unknown,
            Err(ProposeError::NotLeader { .. }) => SimResponse::NotAppended("not the leader"),
            Err(ProposeError::TooLarge { .. }) => SimResponse::NotAppended("too large"),
            Err(ProposeError::Stopped) => SimResponse::NotAppended("stopped"),
        }
    }

    /// Repeats a write while its outcome is unknown, which a client must not do.
    fn repeat(&self, transaction: raft_store::Transaction) {
        let store = self.store.clone();

        let again = async move {
            let mut answers = 0;

            while answers < 2 {
                tokio::time::sleep(Duration::from_millis(1)).await;

                // No client gets these outcomes.
                answers += u32::from(store.propose(transaction.clone()).await.is_ok());
            }
        };

        tokio::spawn(self.power.clone().run_until_cancelled_owned(again));
    }

    async fn newest(&self) -> Result<View, SimCallError> {
        if self.bug == Some(StoreBug::ReadsNeedDisk) && self.store.term().is_none() {
            return Err(SimCallError::DiskFailed);
        }

        if self.bug == Some(StoreBug::FollowerReadsStale) && self.store.term().is_none() {
            return Ok(self.store.view());
        }

        let view = self.store.linearizable().await.map_err(|error| match error {
            StoreReadError::NoLeader => SimCallError::NoLeader,
            StoreReadError::Wrong => SimCallError::WrongState,
            StoreReadError::Stopped => SimCallError::Stopped,
        })?;

        if self.bug == Some(StoreBug::ReadsStale) {
            let before = Revision(view.revision().0.saturating_sub(1));
            return Ok(self.store.view_at(before).unwrap_or(view));
        }

        Ok(view)
    }

    /// Removes the last step of a transaction from a list that shows it.
    fn halved(&self, answer: SimResponse) -> SimResponse {
        match answer {
            SimResponse::Listed { at, mut items } if self.bug == Some(StoreBug::ListsHalf) => {
                let step = |items: &[(SimKey, SimVersion)], revision| {
                    items.iter().position(|(_, version)| version.revision == revision)
                };

                let last = step(&items, at);
                let before = step(&items, at.saturating_sub(1));

                match (last, before) {
                    (Some(last), Some(before)) if items[last].1.id.call == items[before].1.id.call => {
                        items.remove(last);
                        SimResponse::Listed { at: at - 1, items }
                    }
                    _ => SimResponse::Listed { at, items },
                }
            }
            other => other,
        }
    }

    /// Begins a watch. Fails with the oldest available revision.
    pub fn watch(&self, scope: &SimScope, after: u64) -> Result<SimWatch, u64> {
        if self.bug == Some(StoreBug::HistoryDenied) && after > 0 && after.is_multiple_of(5) {
            return Err(after + 1);
        }

        let begins = match self.bug {
            Some(StoreBug::WatchRepeats) => after.saturating_sub(1),
            _ => after,
        };

        let watch = self.store.watch(translate::interest(scope), Revision(begins));
        let watcher = watch.map_err(|compacted| compacted.oldest.0)?;
        let skips = self.bug == Some(StoreBug::WatchSkips) && after > 0;

        Ok(SimWatch {
            watcher,
            power: self.power.clone(),
            bug: self.bug,
            skips,
        })
    }
}

/// A watch, which ends when the power is cut.
#[derive(Debug)]
pub struct SimWatch {
    watcher: StoreWatcher,
    power: CancellationToken,
    bug: Option<StoreBug>,
    skips: bool,
}

impl SimWatch {
    /// Waits for the next changes. Fails with the reason why the watch has ended. Cancelling loses no changes.
    pub async fn next(&mut self) -> Result<Vec<SimWatchEvent>, &'static str> {
        let delivered = tokio::select! {
            biased;
            () = self.power.cancelled() => return Err("power"),
            delivered = self.watcher.next() => delivered,
        };

        let changes = delivered.map_err(|end| match end {
            WatchEnd::Lagged { .. } => "lagged",
            WatchEnd::Gone { .. } => "gone",
            WatchEnd::Stopped => "stopped",
        })?;

        let mut changes: Vec<SimWatchEvent> = changes
            .iter()
            .map(|change| translate::watch_event(change))
            .collect();

        if std::mem::take(&mut self.skips) {
            changes.remove(0);
        }

        if self.bug == Some(StoreBug::WatchReorders) && changes.len() > 1 {
            changes.swap(0, 1);
        }

        Ok(changes)
    }

    /// All changes up to this revision have been delivered.
    pub fn progress(&self) -> u64 {
        self.watcher.progress().0
            + if self.bug == Some(StoreBug::ProgressAhead) {
                2
            } else {
                0
            }
    }
}

fn found(view: &View, key: &SimKey) -> SimResponse {
    let entry: Option<Arc<_>> = view.get(&translate::store_key(key));

    SimResponse::Found {
        at: view.revision().0,
        version: entry.as_deref().map(translate::version),
    }
}

fn listed(view: &View, resource: &str) -> SimResponse {
    let items = view.list(resource, None, None);

    let items = items
        .map(|entry| {
            (
                translate::object_key(&entry.object.key),
                translate::version(entry),
            )
        })
        .collect();

    SimResponse::Listed {
        at: view.revision().0,
        items,
    }
}
