//! Decides whether the node accepts a pod that was bound to it.
//!
//! Upstream: `pkg/kubelet/lifecycle`.

use api_objects::node_affinity::{NodeAffinity, NodeIdentity};
use k8s_openapi::api::core::v1::Pod;

use super::failure::{PodFailure, Reason};
use super::resources::{self, Totals};
use super::{spec, sysctls};

/// The capacity of the node.
#[derive(Debug, Clone, Copy)]
pub struct Capacity {
    /// Thousandths of a core.
    pub cpu: i128,
    pub memory: i128,
    /// Number of pods.
    pub pods: usize,
}

/// Rejects a pod that sets kernel parameters which are neither safe nor `allowed`.
pub fn admit_sysctls(pod: &Pod, allowed: &[String]) -> Result<(), PodFailure> {
    sysctls::forbidden(pod, allowed).map_or(Ok(()), |message| Err(refusal(Reason::SysctlForbidden, message)))
}

/// Rejects a pod whose node selector or required node affinity does not match the node.
pub fn admit_affinity(pod: &Pod, node: NodeIdentity<'_>) -> Result<(), PodFailure> {
    let spec = spec::spec(pod);
    let declared = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let affinity: NodeAffinity =
        serde_json::to_value(declared).and_then(serde_json::from_value).unwrap_or_default();
    let allows = affinity.allows(&spec.node_selector.clone().unwrap_or_default(), node);
    if allows { Ok(()) } else { Err(wrong_node()) }
}

fn wrong_node() -> PodFailure {
    let message = "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector";
    refusal(Reason::NodeAffinity, message.into())
}

/// Rejects a pod whose node selector does not match the node, or that does not fit beside the accepted pods.
pub fn admit<'a>(
    pod: &Pod,
    others: impl IntoIterator<Item = &'a Pod>,
    capacity: Capacity,
    labels: &std::collections::BTreeMap<String, String>,
) -> Result<(), PodFailure> {
    let selector = spec::spec(pod).node_selector.iter().flatten();
    if selector.into_iter().any(|(key, value)| labels.get(key) != Some(value)) {
        return Err(wrong_node());
    }
    let mut used = Totals::default();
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
        return Err(out_of("memory", wanted.memory_request, used.memory_request, capacity.memory));
    }
    if !has_free_ports {
        let message =
            "Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports";
        return Err(refusal(Reason::NodePorts, message.into()));
    }
    Ok(())
}

/// Address, protocol and number of a port of the node.
type HostPort<'a> = (&'a str, &'a str, i32);

fn host_ports(pod: &Pod) -> impl Iterator<Item = HostPort<'_>> {
    let sidecars = spec::init_containers(pod).iter().filter(|container| spec::is_sidecar(container));
    let containers = spec::main_containers(pod).iter().chain(sidecars);
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    ports.filter_map(|port| {
        let address = port.host_ip.as_deref().unwrap_or_default();
        Some((address, port.protocol.as_deref().unwrap_or("TCP"), port.host_port.filter(|port| *port > 0)?))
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
    refusal(Reason::OutOf(resource), message)
}

fn refusal(reason: Reason, message: String) -> PodFailure {
    PodFailure { reason, message }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(cpu: &str) -> Pod {
        serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": {"containers": [
            {"name": "c", "resources": {"requests": {"cpu": cpu}}}]}}))
        .expect("a valid pod")
    }

    #[test]
    fn requests_are_added_up() {
        let capacity = Capacity { cpu: 2000, memory: 1 << 30, pods: 3 };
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
            serde_json::from_value(overhead).expect("a list");
        let refused = admit(&heavy, &others, capacity, &none).expect_err("too much with its overhead");
        assert_eq!(refused.reason.to_string(), "OutOfcpu");
        let three = [pod("0"), pod("0"), pod("0")];
        assert_eq!(
            admit(&pod("0"), &three, capacity, &none).expect_err("too many").reason.to_string(),
            "OutOfpods"
        );
    }

    #[test]
    fn a_port_of_the_node_is_used_once() {
        let pod = |address: &str, protocol: &str, port: u16| -> Pod {
            let port = json!({"containerPort": 1, "hostPort": port, "hostIP": address, "protocol": protocol});
            serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": {"containers": [
                {"name": "c", "ports": [port]}]}}))
            .expect("a valid pod")
        };
        let none = std::collections::BTreeMap::new();
        let capacity = Capacity { cpu: 2000, memory: 1 << 30, pods: 3 };
        let others = [pod("127.0.0.1", "TCP", 80), pod("", "UDP", 53)];
        for accepted in [pod("127.0.0.2", "TCP", 80), pod("127.0.0.1", "UDP", 80), pod("", "TCP", 53)] {
            assert_eq!(admit(&accepted, &others, capacity, &none), Ok(()));
        }
        for rejected in [pod("", "TCP", 80), pod("127.0.0.1", "TCP", 80), pod("127.0.0.1", "UDP", 53)] {
            let refused = admit(&rejected, &others, capacity, &none).expect_err("the port is used");
            assert_eq!(refused.reason.to_string(), "NodePorts");
        }
    }
}
