//! Assigns a node to each pod that has none.
//!
//! The scheduling cycle, the snapshot and the queue are pure. This module feeds them from caches,
//! schedules one pod at a time and binds in the background: the snapshot counts a pod on its node at once,
//! and no longer if the binding fails.
//!
//! A pod passes through `queue`, then `cycle`, which filters and scores the nodes of the `snapshot`, and then `execute`, which
//! binds it or reports why it cannot run. `watches` fills the snapshot and the queue. Start at `Scheduler::schedule_all`.
//!
//! A panic while a node is selected or a pod is bound fails that attempt of that pod. After a panic that may have left the
//! snapshot half updated, the scheduler starts again with empty caches. An object that does this twice is set aside.
//!
//! Upstream: `pkg/scheduler`.

mod active;
mod affinity;
mod attempt;
mod batch;
mod binding;
mod config;
mod cycle;
mod devices;
mod domains;
mod equivalence;
mod evict;
mod execute;
mod explain;
mod extender;
mod filter;
mod gang;
mod groups;
mod label_index;
mod meter;
mod node_state;
mod plugin;
mod preempt;
mod preferences;
mod profile;
mod queue;
mod relocation;
mod request;
mod reserve;
mod rules;
mod score;
mod shape;
mod snapshot;
mod space;
mod spread;
mod storage;
mod victims;
mod view;
mod watches;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use controller_runtime::events::EventApi;
use controller_runtime::panics::Quarantine;
use controller_runtime::{Cache, CacheChange, Client, EventRecorder, panics};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use jiff::Timestamp;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use self::config::SchedulerConfig;
use self::cycle::{ExtenderResults, NodeAssignment, ScheduleResult, schedule, survey};
use self::equivalence::EquivalenceCache;
pub use self::explain::SchedulingExplainer;
use self::extender::SchedulerExtender;
pub use self::extender::{ExtenderConnector, ExtenderTransport};
use self::plugin::SchedulerPlugin;
use self::preempt::PreemptionResult;
use self::profile::SchedulerProfile;
use self::queue::{ClusterEvent, SchedulingQueue};
use self::snapshot::SchedulerSnapshot;
use self::view::{Node, Pod};
use crate::lease;
use crate::metrics::ControllerMetrics;

/// User name of the scheduler's client.
pub const IDENTITY: &str = "system:kube-scheduler";
/// Number of requests for bindings and conditions at the same time.
const BINDINGS_MAX: usize = 64;
/// The name of the scheduler in the count of panics.
const COMPONENT: &str = "scheduler";
/// The message for a pod whose attempt ended with a panic.
const PANICKED: &str = "the scheduler panicked; see its log";
/// Steps of an attempt after which the other tasks of the thread run.
const UNINTERRUPTED_STEPS_MAX: usize = 100_000;

/// The state that the listeners of the caches write and the loop reads.
#[derive(Default)]
struct SchedulerState {
    snapshot: SchedulerSnapshot,
    pending: SchedulingQueue,
    /// Uids of pods that have been assigned, while the cache still has them without a node.
    assumed: BTreeSet<String>,
    /// The assumed pods whose volumes and devices are not ready yet, by uid, with the reason to stop waiting for them.
    preparing: BTreeMap<String, Option<&'static str>>,
    /// Uids of the pods for which evictions are under way.
    evicting: BTreeSet<String>,
    groups: groups::PodGroups,
    decisions: u64,
    equivalence_cache: EquivalenceCache,
    /// The snapshot has the ResourceClaims up to this position in the history of the server.
    claims_position: u64,
}

struct Scheduler {
    client: Client,
    profiles: Vec<(Arc<SchedulerProfile>, EventRecorder)>,
    extenders: Vec<SchedulerExtender>,
    pods: Cache<Pod>,
    state: Mutex<SchedulerState>,
    changed: Notify,
    /// Changed with everything that a pod in [`SchedulerState::preparing`] may wait for.
    claims_changed: watch::Sender<()>,
    /// Notified when a pod names a PodGroup. The scheduler watches PodGroups only from then on.
    has_groups: Arc<Notify>,
    bindings: Arc<Semaphore>,
    batches: batch::BindingBatcher,
    metrics: ControllerMetrics,
    quarantine: Quarantine,
    /// Ends this scheduler. Another one starts, unless the caller of [`run`] has cancelled.
    cancel: CancellationToken,
}

