//! Keeps a member running: after a disk failure it stops the engine, opens the medium again and starts a new engine.
//! Meanwhile reads and watches continue, and writes are refused.

mod forward;
mod reads;
mod roles;
mod submit;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use mvcc::{Command, StoreState, Term};
use openraft::errors::Fatal;
use proto::peer as wire;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use self::forward::{ForwardOutcome, ForwardTask, ProposalForwarder};
use self::reads::{ReadGate, ReadTask};
use self::submit::{ProposalBatcher, ProposalSubmitter};
use super::applier::AppliedState;
use super::arrivals::RequestDeduplicator;
use super::consistency::ConsistencyCheck;
use super::guard::GuardPhase;
use super::levels::MemberLevel;
use super::medium::RaftStorage;
use super::member::{COMMIT_WAIT_MAX, EngineContext, Member};
use super::membership::{CHANGE_MAX, MemberInfo, MembershipError};
use super::moving::AnnounceOutcome;
use super::network::{OTHER_REPLY, PeerClient, PeerClientFactory};
use super::snapshot::IncomingSnapshot;
use super::transport::{PeerConfig, PeerRefusal, PeerReply, PeerRequest};
use super::types::{RaftNode, TypeConfig};
use crate::alarm::PanicAlarm;
use crate::env::Env;
use crate::error::{OpenError, ProposeError, StoreReadError};
use crate::housekeeping::StoreLimits;
use crate::machine::{PublishedState, StateMachine};
use crate::member_id::MemberId;
use crate::raft_metrics::{RaftMetrics, RaftProgress};

/// Opens the medium. Called again after each disk failure.
pub(crate) type MediumOpener = Arc<dyn Fn() -> BoxFuture<'static, io::Result<RaftStorage>> + Send + Sync>;

/// Pause between two attempts to open a failed medium. Space on a full disk is not freed faster than this.
const REOPEN_PAUSE: Duration = Duration::from_secs(2);

/// How long a proposal waits for a leader that accepts it. An election takes one to two seconds.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(8);

/// Pause between two attempts to forward a proposal to a leader.
const FORWARD_PAUSE: Duration = Duration::from_millis(50);

/// How long a follower still waits for the reply of the old leader after an election. By then the new leader has
/// committed the entries that it took over.
const TAKEOVER_WAIT: Duration = Duration::from_millis(200);

/// Interval at which a leader looks for an incomplete membership change. A change in progress takes milliseconds.
const SETTLE_INTERVAL: Duration = Duration::from_secs(1);

/// A member that survives failures of its disk. Clones share it.
#[derive(Clone)]
pub(crate) struct Replica {
    running: Arc<ArcSwap<Member>>,
    factory: Arc<EngineFactory>,
    forwarder: ProposalForwarder,
    gate: ReadGate,
    submitter: ProposalSubmitter,
}

/// The background work of a replica. It ends with the last handle to the store.
pub(crate) struct BackgroundTasks {
    forwarding: ForwardTask,
    reading: ReadTask,
    batcher: ProposalBatcher,
}

/// Everything that is needed to start an engine.
struct EngineFactory {
    opener: MediumOpener,
    id: MemberId,
    peering: Option<Arc<PeerConfig>>,
    core: Arc<Mutex<AppliedState>>,
    arrivals: Arc<Mutex<RequestDeduplicator>>,
    consistency: Arc<ConsistencyCheck>,
    log_held_bytes_max: usize,
    /// The runtime of the engine, and whether it belongs to the store.
    runtime: Handle,
    has_own_thread: bool,
    alarm: PanicAlarm,
    raft_metrics: Arc<RaftMetrics>,
    env: Env,
    /// Whether this member is the leader and a membership change is incomplete.
    half_changed: watch::Sender<bool>,
}

/// The reason why an engine has to be replaced.
enum RestartCause {
    /// The engine has stopped.
    Engine(Fatal<TypeConfig>),
    /// The state differs from that of the majority.
    Wrong,
    /// This member was the leader, and its memory went back in time.
    Resumed,
}

