//! Starts and ends the workers: one for each pod that is bound to this node or still exists in the runtime.

mod affinity;
mod changes;
mod critical;
mod orphans;
mod statics;
mod succession;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

use ::controller_runtime::{ResourceType, TypedWatcher, WatchSource, WatcherEvent, panics};
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

use self::changes::{RuntimeChange, RuntimeStates};
use super::admission::{self, NodeCapacity};
use super::allocation::{self, PendingResizes};
use super::worker::{self, PodWorkerInputs};
use super::{features, resize};
use crate::container::{NODE_LABEL, labels};
use crate::context::AgentContext;
use crate::events::EventType;
use crate::hardware::grant;
use crate::logs::cleanup;
use crate::model::failure::{PodFailure, PodFailureReason};
use crate::model::observed::RuntimeContainerState;
use crate::model::spec;
use crate::node::labels::NodeLabels;
use crate::pod_table::{DesiredPod, PodObservation, PodTable, PodTableEntry};
use crate::runtime::RuntimeInventory;
use crate::statics::{Files, mirror};

struct PodWorkerHandle {
    desired: watch::Sender<DesiredPod>,
    observation: watch::Receiver<PodObservation>,
    wake: Arc<Notify>,
    done: CancellationToken,
}

struct Supervisor {
    context: Arc<AgentContext>,
    pods: PodTable,
    handles: HashMap<String, PodWorkerHandle>,
    resizes: PendingResizes,
    sources: SupervisorSources,
    /// The objects that show static pods in the API, by uid.
    mirrors: BTreeMap<String, Pod>,
    /// Uids of pods that exist and cannot be decoded. Their containers are left as they are.
    unreadable: BTreeSet<String>,
    finished: (mpsc::UnboundedSender<String>, mpsc::UnboundedReceiver<String>),
    sweep: orphans::OrphanSweep,
    /// The labels that were read for the admission of the pods of the current event.
    fresh_labels: Option<NodeLabels>,
    shutdown: CancellationToken,
}

/// What the supervisor follows besides the pods in the API.
pub struct SupervisorSources {
    /// The labels of the Node object, for admission; `None` until the node is registered.
    pub labels: watch::Receiver<Option<NodeLabels>>,
    /// The static pods.
    pub files: Files,
    /// Receives what the API has to show of the static pods.
    pub mirrors: mirror::SharedMirrorView,
}

/// Runs until `shutdown`.
pub async fn run(
    context: Arc<AgentContext>,
    pods: PodTable,
    sources: SupervisorSources,
    shutdown: CancellationToken,
) {
    let own = format!("spec.nodeName={}", context.options.node_name);
    let source = WatchSource::all(&ResourceType::of::<Pod>()).fields(&own);
    let mut events = TypedWatcher::<Pod>::new(context.objects.client().clone(), source);
    let mut changes = changes::follow(Arc::clone(&context), shutdown.clone());

    let mut supervisor = Supervisor {
        context,
        pods,
        handles: HashMap::new(),
        resizes: PendingResizes::default(),
        sources,
        mirrors: BTreeMap::new(),
        unreadable: BTreeSet::new(),
        finished: mpsc::unbounded_channel(),
        sweep: orphans::OrphanSweep::at(Instant::now()),
        fresh_labels: None,
        shutdown: shutdown.clone(),
    };

    // Admission needs the labels of the node, which static pods do not wait for.
    let mut labels = supervisor.sources.labels.clone();
    let mut is_registered = false;
    let mut files = supervisor.sources.files.clone();

    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            known = known(&mut labels), if !is_registered => is_registered = known,
            event = events.next(), if is_registered => {
                supervisor.unreadable = events.unreadable().values().cloned().collect();

                if let WatcherEvent::Listed(pods) = &event {
                    supervisor.adopt_before(pods).await;
                }

                supervisor.read_labels_for(&event).await;
                supervisor.on_event(event);
                supervisor.fresh_labels = None;
                supervisor.accept_resizes();
            }
            () = files.changed() => supervisor.sync_statics(),
            Some(change) = changes.recv() => match change {
                RuntimeChange::Ended(id) => supervisor.on_ended(&id),
                RuntimeChange::Listed(inventory) => supervisor.on_inventory(&inventory),
            },
            Some(uid) = supervisor.finished.1.recv() => {
                supervisor.on_finished(&uid);
                supervisor.sync_statics();
                supervisor.accept_resizes();
            }
        }
    }
}

/// Waits until the labels of the node are known.
async fn known(labels: &mut watch::Receiver<Option<NodeLabels>>) -> bool {
    let is_known = labels.wait_for(Option::is_some).await.is_ok();

    if !is_known {
        // The agent is ending.
        std::future::pending::<()>().await;
    }

    is_known
}

