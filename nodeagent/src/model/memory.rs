//! What cgroup v2 adds to the memory limit of a container: a share of the swap, protection from reclaim, and throttling.
//!
//! Upstream: `pkg/kubelet/kuberuntime`, `pkg/kubelet/cm`.

use k8s_openapi::api::core::v1::{Container, Pod};

use super::limits::MemoryProtection;
use super::resources::{self, ContainerAmounts, QosClass};

/// How a node treats the memory of containers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryRules {
    /// Memory of the node in bytes.
    pub capacity: u64,
    /// The part of it that pods may request.
    pub allocatable: u64,
    /// Bytes of swap that containers share; `None` if they get none.
    pub swap: Option<u64>,
    /// Whether requested memory is protected from reclaim.
    pub reserves: bool,
    /// Where throttling begins, in thousandths of the way from the request to the limit.
    pub throttling: Option<u64>,
}

/// Returns the files of a container's cgroup with their values. A file is also set if it has the kernel's default, because
/// a resize leaves the files that it does not name as they are.
pub fn files(pod: &Pod, container: &Container, rules: MemoryRules) -> Vec<(&'static str, String)> {
    let class = resources::qos(pod);
    let amounts = resources::amounts(pod, container.resources.as_ref());
    let request = amounts.memory_request;
    let may_grow = class == QosClass::Burstable && request != amounts.memory_limit;
    let mut files = Vec::new();

    if let Some(swap) = rules.swap {
        let capacity = i128::from(rules.capacity.max(1));
        let may_swap = may_grow && !resources::is_critical(pod) && request <= capacity;
        let share = if may_swap {
            request * i128::from(swap) / capacity
        } else {
            0
        };

        files.push(("memory.swap.max", share.to_string()));
    }

    if rules.reserves {
        let MemoryProtection { min, low } = protection(class, request);

        files.push(("memory.min", min.to_string()));
        files.push(("memory.low", low.to_string()));
    }

    if let Some(thousandths) = rules.throttling {
        let high = throttling_begins(amounts, thousandths, rules);
        let is_throttled = may_grow && high > request;

        files.push((
            "memory.high",
            if is_throttled {
                high.to_string()
            } else {
                "max".to_owned()
            },
        ));
    }

    files
}

/// Returns the protection for a request in bytes. The kernel never reclaims that of a Guaranteed pod, and that of a
/// Burstable pod only as the last resort.
pub fn protection(class: QosClass, request: i128) -> MemoryProtection {
    let bytes = i64::try_from(request).unwrap_or(i64::MAX);

    match class {
        QosClass::Guaranteed => MemoryProtection { min: bytes, low: 0 },
        QosClass::Burstable => MemoryProtection { min: 0, low: bytes },
        QosClass::BestEffort => MemoryProtection::default(),
    }
}

/// Returns bytes. A container without a limit can grow to what is allocatable.
fn throttling_begins(amounts: ContainerAmounts, thousandths: u64, rules: MemoryRules) -> i128 {
    let limit = match amounts.memory_limit {
        0 => i128::from(rules.allocatable),
        limit => limit,
    };

    let room = limit - amounts.memory_request;
    amounts.memory_request + room.saturating_mul(thousandths.into()) / 1000
}

#[cfg(test)]
mod tests {
    use json_tree::{Value, json};

    use super::*;

    const NODE: MemoryRules = MemoryRules {
        capacity: 1000,
        allocatable: 900,
        swap: None,
        reserves: false,
        throttling: None,
    };

    #[track_caller]
    fn check(rules: MemoryRules, (resources, priority): (Value, i32), expected: &str) {
        let spec = json!({"priority": priority, "containers": [{"name": "c", "resources": resources}]});
        let pod: Pod = json_tree::from_value(json!({ "spec": spec })).expect("a pod");
        let container = &crate::model::spec::main_containers(&pod)[0];

        let shown: Vec<String> = files(&pod, container, rules)
            .into_iter()
            .map(|(file, value)| format!("{file}={value}"))
            .collect();

        assert_eq!(shown.join(" "), expected);
    }

    fn burstable(request: &str, limit: &str) -> (Value, i32) {
        (
            json!({"requests": {"memory": request}, "limits": {"memory": limit}}),
            0,
        )
    }

    fn guaranteed() -> (Value, i32) {
        (json!({"limits": {"memory": "100", "cpu": "1"}}), 0)
    }

    #[test]
    fn only_a_container_that_may_exceed_its_request_gets_swap() {
        let rules = MemoryRules {
            swap: Some(500),
            ..NODE
        };

        check(NODE, burstable("100", "200"), "");
        check(rules, burstable("100", "200"), "memory.swap.max=50");
        check(rules, burstable("100", "0"), "memory.swap.max=50");

        for without in [
            burstable("100", "100"),
            burstable("0", "100"),
            burstable("1001", "2000"),
            guaranteed(),
            (json!({}), 0),
            (burstable("100", "200").0, 2_000_000_000),
        ] {
            check(rules, without, "memory.swap.max=0");
        }
    }

    #[test]
    fn requested_memory_is_protected_by_class() {
        let rules = MemoryRules {
            reserves: true,
            ..NODE
        };

        check(rules, guaranteed(), "memory.min=100 memory.low=0");
        check(rules, burstable("100", "200"), "memory.min=0 memory.low=100");
        check(rules, (json!({}), 0), "memory.min=0 memory.low=0");
    }

    #[test]
    fn throttling_begins_between_the_request_and_the_limit() {
        let rules = MemoryRules {
            throttling: Some(900),
            ..NODE
        };

        check(rules, burstable("100", "200"), "memory.high=190");
        check(rules, burstable("100", "0"), "memory.high=820");
        check(rules, burstable("100", "101"), "memory.high=max");
        check(rules, burstable("100", "100"), "memory.high=max");
        check(rules, guaranteed(), "memory.high=max");
    }
}