/// The profile, random number and times of one attempt to schedule a pod.
struct AttemptContext {
    profile: Arc<SchedulerProfile>,
    /// A random number for the choices between nodes.
    tie: usize,
    began: Instant,
    /// When the pod was queued, and the number of attempts since then.
    queued: Timestamp,
    attempts: u32,
}

/// Runs the scheduler until cancelled.
///
/// `client_for` is called with [`IDENTITY`]. The user agent of the client should be `kube-scheduler`. `seed`
/// varies the choice between nodes with equal scores. Must be called inside a tokio runtime.
pub fn run(
    client_for: impl Fn(&str) -> kube::Client,
    config: SchedulerConfig,
    seed: u64,
    metrics: ControllerMetrics,
    cancel: CancellationToken,
) -> BoxFuture<'static, ()> {
    let client = Client::new(client_for(IDENTITY));

    // The quarantine outlives each restart, so that it can count the panics of an object.
    let quarantine = Quarantine::default();
    let start_once = move |cancel| {
        start(
            client.clone(),
            config.clone(),
            seed,
            metrics.clone(),
            quarantine.clone(),
            cancel,
        )
    };

    panics::restarting(COMPONENT, cancel, start_once)
        .map(drop)
        .boxed()
}

fn start(
    client: Client,
    config: SchedulerConfig,
    seed: u64,
    metrics: ControllerMetrics,
    quarantine: Quarantine,
    cancel: CancellationToken,
) -> BoxFuture<'static, ()> {
    let holder = lease::holder();
    let mut profiles = Vec::new();

    for profile in config.profiles {
        let event_api = EventApi::Series {
            instance: format!("{}-{holder}", profile.name),
        };

        let recorder = EventRecorder::start(client.clone(), &profile.name, event_api, cancel.clone());
        profiles.push((profile, recorder));
    }

    let mut state = SchedulerState {
        decisions: seed,
        ..SchedulerState::default()
    };

    state.pending.backoff = config.backoff;

    // After an election, the caller renews the Lease.
    let lease_task = if config.is_elected {
        None
    } else {
        let term = None;
        let uptime = None;
        let pace = config.lease_pace;
        let renewals = lease::keep(
            client.clone(),
            "kube-scheduler",
            term,
            pace,
            uptime,
            cancel.clone(),
        );

        Some(tasks::spawn(renewals))
    };

    let scheduler = Arc::new(Scheduler {
        profiles,
        extenders: config.extenders,
        client: client.clone(),
        pods: Cache::new(),
        state: Mutex::new(state),
        changed: Notify::new(),
        claims_changed: watch::Sender::new(()),
        bindings: Arc::new(Semaphore::new(BINDINGS_MAX)),
        has_groups: Arc::default(),
        // A scheduler in a process of its own may have any API server.
        batches: batch::BindingBatcher::start(client.clone(), !config.is_elected),
        metrics,
        quarantine,
        cancel: cancel.clone(),
    });

    let (mut tasks, synced) = watches::start(&scheduler, &config.pods, &client, &cancel);

    if let Some(lease_task) = lease_task {
        tasks.push(lease_task);
    }

    Box::pin(async move {
        tokio::select! {
            () = cancel.cancelled() => {}
            () = async {
                futures::future::join_all(synced).await;
                config.explainer.attach(&scheduler);
                scheduler.schedule_all().await;
            } => {}
        }

        for task in tasks {
            if let Err(error) = task.await {
                tracing::error!(%error, "scheduler task failed");
            }
        }
    })
}

impl Scheduler {
    /// The profile that the pod names, with its recorder. `None` if the pod is for another scheduler.
    fn profile(&self, pod: &Pod) -> Option<&(Arc<SchedulerProfile>, EventRecorder)> {
        self.profiles
            .iter()
            .find(|(profile, _)| profile.name == pod.spec.scheduler_name)
    }

