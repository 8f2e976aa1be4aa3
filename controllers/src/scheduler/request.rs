//! The resources that a pod requests from its node.
//!
//! Upstream: `pkg/scheduler/framework`, `pkg/scheduler/framework/plugins/noderesources`.

use std::collections::BTreeMap;

use api_objects::pod_resources::{self, InitContainer};
use values::quantity;

use super::view::{Container, Pod, ResourceList};

/// CPU in thousandths that the scores assume for a container without a request.
const DEFAULT_CPU: i64 = 100;
/// Bytes of memory that the scores assume for a container without a request.
const DEFAULT_MEMORY: i64 = 200 * 1024 * 1024;
/// Larger requests of a pod count as this, 4 PiB, so that the sums of a node fit into 64 bits.
const REQUEST_MAX: i64 = 1 << 52;

/// Amounts of resources by name. CPU is in thousandths, everything else in whole units.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Amounts(pub(crate) BTreeMap<String, i64>);

impl Amounts {
    pub(crate) fn of(list: &ResourceList) -> Amounts {
        let amounts = list.iter().map(|(name, text)| {
            let amount = if name == "cpu" {
                quantity::millis(text).map(|millis| i64::try_from(millis).unwrap_or(i64::MAX))
            } else {
                quantity::whole(text)
            };
            (name.clone(), amount.unwrap_or(0))
        });
        Amounts(amounts.collect())
    }

    pub(crate) fn get(&self, name: &str) -> i64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// Thousands of the largest pods can name one node. The sum then wraps, and is right again when they are subtracted.
    pub(crate) fn add(&mut self, other: &Amounts) {
        self.combine(other, i64::wrapping_add);
    }

    pub(crate) fn subtract(&mut self, other: &Amounts) {
        self.combine(other, i64::wrapping_sub);
    }

    fn combine(&mut self, other: &Amounts, with: impl Fn(i64, i64) -> i64) {
        for (name, amount) in &other.0 {
            let mine = self.0.entry(name.clone()).or_default();
            *mine = with(*mine, *amount);
        }
    }
}

/// The requests of a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) exact: Amounts,
    /// CPU and memory with defaults for containers without requests, as used by the scores.
    pub(crate) nonzero: Amounts,
}

impl Request {
    pub(crate) fn of(pod: &Pod) -> Request {
        Request { exact: total(pod, &exact), nonzero: total(pod, &with_defaults) }
    }
}

fn exact(container: &Container) -> Amounts {
    Amounts::of(&container.resources.requests)
}

fn with_defaults(container: &Container) -> Amounts {
    let requests = exact(container);
    let or = |name: &str, default| requests.0.get(name).copied().unwrap_or(default);
    let pair = [("cpu", or("cpu", DEFAULT_CPU)), ("memory", or("memory", DEFAULT_MEMORY))];
    Amounts(pair.map(|(name, amount)| (name.to_owned(), amount)).into())
}

/// The requests of the whole pod, if `requests` returns those of a container.
fn total(pod: &Pod, requests: &dyn Fn(&Container) -> Amounts) -> Amounts {
    let spec = &pod.spec;
    let containers = spec.containers.iter().map(|container| requests(container).0);
    let init_containers = spec.init_containers.iter().map(|container| InitContainer {
        amounts: requests(container).0,
        is_sidecar: container.restart_policy == "Always",
    });
    let mut total = pod_resources::requests(
        pod_resources::aggregate(containers, init_containers),
        Amounts::of(&spec.resources.requests).0,
        &Amounts::of(&spec.overhead).0,
    );
    total.values_mut().for_each(|amount| *amount = REQUEST_MAX.min(*amount));
    Amounts(total)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn check(spec: Value, cpu: i64) {
        let pod: Pod = serde_json::from_value(json!({ "spec": spec })).unwrap();
        assert_eq!(Request::of(&pod).exact.get("cpu"), cpu, "{spec}");
    }

    #[test]
    fn init_containers_count_beside_the_sidecars_before_them() {
        let asks = |cpu: &str| json!({ "resources": { "requests": { "cpu": cpu } } });
        let sidecar = json!({ "restartPolicy": "Always", "resources": { "requests": { "cpu": "100m" } } });
        check(json!({ "containers": [asks("1"), asks("500m")] }), 1500);
        check(json!({ "containers": [asks("1")], "initContainers": [asks("3"), asks("2")] }), 3000);
        check(json!({ "containers": [asks("1")], "initContainers": [sidecar, asks("3")] }), 3100);
        check(json!({ "containers": [asks("1")], "initContainers": [asks("3"), sidecar] }), 3000);
        check(json!({ "containers": [asks("1")], "overhead": { "cpu": "250m" } }), 1250);
        check(json!({ "containers": [asks("1")], "resources": { "requests": { "cpu": "4" } } }), 4000);
    }
}
