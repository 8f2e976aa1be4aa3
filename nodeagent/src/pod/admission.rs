//! Decides whether the node accepts a pod that was bound to it.
//!
//! Upstream: `pkg/kubelet/lifecycle`.

use std::sync::Arc;

use api_objects::node_affinity::{NodeAffinity, NodeIdentity};
use k8s_openapi::api::core::v1::{Pod, Taint, Toleration};

use crate::container::sysctls;
use crate::host::facts::HostFacts;
use crate::model::failure::{PodFailure, PodFailureReason};
use crate::model::gates::NodeGates;
use crate::model::resources::{self, PodTotals};
use crate::model::spec;

/// The sizes of huge pages on amd64 and arm64.
const HUGE_PAGES: [&str; 6] = [
    "hugepages-64Ki",
    "hugepages-2Mi",
    "hugepages-32Mi",
    "hugepages-512Mi",
    "hugepages-1Gi",
    "hugepages-16Gi",
];

/// The capacity of the node.
#[derive(Debug, Clone, Copy)]
pub struct NodeCapacity {
    /// Thousandths of a core.
    pub cpu: i128,
    pub memory: i128,
    /// Number of pods.
    pub pods: usize,
}

/// Rejects a pod that sets kernel parameters which are neither safe nor `allowed`.
pub fn admit_sysctls(pod: &Pod, allowed: &[String], gates: NodeGates) -> Result<(), PodFailure> {
    match sysctls::forbidden(pod, allowed, gates) {
        Some(message) => Err(refusal(PodFailureReason::SysctlForbidden, message)),
        None => Ok(()),
    }
}

/// Rejects a pod whose node selector or required node affinity does not match the node.
pub fn admit_affinity(pod: &Pod, node: NodeIdentity<'_>) -> Result<(), PodFailure> {
    let spec = spec::spec(pod);

    let declared = spec
        .affinity
        .as_ref()
        .and_then(|affinity| affinity.node_affinity.as_ref());

    let affinity: NodeAffinity = json_tree::to_value(declared)
        .and_then(json_tree::from_value)
        .unwrap_or_default();

    let allows = affinity.allows(&spec.node_selector.clone().unwrap_or_default(), node);
    if allows { Ok(()) } else { Err(wrong_node()) }
}

/// Rejects a pod that does not tolerate one of these NoExecute taints. Static pods need no tolerations.
pub fn admit_taints(pod: &Pod, taints: &[Taint]) -> Result<(), PodFailure> {
    let is_tolerated = |taint: &Taint| {
        spec::spec(pod)
            .tolerations
            .iter()
            .flatten()
            .any(|one| tolerates(one, taint))
    };

    if spec::is_static(pod) || taints.iter().all(is_tolerated) {
        return Ok(());
    }

    let message = "Predicate TaintToleration failed: node(s) had taints that the pod didn't tolerate";
    Err(refusal(PodFailureReason::TaintToleration, message.into()))
}

fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let covers = |own: Option<&str>, of_taint: &str| own.is_none_or(|own| own.is_empty() || own == of_taint);

    let is_equal =
        toleration.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default();

    covers(toleration.effect.as_deref(), &taint.effect)
        && covers(toleration.key.as_deref(), &taint.key)
        && (toleration.operator.as_deref() == Some("Exists") || is_equal)
}

/// Rejects a pod whose ephemeral storage or huge pages do not fit beside the others. A disk of unknown size rejects no pod.
pub fn admit_storage(pod: &Pod, others: &[Arc<Pod>], facts: &HostFacts) -> Result<(), PodFailure> {
    let requests = |pod: &Pod| resources::summary(pod).requests;
    let wanted = requests(pod);
    let disk = (facts.disk_bytes > 0).then(|| ("ephemeral-storage", facts.allocatable_disk()));
    let pages = HUGE_PAGES.map(|name| (name, facts.huge_pages.get(name).copied().unwrap_or(0)));

    for (name, capacity) in disk.into_iter().chain(pages) {
        let Some(wanted) = resources::whole(wanted.as_ref(), name).map(i128::from) else {
            continue;
        };

        let used = others
            .iter()
            .filter_map(|other| resources::whole(requests(other).as_ref(), name));

        let used: i128 = used.map(i128::from).sum();

        if used + wanted > i128::from(capacity) {
            return Err(out_of(name, wanted, used, capacity.into()));
        }
    }

    Ok(())
}

