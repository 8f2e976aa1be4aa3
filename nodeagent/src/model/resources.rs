//! CPU, memory and huge pages of pods: QoS classes, and limits for the kernel.
//!
//! Upstream: `pkg/kubelet/cm`, `pkg/kubelet/qos`, `pkg/apis/core/v1/helper/qos`.

use std::collections::{BTreeMap, HashMap};

use api_objects::pod_resources::{self, InitContainerResources, ResourceList};
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use proto::cri::{HugepageLimit, LinuxContainerResources};
use values::quantity::millis;

use super::limits::{CPU_PERIOD_US, CgroupLimits};
use super::spec;

/// Smallest quota that the kernel accepts, in microseconds.
const CPU_QUOTA_MIN_US: i64 = 1_000;
/// Fewest CPU shares that the kernel accepts.
pub const CPU_SHARES_MIN: i64 = 2;
/// Most CPU shares that the kernel accepts.
const CPU_SHARES_MAX: i64 = 262_144;
/// Prefix of the names of huge page resources, such as `hugepages-2Mi`.
const HUGE_PAGES: &str = "hugepages-";
/// Priority of the class system-cluster-critical. Only critical pods have it or a higher one.
const CRITICAL: i32 = 2_000_000_000;

/// The quality-of-service class of a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QosClass {
    /// Requests equal limits for all containers and resources.
    Guaranteed,
    /// There is at least one request or limit.
    Burstable,
    /// There are neither requests nor limits.
    BestEffort,
}

impl QosClass {
    /// All classes.
    pub const ALL: [QosClass; 3] = [QosClass::Guaranteed, QosClass::Burstable, QosClass::BestEffort];
}

impl std::fmt::Display for QosClass {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            QosClass::Guaranteed => "Guaranteed",
            QosClass::Burstable => "Burstable",
            QosClass::BestEffort => "BestEffort",
        })
    }
}

type QuantityMap = BTreeMap<String, Quantity>;

/// One of the two lists of amounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResourceListKind {
    Requests,
    Limits,
}

fn list(requirements: Option<&ResourceRequirements>, kind: ResourceListKind) -> Option<&QuantityMap> {
    match kind {
        ResourceListKind::Requests => requirements?.requests.as_ref(),
        ResourceListKind::Limits => requirements?.limits.as_ref(),
    }
}

/// Returns the amount in thousandths, if it is declared. A missing request equals the limit, as the API server defaults it.
fn amount(
    requirements: Option<&ResourceRequirements>,
    kind: ResourceListKind,
    resource: &str,
) -> Option<i128> {
    let own = list(requirements, kind).and_then(|list| list.get(resource));
    let quantity = own.or_else(|| list(requirements, ResourceListKind::Limits)?.get(resource));
    quantity.and_then(|quantity| millis(&quantity.0))
}

/// Returns the class that the API server has stored. A resize never changes it, and the API server refuses a status with
/// another class.
pub fn qos(pod: &Pod) -> QosClass {
    let stored = pod.status.as_ref().and_then(|status| status.qos_class.as_deref());

    let known = stored.and_then(|stored| {
        QosClass::ALL
            .into_iter()
            .find(|class| class.to_string() == stored)
    });

    known.unwrap_or_else(|| computed_qos(pod))
}

/// Returns the class that follows from the CPU and memory of the pod, or else of all containers.
fn computed_qos(pod: &Pod) -> QosClass {
    let pod_level = spec::spec(pod).resources.as_ref();
    let of_containers = spec::containers(pod).map(|(_, container)| container.resources.as_ref());

    let all: Vec<_> = if pod_level.is_some() {
        vec![pod_level]
    } else {
        of_containers.collect()
    };

    let mut is_declared = false;
    let mut is_guaranteed = true;

    for (own, resource) in all.iter().flat_map(|own| [(*own, "cpu"), (*own, "memory")]) {
        let request = amount(own, ResourceListKind::Requests, resource).unwrap_or(0);
        let limit = amount(own, ResourceListKind::Limits, resource).unwrap_or(0);
        is_declared |= request != 0 || limit != 0;
        is_guaranteed &= limit != 0 && request == limit;
    }

    match (is_declared, is_guaranteed) {
        (false, _) => QosClass::BestEffort,
        (true, true) => QosClass::Guaranteed,
        (true, false) => QosClass::Burstable,
    }
}

