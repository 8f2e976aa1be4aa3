//! The worker of one pod: observe, plan, act, report, wait.
//!
//! The worker itself waits for the runtime only while it observes. A separate task, the [`PodSync`], executes the
//! actions, one sync at a time, while the worker continues to observe and report. If the goal changes, the worker
//! cancels the sync.

mod probes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::controller_runtime::panics::{self, PanicBackoff};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::action::PodAction;
use super::observe::{RuntimeStatusCache, observe};
use super::plan::{self, PodGoal, PodSyncPlan};
use super::pod_sync::{ActionFailed, PodSync, WorkerUpdate, std_duration};
use super::refresh::VolumeRefresher;
use super::report::{self, PodStatusReport};
use super::worker_state::{self, WorkerState};
use super::{execute, kill, reset, resize, status};
use crate::context::AgentContext;
use crate::events::EventType;
use crate::hardware;
use crate::metrics::SyncPodType;
use crate::model::backoff::RetryBackoff;
use crate::model::failure::PodFailure;
use crate::model::observed::{ObservedContainer, RuntimeContainerState, RuntimePod};
use crate::model::probe::ProbeType;
use crate::model::spec;
use crate::model::termination::{self, deadline, overdue};
use crate::model::waiting::ContainerWaiting;
use crate::pod_table::{DesiredPod, PodObservation};
use crate::probe::task::{ProbeVerdict, ProbeWorker};

/// The name of the workers in the count of panics.
const COMPONENT: &str = "pod-worker";
/// Longest time between two plans; upstream's period.
const RESYNC: Duration = Duration::from_secs(60);
/// Pause after a failed observation or sync.
const PAUSE: SignedDuration = SignedDuration::from_secs(2);
/// How long the status stays as it was while a container is replaced by one with a new image. Upstream reports nothing in
/// between either, and clients rely on a pod without readiness probes staying ready.
const REPLACEMENT_MAX: SignedDuration = SignedDuration::from_secs(15);

/// The inputs of a worker, from the supervisor.
#[derive(Clone)]
pub struct PodWorkerInputs {
    pub context: Arc<AgentContext>,
    pub desired: watch::Receiver<DesiredPod>,
    /// Notified when the pod's state in the runtime may have changed.
    pub wake: Arc<Notify>,
    pub observation: watch::Sender<PodObservation>,
    /// Cancelled when the worker of an earlier pod with the same name has ended.
    pub predecessor: Option<CancellationToken>,
    pub shutdown: CancellationToken,
}

struct PodWorker {
    context: Arc<AgentContext>,
    desired: watch::Receiver<DesiredPod>,
    wake: Arc<Notify>,
    observation: watch::Sender<PodObservation>,
    worker_state: WorkerState,
    observed: Arc<RuntimePod>,
    cache: RuntimeStatusCache,
    status: PodStatus,
    active_sync: Option<ActiveSync>,
    goal: PodGoal,
    /// Generation of the specification that the last plan was made for.
    generation: Option<i64>,
    update_sender: mpsc::UnboundedSender<WorkerUpdate>,
    updates: mpsc::UnboundedReceiver<WorkerUpdate>,
    verdict_sender: mpsc::UnboundedSender<ProbeVerdict>,
    verdicts: mpsc::UnboundedReceiver<ProbeVerdict>,
    probes: BTreeMap<(String, ProbeType), ProbeWorker>,
    refresher: VolumeRefresher,
    device_health: hardware::health::DeviceHealthWatch,
    reports: watch::Sender<PodStatusReport>,
    /// When this worker began.
    began: Instant,
    hold_until: Option<Timestamp>,
    /// Number of syncs in a row that have panicked.
    panics: u32,
    shutdown: CancellationToken,
}

/// A sync in progress.
struct ActiveSync {
    /// The result is `None` after a panic.
    handle: JoinHandle<Option<Result<(), ActionFailed>>>,
    cancelled: CancellationToken,
    goal: PodGoal,
    grace: i64,
    work: SyncPodType,
    began: Instant,
    /// See [`REPLACEMENT_MAX`].
    silent_until: Option<Timestamp>,
}

