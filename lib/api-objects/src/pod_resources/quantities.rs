//! Reads the resources of a pod from its JSON tree. The totals are exact quantities that keep their suffixes.

use json_tree::Value;
use values::quantity::Quantity;

use super::{InitContainerResources, ResourceList, raise};
use crate::tree::{at, by_text, list_at, map_at, str_at};

const REQUESTS: &str = "resources.requests";
const LIMITS: &str = "resources.limits";

/// Quantities by the name of the resource.
pub type ResourceQuantities = ResourceList<Quantity>;

/// The amounts that count for a container while it is resized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResizeBasis {
    /// Those of the spec.
    Spec,
    /// The largest of those in the spec, those that the node has allocated and those that are in effect. The spec does not
    /// count if the resize is infeasible. This is upstream's option `UseStatusResources`.
    SpecAndStatus,
}

/// Returns the total requests of a pod, with pod-level requests and the overhead.
pub fn requests(pod: &Value, basis: ResizeBasis) -> ResourceQuantities {
    let spec = &pod["spec"];

    super::requests(
        of_containers(pod, REQUESTS, basis),
        resources_at(spec, REQUESTS),
        &overhead(spec),
    )
}

/// Returns the total limits of a pod, with pod-level limits and the overhead.
pub fn limits(pod: &Value, basis: ResizeBasis) -> ResourceQuantities {
    let spec = &pod["spec"];

    super::limits(
        of_containers(pod, LIMITS, basis),
        resources_at(spec, LIMITS),
        &overhead(spec),
    )
}

/// Returns the [`aggregate`](super::aggregate) of the containers in the spec of a pod or a template. `path` is
/// `resources.requests` or `resources.limits`.
pub fn aggregate(spec: &Value, path: &str) -> ResourceQuantities {
    let init_containers = list_at(spec, "initContainers")
        .iter()
        .map(|init| InitContainerResources {
            amounts: resources_at(init, path),
            is_sidecar: is_sidecar(init),
        });

    super::aggregate(
        list_at(spec, "containers")
            .iter()
            .map(|one| resources_at(one, path)),
        init_containers,
    )
}

/// Returns the resources of the map at a path; empty when absent. A value that is not a quantity reads as zero.
pub fn resources_at(owner: &Value, path: &str) -> ResourceQuantities {
    map_at(owner, path)
        .into_iter()
        .flatten()
        .map(|(name, value)| (name.clone(), Quantity::from_tree(value).unwrap_or(Quantity::ZERO)))
        .collect()
}

/// Whether an init container keeps running beside all later containers.
pub fn is_sidecar(init_container: &Value) -> bool {
    str_at(init_container, "restartPolicy") == "Always"
}

fn overhead(spec: &Value) -> ResourceQuantities {
    resources_at(spec, "overhead")
}

fn of_containers(pod: &Value, path: &str, basis: ResizeBasis) -> ResourceQuantities {
    if basis == ResizeBasis::Spec {
        return aggregate(&pod["spec"], path);
    }

    let is_infeasible = list_at(pod, "status.conditions").iter().any(|condition| {
        str_at(condition, "type") == "PodResizePending" && str_at(condition, "reason") == "Infeasible"
    });

    let statuses = by_text(list_at(pod, "status.containerStatuses"), "name");

    let containers = list_at(pod, "spec.containers").iter().map(|container| {
        effective(
            container,
            statuses.get(str_at(container, "name")).copied(),
            path,
            is_infeasible,
        )
    });

    let init_statuses = by_text(list_at(pod, "status.initContainerStatuses"), "name");

    let init_containers = list_at(pod, "spec.initContainers").iter().map(|init| {
        let is_sidecar = is_sidecar(init);

        // Other init containers cannot be resized.
        let status = init_statuses
            .get(str_at(init, "name"))
            .copied()
            .filter(|_| is_sidecar);

        InitContainerResources {
            amounts: effective(init, status, path, is_infeasible),
            is_sidecar,
        }
    });

    super::aggregate(containers, init_containers)
}

/// Returns the amounts of one container for [`ResizeBasis::SpecAndStatus`].
fn effective(
    container: &Value,
    status: Option<&Value>,
    path: &str,
    is_infeasible: bool,
) -> ResourceQuantities {
    let Some(status) = status.filter(|status| at(status, "resources").is_some()) else {
        return resources_at(container, path);
    };

    let mut most = if is_infeasible {
        ResourceQuantities::new()
    } else {
        resources_at(container, path)
    };

    raise(&mut most, &resources_at(status, path));

    if path == REQUESTS {
        raise(&mut most, &resources_at(status, "allocatedResources"));
    }

    most
}
