//! The public interface of the store.
//!
//! Reads use the state that this member has published, and take no lock that a write holds. A write goes through
//! `Store::submit_in`: the replica commits it, and the state machine reports its outcome when it has applied it.

mod epochs;
mod levels;
mod members;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use mvcc::{
    Command, CommandBody, CommandOutcome, Compacted, Interest, Revision, StateHash, Term, Transaction, View,
};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::alarm::{PanicAlarm, PanicGuard, StorePanic};
use crate::backfill;
use crate::env::Env;
use crate::error::{OpenError, ProposeError, StoreReadError};
use crate::history::{self, History};
use crate::housekeeping::StoreLimits;
use crate::machine::PublishedState;
use crate::maintenance::{StoreMaintenance, watch_space};
use crate::member_id::MemberId;
use crate::proposal::{ProposalPatience, proposal_id};
use crate::raft_metrics::{RaftMetrics, RaftProgress};
use crate::replica::backup::FrozenState;
use crate::replica::transport::{PeerConfig, PeerRefusal, PeerReply, PeerRequest, SnapshotReceiver};
use crate::replica::{MediumOpener, MemberInfo, RaftStorage, Replica};
use crate::space::{DiskSpace, SpaceShortage};
use crate::thread::StoreThread;
use crate::watcher::StoreWatcher;

pub use epochs::{RewindEpoch, RewindGuard, RewindSummary};

/// The configuration of a store.
#[derive(Debug, Clone)]
pub struct StoreOptions {
    /// The directory for the log (`raft/`), the snapshots (`snapshots/`) and older versions (`history/`); `None` keeps them in memory.
    pub data_dir: Option<PathBuf>,
    /// The number of this member. It must stay the same as long as the data exists.
    pub member: MemberId,
    /// The connection to the other members; `None` for a store that never has any.
    pub peering: Option<PeerConfig>,
    /// Limits for history, log and snapshots.
    pub limits: StoreLimits,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            data_dir: None,
            member: MemberId(1),
            peering: None,
            limits: StoreLimits::default(),
        }
    }
}

impl StoreOptions {
    /// A store whose data is lost when the process ends.
    pub fn in_memory() -> Self {
        Self::default()
    }

    /// A store that keeps its data in a directory.
    pub fn in_dir(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: Some(data_dir.into()),
            ..Self::default()
        }
    }
}

/// Longer than all waits of a write together. They do not end while the thread of the store waits for a disk that has stopped.
const WRITE_WAIT_MAX: Duration = Duration::from_secs(30);

/// How long this member may take to apply an entry that the leader has applied.
const OUTCOME_WAIT_MAX: Duration = Duration::from_secs(10);

/// How long to wait for the outcome of a proposal after the connection to the leader was lost.
const UNKNOWN_WAIT_MAX: Duration = Duration::from_secs(2);

/// A handle to the store. Clones share it; it runs until [`Store::shutdown`] or until the last clone is
/// dropped.
#[derive(Clone)]
pub struct Store {
    inner: Arc<StoreInner>,
}

struct StoreInner {
    shared: Arc<PublishedState>,
    replica: Replica,
    env: Env,
    leadership: Arc<watch::Sender<Option<Term>>>,
    membership: Arc<watch::Sender<Vec<MemberInfo>>>,
    stopped: AtomicBool,
    alarm: PanicAlarm,
    tasks: CancellationToken,
    /// The space on the disk; `None` for a store in memory or on a medium of the caller.
    space: Option<Arc<DiskSpace>>,
    history: Arc<History>,
    identity: Option<Arc<str>>,
    epochs: epochs::EpochCounter,
    summaries: crate::SummaryChannel,
    /// `None` for a store that runs in the runtime of its caller.
    _thread: Option<StoreThread>,
}