/// No sync outlives its worker, so that two syncs never act on one pod.
impl Drop for ActiveSync {
    fn drop(&mut self) {
        self.cancelled.cancel();
    }
}

/// Runs one pod until nothing of it remains or the agent stops.
///
/// A failed assertion ends the worker but not the agent: a new worker continues without the state of the old one, as after
/// a restart of the agent.
pub async fn run(inputs: PodWorkerInputs) {
    if let Some(predecessor) = &inputs.predecessor {
        tokio::select! {
            () = predecessor.cancelled() => {}
            () = inputs.shutdown.cancelled() => return,
        }
    }

    let name = spec::full_name(&inputs.desired.borrow().pod);
    let mut attempts = PanicBackoff::of(COMPONENT);

    loop {
        let outcome = attempts.run(&name, Box::pin(run_worker(inputs.clone()))).await;
        let has_panicked = outcome.is_none();

        if !has_panicked || inputs.shutdown.is_cancelled() {
            return;
        }
    }
}

async fn run_worker(inputs: PodWorkerInputs) {
    let pod = Arc::clone(&inputs.desired.borrow().pod);
    let stored = pod.status.clone().unwrap_or_default();
    let worker_state = worker_state::seed(&pod, &stored);

    let report = PodStatusReport {
        stored: stored.clone(),
        ..PodStatusReport::default()
    };

    let (reports, receiver) = watch::channel(report);
    let client = inputs.context.objects.client().clone();

    tasks::spawn(panics::retrying("pod-status", move || {
        report::run(client.clone(), Arc::clone(&pod), receiver.clone())
    }));

    let device_health =
        hardware::health::DeviceHealthWatch::new(&inputs.context, &inputs.desired.borrow().pod);

    let (update_sender, updates) = mpsc::unbounded_channel();
    let (verdict_sender, verdicts) = mpsc::unbounded_channel();

    let worker = PodWorker {
        device_health,
        refresher: VolumeRefresher::new(&inputs.context, &inputs.desired),
        worker_state,
        context: inputs.context,
        desired: inputs.desired,
        wake: inputs.wake,
        observation: inputs.observation,
        observed: Arc::default(),
        cache: RuntimeStatusCache::default(),
        status: stored,
        active_sync: None,
        goal: PodGoal::Run,
        generation: None,
        update_sender,
        updates,
        verdict_sender,
        verdicts,
        probes: BTreeMap::new(),
        reports,
        began: Instant::now(),
        hold_until: None,
        panics: 0,
        shutdown: inputs.shutdown,
    };

    worker.live().await;
}

/// Whether a running container has a new image, and no probe decides about the readiness of the pod.
fn replaces_unprobed(pod: &Pod, observed: &RuntimePod) -> bool {
    let main_containers = spec::main_containers(pod);
    let mut containers = main_containers.iter().chain(spec::init_containers(pod));

    if containers.any(|container| container.readiness_probe.is_some()) {
        return false;
    }

    main_containers.iter().any(|container| {
        let latest = observed.latest(&container.name);
        latest.is_some_and(|latest| latest.is_running() && latest.is_outdated(container))
    })
}

/// Returns the reason why the pod fails whatever its containers do. The first reason that applies wins.
fn forced_failure(
    desired: &DesiredPod,
    worker_state: &WorkerState,
    status: &PodStatus,
    now: Timestamp,
) -> Option<PodFailure> {
    if let Some(refusal) = &desired.refused {
        return Some(refusal.clone());
    }

    if let Some(ending) = &desired.ending {
        return Some(ending.why.clone());
    }

    if worker_state.is_misplaced {
        return Some(termination::misplaced());
    }

    if let Some(message) = &worker_state.attach_limit {
        return Some(termination::attach_limit(message));
    }

    overdue(&desired.pod, status, now)
}

fn has_ended(status: &PodStatus) -> bool {
    matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"))
}