/// Whether the pod has requests or limits of its own, besides those of its containers.
pub fn has_pod_level(pod: &Pod) -> bool {
    let pod_level = spec::spec(pod).resources.as_ref();

    [ResourceListKind::Requests, ResourceListKind::Limits]
        .into_iter()
        .any(|kind| list(pod_level, kind).is_some_and(|amounts| !amounts.is_empty()))
}

/// Whether a ResourceClaim serves an extended resource of the pod, in place of a device plugin.
pub fn is_claimed(pod: &Pod, resource: &str) -> bool {
    let claim = pod
        .status
        .as_ref()
        .and_then(|status| status.extended_resource_claim_status.as_ref());

    claim.is_some_and(|claim| {
        claim
            .request_mappings
            .iter()
            .any(|one| one.resource_name == resource)
    })
}

/// Returns how many devices the pod needs from the plugin of an extended resource.
pub fn device_count(pod: &Pod, resource: &str) -> i128 {
    if is_claimed(pod, resource) {
        return 0;
    }

    of_containers(pod, ResourceListKind::Limits, resource) / 1000
}

/// Whether a resource is `memory` or a size of huge pages.
pub fn is_memory(resource: &str) -> bool {
    resource == "memory" || resource.starts_with(HUGE_PAGES)
}

/// Whether the node needs the pod, and never evicts it.
pub fn is_critical(pod: &Pod) -> bool {
    spec::is_static(pod)
        || spec::spec(pod)
            .priority
            .is_some_and(|priority| priority >= CRITICAL)
}

/// An amount in whole units, unless it is missing or zero.
pub fn whole(list: Option<&QuantityMap>, resource: &str) -> Option<u64> {
    u64::try_from(millis(&list?.get(resource)?.0)? / 1000)
        .ok()
        .filter(|amount| *amount > 0)
}

/// Converts thousandths of a core to CPU shares.
pub fn shares(milli_cpu: i128) -> i64 {
    i64::try_from(milli_cpu * 1024 / 1000)
        .unwrap_or(CPU_SHARES_MAX)
        .clamp(CPU_SHARES_MIN, CPU_SHARES_MAX)
}

fn quota(milli_cpu: i128) -> i64 {
    i64::try_from(milli_cpu * i128::from(CPU_PERIOD_US) / 1000)
        .unwrap_or(i64::MAX)
        .max(CPU_QUOTA_MIN_US)
}

/// The properties of the host that the limits of containers depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostProperties {
    /// Memory of the node in bytes.
    pub memory_bytes: u64,
    /// Root may not lower OOM scores, so negative ones become zero.
    pub restrict_oom_score_adj: bool,
    /// The host uses cgroup v2.
    pub is_v2: bool,
    /// The kernel limits swap by cgroup.
    pub limits_swap: bool,
    /// Sizes of huge pages in the kernel's spelling, such as `2MB`.
    pub page_sizes: Vec<String>,
}

/// Returns the limits of a container. A limit of the pod applies to each container that has none of its own.
pub fn container_resources(
    pod: &Pod,
    container: &Container,
    host: &HostProperties,
) -> LinuxContainerResources {
    let own = container.resources.as_ref();
    let shared = spec::spec(pod).resources.as_ref();

    let ContainerAmounts {
        cpu_limit,
        memory_limit,
        ..
    } = amounts(pod, own);

    let memory_limit_in_bytes = i64::try_from(memory_limit).unwrap_or(i64::MAX);
    let adjust = oom_score_adj(pod, container, host.memory_bytes);
    let huge_pages = huge_pages([shared, own].into_iter(), ResourceListKind::Limits);
    let mut unified = HashMap::new();

    if host.is_v2 {
        // The kernel kills all processes of the container together. Some of them would otherwise wait for ever.
        unified.insert("memory.oom.group".to_owned(), "1".to_owned());

        if host.limits_swap {
            unified.insert("memory.swap.max".to_owned(), "0".to_owned());
        }
    }

    LinuxContainerResources {
        cpu_period: CPU_PERIOD_US,
        cpu_quota: if cpu_limit == 0 { 0 } else { quota(cpu_limit) },
        cpu_shares: shares(amount(own, ResourceListKind::Requests, "cpu").unwrap_or(cpu_limit)),
        memory_limit_in_bytes,
        // Version 1 limits the sum of memory and swap.
        memory_swap_limit_in_bytes: if host.limits_swap && !host.is_v2 {
            memory_limit_in_bytes
        } else {
            0
        },
        oom_score_adj: if host.restrict_oom_score_adj {
            adjust.max(0)
        } else {
            adjust
        },
        hugepage_limits: host
            .page_sizes
            .iter()
            .map(|size| HugepageLimit {
                page_size: size.clone(),
                limit: huge_pages.get(size).copied().unwrap_or(0),
            })
            .collect(),
        unified,
        ..LinuxContainerResources::default()
    }
}

