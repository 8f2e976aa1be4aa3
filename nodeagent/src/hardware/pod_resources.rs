//! The PodResources API: tells programs on the node which devices, CPUs and memory each container has. Exporters of GPU
//! metrics and Multus read it.
//!
//! Upstream: `pkg/kubelet/apis/podresources`.

mod messages;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use k8s_openapi::api::core::v1::{Container, Pod};
use prost::Message as _;
use proto::cri::CdiDevice;
use proto::plugins::stock::Item;
use tonic::Status;

use self::messages::{
    AllocatableResourcesResponse, ClaimedDevice, ContainerDevices, ContainerMemory, ContainerResources,
    DynamicResource, GetPodResourcesRequest, ListPodResourcesResponse, NumaNode, PodResources, TopologyInfo,
};
use super::claims;
use super::grant::PodHardware;
use super::plan::CPU;
use crate::context::AgentContext;
use crate::grpc::server::{self, UnaryService};
use crate::model::resources;
use crate::model::spec::{self, ContainerType};
use crate::plugins::devices::HEALTHY;
use crate::pod_table::PodTable;
use crate::settings::{CpuPolicy, MemoryPolicy};

/// The directory of the socket, below that of the agent. Pods mount it, so it has to outlast restarts.
pub const DIRECTORY: &str = "pod-resources";
/// How long a call waits for the pods after a start. Without an API server, only the static pods become known.
const START_MAX: Duration = Duration::from_secs(5);

/// Serves the socket until it is dropped.
pub async fn serve(context: &Arc<AgentContext>, pods: &PodTable) {
    let path = context.options.pods_dir.join(DIRECTORY).join("kubelet.sock");
    let context = Arc::clone(context);
    let pods = pods.clone();

    let methods: UnaryService =
        Arc::new(move |method, request| call(Arc::clone(&context), pods.clone(), method, request).boxed());

    let error = server::listen(&path, server::streaming(methods)).await;
    tracing::warn!(%error, path = %path.display(), "cannot serve the PodResources API");
}

async fn call(
    context: Arc<AgentContext>,
    pods: PodTable,
    method: String,
    request: Bytes,
) -> Result<Vec<u8>, Status> {
    let listed = tokio::time::timeout(START_MAX, pods.listed());

    let selected: Vec<Arc<Pod>> = match method.as_str() {
        "/v1.PodResourcesLister/GetAllocatableResources" => return Ok(allocatable(&context).encode_to_vec()),
        // The messages of the earlier version lack some fields, which its clients skip.
        "/v1.PodResourcesLister/List" | "/v1alpha1.PodResourcesLister/List" => {
            let _ = listed.await;
            pods.active().into_iter().map(|(pod, _)| pod).collect()
        }
        "/v1.PodResourcesLister/Get" => {
            let GetPodResourcesRequest { name, namespace } = GetPodResourcesRequest::decode(request)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;

            let _ = listed.await;
            let missing = || Status::unknown(format!("pod {name} in namespace {namespace} not found"));
            let entry = pods.find(&namespace, &name).ok_or_else(missing)?;
            vec![Arc::clone(&entry.desired.borrow().pod)]
        }
        _ => return Err(server::unknown(&method)),
    };

    let described: Result<_, String> = selected.iter().map(|pod| of_pod(&context, pod)).collect();

    Ok(ListPodResourcesResponse {
        pods: described.map_err(Status::internal)?,
    }
    .encode_to_vec())
}

/// Init containers are left out, because later containers may have their hardware.
fn of_pod(context: &AgentContext, pod: &Pod) -> Result<PodResources, String> {
    let grant: PodHardware = context.state.get(spec::uid(pod))?.unwrap_or_default();
    let lasting = spec::containers(pod).filter(|(role, _)| *role != ContainerType::Init);

    Ok(PodResources {
        name: spec::name(pod).to_owned(),
        namespace: spec::namespace(pod).to_owned(),
        containers: lasting
            .map(|(_, container)| of_container(context, pod, container, &grant))
            .collect::<Result<_, _>>()?,
    })
}

