//! The store as clients use it: calls in the types of the simulator, which end when the power is cut.
//!
//! Most of the deliberate bugs are here, as changes to requests and answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raft_store::{
    Compacted, MemberId, MemberInfo, MembershipError, Outcome, ProposeError, ReadError, Revision, Store,
    View, WatchEnd, Watcher,
};
use tokio_util::sync::CancellationToken;

use crate::bugs::Bug;
use crate::translate;
use crate::types::{Action, CallError, ObjectKey, Response, Scope, Version, WatchEvent, Write};

/// A running store. Clones share its state.
#[derive(Debug, Clone)]
pub struct Api {
    store: Store,
    power: CancellationToken,
    /// Number of earlier starts of its computer.
    starts: u64,
    /// Number of writes that it has acknowledged.
    acknowledged: Arc<AtomicU64>,
    bug: Option<Bug>,
}

impl Api {
    /// Wraps a store that runs until `power` is cancelled.
    pub fn new(store: Store, power: CancellationToken, starts: u64, bug: Option<Bug>) -> Self {
        Self { store, power, starts, acknowledged: Arc::default(), bug }
    }

    /// The newest revision, the oldest one that can be read, and the hash of the state. The hash has the form that a member
    /// keeps at every feature level, because raising the level takes no revision.
    pub fn state(&self) -> (u64, u64, String) {
        let hash = self.store.frozen().hashed_in(raft_store::HashForm::Xxh3).view().hash().to_string();
        (self.store.view().revision().0, self.store.oldest().0, hash[..16].to_owned())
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
            return self.changed(self.store.admit_witness(MemberId(member), address)).await;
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
        self.power.run_until_cancelled(self.store.hand_over()).await.unwrap_or(false)
    }

    /// Raises the feature level, and returns whether that is known to have happened.
    pub async fn raise_feature_level(&self) -> bool {
        matches!(self.power.run_until_cancelled(self.store.raise_feature_level()).await, Some(Ok(_)))
    }