impl Replica {
    /// Starts a member. The state of a sole voter is complete when this returns.
    pub(crate) async fn start(
        opener: MediumOpener,
        id: MemberId,
        peering: Option<Arc<PeerConfig>>,
        log_held_bytes_max: usize,
        has_own_thread: bool,
        env: &Env,
        alarm: PanicAlarm,
    ) -> Result<(Self, BackgroundTasks, Arc<PublishedState>), OpenError> {
        let machine = StateMachine::new(StoreState::default(), env.hash_seed);
        let shared = machine.shared().clone();
        let consistency = Arc::new(ConsistencyCheck::new(id.0));
        let core = AppliedState::new(machine, consistency.clone());
        let arrivals = Arc::default();
        let env = env.clone();
        let half_changed = watch::Sender::new(false);

        let factory = Arc::new(EngineFactory {
            opener,
            id,
            peering,
            core,
            arrivals,
            consistency,
            log_held_bytes_max,
            runtime: Handle::current(),
            has_own_thread,
            alarm,
            raft_metrics: Arc::default(),
            env,
            half_changed,
        });

        let running = Arc::new(ArcSwap::from_pointee(factory.member().await?));
        let (forwarder, forwarding) = ProposalForwarder::new(factory.env.random.next());
        let (gate, reading) = ReadGate::new();
        let (submitter, batcher) = ProposalSubmitter::new();

        Ok((
            Self {
                running,
                factory,
                forwarder,
                gate,
                submitter,
            },
            BackgroundTasks {
                forwarding,
                reading,
                batcher,
            },
            shared,
        ))
    }

    /// The work of separate tasks, with their names.
    pub(crate) fn work(&self, tasks: BackgroundTasks) -> [(&'static str, BoxFuture<'static, ()>); 4] {
        [
            ("the queue of proposals", tasks.batcher.run(self.clone()).boxed()),
            (
                "the request forwarder",
                tasks.forwarding.run(self.clone()).boxed(),
            ),
            ("the queue of reads", tasks.reading.run(self.clone()).boxed()),
            (
                "the completion of membership changes",
                self.clone().settle().boxed(),
            ),
        ]
    }

    /// Completes membership changes that a previous leader has left incomplete. Never returns if there are peers.
    async fn settle(self) {
        if !self.has_peers() {
            return;
        }

        let mut half_changed = self.factory.half_changed.subscribe();
        let mut found = None;

        loop {
            let _ = half_changed.wait_for(|is_half| *is_half).await;
            tokio::time::sleep(SETTLE_INTERVAL).await;
            let member = self.member();

            let half =
                (member.leads().is_some() && !member.is_settled()).then(|| member.membership_position());

            // Only if it was already there one interval ago: otherwise its initiator may be about to complete it.
            if half.is_some()
                && half == found
                && let Some(Err(error)) = self.uncancellable(async move { member.settle().await }).await
            {
                tracing::warn!(%error, "membership change incomplete, retrying");
            }

            found = half;
        }
    }

    #[cfg(test)]
    pub(crate) async fn half_change(&self, voters: Vec<std::collections::BTreeSet<u64>>) {
        self.member().half_change(voters).await;
    }

    /// Whether no membership change is in progress, as far as this member knows.
    pub(crate) fn is_settled(&self) -> bool {
        self.member().is_settled()
    }