fn wrong_node() -> PodFailure {
    let message = "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector";
    refusal(PodFailureReason::NodeAffinity, message.into())
}

/// Rejects a pod whose node selector does not match the node, or that does not fit beside the accepted pods.
pub fn admit<'a>(
    pod: &Pod,
    others: impl IntoIterator<Item = &'a Pod>,
    capacity: NodeCapacity,
    labels: &std::collections::BTreeMap<String, String>,
) -> Result<(), PodFailure> {
    let selector = spec::spec(pod).node_selector.iter().flatten();

    if selector
        .into_iter()
        .any(|(key, value)| labels.get(key) != Some(value))
    {
        return Err(wrong_node());
    }

    let mut used = PodTotals::default();
    let mut count = 0;
    let mut has_free_ports = true;

    for other in others {
        let totals = resources::totals(other);
        used.cpu_request += totals.cpu_request;
        used.memory_request += totals.memory_request;
        count += 1;
        has_free_ports &= !host_ports(pod).any(|port| host_ports(other).any(|taken| collide(port, taken)));
    }

    let wanted = resources::totals(pod);

    if count + 1 > capacity.pods {
        return Err(out_of("pods", 1, count as i128, capacity.pods as i128));
    }

    if wanted.cpu_request > 0 && used.cpu_request + wanted.cpu_request > capacity.cpu {
        return Err(out_of("cpu", wanted.cpu_request, used.cpu_request, capacity.cpu));
    }

    if wanted.memory_request > 0 && used.memory_request + wanted.memory_request > capacity.memory {
        return Err(out_of(
            "memory",
            wanted.memory_request,
            used.memory_request,
            capacity.memory,
        ));
    }

    if !has_free_ports {
        let message =
            "Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports";

        return Err(refusal(PodFailureReason::NodePorts, message.into()));
    }

    Ok(())
}

/// Address, protocol and number of a port of the node.
type HostPort<'a> = (&'a str, &'a str, i32);

fn host_ports(pod: &Pod) -> impl Iterator<Item = HostPort<'_>> {
    let sidecars = spec::init_containers(pod)
        .iter()
        .filter(|container| spec::is_sidecar(container));

    let containers = spec::main_containers(pod).iter().chain(sidecars);
    let ports = containers.flat_map(|container| container.ports.iter().flatten());

    ports.filter_map(|port| {
        let address = port.host_ip.as_deref().unwrap_or_default();

        Some((
            address,
            port.protocol.as_deref().unwrap_or("TCP"),
            port.host_port.filter(|port| *port > 0)?,
        ))
    })
}

fn collide(one: HostPort<'_>, other: HostPort<'_>) -> bool {
    let is_any = |address: &str| matches!(address, "" | "0.0.0.0" | "::");
    (one.1, one.2) == (other.1, other.2) && (one.0 == other.0 || is_any(one.0) || is_any(other.0))
}

fn out_of(resource: &'static str, wanted: i128, used: i128, capacity: i128) -> PodFailure {
    let message = format!(
        "Node didn't have enough resource: {resource}, requested: {wanted}, used: {used}, capacity: {capacity}"
    );

    refusal(PodFailureReason::OutOf(resource), message)
}

