//! The pods of this node, as the other parts of the agent see them.

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use tokio::sync::watch;

use crate::model::failure::PodFailure;
use crate::model::observed::{RuntimeContainerState, RuntimePod};
use crate::model::spec;
use crate::model::termination::PodTermination;

/// The pods that have a worker, by uid. The supervisor adds and removes the entries. Clones share them.
#[derive(Clone, Default)]
pub struct PodTable {
    pub(crate) entries: Arc<RwLock<BTreeMap<String, PodTableEntry>>>,
    /// Whether all pods of the node are known.
    pub(crate) is_listed: watch::Sender<bool>,
    /// Changes when an entry is added or removed.
    pub(crate) membership: watch::Sender<()>,
}

/// Longest time that a request waits for an agent that has just started and has not seen its pods yet.
const START_MAX: Duration = Duration::from_secs(5);

/// One pod, as its worker sees it.
#[derive(Clone)]
pub struct PodTableEntry {
    /// The desired state.
    pub desired: watch::Sender<DesiredPod>,
    /// The observed state.
    pub observation: watch::Receiver<PodObservation>,
}

/// The desired state of the pod.
#[derive(Debug, Clone)]
pub struct DesiredPod {
    /// The object as the watch last delivered it.
    pub pod: Arc<Pod>,
    /// Uid of the object that shows the pod in the API; `None` if a static pod has none yet.
    pub object: Option<String>,
    /// The object no longer exists.
    pub removed: bool,
    /// The reason why the node rejects the pod.
    pub refused: Option<PodFailure>,
    /// The reason why the node has not accepted a resize.
    pub deferred: Option<String>,
    pub ending: Option<PodTermination>,
}

/// The observed state of the pod, for other parts of the agent.
#[derive(Debug, Clone, Default)]
pub struct PodObservation {
    pub observed: Arc<RuntimePod>,
    /// The last computed status.
    pub status: Arc<PodStatus>,
}

/// A pod with the status that the node has computed last.
#[derive(Debug, Clone)]
pub struct CurrentPod {
    pod: Arc<Pod>,
    status: Arc<PodStatus>,
}

impl CurrentPod {
    /// Returns both as one object. Until the worker has computed a status, that is the one from the API.
    pub fn whole(&self) -> Pod {
        let mut pod = Pod::clone(&self.pod);

        if self.status.phase.is_some() {
            pod.status = Some(PodStatus::clone(&self.status));
        }

        pod
    }

    /// Whether nothing has changed between both.
    pub fn is_same(&self, other: &CurrentPod) -> bool {
        (Arc::ptr_eq(&self.pod, &other.pod) || self.pod == other.pod)
            && (Arc::ptr_eq(&self.status, &other.status) || self.status == other.status)
    }
}

/// The sandboxes and containers of a node, for metrics.
#[derive(Debug, Default)]
pub struct RuntimeCounts {
    /// Number of pods with a ready sandbox.
    pub pods: usize,
    containers: Vec<RuntimeContainerState>,
}

impl RuntimeCounts {
    /// Returns the number of containers in a state.
    pub fn of(&self, state: RuntimeContainerState) -> usize {
        self.containers.iter().filter(|other| **other == state).count()
    }
}

impl PodTable {
    /// Finds a pod by namespace and name. If two pods have the same name, the newer one is returned.
    pub fn find(&self, namespace: &str, name: &str) -> Option<PodTableEntry> {
        let pods = self.entries.read().expect("no panic while held");

        let mut same: Vec<&PodTableEntry> = pods
            .values()
            .filter(|entry| {
                let desired = entry.desired.borrow();
                spec::namespace(&desired.pod) == namespace && spec::name(&desired.pod) == name
            })
            .collect();

        same.sort_by_key(|entry| {
            let desired = entry.desired.borrow();

            (
                !desired.removed,
                desired.pod.metadata.creation_timestamp.clone().map(|time| time.0),
            )
        });

        same.pop().cloned()
    }

    /// Finds a pod whose state in the runtime is known. An agent that has just started waits for both, so that it
    /// never answers that a running container does not exist.
    pub async fn find_observed(&self, namespace: &str, name: &str) -> Option<PodTableEntry> {
        let found = async {
            self.listed().await;

            if let Some(mut entry) = self.find(namespace, name) {
                // The receiver in the map has never seen a value, so that this waits for the first one only.
                let _ = entry.observation.changed().await;
            }
        };

        // After that time, the answer is the one for what is known.
        let _ = tokio::time::timeout(START_MAX, found).await;
        self.find(namespace, name)
    }

    /// Waits until all pods of the node are known.
    pub(crate) async fn listed(&self) {
        // The sender lives as long as `self`.
        let _ = self.is_listed.subscribe().wait_for(|listed| *listed).await;
    }