impl Supervisor {
    /// Applies an event of the watch.
    fn on_event(&mut self, event: WatcherEvent<Pod>) {
        match event {
            WatcherEvent::Listed(mut pods) => {
                // New pods are admitted beside those that already run.
                pods.sort_by_key(|pod| !has_started(pod));

                let listed: BTreeSet<String> = pods
                    .iter()
                    .map(|pod| spec::uid(pod).to_owned())
                    .chain(self.unreadable.clone())
                    .collect();

                self.mirrors.retain(|uid, _| listed.contains(uid));
                pods.into_iter().for_each(|pod| self.on_pod(pod));

                let is_gone = |(uid, handle): &(&String, &PodWorkerHandle)| {
                    !listed.contains(*uid) && !spec::is_static(&handle.desired.borrow().pod)
                };

                let removed = self.handles.iter().filter(is_gone).map(|(uid, _)| uid.clone());

                for uid in removed.collect::<Vec<_>>() {
                    self.on_removed(&uid, None);
                }

                self.pods.is_listed.send_replace(true);
            }
            WatcherEvent::Applied(pod) => self.on_pod(pod),
            WatcherEvent::Deleted(pod) if self.mirrors.remove(spec::uid(&pod)).is_some() => {}
            WatcherEvent::Deleted(pod) => self.on_removed(spec::uid(&pod), Some(pod.clone())),
        }

        self.sync_mirrors();
    }

    fn on_pod(&mut self, mut pod: Pod) {
        // Decoding leaves room for four elements, and each of these takes kilobytes.
        if let Some(spec) = &mut pod.spec {
            spec.containers.shrink_to_fit();
            spec.init_containers.iter_mut().for_each(Vec::shrink_to_fit);
            spec.volumes.iter_mut().for_each(Vec::shrink_to_fit);
        }

        if spec::annotation(&pod, spec::MIRROR).is_some() {
            self.mirrors.insert(spec::uid(&pod).to_owned(), pod);
            return;
        }

        // Only the agent decides which pods are static.
        if let Some(source) = pod
            .metadata
            .annotations
            .as_mut()
            .and_then(|all| all.get_mut(spec::SOURCE))
        {
            "api".clone_into(source);
        }

        let uid = spec::uid(&pod).to_owned();

        if let Some(handle) = self.handles.get(&uid) {
            let allocated = Arc::clone(&handle.desired.borrow().pod);
            let pod = Arc::new(self.resizes.hold(pod, &allocated));
            let waits = self.resizes.held(&uid).is_some();

            // A new resize reaches the worker with the decision about it. Before that, the worker would report the new
            // generation with the old resources and without a condition, which clients take for a complete resize.
            if waits && handle.desired.borrow().deferred.is_none() {
                return;
            }

            handle.desired.send_modify(|desired| {
                desired.pod = pod;
                desired.deferred = desired.deferred.take().filter(|_| waits);
            });

            return;
        }

        let allocated = allocation::of_status(&pod);
        let pod = self.resizes.hold(pod, &allocated);

        let admitted = panics::contain("pod-admission", spec::full_name(&pod), || self.admit(&pod))
            .unwrap_or_else(|| {
                let message = "the admission of the node agent panicked; see its log".to_owned();

                Err(PodFailure {
                    reason: PodFailureReason::UnexpectedAdmissionError,
                    message,
                })
            });

        let refused = admitted.clone().err();
        let victims = admitted.unwrap_or_default();

        if let Some(refused) = &refused {
            self.context.recorder.pod(
                &pod,
                EventType::Warning,
                &refused.reason.to_string(),
                refused.message.clone(),
            );
        }

        let object = Some(uid.clone());

        self.assign(
            uid,
            DesiredPod {
                pod: Arc::new(pod),
                object,
                removed: false,
                refused,
                deferred: None,
                ending: None,
            },
            &victims,
        );
    }

    /// Allocates the resources of resized pods that fit beside the others.
    fn accept_resizes(&mut self) {
        for wanted in self.resizes.in_order() {
            let uid = spec::uid(&wanted).to_owned();
            let mut fits = self.fits(&wanted);

            let Some(handle) = self.handles.get(&uid) else {
                self.resizes.take(&uid);
                continue;
            };

            let recorder = &self.context.recorder;

            if grant::is_pinned(&self.context, &wanted)
                || grant::is_pinned(&self.context, &handle.desired.borrow().pod)
            {
                let message = "a pod with exclusive CPUs or memory cannot be resized; replace it".to_owned();

                fits = Err(PodFailure {
                    reason: PodFailureReason::Infeasible,
                    message,
                });
            }

            match fits {
                Ok(()) => {
                    let message = format!("Pod resize started: {}", resize::summary(&wanted, None));
                    recorder.pod(&wanted, EventType::Normal, "ResizeStarted", message);
                    self.resizes.take(&uid);

                    handle.desired.send_modify(|desired| {
                        desired.pod = Arc::new(wanted);
                        desired.deferred = None;
                    });
                }
                Err(refusal) if handle.desired.borrow().deferred.as_ref() != Some(&refusal.message) => {
                    // The message changes with the other pods, which is no new decision.
                    if handle.desired.borrow().deferred.is_none() {
                        let summary = resize::summary(&wanted, Some(&refusal.message));
                        let message = format!("Pod resize Deferred: {summary}");
                        recorder.pod(&wanted, EventType::Warning, "ResizeDeferred", message);
                    }

                    let held = Arc::new(self.resizes.held(&uid).expect("the resize waits").clone());

                    handle.desired.send_modify(|desired| {
                        desired.pod = held;
                        desired.deferred = Some(refusal.message);
                    });
                }
                Err(_) => {}
            }
        }
    }