/// How far the end of a pod has come.
#[derive(Clone, Copy)]
struct EndProgress {
    /// No container will start again.
    ending: bool,
    /// See [`PodSyncPlan::stopped`].
    stopped: bool,
}

/// The reason why the worker continues.
enum WakeReason {
    /// The desired state has changed.
    Desired,
    Runtime,
    SyncFinished(Option<Result<(), ActionFailed>>),
    Update(WorkerUpdate),
    Verdict(ProbeVerdict),
    Time,
    Shutdown,
}

impl PodWorker {
    async fn live(mut self) {
        let mut stale = true;
        let mut resync = tokio::time::Instant::now() + RESYNC;

        loop {
            if stale {
                let pod = Arc::clone(&self.desired.borrow().pod);

                match observe(&self.context, &pod, &mut self.cache).await {
                    Ok(observed) => {
                        stale = false;
                        self.save_logs(&observed);
                        self.observed = Arc::new(observed);
                        let known = Arc::clone(&self.observed);

                        self.worker_state
                            .keep_only(|id| known.containers.iter().any(|container| container.id == id));
                    }
                    Err(error) => {
                        tracing::warn!(%error, "failed to observe pod in the runtime, retrying");
                        self.hold_until = Some(Timestamp::now() + PAUSE);
                    }
                }
            }

            let plan = if stale {
                PodSyncPlan::default()
            } else {
                self.decide()
            };

            if plan.forgotten && self.active_sync.is_none() {
                // Boxed, so that a waiting worker does not hold the memory of all actions.
                Box::pin(self.finish(plan.actions)).await;
                return;
            }

            let wake_at = self.begin(plan);

            match self.sleep(wake_at, resync).await {
                WakeReason::Shutdown => return,
                WakeReason::Desired => {}
                WakeReason::Verdict(verdict) => self.on_verdict(verdict),
                WakeReason::Update(update) => stale |= self.on_update(update),
                WakeReason::Runtime => stale |= !self.is_stop_about_to_finish(),
                WakeReason::Time => {
                    if tokio::time::Instant::now() >= resync {
                        resync = tokio::time::Instant::now() + RESYNC;
                    }

                    stale |= self.hold_until.is_some();
                }
                WakeReason::SyncFinished(result) => {
                    if let Some(active_sync) = self.active_sync.take() {
                        self.context
                            .options
                            .metrics
                            .worked(active_sync.work, active_sync.began.elapsed());
                    }

                    self.worker_state.starting.clear();
                    stale = true;
                    self.after_sync(result);
                }
            }

            while let Ok(update) = self.updates.try_recv() {
                stale |= self.on_update(update);
            }
        }
    }

    /// Must precede the next plan, which may remove the logs.
    fn save_logs(&self, observed: &RuntimePod) {
        let desired = self.desired.borrow().clone();
        let forced = forced_failure(&desired, &self.worker_state, &self.status, Timestamp::now());

        self.context
            .evidence
            .save_logs(&desired, forced.is_some(), &self.observed, observed);
    }

    /// Whether an event of the runtime can wait for the observation after the sync. Each end of a container or a sandbox causes
    /// several, and containerd goes through all containers of the node for each observation.
    fn is_stop_about_to_finish(&self) -> bool {
        let is_stopping = self
            .active_sync
            .as_ref()
            .is_some_and(|active_sync| active_sync.goal != PodGoal::Run);

        is_stopping && kill::finishes_with_next_exit(&self.desired.borrow().pod, &self.observed)
    }

    /// Returns whether to observe the runtime. A started container is reported at once, not only at the end of the sync.
    fn on_update(&mut self, update: WorkerUpdate) -> bool {
        let is_start = matches!(update, WorkerUpdate::Waiting(..) | WorkerUpdate::InHook(..));
        update.apply(&mut self.worker_state);
        is_start
    }

