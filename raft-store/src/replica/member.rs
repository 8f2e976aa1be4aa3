//! One running openraft engine: starts it with the data of a medium, writes through it and reports its leadership.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use mvcc::{Command, Term};
use openraft::Config;
use openraft::ServerState;
use openraft::SnapshotPolicy;
use openraft::errors::{ClientWriteError, Fatal, ForwardToLeader, RaftError};
use openraft::raft::ReadPolicy;
use openraft::rt::deterministic_rng::DeterministicRng;
use openraft::rt::{Instant as _, WatchReceiver as _};
use proto::store as stored;
use tokio::time::Instant;

use super::applier::AppliedState;
use super::arrivals::RequestDeduplicator;
use super::consistency::ConsistencyCheck;
use super::convert;
use super::guard::GuardPhase;
use super::medium::RaftStorage;
use super::network::PeerClient;
use super::runtime::EngineRuntime;
use super::transport::{BootstrapMode, PeerReply, PeerRequest};
use super::types::{LogId, Proposal, RaftNode, StoredMembership, TypeConfig};
use super::witness::role;
use super::{Applier, LogStore, PeerClientFactory, SnapshotStorage};
use crate::alarm::PanicAlarm;
use crate::env::Clock;
use crate::error::{OpenError, ProposeError, StoreReadError};
use crate::housekeeping::StoreLimits;
use crate::log::LogBackend;
use crate::member_id::MemberId;
use crate::raft_metrics::RaftMetrics;
use proto::peer as wire;

/// The interval of heartbeats and the range of the election timeout. A follower first waits for the end of the leader's
/// lease, which is as long as the longest timeout, and then for its own timeout: nine to twelve lost heartbeats.
/// Together with the election, writes are interrupted for 1 to 1.5 seconds.
const HEARTBEAT_MS: u64 = 100;
const ELECTION_MIN_MS: u64 = 300;
const ELECTION_MAX_MS: u64 = 600;

/// A witness always waits as long as the slowest server, so that a server with the same log nearly always wins. A longer timeout
/// would also lengthen the lease during which the witness refuses its vote.
const WITNESS_ELECTION_MIN_MS: u64 = ELECTION_MAX_MS - 1;

/// Interval at which a leader records its contact with a quorum.
const KEEP_CONTACT_EVERY: Duration = Duration::from_millis(500);

/// How long a newly elected leader may wait for its first quorum before it reports that it does not lead.
const LEASE_WAIT_MAX: Duration = Duration::from_secs(2);

/// How long a leader may take to confirm its leadership with a quorum for a read, including the request of a follower.
const READ_INDEX_MAX: Duration = Duration::from_secs(1);

type Raft = openraft::Raft<TypeConfig, Applier>;

pub(super) type WriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

type EngineMetricsReceiver =
    openraft::type_config::alias::WatchReceiverOf<TypeConfig, openraft::RaftMetrics<TypeConfig>>;

/// How long a leader may take to commit an appended entry before its outcome counts as unknown.
pub(super) const COMMIT_WAIT_MAX: Duration = Duration::from_secs(10);

/// Maximum number of proposals in a batch. An append to another member has at most two batches.
pub(super) const BATCH_MAX: usize = 256;

/// How long a snapshot may take before it is requested again, and how often it is requested. The engine ignores a
/// request while it is building a snapshot.
const SNAPSHOT_STEP_MAX: Duration = Duration::from_secs(60);
const SNAPSHOT_STEPS_MAX: usize = 5;

/// The state and the settings that an engine passes on to its successor.
pub(super) struct EngineContext {
    pub(super) core: Arc<Mutex<AppliedState>>,
    /// The requests that followers have sent.
    pub(super) arrivals: Arc<Mutex<RequestDeduplicator>>,
    pub(super) consistency: Arc<ConsistencyCheck>,
    /// Maximum size of the applied entries that the log keeps in memory, in bytes.
    pub(super) log_held_bytes_max: usize,
    /// Whether the store has a thread of its own.
    pub(super) has_own_thread: bool,
    pub(super) alarm: PanicAlarm,
    pub(super) raft_metrics: Arc<RaftMetrics>,
    pub(super) clock: Arc<dyn Clock>,
}