    /// Decides whether the node accepts a new pod, and returns the pods that have to end for it. A pod that has run here
    /// before is always accepted.
    fn admit(&self, pod: &Pod) -> Result<Vec<Arc<Pod>>, PodFailure> {
        if !needs_admission(pod) {
            return Ok(Vec::new());
        }

        let strict_groups = self.context.support.read().strict_groups();

        let supported = features::NodeFeatures {
            strict_groups,
            app_armor: features::has_app_armor(),
        };

        if let Some(refusal) =
            features::refusal(pod, supported).or_else(|| self.context.node_pressure.borrow().refusal(pod))
        {
            return Err(refusal);
        }

        self.admit_sysctls(pod)?;
        self.admit_affinity(pod)?;

        if let Some(victims) = self.victims_for_devices(pod) {
            return Ok(victims);
        }

        self.fits(pod)
            .map(|()| Vec::new())
            .or_else(|refusal| self.victims(pod, refusal))
    }

    fn admit_sysctls(&self, pod: &Pod) -> Result<(), PodFailure> {
        let allowed = &self.context.options.kubelet.allowed_unsafe_sysctls;
        admission::admit_sysctls(pod, allowed, self.context.gates())
    }

    /// Checks whether the node has room for the pod beside the others.
    fn fits(&self, pod: &Pod) -> Result<(), PodFailure> {
        admission::admit(
            pod,
            self.others(pod).iter().map(Arc::as_ref),
            self.capacity(),
            &self.node_labels(),
        )
    }

    /// The other pods that have room on the node. That of a preempted pod belongs to the critical pod.
    fn others(&self, pod: &Pod) -> Vec<Arc<Pod>> {
        self.handles
            .values()
            .map(|handle| handle.desired.borrow().clone())
            .filter(|desired| spec::uid(&desired.pod) != spec::uid(pod))
            .filter(|desired| {
                !desired.removed && desired.refused.is_none() && !spec::is_finished(&desired.pod)
            })
            .filter(|desired| {
                desired
                    .ending
                    .as_ref()
                    .is_none_or(|ending| ending.why.reason != PodFailureReason::Preempting)
            })
            .map(|desired| desired.pod)
            .collect()
    }

    fn capacity(&self) -> NodeCapacity {
        NodeCapacity {
            cpu: self.context.facts.allocatable_cpu().into(),
            memory: self.context.facts.allocatable_memory().into(),
            pods: self.context.options.max_pods as usize,
        }
    }

    fn on_removed(&mut self, uid: &str, last: Option<Pod>) {
        let Some(handle) = self.handles.get(uid) else {
            return;
        };

        handle.desired.send_modify(|desired| {
            desired.removed = true;

            if let Some(last) = last {
                desired.pod = Arc::new(last);
            }
        });
    }

    /// Starts the worker of a pod, which waits until the `victims` have ended.
    fn assign(&mut self, uid: String, desired: DesiredPod, victims: &[Arc<Pod>]) {
        let same_name = |handle: &&PodWorkerHandle| {
            let other = handle.desired.borrow();

            spec::name(&other.pod) == spec::name(&desired.pod)
                && spec::namespace(&other.pod) == spec::namespace(&desired.pod)
        };

        // The remains of a pod do not wait for its successor.
        let predecessor = self.handles.values().find(same_name).filter(|_| !desired.removed);
        let predecessor = predecessor.map(|handle| self.turn_after(handle, &desired.pod));
        let room = self.preempt(&desired.pod, victims);
        let (sender, receiver) = watch::channel(desired);
        let (observation, shown) = watch::channel(PodObservation::default());

        let handle = PodWorkerHandle {
            desired: sender,
            observation: shown.clone(),
            wake: Arc::default(),
            done: CancellationToken::new(),
        };

        let inputs = PodWorkerInputs {
            context: Arc::clone(&self.context),
            desired: receiver,
            wake: Arc::clone(&handle.wake),
            observation,
            predecessor,
            shutdown: self.shutdown.clone(),
        };

        let entry = PodTableEntry {
            desired: handle.desired.clone(),
            observation: shown,
        };

        self.pods
            .entries
            .write()
            .expect("no panic while held")
            .insert(uid.clone(), entry);

        self.pods.membership.send_replace(());

        let done = handle.done.clone();
        let finished = self.finished.0.clone();
        let other = self.handles.insert(uid.clone(), handle);
        assert!(other.is_none(), "a pod has only one worker");

        tasks::spawn(async move {
            if inputs.shutdown.run_until_cancelled(room).await.is_some() {
                worker::run(inputs).await;
            }

            done.cancel();

            // Fails only if the supervisor has ended.
            let _ = finished.send(uid);
        });
    }