    /// Whether this scheduler should assign the pod now.
    fn is_schedulable(&self, pod: &Pod) -> bool {
        pod.spec.node_name.is_empty()
            && self.profile(pod).is_some()
            && pod.spec.scheduling_gates.is_empty()
            && pod.knows_device_claims()
            && !pod.metadata.deleting()
            && !pod.terminal()
    }

    fn pod_changed(self: &Arc<Self>, change: &CacheChange<'_, Pod>) {
        let metadata = &change.latest().metadata;
        let mut state = self.lock();

        // A pod that has caused panics is counted as if it were deleted.
        let set_aside = change
            .new
            .filter(|new| !new.terminal() && self.quarantine.has(&new.metadata.uid));

        let change = CacheChange {
            old: change.old,
            new: if set_aside.is_some() { None } else { change.new },
        };

        let name = format_args!("{}/{}", metadata.namespace, metadata.name);

        self.quarantine
            .blaming(&metadata.uid, name, || self.count_pod(&mut state, &change));

        if let Some(pod) = set_aside {
            state
                .snapshot
                .uncounted
                .insert(pod.metadata.uid.clone(), pod.spec.node_name.clone());

            self.report_set_aside(pod);
        }

        drop(state);
        self.changed.notify_one();
    }

    fn count_pod(&self, state: &mut SchedulerState, change: &CacheChange<'_, Pod>) {
        let now = controller_runtime::clock::now();

        #[cfg(test)]
        assert!(
            change.new.is_none_or(|new| new.metadata.name != "panicking"),
            "an injected fault"
        );

        // A terminal pod needs no room.
        let new = change.new.filter(|new| !new.terminal());

        if let Some(old) = change.old {
            self.release_old_pod(state, old, new, now);
        }

        if let Some(new) = new {
            self.count_new_pod(state, change.old, new, now);
        }
    }

    /// Gives up what the old state of a pod held and the new one does not.
    fn release_old_pod(
        &self,
        state: &mut SchedulerState,
        old: &Arc<Pod>,
        new: Option<&Arc<Pod>>,
        now: Timestamp,
    ) {
        let uid = &old.metadata.uid;

        if state.snapshot.uncounted.remove(uid).is_some() {
            state.pending.on_event(ClusterEvent::NodeTaints, now);
        }

        // A new list can replace a pod with its successor in one change.
        let same_pod = new.filter(|new| new.metadata.uid == *uid);
        let staying = same_pod.filter(|new| !new.metadata.deleting());

        if staying.is_none() {
            self.interrupt(state, uid, "pod does not exist any more");
        }

        let nominated_node = &old.status.nominated_node_name;

        let keeps_node = staying.is_some_and(|new| {
            new.status.nominated_node_name == *nominated_node || new.spec.node_name == *nominated_node
        });

        if !nominated_node.is_empty() && !keeps_node {
            state.room_was_freed(nominated_node, now);
        }

        if same_pod.is_none() {
            state.pending.remove(uid);
            state.assumed.remove(uid);
            state.snapshot.clear_nomination(old);
            state.remove_placed(uid, now);

            if let Some(group) = old.group() {
                state.groups.remove(&group, old);
            }
        }
    }

    /// Counts a pod on its node, or queues it if it has none.
    fn count_new_pod(
        &self,
        state: &mut SchedulerState,
        old: Option<&Arc<Pod>>,
        new: &Arc<Pod>,
        now: Timestamp,
    ) {
        let uid = &new.metadata.uid;

        if let Some(group) = new.group() {
            state.groups.add(group, new);
            self.has_groups.notify_one();
        }

        if !new.spec.node_name.is_empty() {
            state.pending.remove(uid);
            state.assumed.remove(uid);
            state.snapshot.clear_nomination(new);
            state.update_placed(new, now);
            return;
        }

        // The snapshot already counts the pod, and its binding is under way.
        if state.assumed.contains(uid) {
            return;
        }

        let is_nominated = |pod: &Arc<Pod>| !pod.status.nominated_node_name.is_empty();

        if is_nominated(new) || old.is_some_and(is_nominated) {
            if new.metadata.deleting() {
                state.snapshot.clear_nomination(new);
            } else {
                state.snapshot.nominate(new, &new.status.nominated_node_name);
            }
        }

        if self.is_schedulable(new) {
            state.pending.put(Arc::clone(new), now);
        } else {
            state.pending.remove(uid);
        }
    }