/// Returns the bytes of huge pages by their size. Later requirements take precedence.
fn huge_pages<'a>(
    all: impl Iterator<Item = Option<&'a ResourceRequirements>>,
    kind: ResourceListKind,
) -> BTreeMap<String, u64> {
    let declared = all.flat_map(|own| list(own, kind).into_iter().flatten());

    declared
        .filter_map(|(name, quantity)| {
            Some((page_size(name)?, u64::try_from(millis(&quantity.0)? / 1000).ok()?))
        })
        .collect()
}

/// Returns the size of the pages of a resource such as `hugepages-2Mi` in the kernel's spelling.
pub fn page_size(resource: &str) -> Option<String> {
    const UNITS: [(i128, &str); 3] = [(1 << 30, "GB"), (1 << 20, "MB"), (1 << 10, "KB")];
    let bytes = millis(resource.strip_prefix(HUGE_PAGES)?)? / 1000;

    UNITS
        .iter()
        .find(|(unit, _)| bytes >= *unit)
        .map(|(unit, name)| format!("{}{name}", bytes / unit))
}

/// Returns the overhead of the pod's runtime class, and the needs of the pod without it. Runtimes such as Kata derive the
/// size of a virtual machine from them.
pub fn sandbox_resources(pod: &Pod) -> [LinuxContainerResources; 2] {
    let convert = |cpu_request, cpu_limit: i128, memory: i128| LinuxContainerResources {
        cpu_period: if cpu_limit == 0 { 0 } else { CPU_PERIOD_US },
        cpu_quota: if cpu_limit == 0 { 0 } else { quota(cpu_limit) },
        cpu_shares: shares(cpu_request),
        memory_limit_in_bytes: i64::try_from(bytes(memory)).unwrap_or(i64::MAX),
        ..LinuxContainerResources::default()
    };

    let pod_level = spec::spec(pod).resources.as_ref();
    let total = |kind, name| amount(pod_level, kind, name).unwrap_or_else(|| of_containers(pod, kind, name));

    let needs = convert(
        total(ResourceListKind::Requests, "cpu"),
        total(ResourceListKind::Limits, "cpu"),
        total(ResourceListKind::Limits, "memory"),
    );

    match spec::spec(pod).overhead {
        Some(_) => [
            convert(
                overhead(pod, "cpu"),
                overhead(pod, "cpu"),
                overhead(pod, "memory"),
            ),
            needs,
        ],
        None => [LinuxContainerResources::default(), needs],
    }
}

/// Returns the overhead of the pod's runtime class for a resource, in thousandths.
fn overhead(pod: &Pod, resource: &str) -> i128 {
    let declared = spec::spec(pod)
        .overhead
        .as_ref()
        .and_then(|all| all.get(resource));

    declared.and_then(|quantity| millis(&quantity.0)).unwrap_or(0)
}

/// CPU in thousandths of a core and memory in bytes that apply to a container; zero where nothing is declared.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ContainerAmounts {
    pub cpu_request: i128,
    pub cpu_limit: i128,
    pub memory_request: i128,
    pub memory_limit: i128,
}

/// Returns the amounts for a container of the pod with these requirements.
pub fn amounts(pod: &Pod, own: Option<&ResourceRequirements>) -> ContainerAmounts {
    let shared = spec::spec(pod).resources.as_ref();
    let request = |resource| amount(own, ResourceListKind::Requests, resource).unwrap_or(0);

    let limit = |resource| {
        let own = amount(own, ResourceListKind::Limits, resource).filter(|limit| *limit != 0);

        own.or_else(|| amount(shared, ResourceListKind::Limits, resource))
            .unwrap_or(0)
    };

    ContainerAmounts {
        cpu_request: request("cpu"),
        cpu_limit: limit("cpu"),
        memory_request: bytes(request("memory")),
        memory_limit: bytes(limit("memory")),
    }
}