fn of_container(
    context: &AgentContext,
    pod: &Pod,
    container: &Container,
    grant: &PodHardware,
) -> Result<ContainerResources, String> {
    let mut own = ContainerResources {
        name: container.name.clone(),
        ..ContainerResources::default()
    };

    let offers = context.devices.offers.borrow();

    for share in grant.0.iter().filter(|share| share.container == container.name) {
        let numbers = share.units.keys().filter_map(|id| id.parse().ok());

        match share.resource.as_str() {
            CPU => own.cpus.extend(numbers),
            resource if resources::is_memory(resource) => {
                own.memory
                    .push(memory(resource, share.units.values().sum(), numbers));
            }
            resource => {
                // The NUMA nodes of a device are unknown while its plugin is absent.
                let stock = offers
                    .get(resource)
                    .into_iter()
                    .flatten()
                    .flat_map(|offer| &offer.stock.devices);

                let known: BTreeMap<&String, &Item> = stock.map(|item| (&item.id, item)).collect();
                let ids = share.units.keys();

                own.devices
                    .extend(ids.map(|id| device(resource, id, known.get(id).copied())));
            }
        }
    }

    let mut by_claim = BTreeMap::<String, Vec<ClaimedDevice>>::new();

    for used in claims::used_by(context, pod, container)? {
        let cdi = used.cdi.into_iter().map(|name| CdiDevice { name }).collect();
        let (pool, name) = used.name;

        by_claim.entry(used.claim).or_default().push(ClaimedDevice {
            cdi,
            driver: used.driver,
            pool,
            name,
        });
    }

    let claim = |(name, devices)| DynamicResource {
        name,
        namespace: spec::namespace(pod).to_owned(),
        devices,
    };

    own.claims = by_claim.into_iter().map(claim).collect();
    Ok(own)
}

/// Returns what the node can assign, including what containers have now.
fn allocatable(context: &AgentContext) -> AllocatableResourcesResponse {
    let settings = &context.options.kubelet;
    let facts = &context.facts;
    let mut all = AllocatableResourcesResponse::default();

    for (resource, offer) in context.devices.offers.borrow().iter() {
        let healthy = offer
            .iter()
            .flat_map(|offer| &offer.stock.devices)
            .filter(|item| item.health == HEALTHY);

        all.devices
            .extend(healthy.map(|item| device(resource, &item.id, Some(item))));
    }

    if settings.cpu_manager_policy == CpuPolicy::Static {
        let ids = facts.machine.cpus.iter().map(|cpu| cpu.id);

        all.cpus
            .extend(ids.filter(|id| !facts.reserved_cpus.contains(id)).map(i64::from));
    }

    if settings.memory_manager_policy == MemoryPolicy::Static {
        for (node, sizes) in &facts.machine.memory {
            for (resource, bytes) in sizes {
                let bytes = bytes.saturating_sub(settings.reserved_memory_of(*node, resource));

                if bytes > 0 {
                    all.memory
                        .push(memory(resource, bytes, std::iter::once(i64::from(*node))));
                }
            }
        }
    }

    all
}

fn device(resource: &str, id: &str, item: Option<&Item>) -> ContainerDevices {
    let place = item.and_then(|item| item.place.as_ref());
    let topology = place.map(|place| topology(place.numa.iter().map(|node| node.value.into())));

    ContainerDevices {
        resource: resource.to_owned(),
        ids: vec![id.to_owned()],
        topology,
    }
}

fn memory(resource: &str, bytes: u64, nodes: impl Iterator<Item = i64>) -> ContainerMemory {
    ContainerMemory {
        resource: resource.to_owned(),
        bytes,
        topology: Some(topology(nodes)),
    }
}

fn topology(nodes: impl Iterator<Item = i64>) -> TopologyInfo {
    TopologyInfo {
        nodes: nodes.map(|id| NumaNode { id }).collect(),
    }
}