    /// Returns the pods that have not ended and that the node is not ending.
    pub(crate) fn active(&self) -> Vec<(Arc<Pod>, Arc<RuntimePod>)> {
        let active = |entry: &PodTableEntry| {
            let desired = entry.desired.borrow();
            let observation = entry.observation.borrow();

            let has_ended =
                desired.removed || spec::is_finished(&desired.pod) || spec::is_final(&observation.status);

            (!has_ended && desired.ending.is_none())
                .then(|| (Arc::clone(&desired.pod), Arc::clone(&observation.observed)))
        };

        self.entries
            .read()
            .expect("no panic while held")
            .values()
            .filter_map(active)
            .collect()
    }

    /// Ends a pod, and waits until the API shows that.
    pub(crate) async fn end(&self, uid: &str, ending: PodTermination) {
        let Some(entry) = self
            .entries
            .read()
            .expect("no panic while held")
            .get(uid)
            .cloned()
        else {
            return;
        };

        entry.desired.send_modify(|desired| desired.ending = Some(ending));

        // The sender lives as long as `entry`.
        let _ = entry
            .desired
            .subscribe()
            .wait_for(|desired| desired.removed || spec::is_finished(&desired.pod))
            .await;
    }

    /// Returns the uid of the object that shows a pod in the API.
    pub(crate) fn object_uid(&self, uid: &str) -> Option<String> {
        let pods = self.entries.read().expect("no panic while held");
        pods.get(uid)?.desired.borrow().object.clone()
    }

    /// Returns the pod with this uid.
    pub(crate) fn get(&self, uid: &str) -> Option<Arc<Pod>> {
        let pods = self.entries.read().expect("no panic while held");
        pods.get(uid).map(|entry| Arc::clone(&entry.desired.borrow().pod))
    }

    /// Whether there is a pod with this uid.
    pub fn contains(&self, uid: &str) -> bool {
        self.entries
            .read()
            .expect("no panic while held")
            .contains_key(uid)
    }

    /// Returns the running containers with their log files.
    pub fn running_logs(&self) -> Vec<(String, std::path::PathBuf)> {
        let pods = self.entries.read().expect("no panic while held");

        let logs = |entry: &PodTableEntry| {
            let observed = Arc::clone(&entry.observation.borrow().observed);

            observed
                .running()
                .map(|container| (container.id.clone(), container.log_path.clone().into()))
                .collect::<Vec<_>>()
        };

        pods.values().flat_map(logs).collect()
    }

    /// Returns all pods with what the runtime has of them.
    pub(crate) fn observed(&self) -> Vec<(Arc<Pod>, Arc<RuntimePod>)> {
        let pods = self.entries.read().expect("no panic while held");

        let known = |entry: &PodTableEntry| {
            (
                Arc::clone(&entry.desired.borrow().pod),
                Arc::clone(&entry.observation.borrow().observed),
            )
        };

        pods.values().map(known).collect()
    }

    /// Counts the sandboxes and containers.
    pub(crate) fn counts(&self) -> RuntimeCounts {
        let pods = self.entries.read().expect("no panic while held");
        let mut counts = RuntimeCounts::default();

        for entry in pods.values() {
            let observed = Arc::clone(&entry.observation.borrow().observed);
            counts.pods += usize::from(observed.sandboxes.iter().any(|sandbox| sandbox.ready));

            counts
                .containers
                .extend(observed.containers.iter().map(|container| container.state));
        }

        counts
    }

    /// Returns the pods that have not been removed, by uid.
    pub(crate) fn current(&self) -> BTreeMap<String, CurrentPod> {
        let pods = self.entries.read().expect("no panic while held");
        let present = pods.iter().filter(|(_, entry)| !entry.desired.borrow().removed);

        let current = |entry: &PodTableEntry| CurrentPod {
            pod: Arc::clone(&entry.desired.borrow().pod),
            status: Arc::clone(&entry.observation.borrow().status),
        };

        present
            .map(|(uid, entry)| (uid.clone(), current(entry)))
            .collect()
    }

    /// Returns a future that ends at the first change of any pod after this call.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut membership = self.membership.subscribe();
        let pods = self.entries.read().expect("no panic while held");

        let of_pod = |entry: &PodTableEntry| {
            let mut desired = entry.desired.subscribe();
            let mut observation = entry.observation.clone();
            observation.mark_unchanged();

            // A worker that has ended has closed its channel. The removal of its entry follows.
            async move {
                tokio::select! {
                    _ = desired.changed() => {}
                    Ok(()) = observation.changed() => {}
                }
            }
        };

        let mut changes: FuturesUnordered<_> = pods.values().map(of_pod).collect();

        async move {
            tokio::select! {
                _ = membership.changed() => {}
                Some(()) = changes.next() => {}
            }
        }
    }

    /// Returns all pods with their current status.
    pub fn all(&self) -> Vec<Pod> {
        let pods = self.entries.read().expect("no panic while held");
        let entries = pods.values().filter(|entry| !entry.desired.borrow().removed);

        entries
            .map(|entry| {
                let mut pod = Pod::clone(&entry.desired.borrow().pod);
                pod.status = Some((*entry.observation.borrow().status).clone());
                pod
            })
            .collect()
    }
}
