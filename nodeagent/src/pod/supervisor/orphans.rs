//! What the supervisor knows about pods that no longer exist, and when it searches for their directories.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::container::{config, labels};
use crate::runtime::RuntimeInventory;

/// Pause before the directory of a pod is removed again.
const SWEEP_RETRY: Duration = Duration::from_secs(60);

/// When to search the directories for pods that no longer exist: at the start, and after a removal has failed.
pub struct OrphanSweep(Option<Instant>);

impl OrphanSweep {
    pub fn at(start: Instant) -> Self {
        OrphanSweep(Some(start))
    }

    /// Plans another search if the worker of a pod has left its directory behind.
    pub fn after_worker(&mut self, directory: &std::path::Path, now: Instant) {
        if directory.exists() {
            self.0.get_or_insert(now + SWEEP_RETRY);
        }
    }

    pub fn take_due(&mut self, now: Instant) -> bool {
        self.0.take_if(|at| *at <= now).is_some()
    }
}

/// Reconstructs a pod whose object no longer exists from the labels and annotations of its containers.
pub fn remembered(uid: &str, inventory: &RuntimeInventory) -> Pod {
    let is_its =
        |labels: &HashMap<String, String>| labels.get(labels::POD_UID).is_some_and(|other| other == uid);

    let sandboxes = inventory.sandboxes.iter().map(|sandbox| &sandbox.labels);
    let containers = inventory.containers.iter().map(|container| &container.labels);

    let labels = sandboxes
        .chain(containers)
        .find(|labels| is_its(labels))
        .cloned()
        .unwrap_or_default();

    let mut own: Vec<_> = inventory
        .containers
        .iter()
        .filter(|container| is_its(&container.labels))
        .collect();

    own.sort_by_key(|container| container.created_at);
    let mut by_name = BTreeMap::new();
    let mut grace = None;

    for container in own {
        let Some(name) = container.labels.get(labels::CONTAINER_NAME) else {
            continue;
        };

        let (recorded, seconds) = config::recorded(name.clone(), &container.annotations);
        by_name.insert(name, recorded);
        grace = seconds.or(grace);
    }

    Pod {
        metadata: ObjectMeta {
            uid: Some(uid.to_owned()),
            name: labels.get(labels::POD_NAME).cloned(),
            namespace: labels.get(labels::POD_NAMESPACE).cloned(),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec {
            containers: by_name.into_values().collect(),
            termination_grace_period_seconds: grace,
            ..PodSpec::default()
        }),
        status: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_remains_is_searched_for_again() {
        let folder = tempfile::tempdir().expect("a directory");
        let now = Instant::now();
        let mut sweep = OrphanSweep::at(now);
        assert!(sweep.take_due(now));
        sweep.after_worker(&folder.path().join("removed"), now);
        assert!(!sweep.take_due(now + SWEEP_RETRY));
        sweep.after_worker(folder.path(), now);
        assert!(!sweep.take_due(now) && sweep.take_due(now + SWEEP_RETRY));
    }
}