    fn node_changed(&self, change: &CacheChange<'_, Node>) {
        let now = controller_runtime::clock::now();
        let metadata = &change.latest().metadata;
        let mut state = self.lock();

        // A node that has caused panics is counted as if it were deleted.
        let new = match change.new {
            Some(node) if !self.quarantine.has(&metadata.uid) => Some(node),
            _ => None,
        };

        self.quarantine.blaming(&metadata.uid, &metadata.name, || {
            let Some(new) = new else {
                state.snapshot.remove_node(&metadata.name);
                self.claims_changed.send_replace(());
                state.pending.on_event(ClusterEvent::NodeRemoved, now);
                return;
            };

            state.snapshot.put_node(Arc::clone(new));

            for event in events_of(change.old.map(Arc::as_ref), new) {
                state.pending.on_event(event, now);
            }
        });

        drop(state);
        self.changed.notify_one();
    }

    /// Ends the wait of a pod for its volumes and devices. Returns false if the pod does not wait for them.
    fn interrupt(&self, state: &mut SchedulerState, uid: &str, reason: &'static str) -> bool {
        let Some(interrupted) = state.preparing.get_mut(uid) else {
            return false;
        };

        *interrupted = Some(reason);
        self.claims_changed.send_replace(());
        true
    }

    async fn schedule_all(self: &Arc<Self>) {
        loop {
            let Some((pod, attempt)) = self.next() else {
                self.wait().await;
                continue;
            };

            if let Some(group) = pod.group() {
                Box::pin(self.schedule_group(group, (pod, attempt))).await;
                continue;
            }

            let advice = self.advice(&pod, &attempt).await;

            if let Some(decision) = self.decide(&pod, &attempt, advice) {
                self.execute(pod, decision, attempt).await;
            }

            let steps = self.lock().equivalence_cache.spent();

            if steps > UNINTERRUPTED_STEPS_MAX {
                tokio::task::yield_now().await;
            }
        }
    }

    fn next(&self) -> Option<(Arc<Pod>, AttemptContext)> {
        let mut state = self.lock();
        let now = controller_runtime::clock::now();
        let mut next = state.pending.next(now);

        // Another attempt would not see the evictions yet, and might evict the pods of a second node.
        while let Some(pod) = next.take_if(|pod| state.evicting.contains(&pod.metadata.uid)) {
            state.pending.failed(&pod.metadata.uid);
            next = state.pending.next(now);
        }

        self.metrics.scheduling().set_waiting(state.pending.waiting());
        self.attempt(&mut state, next?)
    }

    fn attempt(&self, state: &mut SchedulerState, pod: Arc<Pod>) -> Option<(Arc<Pod>, AttemptContext)> {
        let (queued, attempts) = state.pending.history(&pod.metadata.uid)?;

        // A linear congruential generator, so that a seed repeats the choices. Only its high bits are random enough.
        state.decisions = state
            .decisions
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);

        let tie = usize::try_from(state.decisions >> 33).expect("31 bits fit");
        let (profile, _) = self.profile(&pod).expect("only pods with a profile are queued");

        let attempt = AttemptContext {
            profile: Arc::clone(profile),
            tie,
            began: Instant::now(),
            queued,
            attempts,
        };