    fn on_finished(&mut self, uid: &str) {
        let handle = self.handles.remove(uid);
        assert!(handle.is_some(), "a worker ends only once");

        self.sweep
            .after_worker(&self.context.options.pod_dir(uid), Instant::now());

        self.pods
            .entries
            .write()
            .expect("no panic while held")
            .remove(uid);

        self.pods.membership.send_replace(());
    }

    /// Wakes the worker that has not seen this end yet. One that has never seen the id is about to look, because it has just
    /// created it.
    fn on_ended(&self, id: &str) {
        let is_unaware = |handle: &&PodWorkerHandle| {
            let observation = handle.observation.borrow();

            changes::seen(&observation.observed)
                .any(|(other, state)| other == id && state != RuntimeContainerState::Exited)
        };

        self.handles
            .values()
            .filter(is_unaware)
            .for_each(|handle| handle.wake.notify_one());
    }

    /// Wakes the workers that have seen something else. Once all pods are known, adopts sandboxes and containers without a
    /// worker.
    fn on_inventory(&mut self, inventory: &RuntimeInventory) {
        let mut listed: HashMap<&String, RuntimeStates<'_>> = HashMap::new();

        for (uid, item) in changes::listed(inventory) {
            listed.entry(uid).or_default().insert(item);
        }

        for (uid, handle) in &self.handles {
            let observed = Arc::clone(&handle.observation.borrow().observed);

            if listed.remove(uid).unwrap_or_default() != RuntimeStates::from_iter(changes::seen(&observed)) {
                handle.wake.notify_one();
            }
        }

        if *self.pods.is_listed.borrow() && self.sources.files.is_read() {
            self.adopt_orphans(inventory, &BTreeSet::new());
        }
    }

    /// Adopts what is left of deleted pods before the first list of pods is applied. A pod that was replaced while no agent
    /// ran must have ended before its successor with the same name starts, because both may have the same volume.
    async fn adopt_before(&mut self, listed: &[Pod]) {
        if *self.pods.is_listed.borrow() || !self.sources.files.is_read() {
            return;
        }

        let statics = self.sources.files.pods();

        let known = listed
            .iter()
            .map(spec::uid)
            .chain(statics.keys().map(String::as_str))
            .collect();

        // After a failure, the next list of the runtime finds them.
        let label = (NODE_LABEL.to_owned(), self.context.options.node_name.clone());

        if let Ok(inventory) = self.context.runtime.inventory(label).await {
            self.adopt_orphans(&inventory, &known);
        }
    }

    /// `known` are the uids of pods that exist and may have no worker yet.
    fn adopt_orphans(&mut self, inventory: &RuntimeInventory, known: &BTreeSet<&str>) {
        let sandboxes = inventory.sandboxes.iter().map(|sandbox| &sandbox.labels);
        let all = sandboxes.chain(inventory.containers.iter().map(|container| &container.labels));
        let mut uids: BTreeSet<String> = all.filter_map(|all| all.get(labels::POD_UID).cloned()).collect();

        if self.sweep.take_due(Instant::now()) {
            uids.extend(cleanup::owners(&self.context.options));
        }

        uids.retain(|uid| {
            !self.handles.contains_key(uid) && !self.unreadable.contains(uid) && !known.contains(uid.as_str())
        });

        for uid in uids {
            let pod = Arc::new(orphans::remembered(&uid, inventory));

            tracing::info!(
                pod = spec::full_name(&pod),
                "pod no longer exists, removing its remains"
            );

            self.assign(
                uid,
                DesiredPod {
                    pod,
                    object: None,
                    removed: true,
                    refused: None,
                    deferred: None,
                    ending: None,
                },
                &[],
            );
        }
    }
}

fn has_started(pod: &Pod) -> bool {
    pod.status
        .as_ref()
        .is_some_and(|status| status.start_time.is_some())
}

fn needs_admission(pod: &Pod) -> bool {
    !(has_started(pod) || spec::is_deleting(pod) || spec::is_finished(pod))
}