/// Rounds thousandths up, so that a limit such as `400m` does not become zero, which means no limit.
fn bytes(thousandths: i128) -> i128 {
    thousandths.saturating_add(999) / 1000
}

/// Returns the OOM score. When memory runs out, the kernel first kills containers that requested little.
fn oom_score_adj(pod: &Pod, container: &Container, node_memory: u64) -> i64 {
    let spec = spec::spec(pod);
    let is_critical = spec.priority.is_some_and(|priority| priority >= CRITICAL);

    if is_critical && spec.priority_class_name.as_deref() == Some("system-node-critical") {
        return -997;
    }

    match qos(pod) {
        QosClass::Guaranteed => -997,
        QosClass::BestEffort => 1000,
        QosClass::Burstable => {
            let of = |container: &Container| {
                amount(container.resources.as_ref(), ResourceListKind::Requests, "memory").unwrap_or(0) / 1000
            };

            let mut request = of(container);

            // A sidecar is not killed before the containers that need it.
            if spec::init_containers(pod)
                .iter()
                .any(|init| init.name == container.name && spec::is_sidecar(init))
            {
                request = request.max(spec::main_containers(pod).iter().map(of).min().unwrap_or(0));
            }

            let share = 1000 * (request + unassigned_memory(pod)) / i128::from(node_memory.max(1));
            i64::try_from(1000 - share).unwrap_or(3).clamp(3, 999)
        }
    }
}

/// Returns the part of each container in the memory that the pod requests beyond the requests of its containers.
fn unassigned_memory(pod: &Pod) -> i128 {
    let declared = amount(
        spec::spec(pod).resources.as_ref(),
        ResourceListKind::Requests,
        "memory",
    )
    .unwrap_or(0);

    let count = spec::containers(pod).count().max(1) as i128;
    (declared - of_containers(pod, ResourceListKind::Requests, "memory")).max(0) / 1000 / count
}

/// The total requests and limits of a pod.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PodTotals {
    /// Requested CPU in thousandths of a core.
    pub cpu_request: i128,
    /// Requested memory in bytes.
    pub memory_request: i128,
    /// CPU limit in thousandths of a core; `None` if a container has no limit, and the pod has none either.
    pub cpu_limit: Option<i128>,
    /// The same for memory, in bytes.
    pub memory_limit: Option<i128>,
}

/// Returns the declared amounts of these resources in thousandths.
fn declared_amounts(
    requirements: Option<&ResourceRequirements>,
    kind: ResourceListKind,
    names: &[&str],
) -> ResourceList<i128> {
    names
        .iter()
        .filter_map(|name| Some(((*name).to_owned(), amount(requirements, kind, name)?)))
        .collect()
}

/// Returns the most of these resources that the containers need at the same time.
fn aggregate(pod: &Pod, kind: ResourceListKind, names: &[&str]) -> ResourceList<i128> {
    let of = |container: &Container| declared_amounts(container.resources.as_ref(), kind, names);

    let init = |container: &Container| InitContainerResources {
        amounts: of(container),
        is_sidecar: spec::is_sidecar(container),
    };

    pod_resources::aggregate(
        spec::main_containers(pod).iter().map(of),
        spec::init_containers(pod).iter().map(init),
    )
}

/// Like [`aggregate`], for one resource.
fn of_containers(pod: &Pod, kind: ResourceListKind, resource: &str) -> i128 {
    aggregate(pod, kind, &[resource]).remove(resource).unwrap_or(0)
}

/// Returns the needs of the containers, or those that the pod itself declares, and the overhead of its runtime class.
pub fn totals(pod: &Pod) -> PodTotals {
    let exact = totals_in_thousandths(pod);

    PodTotals {
        memory_request: bytes(exact.memory_request),
        memory_limit: exact.memory_limit.map(bytes),
        ..exact
    }
}