        Some((pod, attempt))
    }

    /// Asks the extenders that are interested in the pod. Returns `None` if none is.
    async fn advice(
        &self,
        pod: &Arc<Pod>,
        attempt: &AttemptContext,
    ) -> Result<Option<ExtenderResults>, String> {
        let extenders: Vec<&SchedulerExtender> = self
            .extenders
            .iter()
            .filter(|extender| extender.is_interested(pod))
            .collect();

        if extenders.is_empty() {
            return Ok(None);
        }

        // The lock is released before the extenders are called.
        let candidates = {
            let SchedulerState {
                equivalence_cache,
                snapshot,
                ..
            } = &mut *self.lock();

            with_equivalence_cache(pod, equivalence_cache, |cache| {
                let class = cache.class(pod, &attempt.profile, snapshot);
                survey(pod, class, snapshot, attempt.tie)
            })?
        };

        let requests = extender::advise(&extenders, &self.client, pod, candidates);
        let answer = contained(pod, requests).await?;

        answer.map(Some)
    }

    /// Decides where the pod goes. Returns `None` if it was deleted or bound since it was taken from the queue.
    fn decide(
        &self,
        pod: &Arc<Pod>,
        attempt: &AttemptContext,
        advice: Result<Option<ExtenderResults>, String>,
    ) -> Option<ScheduleResult> {
        let state = &mut *self.lock();
        let decision = self.choose(state, pod, attempt, advice)?;
        let assume = || state.assume(pod, &decision, controller_runtime::clock::now());

        self.quarantine
            .blaming(&pod.metadata.uid, &pod.metadata.name, assume);

        Some(decision)
    }

    fn choose(
        &self,
        state: &mut SchedulerState,
        pod: &Arc<Pod>,
        attempt: &AttemptContext,
        advice: Result<Option<ExtenderResults>, String>,
    ) -> Option<ScheduleResult> {
        // A pod that was deleted or bound meanwhile has no history.
        state.pending.history(&pod.metadata.uid)?;

        let SchedulerState {
            equivalence_cache,
            snapshot,
            pending,
            ..
        } = state;

        let decision = match advice {
            Ok(advice) => with_equivalence_cache(pod, equivalence_cache, |cache| {
                let class = cache.class(pod, &attempt.profile, snapshot);
                schedule(pod, class, snapshot, advice.as_ref(), attempt.tie)
            }),
            Err(message) => Err(message),
        };

        pending.charge(pod, equivalence_cache.spent());
        self.metrics.scheduling().decided(attempt.began.elapsed());
        Some(decision.unwrap_or_else(ScheduleResult::Failed))
    }

    async fn wait(&self) {
        let wake_at = self.lock().pending.wake_at();

        let Some(wake_at) = wake_at else {
            self.changed.notified().await;
            return;
        };

        let now = controller_runtime::clock::now();
        let pause = Duration::try_from(wake_at.duration_since(now)).unwrap_or_default();

        tokio::select! {
            () = self.changed.notified() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, SchedulerState> {
        panics::intact(self.state.lock(), &self.cancel)
    }
}

impl SchedulerState {
    /// Stops counting a pod on its node, and retries the pods for which there may be room now.
    fn remove_placed(&mut self, uid: &str, now: Timestamp) {
        if let Some(node) = self.snapshot.unplace(uid) {
            self.room_was_freed(&node, now);
        }
    }

    /// Counts the new state of a pod that has a node. A pod that has shrunk leaves room for others.
    fn update_placed(&mut self, pod: &Arc<Pod>, now: Timestamp) {
        let uid = &pod.metadata.uid;
        let request_before = self.snapshot.placed(uid).map(|placed| placed.request.clone());

        let has_changed = self.snapshot.place(Arc::clone(pod), &pod.spec.node_name);

        if !has_changed {
            return;
        }

        self.pending.on_event(ClusterEvent::PodPlaced, now);

        if let Some(before) = request_before
            && let Some(placed) = self.snapshot.placed(uid)
            && placed.request.is_below(&before)
        {
            self.room_was_freed(&pod.spec.node_name, now);
        }
    }

    fn room_was_freed(&mut self, node: &str, now: Timestamp) {
        self.pending
            .on_removal(self.snapshot.node(node).map(|(_, state)| state), now);
    }

    /// An error if the pod should no longer wait for its volumes and devices.
    fn check_preparing(&self, pod: &Pod) -> Result<(), String> {
        match self.preparing.get(&pod.metadata.uid) {
            Some(Some(reason)) => Err((*reason).to_owned()),
            _ => Ok(()),
        }
    }

    /// Counts a pod on its node, with its volumes and devices.
    fn place(&mut self, pod: &Arc<Pod>, assignment: &NodeAssignment) {
        self.snapshot.clear_nomination(pod);
        self.snapshot.place(Arc::clone(pod), &assignment.node);
        self.snapshot.storage.reserve(&assignment.volumes);

        for reservation in &assignment.devices {
            reservation.hold(&mut self.snapshot.devices);
        }
    }

    /// Acts on a decision before the server knows about it.
    fn assume(&mut self, pod: &Arc<Pod>, decision: &ScheduleResult, now: Timestamp) {
        match decision {
            ScheduleResult::Node(assignment) => {
                self.place(pod, assignment);
                self.assumed.insert(pod.metadata.uid.clone());

                if !assignment.volumes.is_empty() || !assignment.devices.is_empty() {
                    self.preparing.insert(pod.metadata.uid.clone(), None);
                }

                // Affinity to this pod may help others before the cache has its binding.
                self.pending.on_event(ClusterEvent::PodPlaced, now);
            }
            ScheduleResult::Unschedulable {
                preemption, plugins, ..
            } => {
                match preemption {
                    PreemptionResult::Evict(victims) => {
                        self.snapshot.nominate(pod, &victims.node);
                        self.evicting.insert(pod.metadata.uid.clone());
                    }
                    PreemptionResult::NotHelpful(_) => self.snapshot.clear_nomination(pod),
                    PreemptionResult::NotEligible(_) => {}
                }

                self.pending
                    .unschedulable(&pod.metadata.uid, plugins.clone(), now);
            }
            ScheduleResult::Wait => {
                self.pending
                    .unschedulable(&pod.metadata.uid, [SchedulerPlugin::DynamicResources].into(), now)
            }
            ScheduleResult::Failed(_) => self.pending.failed(&pod.metadata.uid),
        }
    }
}

/// Runs a computation for a pod that changes nothing except the equivalence cache, which is emptied after a panic.
fn with_equivalence_cache<T>(
    pod: &Pod,
    equivalence_cache: &mut EquivalenceCache,
    work: impl FnOnce(&mut EquivalenceCache) -> T,
) -> Result<T, String> {
    let result = panics::contain(COMPONENT, pod.metadata.key(), || work(equivalence_cache));

    let Some(result) = result else {
        *equivalence_cache = EquivalenceCache::default();
        return Err(PANICKED.to_owned());
    };

    Ok(result)
}

/// Turns a panic in the requests for a pod into a failure of its attempt.
async fn contained<T>(pod: &Pod, work: impl Future<Output = T>) -> Result<T, String> {
    panics::contained(COMPONENT, pod.metadata.key(), work)
        .await
        .ok_or_else(|| PANICKED.to_owned())
}

/// The events for waiting pods that a change of a node stands for.
fn events_of(old: Option<&Node>, new: &Node) -> Vec<ClusterEvent> {
    let Some(old) = old else {
        return vec![ClusterEvent::NodeAdded];
    };

    let mut events = Vec::new();

    if old.metadata.labels != new.metadata.labels {
        events.push(ClusterEvent::NodeLabels);
    }

    if old.spec.taints != new.spec.taints || old.spec.unschedulable != new.spec.unschedulable {
        events.push(ClusterEvent::NodeTaints);
    }

    let old_space = old.metadata.annotations.get(api_objects::datasets::SPACE);
    let new_space = new.metadata.annotations.get(api_objects::datasets::SPACE);

    if old.status.allocatable != new.status.allocatable || old_space != new_space {
        events.push(ClusterEvent::NodeCapacity);
    }

    if old.status.declared_features != new.status.declared_features {
        events.push(ClusterEvent::NodeFeatures);
    }

    events
}
