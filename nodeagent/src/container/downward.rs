//! The downward API: fields and resources of a pod as text, for fieldRef and resourceFieldRef.
//!
//! Upstream: `pkg/fieldpath`, `pkg/api/v1/resource`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceFieldSelector};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use values::{go, quantity};

use crate::model::spec;

/// Facts about the node and the network that the pod's specification does not contain.
#[derive(Debug, Clone, Default)]
pub struct DownwardValues {
    pub host_ips: Vec<String>,
    pub pod_ips: Vec<String>,
    /// CPU that pods may use, in thousandths of a core. Replaces a limit that is not set.
    pub allocatable_cpu: i128,
    /// Memory that pods may use, in bytes. Replaces a limit that is not set.
    pub allocatable_memory: i128,
    /// The same for ephemeral storage.
    pub allocatable_disk: i128,
}

/// Returns the value of a field. `metadata.labels` without a key gives all labels, one per line.
pub fn field(pod: &Pod, downward_values: &DownwardValues, path: &str) -> Result<String, String> {
    let meta = &pod.metadata;

    if let Some((map, key)) = subscript(path) {
        let map = match map {
            "metadata.labels" => &meta.labels,
            "metadata.annotations" => &meta.annotations,
            _ => return Err(unsupported(path)),
        };

        return Ok(map
            .as_ref()
            .and_then(|map| map.get(key))
            .cloned()
            .unwrap_or_default());
    }

    Ok(match path {
        "metadata.name" => spec::name(pod).to_owned(),
        "metadata.namespace" => spec::namespace(pod).to_owned(),
        "metadata.uid" => spec::uid(pod).to_owned(),
        "metadata.labels" => lines(meta.labels.as_ref()),
        "metadata.annotations" => lines(meta.annotations.as_ref()),
        "spec.nodeName" => spec::spec(pod).node_name.clone().unwrap_or_default(),
        "spec.serviceAccountName" => spec::spec(pod).service_account_name.clone().unwrap_or_default(),
        "status.hostIP" => downward_values.host_ips.first().cloned().unwrap_or_default(),
        "status.hostIPs" => downward_values.host_ips.join(","),
        "status.podIP" => downward_values.pod_ips.first().cloned().unwrap_or_default(),
        "status.podIPs" => downward_values.pod_ips.join(","),
        _ => return Err(unsupported(path)),
    })
}

fn unsupported(path: &str) -> String {
    format!("unsupported fieldPath: {path}")
}

/// Splits `metadata.labels['app']` into map and key.
fn subscript(path: &str) -> Option<(&str, &str)> {
    let (map, rest) = path.split_once("['")?;
    Some((map, rest.strip_suffix("']")?))
}

/// Returns `key="value"` lines in the order of the keys, with the values quoted like Go's `%q`.
fn lines(map: Option<&BTreeMap<String, String>>) -> String {
    let lines: Vec<String> = map
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", go::quote(value)))
        .collect();

    lines.join("\n")
}

/// Returns the value of a resource in units of the divisor, rounded up.
pub fn resource(
    pod: &Pod,
    own: Option<&Container>,
    downward_values: &DownwardValues,
    selector: &ResourceFieldSelector,
) -> Result<String, String> {
    let container = match selector.container_name.as_deref().filter(|name| !name.is_empty()) {
        Some(name) => spec::container(pod, name).map(|(_, container)| container),
        None => own.map(std::borrow::Cow::Borrowed),
    };

    let container = container.ok_or_else(|| {
        format!(
            "container {:?} not found",
            selector.container_name.as_deref().unwrap_or_default()
        )
    })?;

    let (list, name) = selector
        .resource
        .split_once('.')
        .ok_or_else(|| format!("unsupported container resource : {}", selector.resource))?;

    let requirements = container.resources.clone().unwrap_or_default();

    let from = |list: &Option<BTreeMap<String, Quantity>>| {
        list.as_ref().and_then(|list| list.get(name)).and_then(millis)
    };

    let fallback = || match name {
        "cpu" => downward_values.allocatable_cpu,
        "memory" => downward_values.allocatable_memory * 1000,
        "ephemeral-storage" => downward_values.allocatable_disk * 1000,
        _ => 0,
    };

    let limit = |list: &Option<BTreeMap<String, Quantity>>| from(list).filter(|limit| *limit != 0);

    let of_pod = spec::spec(pod)
        .resources
        .as_ref()
        .filter(|_| matches!(name, "cpu" | "memory"));

    let value = match list {
        "limits" => limit(&requirements.limits)
            .or_else(|| limit(&of_pod?.limits))
            .unwrap_or_else(fallback),
        "requests" => from(&requirements.requests).unwrap_or(0),
        _ => return Err(format!("unsupported container resource : {}", selector.resource)),
    };

    let divisor = selector
        .divisor
        .as_ref()
        .and_then(millis)
        .filter(|divisor| *divisor > 0)
        .unwrap_or(1000);

    Ok(((value + divisor - 1) / divisor).to_string())
}

fn millis(quantity: &Quantity) -> Option<i128> {
    quantity::millis(&quantity.0)
}

#[cfg(test)]
mod tests {
    use json_tree::{from_value, json};

    use super::*;

    #[test]
    fn a_missing_limit_is_that_of_the_pod_or_else_of_the_node() {
        let node = DownwardValues {
            allocatable_cpu: 4000,
            allocatable_memory: 900,
            allocatable_disk: 7000,
            ..Default::default()
        };

        for (own, of_pod, name, expected) in [
            (json!({"cpu": "1"}), json!({"cpu": "2"}), "limits.cpu", "1"),
            (json!({}), json!({"cpu": "1250m"}), "limits.cpu", "2"),
            (
                json!({"memory": "0"}),
                json!({"memory": "64"}),
                "limits.memory",
                "64",
            ),
            (json!({}), json!({"cpu": "2"}), "limits.memory", "900"),
            (json!({}), json!({}), "limits.ephemeral-storage", "7000"),
            (json!({}), json!({"cpu": "2"}), "requests.cpu", "0"),
        ] {
            let containers = json!([{"name": "c", "resources": {"limits": own}}]);
            let pod = json!({"spec": {"resources": {"limits": of_pod}, "containers": containers}});
            let selector = from_value(json!({"containerName": "c", "resource": name})).expect("a selector");
            let found = resource(&from_value(pod).expect("a pod"), None, &node, &selector);
            assert_eq!(found.as_deref(), Ok(expected), "{name}");
        }
    }
}
