//! Finds the change that causes a write, so that programs can measure the time until it has an effect.
//!
//! Upstream: `k8s.io/endpointslice/util`.

use std::collections::BTreeMap;
use std::sync::Arc;

use controller_runtime::ObjectKey;
use jiff::Timestamp;
use parking_lot::Mutex;

use crate::views::{Pod, Service};

/// The changes that earlier writes contain, by Service.
#[derive(Default)]
pub(super) struct TriggerTimeTracker(Mutex<BTreeMap<ObjectKey, ChangeTimes>>);

#[derive(Default)]
struct ChangeTimes {
    service: Option<Timestamp>,
    /// The last change of the readiness of each pod.
    pods: BTreeMap<String, Timestamp>,
}

impl TriggerTimeTracker {
    /// The time of the first new change: the creation of the Service, or a change of a pod's readiness. Other
    /// changes, such as the deletion of a pod, do not say when they happened.
    pub(super) fn next(&self, service: &Service, pods: &[Arc<Pod>]) -> Option<Timestamp> {
        let mut all = self.0.lock();
        let seen = all.entry(service.metadata.key()).or_default();

        let changed = |pod: &Arc<Pod>| {
            let at = pod.condition("Ready")?.last_transition_time?;
            Some((pod.metadata.name.clone(), at))
        };

        let changes: BTreeMap<String, Timestamp> = pods.iter().filter_map(changed).collect();
        let created = service.metadata.creation_timestamp;

        let new = changes
            .iter()
            .filter(|(name, at)| seen.pods.get(*name).is_none_or(|old| *at > old));

        let first = new
            .map(|(_, at)| *at)
            .chain(created.filter(|_| created > seen.service))
            .min();

        *seen = ChangeTimes {
            service: created,
            pods: changes,
        };

        first
    }

    /// Drops what is kept for a deleted Service.
    pub(super) fn forget(&self, key: &ObjectKey) {
        self.0.lock().remove(key);
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn only_new_changes_count() {
        let service: Service = json_tree::from_value(json!({
            "metadata": { "name": "s", "creationTimestamp": "2026-01-01T00:00:05Z" },
        }))
        .unwrap();

        let pod = |name: &str, at: &str| -> Arc<Pod> {
            let ready = json!({ "type": "Ready", "status": "True", "lastTransitionTime": at });
            let tree = json!({ "metadata": { "name": name }, "status": { "conditions": [ready] } });
            Arc::new(json_tree::from_value(tree).unwrap())
        };

        let triggers = TriggerTimeTracker::default();
        let next = |pods: &[Arc<Pod>]| triggers.next(&service, pods).map(|at| at.as_second() % 60);
        let a = pod("a", "2026-01-01T00:00:03Z");
        let b = pod("b", "2026-01-01T00:00:09Z");
        assert_eq!(next(&[Arc::clone(&a)]), Some(3));
        assert_eq!(next(&[Arc::clone(&a), Arc::clone(&b)]), Some(9));
        assert_eq!(next(&[b]), None);
    }
}