    /// Once snapshots may contain edits, most objects are large enough to be stored as such.
    fn transaction(&self, call: u32, write: &Write) -> raft_store::Transaction {
        let padding = if self.store.has(raft_store::Feature::CompactState) { 400 } else { 0 };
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
    pub async fn call(&self, call: u32, action: &Action, deadline: Duration) -> Response {
        let unanswered = |why| match action {
            Action::Write(_) => Response::Unknown,
            _ => Response::Failed(why),
        };
        let answer = tokio::select! {
            biased;
            () = self.power.cancelled() => unanswered(CallError::PowerLost),
            answer = tokio::time::timeout(deadline, self.answer(call, action)) => {
                answer.unwrap_or_else(|_| unanswered(CallError::Deadline))
            }
        };
        match (answer, action, self.bug) {
            (Response::Unknown, _, Some(Bug::UnknownDenied)) => Response::NotAppended("stopped"),
            (Response::Unknown, Action::Write(write), Some(Bug::UnknownRepeated)) => {
                self.repeat(self.transaction(call, write));
                Response::Unknown
            }
            (answer, ..) => answer,
        }
    }

    async fn answer(&self, call: u32, action: &Action) -> Response {
        match action {
            Action::Write(write) => self.write(call, write).await,
            Action::Read(key) => match self.newest().await {
                Ok(view) => found(&view, key),
                Err(why) => Response::Failed(why),
            },
            Action::List(resource) => match self.newest().await {
                Ok(view) => self.halved(listed(&view, resource)),
                Err(why) => Response::Failed(why),
            },
            Action::ListAt(resource, at) => self.list_at(resource, Revision(*at)).await,
            Action::Compact(at) => match self.store.compact(Revision(*at)).await {
                Ok(()) => Response::Done,
                Err(_) => Response::Failed(CallError::Compaction),
            },
            Action::Snapshot => match self.store.snapshot().await {
                Ok(()) => Response::Done,
                Err(_) => Response::Failed(CallError::Snapshot),
            },
        }
    }

    /// Lists the objects at a revision that some member has reported, so this member will reach it.
    async fn list_at(&self, resource: &str, at: Revision) -> Response {
        if self.store.at_least(at).await.is_err() {
            return Response::Failed(CallError::Stopped);
        }
        match self.store.view_at(at) {
            Ok(view) => self.halved(listed(&view, resource)),
            Err(Compacted { oldest }) => Response::Compacted { oldest: oldest.0 },
        }
    }

    async fn write(&self, call: u32, write: &Write) -> Response {
        let mut transaction = self.transaction(call, write);
        match self.bug {
            Some(Bug::GuardsIgnored) => transaction.preconditions.clear(),
            Some(Bug::FenceIgnored) => transaction.fence = None,
            Some(Bug::RefusesWrongly) if call.is_multiple_of(50) && !write.guards.is_empty() => {
                return Response::Refused { guard: 0 };
            }
            _ => {}
        }
        match self.store.propose(transaction).await {
            Ok(Outcome::Applied { first, last, entries }) => {
                let is_first = self.acknowledged.fetch_add(1, Ordering::Relaxed) == 0;
                let reuses = self.bug == Some(Bug::RevisionReused) && self.starts > 0;
                let lag = u64::from(reuses && is_first && first.0 > 1);
                let mut versions: Vec<Version> =
                    entries.iter().map(|entry| translate::version(entry)).collect();
                versions.iter_mut().for_each(|version| version.revision -= lag);
                Response::Applied { first: first.0 - lag, last: last.0 - lag, versions }
            }
            Ok(Outcome::Refused { precondition, .. }) => Response::Refused { guard: precondition },
            Err(ProposeError::Unknown) => Response::Unknown,
            Err(ProposeError::NotLeader { .. }) => Response::NotAppended("not the leader"),
            Err(ProposeError::TooLarge { .. }) => Response::NotAppended("too large"),
            Err(ProposeError::Stopped) => Response::NotAppended("stopped"),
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

    async fn newest(&self) -> Result<View, CallError> {
        if self.bug == Some(Bug::ReadsNeedDisk) && self.store.term().is_none() {
            return Err(CallError::DiskFailed);
        }
        if self.bug == Some(Bug::FollowerReadsStale) && self.store.term().is_none() {
            return Ok(self.store.view());
        }
        let view = self.store.linearizable().await.map_err(|error| match error {
            ReadError::NoLeader => CallError::NoLeader,
            ReadError::Wrong => CallError::WrongState,
            ReadError::Stopped => CallError::Stopped,
        })?;
        if self.bug == Some(Bug::ReadsStale) {
            let before = Revision(view.revision().0.saturating_sub(1));
            return Ok(self.store.view_at(before).unwrap_or(view));
        }
        Ok(view)
    }

    /// Removes the last step of a transaction from a list that shows it.
    fn halved(&self, answer: Response) -> Response {
        match answer {
            Response::Listed { at, mut items } if self.bug == Some(Bug::ListsHalf) => {
                let step = |items: &[(ObjectKey, Version)], revision| {
                    items.iter().position(|(_, version)| version.revision == revision)
                };
                let (last, before) = (step(&items, at), step(&items, at.saturating_sub(1)));
                match (last, before) {
                    (Some(last), Some(before)) if items[last].1.id.call == items[before].1.id.call => {
                        items.remove(last);
                        Response::Listed { at: at - 1, items }
                    }
                    _ => Response::Listed { at, items },
                }
            }
            other => other,
        }
    }

    /// Begins a watch. Fails with the oldest available revision.
    pub fn watch(&self, scope: &Scope, after: u64) -> Result<Watch, u64> {
        if self.bug == Some(Bug::HistoryDenied) && after > 0 && after.is_multiple_of(5) {
            return Err(after + 1);
        }
        let begins = match self.bug {
            Some(Bug::WatchRepeats) => after.saturating_sub(1),
            _ => after,
        };
        let watch = self.store.watch(translate::interest(scope), Revision(begins));
        let watcher = watch.map_err(|compacted| compacted.oldest.0)?;
        let skips = self.bug == Some(Bug::WatchSkips) && after > 0;
        Ok(Watch { watcher, power: self.power.clone(), bug: self.bug, skips })
    }
}

/// A watch, which ends when the power is cut.
#[derive(Debug)]
pub struct Watch {
    watcher: Watcher,
    power: CancellationToken,
    bug: Option<Bug>,
    skips: bool,
}

impl Watch {
    /// Waits for the next changes. Fails with the reason why the watch has ended. Cancelling loses no changes.
    pub async fn next(&mut self) -> Result<Vec<WatchEvent>, &'static str> {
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
        let mut changes: Vec<WatchEvent> =
            changes.iter().map(|change| translate::watch_event(change)).collect();
        if std::mem::take(&mut self.skips) {
            changes.remove(0);
        }
        if self.bug == Some(Bug::WatchReorders) && changes.len() > 1 {
            changes.swap(0, 1);
        }
        Ok(changes)
    }

    /// All changes up to this revision have been delivered.
    pub fn progress(&self) -> u64 {
        self.watcher.progress().0 + if self.bug == Some(Bug::ProgressAhead) { 2 } else { 0 }
    }
}

fn found(view: &View, key: &ObjectKey) -> Response {
    let entry: Option<Arc<_>> = view.get(&translate::store_key(key));
    Response::Found { at: view.revision().0, version: entry.as_deref().map(translate::version) }
}

fn listed(view: &View, resource: &str) -> Response {
    let items = view.list(resource, None, None);
    let items =
        items.map(|entry| (translate::object_key(&entry.object.key), translate::version(entry))).collect();
    Response::Listed { at: view.revision().0, items }
}
