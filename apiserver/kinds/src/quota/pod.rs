//! The resource usage of a pod, the resources that it must specify, and the conditions of quota scopes.

use std::collections::{BTreeMap, BTreeSet};

use api_objects::pod_resources::quantities::{
    ResizeBasis, ResourceQuantities, limits, requests, resources_at,
};
use api_objects::pod_resources::{is_huge_page, is_pod_level};
use jiff::{SignedDuration, Timestamp};
use json_tree::Value;

use super::QuotaAmounts;
use crate::core::pod::qos;
use crate::core::pod::resource_names::{is_extended, is_native};
use crate::core::pod::validate::selectors::pod_affinity_terms;
use crate::quantity::{self, Quantity};
use crate::tree::{at, int_at, list_at, str_at};

/// Resources that each container must specify if a quota counts them.
const REQUIRED: [&str; 6] = [
    "cpu",
    "limits.cpu",
    "limits.memory",
    "memory",
    "requests.cpu",
    "requests.memory",
];

/// Resources of pods that a quota can limit, besides huge pages and extended resources.
const NAMES: [&str; 11] = [
    "count/pods",
    "cpu",
    "ephemeral-storage",
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "memory",
    "pods",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];

/// Whether the resource with this name is one that pods use.
pub(super) fn tracks(name: &str) -> bool {
    NAMES.contains(&name)
        || is_huge_page(name)
        || name.starts_with("requests.hugepages-")
        || is_extended_request(name)
}

/// Whether the name limits the requests of an extended resource.
pub(super) fn is_extended_request(name: &str) -> bool {
    name.strip_prefix("requests.")
        .is_some_and(|of| !is_native(name) || of.starts_with("deviceclass.resource.kubernetes.io/"))
}

/// The usage of a pod. A pod that has terminated, or whose grace period has ended, only counts as an object.
pub(super) fn usage(pod: &Value, now: Timestamp) -> QuotaAmounts {
    let one = || Quantity::new(1, quantity::DECIMAL);
    let mut used = QuotaAmounts::from([("count/pods".to_owned(), one())]);

    if has_ended(pod, now) {
        return used;
    }

    let requests = requests(pod, ResizeBasis::SpecAndStatus);
    let limits = limits(pod, ResizeBasis::SpecAndStatus);
    used.extend(names(&requests, &limits));
    used
}

/// Whether the pod has a deadline, which is the condition of the scope `Terminating`.
pub(super) fn is_terminating(pod: &Value) -> bool {
    int_at(pod, "spec.activeDeadlineSeconds").is_some_and(|seconds| seconds >= 0)
}

/// Whether the pod specifies neither requests nor limits.
pub(super) fn is_best_effort(pod: &Value) -> bool {
    qos::class(pod) == "BestEffort"
}

/// Whether the pod has affinity or anti-affinity to pods in other namespaces.
pub(super) fn has_cross_namespace_affinity(pod: &Value) -> bool {
    let spec = at(pod, "spec").unwrap_or(&Value::Null);

    pod_affinity_terms(spec)
        .any(|term| !list_at(term, "namespaces").is_empty() || at(term, "namespaceSelector").is_some())
}

/// Rejects a pod whose containers do not specify a resource that a quota counts.
pub(super) fn check_specified(pod: &Value, tracked: &[String]) -> Result<(), String> {
    let of_pod = ["spec.resources.requests", "spec.resources.limits"];

    if of_pod
        .iter()
        .any(|list| resources_at(pod, list).keys().any(|name| is_pod_level(name)))
    {
        return Ok(());
    }

    let mut missing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();

    for container in ["spec.containers", "spec.initContainers"]
        .iter()
        .flat_map(|list| list_at(pod, list))
    {
        let requests = resources_at(container, "resources.requests");
        let limits = resources_at(container, "resources.limits");
        let specified = names(&requests, &limits);

        let wanted = tracked
            .iter()
            .map(String::as_str)
            .filter(|name| REQUIRED.contains(name));

        for name in wanted.filter(|name| !specified.contains_key(*name)) {
            missing.entry(name).or_default().insert(str_at(container, "name"));
        }
    }

    if missing.is_empty() {
        return Ok(());
    }

    let texts = missing.iter().map(|(name, containers)| {
        format!(
            "{name} for: {}",
            containers.iter().copied().collect::<Vec<_>>().join(",")
        )
    });

    Err(format!("must specify {}", texts.collect::<Vec<_>>().join("; ")))
}

fn has_ended(pod: &Value, now: Timestamp) -> bool {
    if matches!(str_at(pod, "status.phase"), "Failed" | "Succeeded") {
        return true;
    }

    let marked = str_at(pod, "metadata.deletionTimestamp").parse::<Timestamp>();
    let grace = int_at(pod, "metadata.deletionGracePeriodSeconds");

    match (marked, grace) {
        (Ok(marked), Some(grace)) => marked
            .checked_add(SignedDuration::from_secs(grace))
            .is_ok_and(|end| now > end),
        _ => false,
    }
}

/// The requests and limits by their names in quotas.
fn names(requests: &ResourceQuantities, limits: &ResourceQuantities) -> QuotaAmounts {
    let mut named = QuotaAmounts::from([("pods".to_owned(), Quantity::new(1, quantity::DECIMAL))]);

    for name in ["cpu", "memory", "ephemeral-storage"] {
        if let Some(request) = requests.get(name) {
            named.insert(name.to_owned(), request.clone());
            named.insert(format!("requests.{name}"), request.clone());
        }

        if let Some(limit) = limits.get(name) {
            named.insert(format!("limits.{name}"), limit.clone());
        }
    }

    for (name, request) in requests {
        if is_huge_page(name) {
            named.insert(name.clone(), request.clone());
            named.insert(format!("requests.{name}"), request.clone());
        }

        if is_extended(name) || name.starts_with("deviceclass.resource.kubernetes.io/") {
            named.insert(format!("requests.{name}"), request.clone());
        }
    }

    named
}
