//! The quality-of-service class of a pod, which depends on its requests and limits.
//!
//! Upstream: `pkg/apis/core/helper/qos`.

use json_tree::Value;

use crate::quantity::{self, Quantity};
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
    let mut requests = [None, None];
    let mut limits = [None, None];
    let mut limited = true;

    if let Some(resources) = at(pod, "spec.resources") {
        add(&mut requests, &resources["requests"]);
        limited = add(&mut limits, &resources["limits"]) || at(resources, "limits").is_none();
    } else {
        for container in list_at(pod, "spec.containers")
            .iter()
            .chain(list_at(pod, "spec.initContainers"))
        {
            let resources = &container["resources"];
            add(&mut requests, &resources["requests"]);
            limited &= add(&mut limits, &resources["limits"]);
        }
    }

    if requests.iter().chain(&limits).all(Option::is_none) {
        "BestEffort"
    } else if limited && requests == limits {
        "Guaranteed"
    } else {
        "Burstable"
    }
}

/// Adds the positive amounts of CPU and memory, which alone affect the class. Returns whether there are both.
fn add(totals: &mut [Option<Quantity>; 2], amounts: &Value) -> bool {
    let mut has_both = true;

    for (total, name) in totals.iter_mut().zip(["cpu", "memory"]) {
        match amounts
            .get(name)
            .map(quantity::of)
            .filter(|amount| amount.sign() > 0)
        {
            Some(amount) => *total = total.as_ref().map(|sum| sum.plus(&amount)).or(Some(amount)),
            None => has_both = false,
        }
    }

    has_both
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

        check(
            json!({"limits": {"example.com/a": "1"}, "requests": {"example.com/a": "1"}}),
            "BestEffort",
        );

        check(json!({"requests": {"cpu": "1"}}), "Burstable");

        check(
            json!({"limits": {"cpu": "1"}, "requests": {"cpu": "1"}}),
            "Burstable",
        );

        let both = json!({"cpu": "1", "memory": "1Gi"});
        check(json!({"limits": both, "requests": both}), "Guaranteed");

        check(
            json!({"limits": both, "requests": {"cpu": "1", "memory": "1"}}),
            "Burstable",
        );
    }
}