    /// The runtime in which the engine runs.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.factory.runtime
    }

    /// Runs a call to the engine in a separate task, so that it is not cancelled with its caller. If a call is cancelled
    /// while the engine is stopping, the next call to the engine panics.
    fn uncancellable<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> impl Future<Output = Option<T>> {
        self.runtime().spawn(work).map(Result::ok)
    }

    /// The queue for the proposals of clients.
    pub(crate) fn submitter(&self) -> &ProposalSubmitter {
        &self.submitter
    }

    pub(super) fn member(&self) -> Arc<Member> {
        self.running.load_full()
    }

    /// The term in which this member leads, if it is the leader.
    pub(crate) fn leads(&self) -> Option<Term> {
        self.running.load().leads()
    }

    /// A client for the leader and the leader's term, if another member leads.
    pub(super) fn leader(&self) -> Option<(PeerClient, u64)> {
        self.running.load().leader()
    }

    /// Returns when the leader of a later term than `term` is known and has had time to commit the entries it took
    /// over.
    pub(super) async fn leads_no_more(&self, term: u64) {
        self.member().led_after(term).await;
        tokio::time::sleep(TAKEOVER_WAIT).await;
    }

    pub(crate) fn raft_metrics(&self) -> &RaftMetrics {
        &self.factory.raft_metrics
    }

    pub(crate) fn progress(&self) -> RaftProgress {
        self.running.load().progress()
    }

    /// Whether this member is the only one.
    pub(crate) fn is_alone(&self) -> bool {
        self.running.load().log().is_alone()
    }

    /// Whether the store can have other members.
    pub(crate) fn has_peers(&self) -> bool {
        self.factory.peering.is_some()
    }

    /// Writes a command here or through the leader, and returns once the leader has applied it.
    async fn write(&self, command: Arc<Command>) -> Result<(), ProposeError> {
        let deadline = Instant::now() + LEADER_WAIT_MAX;

        loop {
            let member = self.member();
            let own = member.clone();
            let proposed = command.clone();
            let writing = self.uncancellable(async move { own.write(proposed).await });

            let written = tokio::time::timeout(COMMIT_WAIT_MAX, writing)
                .await
                .ok()
                .flatten();

            let refused = match written.unwrap_or(Err(ProposeError::Unknown)) {
                Err(refused @ ProposeError::NotLeader { .. }) if self.has_peers() => refused,
                result => return result,
            };

            if member.leader().is_some() {
                match self.forwarder.forward(command.clone()).await {
                    ForwardOutcome::Appended => return Ok(()),
                    ForwardOutcome::Unknown => return Err(ProposeError::Unknown),
                    ForwardOutcome::NotAppended => {}
                }
            }

            if Instant::now() >= deadline {
                return Err(refused);
            }

            tokio::time::sleep(FORWARD_PAUSE).await;
        }
    }

    /// Returns once every write that was acknowledged before the call is published here.
    pub(crate) async fn confirm(&self) -> Result<(), StoreReadError> {
        if !self.is_sound() {
            return Err(StoreReadError::Wrong);
        }

        if self.is_forked() {
            return Err(StoreReadError::NoLeader);
        }

        if self.running.load().is_sole() {
            // A sole voter publishes a write before it acknowledges it, so this is true even if the engine has stopped.
            return Ok(());
        }

        self.gate.pass().await
    }

    /// Like [`Replica::confirm`], but only if this member turns out to lead in the returned term.
    pub(crate) async fn confirm_later(&self) -> Option<Term> {
        let member = self.member();

        if !self.is_sound() || self.is_forked() || member.is_sole() {
            return None;
        }

        member.catch_up_as_leader().await
    }

    /// One attempt at [`Replica::confirm`].
    pub(super) async fn confirm_once(&self, deadline: Instant) -> Result<(), StoreReadError> {
        let member = self.member();

        self.uncancellable(async move { member.confirm(deadline).await })
            .await
            .unwrap_or(Err(StoreReadError::Stopped))
    }

    /// Whether this member has had contact with a leader within that time, and its state is not known to be wrong.
    pub(crate) fn in_contact(&self, within: Duration) -> bool {
        self.is_sound() && self.running.load().in_contact(within)
    }

    /// Whether this member receives the log; for the leader, whether a quorum does.
    pub(crate) fn replication(&self) -> wire::ReplicationState {
        if !self.is_sound() {
            return wire::ReplicationState::Detached;
        }

        self.running.load().replication()
    }

    fn is_forked(&self) -> bool {
        self.running.load().peers().guard().phase() == GuardPhase::Forked
    }

    /// Whether the state has not been found to differ from that of the majority.
    pub(crate) fn is_sound(&self) -> bool {
        self.factory.consistency.is_sound()
    }

    /// Whether the engine runs.
    #[cfg(test)]
    pub(crate) fn runs(&self) -> bool {
        self.running.load().runs()
    }

    /// Modifies the state without a log entry, as a memory error would.
    #[cfg(test)]
    pub(crate) fn spoil(&self, spoil: impl FnOnce(&mut StateMachine)) {
        spoil(
            self.factory
                .core
                .lock()
                .expect("no panic while the lock is held")
                .machine(),
        );
    }

    /// The leader that this member knows.
    pub(crate) fn leader_id(&self) -> Option<MemberId> {
        self.running.load().leader_id().map(MemberId)
    }

    /// A client for each other member that is not a witness.
    pub(crate) fn other_servers(&self) -> Vec<PeerClient> {
        let member = self.running.load();

        let others = member
            .members()
            .into_iter()
            .filter(|other| other.id != self.factory.id && !other.is_witness);

        others
            .map(|other| member.peers().client(other.id, &other.address))
            .collect()
    }

    /// Checks that a request is for this member of this cluster.
    pub(crate) fn check_addressee(&self, request: &PeerRequest) -> Result<(), PeerRefusal> {
        let Some(peering) = &self.factory.peering else {
            return Err(PeerRefusal::Stopped);
        };

        let envelope = request.envelope();

        let envelope = envelope.ok_or_else(|| PeerRefusal::Malformed {
            what: "`envelope` is missing".into(),
        })?;

        if *envelope.cluster != *peering.cluster {
            let theirs = envelope.cluster.clone();
            let ours = peering.cluster.to_string();
            return Err(PeerRefusal::Cluster { theirs, ours });
        }

        // A new member does not know the ids of the others yet.
        if envelope.to != self.factory.id.0 && !matches!(request, PeerRequest::Admit(_)) {
            return Err(PeerRefusal::Member {
                meant: envelope.to,
                ours: self.factory.id.0,
            });
        }

        Ok(())
    }

    /// Handles a request of another member.
    pub(crate) async fn answer(&self, request: PeerRequest) -> Result<PeerReply, PeerRefusal> {
        self.check_addressee(&request)?;
        let member = self.member();

        if !member.runs() {
            return Err(PeerRefusal::Stopped);
        }

        let answered = match request {
            // The future of the other requests is many times as large.
            PeerRequest::Append(request) => {
                self.uncancellable(async move { member.append(request).await.map(PeerReply::Append) })
                    .await
            }
            request => {
                self.uncancellable(Box::pin(async move { member.answer(request).await }))
                    .await
            }
        };

        answered.unwrap_or(Err(PeerRefusal::Stopped))
    }

    /// Starts to receive a snapshot from another member.
    pub(crate) fn incoming(&self) -> io::Result<IncomingSnapshot> {
        IncomingSnapshot::new(self.running.load().snapshots())
    }

    /// The members of the newest membership in the log.
    pub(crate) fn members(&self) -> Vec<MemberInfo> {
        self.running.load().members()
    }

    /// Admits a new member and makes it a voter.
    pub(crate) async fn admit(
        &self,
        id: MemberId,
        address: String,
        is_witness: bool,
    ) -> Result<(), MembershipError> {
        let member = self.member();

        let admitting =
            self.uncancellable(async move { member.admit(id, RaftNode { address, is_witness }).await });

        admitting.await.unwrap_or_else(|| Err(unknown(ENGINE_STOPPED)))
    }

    /// Tells the address of this member to the others.
    pub(crate) async fn announce(&self, elsewhere: Vec<proto::store::Member>) -> AnnounceOutcome {
        let member = self.member();

        self.uncancellable(async move { member.announce(elsewhere).await })
            .await
            .unwrap_or(AnnounceOutcome::Unanswered)
    }

    /// Asks every member which feature levels it supports. Also returns the log index of the membership that was asked.
    pub(crate) async fn member_levels(&self) -> (u64, Vec<MemberLevel>) {
        self.member().member_levels().await
    }

    /// Whether another member knows that this one was removed from the cluster.
    pub(crate) async fn is_removed(&self) -> bool {
        self.member().is_removed().await
    }

    /// Removes a member, here or through the leader. A leader that is to be removed first transfers its leadership.
    pub(crate) async fn remove(&self, id: MemberId) -> Result<(), MembershipError> {
        if id == self.factory.id {
            self.hand_over().await;
        }

        let member = self.member();

        let Some((leader, _)) = member.leader() else {
            let removing = self.uncancellable(async move { member.remove(id).await });
            return removing.await.unwrap_or_else(|| Err(unknown(ENGINE_STOPPED)));
        };

        let request = wire::RemoveRequest {
            envelope: leader.envelope(),
            id: id.0,
        };

        match leader.call(PeerRequest::Remove(request), 2 * CHANGE_MAX).await {
            Ok(PeerReply::Remove(wire::RemoveReply { reply: Some(reply) })) => match reply {
                wire::remove_reply::Reply::Removed(_) => Ok(()),
                wire::remove_reply::Reply::NotLeader(_) => Err(MembershipError::NotLeader { leader: None }),
                wire::remove_reply::Reply::Refused(reason) => Err(MembershipError::Refused { reason }),
                wire::remove_reply::Reply::Unknown(reason) => Err(MembershipError::Unknown { reason }),
            },
            Ok(_) => Err(unknown(OTHER_REPLY)),
            Err(error) => Err(unknown(&error.to_string())),
        }
    }

    /// The other members, each with the time since it last answered. Empty if this member is not the leader.
    pub(crate) fn answered(&self) -> Vec<(MemberId, Option<Duration>)> {
        self.running.load().answered()
    }

    /// Whether the log is long enough for a snapshot.
    pub(crate) fn wants_snapshot(&self, limits: &StoreLimits) -> bool {
        self.running.load().wants_snapshot(limits)
    }

    /// The largest size that the next snapshot can have: that of the last one and of the log since.
    pub(crate) fn snapshot_bytes_max(&self) -> u64 {
        let member = self.running.load();
        member.snapshots().whole_bytes() + member.log().bytes() as u64
    }

    /// Takes a snapshot of the applied state and purges the log that it replaces.
    pub(crate) async fn snapshot(&self, limits: &StoreLimits) -> Result<(), StoreReadError> {
        let member = self.member();
        let limits = *limits;

        self.uncancellable(async move { member.snapshot(&limits).await })
            .await
            .unwrap_or(Err(StoreReadError::Stopped))
    }

    /// Stops the engine and closes its log.
    pub(crate) async fn stop(&self) {
        let member = self.member();
        self.uncancellable(async move { member.stop().await }).await;
    }

    /// Publishes changes of leadership and membership, and replaces the engine after a disk failure. Returns when the
    /// engine was stopped or has panicked.
    pub(crate) async fn supervise(
        self,
        leadership: Arc<watch::Sender<Option<Term>>>,
        membership: Arc<watch::Sender<Vec<MemberInfo>>>,
    ) {
        loop {
            let member = self.member();
            let mut seen = None;
            let mut noted = 0;

            let changed = || {
                member.note_leader(&mut noted);
                publish(&leadership, member.leads());
                let position = member.membership_position();
                let is_settled = member.is_settled();

                publish(
                    &self.factory.half_changed,
                    member.leads().is_some() && !is_settled,
                );

                if seen.replace((position, is_settled)) != Some((position, is_settled)) {
                    let members = member.members();
                    let voters = members.iter().filter(|member| member.is_voter && is_settled);

                    member
                        .peers()
                        .pace()
                        .set_voters(voters.map(|voter| (voter.id.0, voter.is_witness)));

                    member
                        .peers()
                        .book()
                        .follow(members.iter().map(|member| (member.id.0, &*member.address)));

                    publish(&membership, members);
                }
            };

            let cause = tokio::select! {
                biased;
                cause = member.follow(changed) => RestartCause::Engine(cause),
                () = self.factory.consistency.found_wrong() => RestartCause::Wrong,
                () = member.peers().guard().found_resumed() => RestartCause::Resumed,
                never = member.inquire() => match never {},
            };

            publish(&leadership, None);

            match &cause {
                RestartCause::Engine(Fatal::Stopped) => return,
                RestartCause::Engine(Fatal::Panicked) => return self.factory.alarm.raise("replication"),
                RestartCause::Engine(Fatal::StorageError(error)) => {
                    tracing::error!(%error, "disk failed, refusing writes until it recovers");
                    self.factory.raft_metrics.on_disk_failure(error.to_string());
                }
                RestartCause::Wrong => self.factory.core().disown(),
                RestartCause::Resumed => {
                    tracing::warn!("memory of the leader went back in time, restarting replication")
                }
            }

            member.stop().await;

            if let RestartCause::Wrong = cause {
                self.factory.reinstall(&member).await;
            }

            drop(member);
            self.running.store(Arc::new(self.factory.again().await));
            self.factory.raft_metrics.on_reopened();

            match cause {
                RestartCause::Engine(_) => tracing::info!("disk recovered, accepting writes"),
                RestartCause::Wrong => {
                    self.factory.consistency.restored();
                    tracing::info!("wrong state replaced with that of the leader, accepting requests");
                }
                RestartCause::Resumed => {}
            }
        }
    }
}

