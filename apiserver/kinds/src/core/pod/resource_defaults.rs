//! Default requests of containers and of the pod, which are derived from the limits. They apply to pods, but
//! not to templates.
//!
//! Upstream: `pkg/apis/core/v1`, `pkg/api/pod`.

use api_objects::pod_resources::quantities::{ResourceQuantities, aggregate, resources_at};
use api_objects::pod_resources::{is_huge_page, is_pod_level};
use json_tree::{Map, Value, json};

use super::containers::each;
use super::resource_names::may_overcommit;
use crate::members::change_items;
use crate::tree::{at, map_at, set};

/// Sets the requests of every container and then those of the pod.
pub(super) fn pod(spec: &mut Value) {
    containers(spec);

    if at(spec, "resources").is_some() {
        huge_page_limits(spec);

        if !resources_at(spec, "resources.limits").is_empty() {
            pod_requests(spec);
        }
    }
}

/// Sets the requests of every container.
pub(super) fn containers(spec: &mut Value) {
    for list in ["containers", "initContainers"] {
        change_items(spec, list, requests_from_limits);
    }
}

/// Sets the requests and limits of a pod whose containers are final.
pub(super) fn admitted_pod(spec: &mut Value) {
    if has_pod_level(spec) {
        huge_page_limits(spec);
        pod_requests(spec);
        pod_limits(spec);
    }
}

/// Whether a pod has a request or a limit of its own.
pub(super) fn has_pod_level(spec: &Value) -> bool {
    ["resources.requests", "resources.limits"]
        .into_iter()
        .any(|path| map_at(spec, path).is_some_and(|amounts| !amounts.is_empty()))
}

fn requests_from_limits(container: &mut Value) {
    let Some(limits) = map_at(container, "resources.limits").cloned() else {
        return;
    };

    let mut requests = map_at(container, "resources.requests")
        .cloned()
        .unwrap_or_default();

    for (name, limit) in &limits {
        if !requests.contains_key(name) {
            requests.put(name.into(), limit.clone());
        }
    }

    set_resources(container, "resources.requests", requests);
}

/// The default of a pod's limit for huge pages is the sum of its containers' limits.
fn huge_page_limits(spec: &mut Value) {
    let requests = resources_at(spec, "resources.requests");
    let mut limits = map_at(spec, "resources.limits").cloned().unwrap_or_default();

    if limits.is_empty() && requests.is_empty() {
        return;
    }

    let sums: ResourceQuantities = aggregate(spec, "resources.limits");

    for (name, sum) in sums
        .iter()
        .filter(|(name, _)| is_huge_page(name) && !requests.contains_key(*name))
    {
        limits
            .entry(name.clone())
            .or_insert_with(|| json!(sum.to_string()));
    }

    set_resources(spec, "resources.limits", limits);
}

/// The default of a pod's requests is the sum of its containers' requests, or else the pod's limits.
fn pod_requests(spec: &mut Value) {
    let limits = map_at(spec, "resources.limits").cloned().unwrap_or_default();
    let mut requests = map_at(spec, "resources.requests").cloned().unwrap_or_default();

    for (name, sum) in aggregate(spec, "resources.requests") {
        if is_pod_level(&name) && may_overcommit(&name) {
            requests.entry(name).or_insert_with(|| json!(sum.to_string()));
        }
    }

    for (name, limit) in limits.into_iter().filter(|(name, _)| is_pod_level(name)) {
        requests.entry(name).or_insert(limit);
    }

    set_resources(spec, "resources.requests", requests);
}

/// If every container limits a resource that the pod requests, the default of the pod's limit is their sum, or the request if
/// that is larger.
fn pod_limits(spec: &mut Value) {
    let sums = aggregate(spec, "resources.limits");
    let mut limits = map_at(spec, "resources.limits").cloned().unwrap_or_default();

    for (name, request) in resources_at(spec, "resources.requests") {
        let is_limited = |container: &Value| {
            map_at(container, "resources.limits").is_some_and(|limits| limits.contains_key(&name))
        };

        if let Some(sum) = sums.get(&name)
            && is_pod_level(&name)
            && each(spec).all(is_limited)
        {
            let limit = std::cmp::max(&request, sum);
            limits.entry(name).or_insert_with(|| json!(limit.to_string()));
        }
    }

    set_resources(spec, "resources.limits", limits);
}

fn set_resources(owner: &mut Value, path: &str, resources: Map) {
    if !resources.is_empty() && map_at(owner, path) != Some(&resources) {
        set(owner, path, resources);
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn the_maximum_includes_init_containers_and_sidecars() {
        let cpu = |amount: &str| json!({"requests": {"cpu": amount}});

        let spec = json!({
            "containers": [{"resources": cpu("2")}],
            "initContainers": [
                {"resources": cpu("3")},
                {"restartPolicy": "Always", "resources": cpu("1")},
                {"resources": cpu("4")},
            ],
        });

        assert_eq!(aggregate(&spec, "resources.requests")["cpu"].to_string(), "5");
    }
}