fn refusal(reason: PodFailureReason, message: String) -> PodFailure {
    PodFailure { reason, message }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    fn pod(cpu: &str) -> Pod {
        json_tree::from_value(json!({"metadata": {"name": "p"}, "spec": {"containers": [
            {"name": "c", "resources": {"requests": {"cpu": cpu}}}]}}))
        .expect("a valid pod")
    }

    #[test]
    fn requests_are_added_up() {
        let capacity = NodeCapacity {
            cpu: 2000,
            memory: 1 << 30,
            pods: 3,
        };

        let none = std::collections::BTreeMap::new();
        let others = [pod("1"), pod("500m")];
        assert_eq!(admit(&pod("500m"), &others, capacity, &none), Ok(()));
        let refused = admit(&pod("501m"), &others, capacity, &none).expect_err("too much");
        assert_eq!(refused.reason.to_string(), "OutOfcpu");

        assert_eq!(
            refused.message,
            "Node didn't have enough resource: cpu, requested: 501, used: 1500, capacity: 2000"
        );

        let mut heavy = pod("500m");
        let overhead = json!({"cpu": "1m"});

        heavy.spec.as_mut().expect("a specification").overhead =
            json_tree::from_value(overhead).expect("a list");

        let refused = admit(&heavy, &others, capacity, &none).expect_err("too much with its overhead");
        assert_eq!(refused.reason.to_string(), "OutOfcpu");
        let three = [pod("0"), pod("0"), pod("0")];

        assert_eq!(
            admit(&pod("0"), &three, capacity, &none)
                .expect_err("too many")
                .reason
                .to_string(),
            "OutOfpods"
        );
    }

    #[test]
    fn a_port_of_the_node_is_used_once() {
        let pod = |address: &str, protocol: &str, port: u16| -> Pod {
            let port = json!({"containerPort": 1, "hostPort": port, "hostIP": address, "protocol": protocol});

            json_tree::from_value(json!({"metadata": {"name": "p"}, "spec": {"containers": [
                {"name": "c", "ports": [port]}]}}))
            .expect("a valid pod")
        };

        let none = std::collections::BTreeMap::new();

        let capacity = NodeCapacity {
            cpu: 2000,
            memory: 1 << 30,
            pods: 3,
        };

        let others = [pod("127.0.0.1", "TCP", 80), pod("", "UDP", 53)];

        for accepted in [
            pod("127.0.0.2", "TCP", 80),
            pod("127.0.0.1", "UDP", 80),
            pod("", "TCP", 53),
        ] {
            assert_eq!(admit(&accepted, &others, capacity, &none), Ok(()));
        }

        for rejected in [
            pod("", "TCP", 80),
            pod("127.0.0.1", "TCP", 80),
            pod("127.0.0.1", "UDP", 53),
        ] {
            let refused = admit(&rejected, &others, capacity, &none).expect_err("the port is used");
            assert_eq!(refused.reason.to_string(), "NodePorts");
        }
    }

    fn requesting(name: &str, amount: &str) -> Pod {
        let container = json!({"name": "c", "resources": {"requests": {name: amount}}});
        json_tree::from_value(json!({"spec": {"containers": [container]}})).expect("a valid pod")
    }

    #[test]
    fn memory_storage_and_huge_pages_have_to_fit() {
        let facts = HostFacts {
            disk_bytes: 10,
            huge_pages: [("hugepages-2Mi".into(), 10)].into(),
            ..HostFacts::default()
        };

        let capacity = NodeCapacity {
            cpu: 0,
            memory: 10,
            pods: 3,
        };

        for name in ["memory", "ephemeral-storage", "hugepages-2Mi"] {
            let other = Arc::new(requesting(name, "6"));

            let reason = |amount| {
                let pod = requesting(name, amount);
                let stored = admit_storage(&pod, std::slice::from_ref(&other), &facts);

                stored
                    .and(admit(&pod, [other.as_ref()], capacity, &Default::default()))
                    .err()
                    .map(|why| why.reason)
            };

            assert_eq!(
                (reason("4"), reason("5")),
                (None, Some(PodFailureReason::OutOf(name)))
            );
        }
    }

    #[test]
    fn no_execute_taints_need_a_toleration() {
        let taint = Taint {
            key: "k".into(),
            value: Some("v".into()),
            effect: "NoExecute".into(),
            time_added: None,
        };

        for (toleration, is_admitted) in [
            (json!({"operator": "Exists"}), true),
            (
                json!({"key": "k", "value": "v", "effect": "NoExecute", "tolerationSeconds": 1}),
                true,
            ),
            (json!({"key": "k", "value": "other"}), false),
            (json!({"operator": "Exists", "effect": "NoSchedule"}), false),
        ] {
            let pod = json_tree::from_value(json!({"spec": {"containers": [], "tolerations": [toleration]}}));
            let admitted = admit_taints(&pod.expect("a pod"), std::slice::from_ref(&taint));
            assert_eq!(admitted.is_ok(), is_admitted, "{toleration}");
        }
    }
}
