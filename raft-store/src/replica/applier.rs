//! Implements openraft's state machine with a [`StateMachine`]: applies committed entries and publishes them in batches.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use futures::{FutureExt as _, Stream, StreamExt as _};
use mvcc::{Command, CommandBody, FEATURE_LEVEL_MAX, Term};
use openraft::entry::RaftPayload as _;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder as _};

use super::consistency::ConsistencyCheck;
use super::ledger::StateMark;
use super::log_store::LogStore;
use super::snapshot::{RaftSnapshot, SnapshotBuilder, SnapshotBytes, SnapshotContents, SnapshotStorage};
use super::types::{LogId, RaftEntry, SnapshotMeta, StoredMembership, TypeConfig, membership_index};
use crate::alarm::PanicAlarm;
use crate::machine::StateMachine;

/// Maximum number of entries that are published together. A batch becomes visible at its end, so its size is bounded.
const BATCH_MAX: usize = 4096;

/// The state with its log position. It outlives the engine that applies entries to it: after a disk failure, the next
/// engine continues with the same state.
pub(crate) struct AppliedState {
    machine: StateMachine,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    /// Marks of the current batch.
    marks: Vec<StateMark>,
    consistency: Arc<ConsistencyCheck>,
}

/// Applies entries to the state. The lock is contended only while a failed engine is being replaced.
pub(crate) struct Applier {
    core: Arc<Mutex<AppliedState>>,
    /// The log, which may release applied entries from memory.
    log: LogStore,
    snapshots: SnapshotStorage,
    alarm: PanicAlarm,
}

impl AppliedState {
    pub(crate) fn new(machine: StateMachine, consistency: Arc<ConsistencyCheck>) -> Arc<Mutex<Self>> {
        let last_applied = None;
        let membership = StoredMembership::default();
        let marks = Vec::new();

        Arc::new(Mutex::new(Self {
            machine,
            last_applied,
            membership,
            marks,
            consistency,
        }))
    }

    pub(super) fn apply(&mut self, entry: &RaftEntry) {
        assert!(
            Some(entry.log_id) > self.last_applied,
            "entries are applied once, in the order of the log"
        );

        debug_assert!(
            self.last_applied
                .is_none_or(|last| last.index() < entry.log_id.index()),
            "the applied index only grows"
        );

        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(proposal) => {
                let term = Term(entry.log_id.committed_leader_id().term);
                self.apply_command(proposal.command(), term);
            }
            EntryPayload::Membership(_) => {
                let membership = entry.payload.get_membership().expect("matched above");
                self.membership = StoredMembership::new(Some(entry.log_id), membership);

                self.consistency
                    .ledger()
                    .set_voters(self.membership.membership().voter_ids().collect());
            }
        }

        self.last_applied = Some(entry.log_id);

        if StateMark::is_due(entry.log_id.index()) {
            self.marks
                .push(StateMark::of(self.machine.state(), entry.log_id.index()));
        }
    }

    /// The feature level is raised only if the members are still those that were asked whether they support it. This is
    /// decided here because `mvcc` does not know the members.
    fn apply_command(&mut self, command: &Command, term: Term) {
        if let CommandBody::RaiseFeatureLevel { level, membership } = command.body {
            assert!(
                level <= FEATURE_LEVEL_MAX,
                "a command that this version does not support is refused on arrival"
            );

            if membership != membership_index(&self.membership) {
                return self.machine.refuse(command);
            }
        }

        self.machine.apply(command, term);
    }

    /// The replicated feature level.
    pub(super) fn feature_level(&self) -> u32 {
        self.machine.state().feature_level()
    }

    fn publish(&mut self) {
        self.machine.publish();

        if let Some(last) = self.last_applied {
            let newest = StateMark::of(self.machine.state(), last.index());
            self.consistency.ledger().note(&self.marks, newest);
        }

        self.marks.clear();
    }

    pub(super) fn contents(&self) -> SnapshotContents {
        SnapshotContents {
            state: self.machine.state().clone(),
            last_applied: self.last_applied,
            membership: self.membership.clone(),
        }
    }

    pub(super) fn replace(&mut self, contents: SnapshotContents) {
        self.machine.replace(contents.state);
        self.last_applied = contents.last_applied;
        self.membership = contents.membership;
        self.marks.clear();
        let mut ledger = self.consistency.ledger();
        ledger.begin_again();
        ledger.set_voters(self.membership.membership().voter_ids().collect());
    }

    /// Ends every watch, because the state is wrong.
    pub(super) fn disown(&mut self) {
        self.machine.disown();
    }

    /// Replaces a wrong state. Watches that were started in the meantime end too.
    pub(super) fn restore(&mut self, contents: SnapshotContents) {
        self.disown();
        self.replace(contents);
    }

    /// The state machine, for tests that corrupt the state.
    #[cfg(test)]
    pub(super) fn machine(&mut self) -> &mut StateMachine {
        &mut self.machine
    }
}

impl Applier {
    pub(crate) fn new(
        core: Arc<Mutex<AppliedState>>,
        log: LogStore,
        snapshots: SnapshotStorage,
        alarm: PanicAlarm,
    ) -> Self {
        Self {
            core,
            log,
            snapshots,
            alarm,
        }
    }

    /// The last entry that was applied to the state.
    pub(super) fn last_applied(&self) -> Option<LogId> {
        self.core().last_applied
    }

    /// Saves a snapshot of the current state.
    pub(super) async fn save(&self) -> io::Result<()> {
        let contents = self.core().contents();

        SnapshotBuilder {
            snapshots: self.snapshots.clone(),
            contents,
            alarm: self.alarm.clone(),
        }
        .build_snapshot()
        .await
        .map(drop)
    }

    fn core(&self) -> MutexGuard<'_, AppliedState> {
        self.core.lock().expect("no panic while the lock is held")
    }
}

impl RaftStateMachine<TypeConfig> for Applier {
    type SnapshotData = SnapshotBytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let core = self.core();
        Ok((core.last_applied, core.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let _guard = self.alarm.guard("apply");
        let mut entries = entries.fuse();

        while let Some(first) = entries.next().await {
            let ready = std::iter::from_fn(|| entries.next().now_or_never().flatten());
            let mut responders = Vec::new();

            let applied = {
                let mut core = self.core();

                for item in std::iter::once(first).chain(ready).take(BATCH_MAX) {
                    let (entry, responder) = item?;
                    core.apply(&entry);
                    responders.extend(responder);
                }

                core.publish();
                core.last_applied
            };

            if let Some(applied) = applied {
                self.log.applied(applied.index());
            }

            responders.into_iter().for_each(|responder| responder.send(()));
        }

        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let snapshots = self.snapshots.clone();
        let contents = self.core().contents();

        SnapshotBuilder {
            snapshots,
            contents,
            alarm: self.alarm.clone(),
        }
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, image: SnapshotBytes) -> io::Result<()> {
        let _guard = self.alarm.guard("the snapshot installation");
        let snapshots = self.snapshots.clone();

        let install = move || {
            let contents = image.load()?;
            snapshots.adopt(&image, &contents)?;
            Ok::<_, io::Error>(contents)
        };

        let contents = if self.snapshots.waits() {
            tasks::spawn_blocking(install).await.map_err(io::Error::other)??
        } else {
            install()?
        };

        debug_assert!(
            self.last_applied() <= contents.last_applied,
            "a snapshot never undoes applied entries"
        );

        self.core().replace(contents);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        self.snapshots.current()
    }
}