/// A running engine.
pub(super) struct Member {
    raft: Raft,
    metrics: EngineMetricsReceiver,
    log: LogStore,
    snapshots: SnapshotStorage,
    id: MemberId,
    peers: PeerClientFactory,
    /// Whether this member is the only voter. Then no other member can acknowledge a write, so every acknowledged write
    /// is published here. Set to false for good before this member, as the leader, proposes a membership change.
    is_sole: AtomicBool,
    /// The time of the last message from the leader.
    heard: Mutex<Option<Instant>>,
    membership_at_start: Arc<StoredMembership>,
    context: EngineContext,
}

impl Member {
    /// Starts an engine. The state of a sole voter is complete when this returns. With several voters, reads wait for a
    /// leader.
    pub(super) async fn start(
        medium: RaftStorage,
        id: MemberId,
        peers: PeerClientFactory,
        context: EngineContext,
        seed: u64,
    ) -> Result<Self, OpenError> {
        let RaftStorage { backend, snapshots } = medium;
        let is_witness = peers.is_witness();

        if is_witness && peers.begin() == BootstrapMode::NewCluster {
            return Err(OpenError::Role {
                what: "a witness cannot found a cluster".into(),
            });
        }

        if let Err(error) = snapshots.current()
            && error.kind() == io::ErrorKind::Unsupported
        {
            return Err(OpenError::Medium(error));
        }

        let log = open_log(backend, &context).await?;
        peers.guard().load(log.floor());
        let core = context.core.clone();
        let alarm = context.alarm.clone();
        let applier = Applier::new(core, log.clone(), snapshots.clone(), alarm);

        if applier.last_applied() > log.last() {
            // Entries were committed by the other members and applied here, but the failed disk did not store them. The
            // engine is about to purge the log up to the applied position, so a snapshot must contain these entries
            // first. Otherwise a power loss would remove them.
            applier.save().await.map_err(OpenError::from)?;
        }

        let config = Arc::new(
            config(is_witness)
                .validate()
                .expect("the constants are consistent"),
        );

        let starting = Raft::new(id.0, config, peers.clone(), log.clone(), applier);

        let raft = DeterministicRng::<EngineRuntime>::scope(seed, starting)
            .await
            .map_err(refused)?;

        if peers.begin() == BootstrapMode::NewCluster && !raft.is_initialized().await.map_err(refused)? {
            let address = peers
                .own_address()
                .map(|address| address.to_string())
                .unwrap_or_default();

            raft.initialize(BTreeMap::from([(id.0, RaftNode { address, is_witness })]))
                .await
                .map_err(refused)?;
        }

        // Read from the engine itself, because its metrics may not contain a membership that was just initialized.
        let asking = raft.with_raft_state(|state| state.membership_state.effective().clone());
        let membership_at_start = asking.await.map_err(refused)?;
        let membership = membership_at_start.membership();
        let members = membership.nodes().count();
        let listed = membership.get_node(&id.0).map(|peer| peer.is_witness);

        let is_sole = membership.voter_ids().eq([id.0]);
        log.set_alone(is_sole && members == 1);
        let is_sole = AtomicBool::new(is_sole);
        let heard = Mutex::default();
        let metrics = raft.metrics();

        let member = Self {
            raft,
            metrics,
            log,
            snapshots,
            id,
            peers,
            is_sole,
            heard,
            membership_at_start,
            context,
        };

        let recovered = match listed.filter(|listed| *listed != is_witness) {
            Some(listed) => Err(OpenError::Role {
                what: format!(
                    "the data is that of a {}, and not of a {}",
                    role(listed),
                    role(is_witness)
                ),
            }),
            None => member.recover(members > 1).await,
        };

        match recovered {
            Ok(()) => Ok(member),
            Err(error) => {
                member.stop().await;
                Err(error)
            }
        }
    }

