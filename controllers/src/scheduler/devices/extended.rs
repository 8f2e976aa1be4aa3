//! Translates extended resources that a DeviceClass provides, such as `example.com/gpu: 2`, into requests for devices.

use json_tree::{Value, json};
use values::quantity;

use super::search::CLAIM_DEVICES_MAX;
use crate::scheduler::view::Pod;

/// The requests for one resource, and which container uses which.
#[derive(Default)]
pub(super) struct ExtendedRequests {
    pub(super) requests: Vec<Value>,
    pub(super) mappings: Vec<Value>,
}

/// What one container asks for.
struct ContainerDemand<'a> {
    container: &'a str,
    request: String,
    count: i64,
    /// Whether the container keeps its devices while later containers run.
    stays: bool,
}

/// An init container borrows the devices of the containers that start after it. All init containers share one request for
/// what they need beyond that.
pub(super) fn translate(pod: &Pod, resource: &str, class: &str) -> ExtendedRequests {
    let demands = demands(pod, resource);

    // No node can serve one request more than a claim has devices. Further ones would only multiply the mappings.
    let staying: Vec<(usize, &ContainerDemand<'_>)> = demands
        .iter()
        .enumerate()
        .filter(|(_, demand)| demand.stays)
        .take(CLAIM_DEVICES_MAX + 1)
        .collect();

    let later = |at: usize| {
        staying
            .iter()
            .filter(move |(position, _)| *position >= at)
            .map(|(_, demand)| *demand)
    };

    let brief = demands.iter().enumerate().filter(|(_, demand)| !demand.stays);

    let lacking = brief.map(|(at, demand)| {
        (
            demand,
            later(at).fold(demand.count, |rest, other| rest.saturating_sub(other.count)),
        )
    });

    let extra = lacking
        .rev()
        .filter(|(_, lacks)| *lacks > 0)
        .max_by_key(|(_, lacks)| *lacks);

    let mut all = ExtendedRequests::default();

    for (demand, count) in extra
        .into_iter()
        .chain(later(0).map(|demand| (demand, demand.count)))
    {
        let exactly = json!({ "deviceClassName": class, "allocationMode": "ExactCount", "count": count });

        all.requests
            .push(json!({ "name": demand.request, "exactly": exactly }));
    }

    for (at, demand) in demands
        .iter()
        .enumerate()
        .filter(|(_, demand)| demand.count <= CLAIM_DEVICES_MAX as i64)
    {
        let mut lacks = demand.count;

        for (source, count) in later(at).map(|other| (other, other.count)).chain(extra) {
            if lacks > 0 {
                all.mappings.push(json!({ "containerName": demand.container, "resourceName": resource, "requestName": source.request }));
                lacks -= count;
            }
        }
    }

    all
}

fn demands<'a>(pod: &'a Pod, resource: &str) -> Vec<ContainerDemand<'a>> {
    let containers = pod
        .spec
        .init_containers
        .iter()
        .chain(&pod.spec.containers)
        .enumerate();

    let demands = containers.filter_map(|(at, container)| {
        let (position, (_, count)) = container
            .resources
            .requests
            .iter()
            .enumerate()
            .find(|(_, (name, _))| *name == resource)?;

        Some(ContainerDemand {
            container: &container.name,
            request: format!("container-{at}-request-{position}"),
            count: quantity::whole(count).filter(|count| *count > 0)?,
            stays: at >= pod.spec.init_containers.len() || container.restart_policy == "Always",
        })
    });

    demands.collect()
}
