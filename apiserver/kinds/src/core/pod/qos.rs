//! The quality-of-service class of a pod, which depends on its requests and limits.
//!
//! Upstream: `pkg/apis/core/helper/qos`.

use api_objects::pod_resources::add;
use api_objects::pod_resources::quantities::{Resources, resources_at};
use json_tree::Value;

use crate::tree::{at, list_at, str_at};

/// The class in the pod's status, or the computed one if the status has none.
pub fn class(pod: &Value) -> String {
    match str_at(pod, "status.qosClass") {
        "" => compute(pod).to_owned(),
        class => class.to_owned(),
    }
}

/// The class that follows from the pod's resources: `Guaranteed`, `Burstable` or `BestEffort`.
pub fn compute(pod: &Value) -> &'static str {
    let (mut requests, mut limits) = (Resources::new(), Resources::new());
    let mut limited = true;
    if at(pod, "spec.resources").is_some() {
        requests = counted(resources_at(pod, "spec.resources.requests"));
        limits = counted(resources_at(pod, "spec.resources.limits"));
        limited = at(pod, "spec.resources.limits").is_none() || limits.len() == 2;
    } else {
        for container in list_at(pod, "spec.containers").iter().chain(list_at(pod, "spec.initContainers")) {
            add(&mut requests, &counted(resources_at(container, "resources.requests")));
            let own = counted(resources_at(container, "resources.limits"));
            limited &= own.len() == 2;
            add(&mut limits, &own);
        }
    }
    if requests.is_empty() && limits.is_empty() {
        "BestEffort"
    } else if limited && requests == limits {
        "Guaranteed"
    } else {
        "Burstable"
    }
}

/// Only positive amounts of CPU and memory affect the class.
fn counted(mut resources: Resources) -> Resources {
    resources.retain(|name, quantity| matches!(name.as_str(), "cpu" | "memory") && quantity.sign() > 0);
    resources
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    fn check(resources: Value, class: &str) {
        assert_eq!(
            compute(&json!({"spec": {"containers": [{"resources": resources}]}})),
            class,
            "{resources}"
        );
    }

    #[test]
    fn the_class_depends_on_requests_and_limits() {
        check(json!({}), "BestEffort");
        check(json!({"limits": {"example.com/a": "1"}, "requests": {"example.com/a": "1"}}), "BestEffort");
        check(json!({"requests": {"cpu": "1"}}), "Burstable");
        check(json!({"limits": {"cpu": "1"}, "requests": {"cpu": "1"}}), "Burstable");
        let both = json!({"cpu": "1", "memory": "1Gi"});
        check(json!({"limits": both, "requests": both}), "Guaranteed");
        check(json!({"limits": both, "requests": {"cpu": "1", "memory": "1"}}), "Burstable");
    }
}
