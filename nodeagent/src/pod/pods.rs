//! The pods of this node, as the other parts of the agent see them.

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;

use super::ending::Ending;
use super::observed::Observed;
use super::worker::{Observation, Target};
use super::{spec, status};
use crate::metrics::Numbers;

/// The supervisor adds and removes the entries. Clones share them.
#[derive(Clone, Default)]
pub struct Pods {
    pub(super) entries: Arc<RwLock<BTreeMap<String, Entry>>>,
    /// Whether all pods of the node are known.
    pub(super) is_listed: watch::Sender<bool>,
}

/// Longest time that a request waits for an agent that has just started and has not seen its pods yet.
const START_MAX: Duration = Duration::from_secs(5);

/// One pod, as its worker sees it.
#[derive(Clone)]
pub struct Entry {
    /// The desired state.
    pub target: watch::Sender<Target>,
    /// The observed state.
    pub observation: watch::Receiver<Observation>,
}

impl Pods {
    /// Finds a pod by namespace and name. If two pods have the same name, the newer one is returned.
    pub fn find(&self, namespace: &str, name: &str) -> Option<Entry> {
        let pods = self.entries.read().expect("no panic while held");
        let mut same: Vec<&Entry> = pods
            .values()
            .filter(|entry| {
                let target = entry.target.borrow();
                spec::namespace(&target.pod) == namespace && spec::name(&target.pod) == name
            })
            .collect();
        same.sort_by_key(|entry| {
            let target = entry.target.borrow();
            (!target.removed, target.pod.metadata.creation_timestamp.clone().map(|time| time.0))
        });
        same.pop().cloned()
    }

    /// Finds a pod whose state in the runtime is known. An agent that has just started waits for both, so that it
    /// never answers that a running container does not exist.
    pub async fn find_observed(&self, namespace: &str, name: &str) -> Option<Entry> {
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
    pub(crate) fn active(&self) -> Vec<(Arc<Pod>, Arc<Observed>)> {
        let active = |entry: &Entry| {
            let (target, observation) = (entry.target.borrow(), entry.observation.borrow());
            let has_ended =
                target.removed || spec::is_finished(&target.pod) || status::is_final(&observation.status);
            (!has_ended && target.ending.is_none())
                .then(|| (Arc::clone(&target.pod), Arc::clone(&observation.observed)))
        };
        self.entries.read().expect("no panic while held").values().filter_map(active).collect()
    }

    /// Ends a pod, and waits until the API shows that.
    pub(crate) async fn end(&self, uid: &str, ending: Ending) {
        let Some(entry) = self.entries.read().expect("no panic while held").get(uid).cloned() else { return };
        entry.target.send_modify(|target| target.ending = Some(ending));
        // The sender lives as long as `entry`.
        let _ = entry
            .target
            .subscribe()
            .wait_for(|target| target.removed || spec::is_finished(&target.pod))
            .await;
    }

    /// Whether there is a pod with this uid.
    pub fn contains(&self, uid: &str) -> bool {
        self.entries.read().expect("no panic while held").contains_key(uid)
    }

    /// Returns the running containers with their log files.
    pub fn running_logs(&self) -> Vec<(String, std::path::PathBuf)> {
        let pods = self.entries.read().expect("no panic while held");
        let logs = |entry: &Entry| {
            let observed = Arc::clone(&entry.observation.borrow().observed);
            observed
                .running()
                .map(|container| (container.id.clone(), container.log_path.clone().into()))
                .collect::<Vec<_>>()
        };
        pods.values().flat_map(logs).collect()
    }

    /// Returns all pods with what the runtime has of them.
    pub(crate) fn observed(&self) -> Vec<(Arc<Pod>, Arc<Observed>)> {
        let pods = self.entries.read().expect("no panic while held");
        let known = |entry: &Entry| {
            (Arc::clone(&entry.target.borrow().pod), Arc::clone(&entry.observation.borrow().observed))
        };
        pods.values().map(known).collect()
    }

    /// Counts the sandboxes and containers.
    pub(crate) fn numbers(&self) -> Numbers {
        let pods = self.entries.read().expect("no panic while held");
        let mut numbers = Numbers::default();
        for entry in pods.values() {
            let observed = Arc::clone(&entry.observation.borrow().observed);
            numbers.pods += usize::from(observed.sandboxes.iter().any(|sandbox| sandbox.ready));
            numbers.containers.extend(observed.containers.iter().map(|container| container.state));
        }
        numbers
    }

    /// Returns all pods with their current status.
    pub fn all(&self) -> Vec<Pod> {
        let pods = self.entries.read().expect("no panic while held");
        let entries = pods.values().filter(|entry| !entry.target.borrow().removed);
        entries
            .map(|entry| {
                let mut pod = Pod::clone(&entry.target.borrow().pod);
                pod.status = Some((*entry.observation.borrow().status).clone());
                pod
            })
            .collect()
    }
}