impl Drop for StoreInner {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

impl Store {
    /// Opens the store. If this member is the only voter, reads and writes are possible at once; otherwise the first
    /// read or write waits for a leader.
    pub async fn open(options: StoreOptions, env: Env) -> Result<Self, OpenError> {
        let Some(dir) = options.data_dir.clone() else {
            return Self::open_on(|| Ok(RaftStorage::in_memory()), options, env).await;
        };

        let space = Arc::new(DiskSpace::of(&dir));

        let opener = {
            let dir = Arc::<Path>::from(dir);
            let space = space.clone();
            Arc::new(move || open_storage(dir.clone(), space.clone()))
        };

        // The tasks that `start` spawns belong to the runtime in which it runs, so it runs on the thread of the store.
        let thread = StoreThread::start().await.map_err(OpenError::Medium)?;
        let runtime = thread.runtime().clone();
        let starting = runtime.spawn(Self::start(opener, Some(space), Some(thread), options, env));

        match starting.await {
            Ok(started) => started,
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }

    /// Opens the store on a medium that the caller provides. `medium` is called again after the medium has failed. It
    /// is called in the caller's runtime and not on another thread, so that a simulation stays on one thread.
    pub async fn open_on(
        medium: impl Fn() -> io::Result<RaftStorage> + Send + Sync + 'static,
        options: StoreOptions,
        env: Env,
    ) -> Result<Self, OpenError> {
        let opener = Arc::new(move || std::future::ready(medium()).boxed());
        let space = None;
        let thread = None;

        Self::start(opener, space, thread, options, env).await
    }

    fn start(
        opener: MediumOpener,
        space: Option<Arc<DiskSpace>>,
        thread: Option<StoreThread>,
        options: StoreOptions,
        env: Env,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(async move {
            let identity = options.peering.as_ref().map(|peering| peering.cluster.clone());
            let peering = options.peering.map(Arc::new);
            let alarm = PanicAlarm::default();
            let log_held_bytes_max = options.limits.log_held_bytes_max;
            let has_own_thread = thread.is_some();

            let starting = Replica::start(
                opener,
                options.member,
                peering,
                log_held_bytes_max,
                has_own_thread,
                &env,
                alarm.clone(),
            );
            let (replica, background, shared) = starting.await?;

            let tasks = CancellationToken::new();
            let spawn = |name, work| tasks::spawn(run_guarded(tasks.clone(), alarm.guard(name), work));

            for (name, work) in replica.work(background) {
                spawn(name, work);
            }

            let leadership = Arc::new(watch::Sender::new(replica.leads()));
            let membership = Arc::new(watch::Sender::new(replica.members()));
            let supervising = replica.clone().supervise(leadership.clone(), membership.clone());
            spawn("the supervisor", supervising.boxed());

            // A witness may win an election, but it serves no clients.
            if replica.is_witness() {
                let handing_over = replica.clone().keep_handing_over(leadership.subscribe());
                spawn("the handover", handing_over.boxed());
            }

            // Only clients read the history, and a witness has none.
            let has_history_on_disk = space.is_some() && !replica.is_witness();

            let history_dir = match options.data_dir {
                Some(dir) if has_history_on_disk => Some(dir.join(history::FOLDER)),
                _ => None,
            };

            let history = Arc::new(History::open(history_dir, shared.clone(), env.clock.clone()));

            let maintenance = StoreMaintenance {
                replica: replica.clone(),
                shared: shared.clone(),
                space: space.clone(),
                history: history.clone(),
            };

            spawn(
                "housekeeping",
                maintenance.run(env.clone(), options.limits).boxed(),
            );

            if let Some(space) = &space {
                let watching = watch_space(space.clone(), replica.clone(), shared.clone());
                spawn("the check of free space", watching.boxed());
            }

            if has_history_on_disk {
                let member = replica.clone();
                let is_alone = move || member.other_servers().is_empty();
                spawn("the history on disk", history.clone().keep(is_alone).boxed());

                let copying = backfill::keep_complete(history.clone(), replica.clone());
                spawn("the copy of the history", copying.boxed());
            }

            let inner = Arc::new(StoreInner {
                shared,
                replica,
                env,
                leadership,
                membership,
                stopped: AtomicBool::new(false),
                alarm,
                tasks,
                space,
                history,
                identity,
                epochs: epochs::EpochCounter::default(),
                summaries: crate::SummaryChannel::default(),
                _thread: thread,
            });

            Ok(Self { inner })
        })
    }

    /// The newest state that this member has published. Never waits, and may be older than the leader's.
    pub fn view(&self) -> View {
        self.inner.shared.state().view().clone()
    }

    /// The state of [`Store::view`] with its history, for backups.
    pub fn frozen(&self) -> FrozenState {
        FrozenState(mvcc::StoreState::clone(&self.inner.shared.state()))
    }

    /// The revision of [`Store::view`].
    pub fn revision(&self) -> Revision {
        self.inner.shared.state().revision()
    }

    /// The size of the objects of [`Store::view`].
    pub fn bytes(&self) -> usize {
        self.inner.shared.state().view().bytes()
    }

    /// A state that contains every write that was acknowledged before the call.
    pub async fn linearizable(&self) -> Result<View, StoreReadError> {
        if self.inner.stopped.load(Ordering::Acquire) {
            return Err(StoreReadError::Stopped);
        }

        self.inner.replica.confirm().await?;
        Ok(self.view())
    }

    /// The state of a leader that has not asked the others whether it still leads. It counts as [`Store::linearizable`] once a later
    /// transaction with this term as its fence is applied, or a later linearizable read ends in this term.
    ///
    /// `None` on other members, and on a sole voter, whose reads ask no other member anyway.
    pub async fn unconfirmed_view(&self) -> Option<(View, Term)> {
        let term = self.inner.replica.confirm_later().await?;
        Some((self.view(), term))
    }

    /// Waits until a revision is visible on this member. The caller must set a deadline.
    pub async fn at_least(&self, revision: Revision) -> Result<View, StoreReadError> {
        let mut applied = self.inner.shared.applied();

        applied
            .wait_for(|applied| *applied >= revision)
            .await
            .map_err(|_| StoreReadError::Stopped)?;

        Ok(self.view())
    }

    /// The state at an earlier revision. A revision inside a transaction is read as the transaction's last one.
    pub fn view_at(&self, revision: Revision) -> Result<View, Compacted> {
        self.inner.shared.view_at(revision)
    }

    /// The history of this member, including the changes that are only on disk.
    pub fn history(&self) -> &History {
        &self.inner.history
    }

    /// The durations and elections that this member has observed.
    pub fn raft_metrics(&self) -> &RaftMetrics {
        self.inner.replica.raft_metrics()
    }

    /// The requests of other members for what this one reports about its own health.
    pub fn summaries(&self) -> &crate::SummaryChannel {
        &self.inner.summaries
    }

    /// The positions of this member in the log.
    pub fn progress(&self) -> RaftProgress {
        self.inner.replica.progress()
    }

    /// The order-independent hash of the published state.
    pub fn hash(&self) -> StateHash {
        self.inner.shared.state().hash()
    }

    /// The oldest revision at which a read or a watch may start.
    pub fn oldest(&self) -> Revision {
        self.inner.shared.state().history().oldest()
    }

    /// Proposes a transaction and waits for its outcome. Dropping the future does not withdraw a submitted proposal.
    pub async fn propose(&self, transaction: Transaction) -> Result<CommandOutcome, ProposeError> {
        self.propose_in(None, transaction).await
    }

    /// Removes history at or below a revision. Housekeeping does this automatically, as the limits require.
    pub async fn compact(&self, at: Revision) -> Result<(), ProposeError> {
        self.submit(CommandBody::Compact(at)).await?;
        Ok(())
    }

    /// Submits a command that writes no objects. It belongs to no epoch, and its size is negligible.
    async fn submit(&self, body: CommandBody) -> Result<CommandOutcome, ProposeError> {
        let epoch = None;
        let bytes = 0;

        self.submit_in(epoch, body, bytes).await
    }

    /// Has a command committed, and waits until this member has applied it.
    async fn submit_in(
        &self,
        epoch: Option<RewindEpoch>,
        body: CommandBody,
        bytes: usize,
    ) -> Result<CommandOutcome, ProposeError> {
        let submitter = self.inner.replica.submitter();
        let room = submitter.room(bytes).await?;

        // The epoch may have ended during the wait for room.
        if let Some(refused) = self.inner.epochs.refusal(epoch) {
            return Ok(refused);
        }

        // The outcome is expected first, because the command may be applied before the submitter answers.
        let proposal = proposal_id(&self.inner.env);
        let mut outcome = self.inner.shared.expect_outcome(proposal);

        let patience = ProposalPatience::of(&body);
        let writing = submitter.submit(Command::new(proposal, body), Some(room), patience);

        let written = match tokio::time::timeout(WRITE_WAIT_MAX, writing).await {
            Ok(Ok(written)) => written,
            Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown),
        };

        let wait_max = match written {
            Ok(()) => OUTCOME_WAIT_MAX,
            // The command may still be applied. Then its outcome is known after all.
            Err(ProposeError::Unknown) if self.inner.replica.has_peers() => UNKNOWN_WAIT_MAX,
            Err(error) => {
                self.inner.shared.forget_outcome(proposal);
                return Err(error);
            }
        };

        // An outcome that has already arrived needs no timer.
        match outcome.try_recv() {
            Ok(outcome) => return Ok(outcome),
            Err(TryRecvError::Closed) => return Err(ProposeError::Unknown),
            Err(TryRecvError::Empty) => {}
        }

        let received = tokio::time::timeout(wait_max, outcome).await;
        self.inner.shared.forget_outcome(proposal);

        match received {
            Ok(Ok(outcome)) => Ok(outcome),
            Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// The runtime in which the connections to other members should run.
    pub(crate) fn runtime(&self) -> &tokio::runtime::Handle {
        self.inner.replica.runtime()
    }

    /// Handles a request of another member.
    ///
    /// # Errors
    /// The request is not for this member, or the store is not running.
    pub async fn answer(&self, request: PeerRequest) -> Result<PeerReply, PeerRefusal> {
        if self.inner.stopped.load(Ordering::Acquire) {
            return Err(PeerRefusal::Stopped);
        }

        if let PeerRequest::Summary(wanted) = &request {
            self.inner.replica.check_addressee(&request)?;

            let now = self.inner.env.clock.now();
            let summary = self.summaries().answer(wanted, now).await;
            return Ok(PeerReply::Summary(summary));
        }

        let PeerRequest::History(wanted) = &request else {
            return self.inner.replica.answer(request).await;
        };

        self.inner.replica.check_addressee(&request)?;

        if !self.inner.replica.is_sound() {
            return Err(PeerRefusal::History {
                what: "the state of this server is wrong".into(),
            });
        }

        let page = backfill::answer(self.inner.history.clone(), wanted).await?;
        Ok(PeerReply::History(page))
    }

    /// Starts to receive a snapshot that another member sends.
    ///
    /// # Errors
    /// The file for it cannot be created.
    pub fn receive_snapshot(&self) -> io::Result<SnapshotReceiver> {
        Ok(SnapshotReceiver(self.inner.replica.incoming()?))
    }

    /// Reports that the disk of this member is full. Reads, deletions and a limited number of small writes still
    /// succeed.
    pub fn full_disk(&self) -> Option<Arc<SpaceShortage>> {
        self.inner.space.as_ref()?.shortage()
    }

    /// The free space on the disk of this member, if it has one.
    pub fn free_bytes(&self) -> Option<u64> {
        self.inner.space.as_ref()?.free_bytes()
    }

    /// Reports that this member should refuse all writes that can wait: its disk is full, and no other member leads.
    /// They would use up the space that deletions need.
    pub fn refuses_growth(&self) -> Option<Arc<SpaceShortage>> {
        let shortage = self.full_disk()?;

        let follows_another_member = self.leader().is_some() && self.term().is_none();

        if follows_another_member {
            return None;
        }

        Some(shortage)
    }

    /// Whether this member's state agrees with that of the majority, as far as it has been compared. A wrong state must
    /// not be shown at all, not even to clients that accept old data.
    pub fn is_sound(&self) -> bool {
        self.inner.replica.is_sound()
    }

    /// Returns when a part of the store has panicked. The process should then exit, because the store cannot continue.
    pub async fn failed(&self) -> StorePanic {
        let alarm = self.inner.alarm.clone();
        alarm.raised().await
    }

    /// Whether the engine is running.
    #[cfg(test)]
    pub(crate) fn runs(&self) -> bool {
        self.inner.replica.runs()
    }

    /// Modifies the state without a log entry, as a memory error would.
    #[cfg(test)]
    pub(crate) fn spoil(&self, spoil: impl FnOnce(&mut crate::machine::StateMachine)) {
        self.inner.replica.spoil(spoil);
    }

    /// Watches an interest from the first change after a revision, which may lie inside a transaction.
    pub fn watch(&self, interest: Interest, after: Revision) -> Result<StoreWatcher, Compacted> {
        StoreWatcher::new(self.inner.shared.clone(), interest, after)
    }

    /// The term in which this member leads, if it is the leader.
    pub fn term(&self) -> Option<Term> {
        self.inner.replica.leads()
    }

    /// Subscribes to [`Store::term`].
    pub fn leadership(&self) -> watch::Receiver<Option<Term>> {
        self.inner.leadership.subscribe()
    }

    /// Takes a snapshot now and purges the log that it replaces.
    pub async fn snapshot(&self) -> Result<(), StoreReadError> {
        let limits = StoreLimits {
            log_keep_entries: 0,
            ..StoreLimits::default()
        };

        self.inner.replica.snapshot(&limits).await
    }

    /// Transfers leadership, stops replication, ends every watch and closes the log. Acknowledged writes are kept.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.inner.replica.hand_over().await;

            self.inner.stopped.store(true, Ordering::Release);
            self.inner.replica.submitter().close();

            // The tasks end first, so that the supervisor does not start another engine.
            self.inner.tasks.cancel();
            self.inner.replica.stop().await;

            self.inner.leadership.send_replace(None);
            self.inner.shared.hub.stop();
            self.inner.history.close().await;
        })
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Store")
            .field("revision", &self.view().revision())
            .finish_non_exhaustive()
    }
}

/// Opens a directory on another thread, because that blocks on the disk.
fn open_storage(dir: Arc<Path>, space: Arc<DiskSpace>) -> BoxFuture<'static, io::Result<RaftStorage>> {
    let opening = tasks::spawn_blocking(move || {
        let storage = RaftStorage::within(&dir, &space)?;

        // The reserve exists, and a full disk is known, before the first write.
        space.check();

        Ok(storage)
    });

    async { opening.await.expect("opening does not panic and is not aborted") }.boxed()
}

/// Runs background work until the store stops. A panic in it raises the alarm.
async fn run_guarded(tasks: CancellationToken, guard: PanicGuard, work: BoxFuture<'static, ()>) {
    let _guard = guard;
    tasks.run_until_cancelled(work).await;
}