impl EngineFactory {
    async fn member(&self) -> Result<Member, OpenError> {
        let medium = (self.opener)().await.map_err(OpenError::from)?;
        let seed = self.env.random.next();
        let peers = PeerClientFactory::new(self.id, self.peering.clone(), self.consistency.clone());

        let context = EngineContext {
            core: self.core.clone(),
            arrivals: self.arrivals.clone(),
            consistency: self.consistency.clone(),
            log_held_bytes_max: self.log_held_bytes_max,
            has_own_thread: self.has_own_thread,
            alarm: self.alarm.clone(),
            raft_metrics: self.raft_metrics.clone(),
            clock: self.env.clock.clone(),
        };

        Member::start(medium, self.id, peers, context, seed).await
    }

    fn core(&self) -> MutexGuard<'_, AppliedState> {
        self.core.lock().expect("no panic while the lock is held")
    }

    /// Replaces this member's state with that of the leader, after the engine has stopped. Retries until it succeeds,
    /// because only a leader can provide the correct state. The log is kept: the other members may depend on its
    /// entries.
    async fn reinstall(&self, member: &Member) {
        loop {
            match member.fetch_state().await {
                Ok(contents) => return self.core().restore(contents),
                Err(error) => tracing::warn!(%error, "failed to fetch the leader's state, retrying"),
            }

            tokio::time::sleep(REOPEN_PAUSE).await;
        }
    }

    /// Starts an engine. Retries until it succeeds.
    async fn again(&self) -> Member {
        loop {
            tokio::time::sleep(REOPEN_PAUSE).await;

            match self.member().await {
                Ok(member) => return member,
                Err(error) => tracing::warn!(%error, "disk has not recovered, retrying"),
            }
        }
    }
}

const ENGINE_STOPPED: &str = "the engine has stopped";

fn unknown(reason: &str) -> MembershipError {
    MembershipError::Unknown {
        reason: reason.to_owned(),
    }
}

fn publish<T: PartialEq>(to: &watch::Sender<T>, now: T) {
    to.send_if_modified(|published| {
        let changed = *published != now;
        *published = now;
        changed
    });
}