    /// Plans the next actions, and reports the status.
    fn decide(&mut self) -> PodSyncPlan {
        let desired = self.desired.borrow_and_update().clone();
        let now = Timestamp::now();

        if desired.pod.metadata.generation != self.generation {
            // The specification has changed, for example an image that could not be pulled.
            self.generation = desired.pod.metadata.generation;
            self.worker_state.retry_at.clear();
        }

        status::adopt_final_phase(&mut self.status, &desired.pod);

        let forced = forced_failure(&desired, &self.worker_state, &self.status, now);
        let deleting = desired.removed || spec::is_deleting(&desired.pod);
        let ending = deleting || forced.is_some() || has_ended(&self.status);

        // The goal depends on the phase, and the reported status depends on the plan. The status is therefore computed twice.
        let progress = EndProgress {
            ending,
            stopped: false,
        };
        let provisional = self.status_now(&desired, forced.as_ref(), progress, now);

        let goal = if desired.removed {
            PodGoal::Forget
        } else if ending || has_ended(&provisional) {
            PodGoal::Stop
        } else {
            PodGoal::Run
        };

        assert!(
            self.goal == PodGoal::Run || goal != PodGoal::Run,
            "a pod that has to end never runs again"
        );

        debug_assert!(
            goal != PodGoal::Run || !self.worker_state.torn_down,
            "a pod that should run has not been torn down"
        );

        self.goal = goal;

        self.refresher
            .set_running(goal == PodGoal::Run && self.worker_state.volumes.are_ready(&desired.pod));

        let view = plan::PodSyncView {
            pod: &desired.pod,
            observed: &self.observed,
            worker_state: &self.worker_state,
            goal,
            now,
        };

        let mut plan = plan::plan(&view);

        if goal == PodGoal::Run
            && let Some(deadline) = deadline(&desired.pod, &provisional)
        {
            plan.wake(deadline);
        }

        self.note_held_back(&desired.pod, &plan);

        let progress = EndProgress {
            ending: ending || goal != PodGoal::Run,
            stopped: plan.stopped,
        };

        let silent_until = self
            .active_sync
            .as_ref()
            .and_then(|active_sync| active_sync.silent_until);

        let status = match silent_until {
            Some(until) if now < until && !progress.ending => {
                plan.wake(until);
                self.status.clone()
            }
            _ => self.status_now(&desired, forced.as_ref(), progress, now),
        };

        self.sync_probes(&desired.pod, goal);
        self.report(&desired, status, plan.stopped && deleting);

        plan.actions = self.unless_syncing(plan.actions, goal, &desired);
        tracing::trace!(pod = spec::full_name(&desired.pod), ?goal, ?plan, "planned");

        plan
    }

    fn status_now(
        &self,
        desired: &DesiredPod,
        forced: Option<&PodFailure>,
        progress: EndProgress,
        now: Timestamp,
    ) -> PodStatus {
        let node_ips = self.context.node_ips();

        let mut status = status::status(&status::PodStatusInputs {
            pod: &desired.pod,
            old: &self.status,
            observed: &self.observed,
            worker_state: &self.worker_state,
            node_ips: &node_ips,
            runtime_name: &self.context.runtime_name,
            forced,
            refused: desired.refused.is_some(),
            ending: progress.ending,
            stopped: progress.stopped,
            now,
        });

        if self.context.gates().is_preview {
            super::conditions::explain_sandbox(&mut status, &self.observed);
        }

        if let Some(ending) = &desired.ending {
            ending.mark(&mut status);
        }

        self.device_health
            .report(&self.context, &desired.pod, &mut status);

        resize::report(
            &mut status,
            resize::ResizeStatusInputs {
                pod: &desired.pod,
                old: &self.status,
                observed: &self.observed,
                worker_state: &self.worker_state,
                deferred: desired.deferred.as_deref(),
                now,
            },
        );

        status
    }

    /// Reports containers that wait for their back-off.
    fn note_held_back(&mut self, pod: &Pod, plan: &PodSyncPlan) {
        for (name, message) in &plan.held_back {
            let waiting = ContainerWaiting {
                reason: "CrashLoopBackOff".into(),
                message: message.clone(),
            };

            if self.worker_state.waiting.get(name) == Some(&waiting) {
                continue;
            }

            self.worker_state.waiting.insert(name.clone(), waiting);

            let event = format!(
                "Back-off restarting failed container {name} in pod {}",
                spec::full_name(pod)
            );

            self.context
                .recorder
                .container(pod, name, EventType::Warning, "BackOff", event);
        }
    }