    /// If this member is the only voter, waits until every entry that may have been acknowledged is applied.
    async fn recover(&self, is_heard: bool) -> Result<(), OpenError> {
        if !self.is_sole() {
            return Ok(());
        }

        // No other member can lead, so there is no election timeout to wait for. Without learners there are no
        // heartbeats to send either, and without ticks an idle store uses no CPU time.
        self.raft.runtime_config().tick(is_heard);
        self.raft.trigger().elect(false).await.map_err(refused)?;
        let mut metrics = self.metrics();

        loop {
            {
                let now = metrics.borrow_watched();
                now.running_state.clone().map_err(refused)?;
                let applied = now.last_applied.as_ref();

                // The first entry of its own term is the last one in the log.
                if now.current_leader == Some(self.id.0)
                    && applied.is_some_and(|applied| applied.committed_leader_id().term == now.current_term)
                {
                    return Ok(());
                }
            }

            metrics.changed().await.map_err(refused)?;
        }
    }

    /// The replicated feature level, as far as this member has applied the log.
    pub(super) fn feature_level(&self) -> u32 {
        self.context
            .core
            .lock()
            .expect("no panic while the lock is held")
            .feature_level()
    }

    /// Whether this member is the only voter.
    pub(super) fn is_sole(&self) -> bool {
        self.is_sole.load(Ordering::Acquire)
    }

    /// From now on reads are confirmed by a quorum, and the leader sends heartbeats.
    pub(super) fn give_up_soleness(&self) {
        self.log.set_alone(false);

        // Until now, this member was a quorum by itself.
        if self.is_sole() {
            self.hear();
        }

        if self.is_sole.swap(false, Ordering::AcqRel) {
            self.raft.runtime_config().tick(true);
        }
    }

    pub(super) fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The address at which the other members reach this one; `None` without peers.
    pub(super) fn own_address(&self) -> Option<Arc<str>> {
        self.peers.own_address()
    }

    pub(super) fn snapshots(&self) -> &SnapshotStorage {
        &self.snapshots
    }

    pub(super) fn log(&self) -> &LogStore {
        &self.log
    }

    pub(super) fn peers(&self) -> &PeerClientFactory {
        &self.peers
    }

    pub(super) fn consistency(&self) -> &ConsistencyCheck {
        &self.context.consistency
    }

    /// The newest membership that the log had at the start.
    pub(super) fn membership_at_start(&self) -> &StoredMembership {
        &self.membership_at_start
    }

    pub(super) fn id(&self) -> MemberId {
        self.id
    }

    pub(super) fn metrics(&self) -> EngineMetricsReceiver {
        self.raft.metrics()
    }

    pub(super) fn context(&self) -> &EngineContext {
        &self.context
    }