/// Like [`totals`], with memory in thousandths of a byte.
fn totals_in_thousandths(pod: &Pod) -> PodTotals {
    const NAMES: &[&str] = &["cpu", "memory"];
    let pod_level = spec::spec(pod).resources.as_ref();
    let overhead = spec::spec(pod).overhead.iter().flatten();

    let overhead: ResourceList<i128> = overhead
        .filter_map(|(name, quantity)| Some((name.clone(), millis(&quantity.0)?)))
        .collect();

    let own_requests = declared_amounts(pod_level, ResourceListKind::Requests, NAMES);

    let requests = pod_resources::requests(
        aggregate(pod, ResourceListKind::Requests, NAMES),
        own_requests,
        &overhead,
    );

    let mut own_limits = declared_amounts(pod_level, ResourceListKind::Limits, NAMES);
    own_limits.retain(|_, limit| *limit != 0);

    let limits = pod_resources::limits(
        aggregate(pod, ResourceListKind::Limits, NAMES),
        own_limits.clone(),
        &overhead,
    );

    let request = |resource: &str| requests.get(resource).copied().unwrap_or(0);

    let limit = |resource: &str| {
        let is_limited = |container: &Container| {
            amount(container.resources.as_ref(), ResourceListKind::Limits, resource)
                .is_some_and(|limit| limit != 0)
        };

        let has_limit = own_limits.contains_key(resource)
            || spec::containers(pod).all(|(_, container)| is_limited(container));

        has_limit.then(|| limits.get(resource).copied().unwrap_or(0))
    };

    PodTotals {
        cpu_request: request("cpu"),
        memory_request: request("memory"),
        cpu_limit: limit("cpu"),
        memory_limit: limit("memory"),
    }
}

/// Returns the total requests and limits of the pod for its status.
pub fn summary(pod: &Pod) -> ResourceRequirements {
    let pod_level = spec::spec(pod).resources.as_ref();

    let all: Vec<_> = std::iter::once(pod_level)
        .chain(spec::containers(pod).map(|(_, container)| container.resources.as_ref()))
        .collect();

    let totals = totals_in_thousandths(pod);

    let total = |kind, name: &str| match (name, kind) {
        ("cpu", ResourceListKind::Requests) => Some(totals.cpu_request),
        ("cpu", ResourceListKind::Limits) => totals.cpu_limit,
        ("memory", ResourceListKind::Requests) => Some(totals.memory_request),
        ("memory", ResourceListKind::Limits) => totals.memory_limit,
        _ => Some(amount(pod_level, kind, name).unwrap_or_else(|| of_containers(pod, kind, name))),
    };

    let sums = |kind| {
        let declared = all.iter().flat_map(|own| list(*own, kind).into_iter().flatten());
        let mut sums = QuantityMap::new();

        for (name, quantity) in declared {
            let format = values::quantity::Quantity::parse(&quantity.0).map(|quantity| quantity.format());
            let amount = total(kind, name).and_then(|amount| i64::try_from(amount).ok());

            if let (Ok(format), Some(amount), false) = (format, amount, sums.contains_key(name)) {
                let sum = values::quantity::Quantity::new_milli(amount, format);
                sums.insert(name.clone(), Quantity(sum.to_string()));
            }
        }

        (!sums.is_empty()).then_some(sums)
    };

    ResourceRequirements {
        requests: sums(ResourceListKind::Requests),
        limits: sums(ResourceListKind::Limits),
        claims: None,
    }
}

/// Returns the limits of the pod's cgroup, which apply to all of its containers together.
pub fn pod_limits(pod: &Pod, page_sizes: &[String]) -> CgroupLimits {
    let totals = totals(pod);
    let pod_level = spec::spec(pod).resources.as_ref();

    let all = spec::containers(pod)
        .map(|(_, container)| container.resources.as_ref())
        .chain([pod_level]);

    let lists = all
        .map(|own| list(own, ResourceListKind::Limits))
        .chain([spec::spec(pod).overhead.as_ref()]);

    let mut huge_pages: BTreeMap<String, u64> = page_sizes.iter().map(|size| (size.clone(), 0)).collect();

    for name in lists.flatten().flat_map(BTreeMap::keys) {
        if let Some(limit) = page_size(name).and_then(|size| huge_pages.get_mut(&size)) {
            let own = amount(pod_level, ResourceListKind::Limits, name);
            let own = own.unwrap_or_else(|| of_containers(pod, ResourceListKind::Limits, name));
            *limit = u64::try_from((own + overhead(pod, name)) / 1000).unwrap_or(0);
        }
    }

    CgroupLimits {
        cpu_shares: Some(shares(totals.cpu_request)),
        cpu_quota: totals.cpu_limit.map(quota),
        memory: totals.memory_limit.and_then(|limit| i64::try_from(limit).ok()),
        protection: None,
        pids: None,
        huge_pages,
    }
}