    fn report(&mut self, desired: &DesiredPod, status: PodStatus, delete: bool) {
        assert!(
            !delete || self.observed.running().next().is_none(),
            "the object of a pod is deleted only after its containers have stopped"
        );

        let runs = |status: &PodStatus| status.phase.as_deref() == Some("Running");

        if runs(&status) && !runs(&self.status) {
            self.context.options.metrics.started(self.began.elapsed());
        }

        self.context.options.metrics.terminated(&self.status, &status);
        self.status = status;

        self.observation.send_replace(PodObservation {
            observed: Arc::clone(&self.observed),
            status: Arc::new(self.status.clone()),
        });

        // A final phase frees the devices of the pod's claims for other pods.
        let holds_devices = !self.worker_state.torn_down && hardware::claims::has_any(&desired.pod);

        if desired.removed || (holds_devices && spec::is_final(&self.status)) {
            return;
        }

        let stored = desired.pod.status.clone().unwrap_or_default();
        let object = desired.object.clone();
        let version = desired.pod.metadata.resource_version.clone();

        let latest = PodStatusReport {
            object,
            status: Some(self.status.clone()),
            delete,
            stored,
            version,
        };

        self.reports.send_if_modified(|report| {
            let changed = *report != latest;
            *report = latest;
            changed
        });
    }

    /// Discards the actions while a sync is in progress, and cancels that sync if it is obsolete.
    fn unless_syncing(
        &mut self,
        actions: Vec<PodAction>,
        goal: PodGoal,
        desired: &DesiredPod,
    ) -> Vec<PodAction> {
        let Some(active_sync) = &self.active_sync else {
            return actions;
        };

        // An eviction also shortens the grace period of a pod that is being deleted.
        let longest = desired.ending.as_ref().map_or(i64::MAX, |ending| ending.grace);
        let grace = spec::grace_seconds(&desired.pod).min(longest);
        let is_hurried = goal != PodGoal::Run && grace < active_sync.grace;
        let has_to_end = active_sync.goal == PodGoal::Run && goal != PodGoal::Run;

        if has_to_end || is_hurried {
            active_sync.cancelled.cancel();
        }

        Vec::new()
    }

    /// Starts a sync if there are actions. Returns when to plan again.
    fn begin(&mut self, plan: PodSyncPlan) -> Option<Timestamp> {
        let now = Timestamp::now();
        let held = self.hold_until.filter(|until| now < *until);
        self.hold_until = held;

        if plan.actions.is_empty() || self.active_sync.is_some() || held.is_some() {
            return [plan.wake_at, held].into_iter().flatten().min();
        }

        let DesiredPod { pod, ending, .. } = self.desired.borrow().clone();

        let pod = match ending {
            Some(ending) => ending.hurried(&pod),
            None => pod,
        };

        assert!(
            self.worker_state.starting.is_empty(),
            "only a running sync starts containers"
        );

        self.note_starts(&pod, &plan.actions, now);
        let cancelled = CancellationToken::new();

        let pod_sync = PodSync {
            context: Arc::clone(&self.context),
            pod: Arc::clone(&pod),
            observed: Arc::clone(&self.observed),
            worker_state: Arc::new(self.worker_state.clone()),
            updates: self.update_sender.clone(),
            cancelled: cancelled.clone(),
        };

        let goal = self.goal;

        let silent_until = if replaces_unprobed(&pod, &self.observed) {
            Some(now + REPLACEMENT_MAX)
        } else {
            None
        };

        let handle = tasks::spawn(panics::contained(
            COMPONENT,
            spec::full_name(&pod),
            execute::run(pod_sync, plan.actions),
        ));

        let work = match goal {
            PodGoal::Run if self.observed.sandboxes.is_empty() => SyncPodType::Create,
            PodGoal::Run => SyncPodType::Sync,
            PodGoal::Stop | PodGoal::Forget => SyncPodType::Kill,
        };

        let grace = spec::grace_seconds(&pod);
        let began = Instant::now();

        self.active_sync = Some(ActiveSync {
            handle,
            cancelled,
            goal,
            grace,
            work,
            began,
            silent_until,
        });

        plan.wake_at
    }