    pub(super) fn arrivals(&self) -> MutexGuard<'_, RequestDeduplicator> {
        self.context
            .arrivals
            .lock()
            .expect("no panic while the lock is held")
    }

    /// Records that a message from the leader has arrived. It does not count while the log is below its floor.
    pub(super) fn hear(&self) {
        if self.peers.guard().is_caught_up(self.log.last()) {
            *self.heard.lock().expect("no panic while the lock is held") = Some(Instant::now());
        }
    }

    /// Keeps the last answers of this leader's quorum as its last contact, which counts until the next leader reports.
    pub(super) fn keep_contact(&self) {
        let acked = self.since_quorum();
        let mut heard = self.heard.lock().expect("no panic while the lock is held");
        *heard = (*heard).max(acked.and_then(|since| Instant::now().checked_sub(since)));
    }

    /// The time since a quorum last answered, if this member is the leader.
    fn since_quorum(&self) -> Option<Duration> {
        self.leads()?;
        let now = self.metrics.borrow_watched();

        // The engine records a quorum only when a follower answers. None does after a removal or a failed admission.
        if now
            .membership_config
            .membership()
            .get_joint_config()
            .iter()
            .flatten()
            .eq([&self.id.0])
        {
            return Some(Duration::ZERO);
        }

        now.last_quorum_acked.map(|acked| acked.elapsed())
    }

    /// The engine forgets the answers of its quorum when it loses the lead, which can happen at any time.
    async fn keep_contact_while_leading(&self) -> Infallible {
        while !self.is_sole() && self.leads().is_some() {
            tokio::time::sleep(KEEP_CONTACT_EVERY).await;
            self.keep_contact();
        }

        std::future::pending().await
    }

    /// Whether this member has had contact with the leader within that time; for the leader, with a quorum.
    pub(super) fn in_contact(&self, within: Duration) -> bool {
        let guard = self.peers.guard();

        if guard.phase() == GuardPhase::Forked {
            return false;
        }

        if self.is_sole() {
            return true;
        }

        // Each API request gets here, so the log is locked only after a rollback.
        let floor = guard.floor();

        if floor.follows_rollback() && !floor.is_reached(self.log.last()) {
            return false;
        }

        // A new leader was in contact with the last one, or was alone, until it has the first answers of its own quorum.
        let heard = *self.heard.lock().expect("no panic while the lock is held");
        let heard = heard.map(|heard| heard.elapsed());
        let acked = self.since_quorum();

        heard
            .into_iter()
            .chain(acked)
            .min()
            .is_some_and(|since| since <= within)
    }

    /// The leader that this member knows.
    pub(super) fn leader_id(&self) -> Option<u64> {
        self.metrics.borrow_watched().current_leader
    }

    /// A client for the leader and the leader's term, if another member leads.
    pub(super) fn leader(&self) -> Option<(PeerClient, u64)> {
        let metrics = self.metrics();
        let now = metrics.borrow_watched();
        let leader = now.current_leader.filter(|leader| *leader != self.id.0)?;

        let address = now
            .membership_config
            .membership()
            .get_node(&leader)?
            .address
            .clone();

        Some((
            self.peers.client(MemberId(leader), &address),
            now.vote.leader_id.term,
        ))
    }

    /// The term in which this member leads, if it is the leader.
    pub(super) fn leads(&self) -> Option<Term> {
        let now = self.metrics.borrow_watched();
        let leads = now.running_state.is_ok() && now.state == ServerState::Leader;
        leads.then_some(Term(now.current_term))
    }

    /// Returns when the leader of a later term is known, or the engine has stopped.
    pub(super) async fn led_after(&self, term: u64) {
        let mut metrics = self.metrics();

        loop {
            {
                let now = metrics.borrow_watched();

                if (now.current_term > term && now.current_leader.is_some()) || now.running_state.is_err() {
                    return;
                }
            }

            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Whether the engine is running.
    pub(super) fn runs(&self) -> bool {
        self.metrics.borrow_watched().running_state.is_ok()
    }

    /// Calls `changed` on every change of the vote, the leader or the members, and returns the reason when the engine stops.
    pub(super) async fn follow(&self, mut changed: impl FnMut()) -> Fatal<TypeConfig> {
        // The whole metrics change several times for each write. They are published just after this part of them.
        let mut metrics = self.metrics();
        let mut part = self.raft.server_metrics();
        let mut has_part = true;

        loop {
            let is_current = {
                let part = part.borrow_and_update().clone();
                let now = metrics.borrow_and_update();

                (part.vote, part.state, part.current_leader) == (now.vote, now.state, now.current_leader)
                    && part.membership_config == now.membership_config
                    && part.committed_membership_config == now.committed_membership_config
            };

            changed();
            let failed = metrics.borrow_watched().running_state.clone().err();

            if let Some(error) = failed {
                return error;
            }

            if is_current && has_part {
                has_part = tokio::select! {
                    biased;
                    changed = part.changed() => changed.is_ok(),
                    never = self.keep_contact_while_leading() => match never {},
                };
            } else if metrics.changed().await.is_err() {
                return Fatal::Stopped;
            }
        }
    }

    /// Writes a command if this member is the leader, and returns once the command is applied here.
    pub(super) async fn write(&self, command: Arc<Command>) -> Result<(), ProposeError> {
        let mut waited = Duration::ZERO;

        loop {
            if !self.runs() {
                return Err(ProposeError::Stopped);
            }

            let error = match self.raft.client_write(Proposal::new(command.clone())).await {
                Ok(_) => return Ok(()),
                Err(error) => error,
            };

            match error {
                // This member was just elected and no quorum has answered yet. Nothing was appended.
                RaftError::APIError(ClientWriteError::ForwardToLeader(ForwardToLeader {
                    leader_id: None,
                    ..
                })) if waited < LEASE_WAIT_MAX && self.leads().is_some() => {
                    let pause = (waited / 2).max(Duration::from_millis(1));
                    tokio::time::sleep(pause).await;
                    waited += pause;
                }
                // The engine returns this error only before it appends.
                RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
                    let leader = forward.leader_id.map(MemberId);
                    return Err(ProposeError::NotLeader { leader });
                }
                // Another leader has taken over. Its log may contain the command.
                RaftError::APIError(_) | RaftError::Fatal(_) => return Err(ProposeError::Unknown),
            }
        }
    }

    /// Appends a follower's command, and returns its log position once it is applied here.
    pub(super) async fn append_command(&self, command: Command) -> Result<stored::LogPosition, WriteError> {
        let written = self.raft.client_write(Proposal::new(Arc::new(command))).await?;
        Ok(convert::position(&written.log_id))
    }

    /// Returns once every write that was acknowledged before the call is published here.
    pub(super) async fn confirm(&self, deadline: Instant) -> Result<(), StoreReadError> {
        let index = match self.leader() {
            None => {
                let asking = self.raft.get_read_log_id(ReadPolicy::ReadIndex);

                match tokio::time::timeout(READ_INDEX_MAX, asking).await {
                    Ok(Ok((read, _))) => read.index(),
                    Ok(Err(RaftError::Fatal(_))) => return Err(StoreReadError::Stopped),
                    Ok(Err(RaftError::APIError(_))) | Err(_) => return Err(StoreReadError::NoLeader),
                }
            }
            Some((leader, term)) => {
                let request = PeerRequest::ReadIndex(wire::ReadIndexRequest {
                    envelope: leader.envelope(),
                    address: String::new(),
                });

                let reply = tokio::select! {
                    biased;
                    reply = leader.call(request, READ_INDEX_MAX) => reply,
                    // A leader that was lost without an error would keep all reads waiting after the election.
                    () = self.led_after(term) => return Err(StoreReadError::NoLeader),
                };

                match reply {
                    Ok(PeerReply::ReadIndex(wire::ReadIndexReply {
                        position: Some(position),
                        ..
                    })) => position.index,
                    Ok(_) | Err(_) => return Err(StoreReadError::NoLeader),
                }
            }
        };

        self.applied(index, deadline).await
    }

    /// If this member believes that it leads, waits until it has published all that it knows to be committed, and returns its term.
    pub(super) async fn catch_up_as_leader(&self) -> Option<Term> {
        let term = self.leads()?;
        let committed = self.metrics.borrow_watched().local_committed?;

        // Until its first entry is committed, a new leader does not know how far the last one came.
        if committed.committed_leader_id().term != term.0 {
            return None;
        }

        let deadline = Instant::now() + READ_INDEX_MAX;
        self.applied(committed.index(), deadline).await.ok()?;
        Some(term)
    }

    /// Waits until an index is applied and therefore published.
    async fn applied(&self, index: u64, deadline: Instant) -> Result<(), StoreReadError> {
        let mut metrics = self.metrics();

        loop {
            {
                let now = metrics.borrow_watched();

                if now.last_applied.is_some_and(|applied| applied.index() >= index) {
                    return Ok(());
                }

                if now.running_state.is_err() {
                    return Err(StoreReadError::Stopped);
                }
            }

            match tokio::time::timeout_at(deadline, metrics.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(StoreReadError::Stopped),
                Err(_) => return Err(StoreReadError::NoLeader),
            }
        }
    }

    /// Whether the log is long enough for a snapshot.
    pub(super) fn wants_snapshot(&self, limits: &StoreLimits) -> bool {
        self.runs() && limits.wants_snapshot(self.log.bytes(), || self.snapshots.paced_bytes())
    }

    /// Takes a snapshot of the applied state and purges the log that it replaces.
    pub(super) async fn snapshot(&self, limits: &StoreLimits) -> Result<(), StoreReadError> {
        let wanted = self.metrics().borrow_watched().last_applied;
        let taken = self.snapshot_of(wanted).await?;

        let keep_from = self
            .log
            .purge_point(limits.log_keep_bytes, limits.log_keep_entries);

        if let (Some(taken), Some(through)) = (taken, keep_from) {
            let through = through.min(taken.index());

            self.raft
                .trigger()
                .purge_log(through)
                .await
                .map_err(|_| StoreReadError::Stopped)?;
        }

        Ok(())
    }

    /// Returns the position of the newest snapshot once it is at or after the wanted one.
    pub(super) async fn snapshot_of(&self, wanted: Option<LogId>) -> Result<Option<LogId>, StoreReadError> {
        for _ in 0..SNAPSHOT_STEPS_MAX {
            let mut metrics = self.metrics();
            let before = metrics.borrow_watched().snapshot;

            self.raft
                .trigger()
                .snapshot()
                .await
                .map_err(|_| StoreReadError::Stopped)?;

            let newer = async {
                loop {
                    {
                        let now = metrics.borrow_watched();

                        if now.running_state.is_err() {
                            return Err(StoreReadError::Stopped);
                        }

                        if now.snapshot >= wanted || now.snapshot > before {
                            return Ok(now.snapshot);
                        }
                    }

                    metrics.changed().await.map_err(|_| StoreReadError::Stopped)?;
                }
            };

            match tokio::time::timeout(SNAPSHOT_STEP_MAX, newer).await {
                Ok(Ok(taken)) if taken < wanted => {}
                Ok(taken) => return taken,
                Err(_) => {
                    tracing::warn!(waited = ?SNAPSHOT_STEP_MAX, "snapshot is not finished, requesting it again")
                }
            }
        }

        Err(StoreReadError::Stopped)
    }

    /// Stops the engine and closes its log.
    pub(super) async fn stop(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::error!(%error, "failed to stop replication");
        }

        if self.peers.guard().phase() == GuardPhase::Resumed
            && let Err(error) = self.drop_uncommitted().await
        {
            tracing::error!(%error, "failed to remove the uncommitted entries");
        }

        self.log.close().await;
    }
}