    /// Updates the back-off of the containers that the sync starts, or whose exit makes it start all containers.
    fn note_starts(&mut self, pod: &Pod, actions: &[PodAction], now: Timestamp) {
        let observed = Arc::clone(&self.observed);

        for action in actions {
            match action {
                PodAction::Start { name, .. } => {
                    self.worker_state.starting.insert(name.clone());

                    let exited = observed.containers.iter().find(|container| {
                        container.name == *name && container.state == RuntimeContainerState::Exited
                    });

                    if let Some(exited) = exited {
                        self.note_restart(pod, exited, now);
                    }
                }
                PodAction::Remove { id } => {
                    let sources = reset::sources(pod, &observed);

                    if let Some(source) = sources.into_iter().find(|source| source.id == *id)
                        && self.worker_state.resets.insert(id.clone())
                    {
                        self.note_restart(pod, source, now);
                    }
                }
                _ => {}
            }
        }
    }

    fn note_restart(&mut self, pod: &Pod, exited: &ObservedContainer, now: Timestamp) {
        let outdated =
            spec::container(pod, &exited.name).is_some_and(|(_, container)| exited.is_outdated(&container));

        // The failures of another image say nothing about this one.
        let recorded = self.worker_state.restarts.remove(&exited.name);
        let before = if outdated { None } else { recorded };

        self.worker_state.restarts.insert(
            exited.name.clone(),
            RetryBackoff::next(before, exited.ended(), now),
        );
    }

    async fn sleep(&mut self, wake_at: Option<Timestamp>, resync: tokio::time::Instant) -> WakeReason {
        let mut deadline = resync;

        if let Some(wake_at) = wake_at {
            let wait = std_duration(wake_at.duration_since(Timestamp::now()));
            deadline = deadline.min(tokio::time::Instant::now() + wait);
        }

        let sync_finished = async {
            match &mut self.active_sync {
                Some(active_sync) => (&mut active_sync.handle).await.ok().flatten(),
                None => std::future::pending().await,
            }
        };

        tokio::select! {
            biased;
            () = self.shutdown.cancelled() => WakeReason::Shutdown,
            changed = self.desired.changed() => if changed.is_ok() { WakeReason::Desired } else { WakeReason::Shutdown },
            result = sync_finished => WakeReason::SyncFinished(result),
            Some(update) = self.updates.recv() => WakeReason::Update(update),
            Some(verdict) = self.verdicts.recv() => WakeReason::Verdict(verdict),
            () = self.wake.notified() => WakeReason::Runtime,
            () = self.device_health.changed() => WakeReason::Desired,
            () = tokio::time::sleep_until(deadline) => WakeReason::Time,
        }
    }

    fn after_sync(&mut self, result: Option<Result<(), ActionFailed>>) {
        let Some(result) = result else {
            // The sync has panicked, so it will not report the end of its hooks.
            self.worker_state.in_hook.clear();
            self.panics = self.panics.saturating_add(1);
            self.hold_until = Some(Timestamp::now() + panics::pause(self.panics));
            return;
        };

        self.panics = 0;

        if result.is_err() {
            self.hold_until = Some(Timestamp::now() + PAUSE);
        }
    }

    /// Executes the last actions of the worker.
    async fn finish(self, actions: Vec<PodAction>) {
        assert!(
            self.active_sync.is_none(),
            "the last actions run after all others"
        );

        let pod_sync = PodSync {
            pod: Arc::clone(&self.desired.borrow().pod),
            context: self.context,
            observed: self.observed,
            worker_state: Arc::new(self.worker_state),
            updates: self.update_sender,
            cancelled: CancellationToken::new(),
        };

        // There is no next plan. Errors were logged.
        let _ = execute::run(pod_sync, actions).await;
    }
}