async fn open_log(
    backend: Option<Box<dyn LogBackend>>,
    context: &EngineContext,
) -> Result<LogStore, OpenError> {
    let Some(backend) = backend else {
        return Ok(LogStore::in_memory());
    };

    let held = context.log_held_bytes_max;
    let alarm = context.alarm.clone();
    let raft_metrics = context.raft_metrics.clone();
    let has_own_thread = context.has_own_thread;

    let opened = if backend.is_inline() {
        LogStore::open(backend, held, has_own_thread, alarm, raft_metrics)
    } else {
        let opening =
            tasks::spawn_blocking(move || LogStore::open(backend, held, has_own_thread, alarm, raft_metrics));

        opening.await.expect("loading does not panic and is not aborted")
    };

    opened.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput => OpenError::Damaged {
            what: error.to_string(),
        },
        // For example a full disk, because opening may have to write, or a log that needs a newer version. The stored
        // data is not damaged.
        _ => OpenError::Medium(error),
    })
}

fn config(is_witness: bool) -> Config {
    Config {
        cluster_name: "kontiki".into(),
        heartbeat_interval: HEARTBEAT_MS,
        election_timeout_min: if is_witness {
            WITNESS_ELECTION_MIN_MS
        } else {
            ELECTION_MIN_MS
        },
        election_timeout_max: ELECTION_MAX_MS,
        enable_pre_vote: Some(true),
        // Each start begins a new term, so that a write that is fenced by the previous term is refused.
        enable_leader_restore: Some(false),
        // The leader sends the log again to a member that has lost a part of it. Only that member's guard makes this safe.
        allow_log_reversion: Some(true),
        // Snapshots and purges depend on the size of the log in bytes, which the engine does not know: an entry has
        // between 100 bytes and 17 MiB.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: 2 * BATCH_MAX as u64,
        ..Config::default()
    }
}

fn refused(error: impl std::fmt::Display) -> OpenError {
    OpenError::Replication {
        reason: error.to_string(),
    }
}
