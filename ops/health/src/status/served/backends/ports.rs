//! Finds out whether a pod serves the target port of a Service.
//!
//! A pod need not declare the ports on which it listens. So a port that it does not declare is tried with a connection, which sends
//! nothing. A node reports the address, so it is used only if it is in the range that the cluster has given to that node.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use json_tree::Value;
use netproxy::views::{UntypedObject, items, text};
use values::cidr::IpNet;

use super::super::sources::{condition, is_simulated};

/// A pod in the same network answers much sooner. A server without a route to the pods gets no answer at all.
const ANSWER_MAX: Duration = Duration::from_millis(300);
/// The connections to one pod in one status.
const ATTEMPTS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PortState {
    /// The pod declares it, or accepts a connection.
    Served,
    /// The pod has no port of this name, or refuses a connection.
    Closed,
    Unknown,
}

pub(super) struct PodPorts<'a> {
    pod: &'a Value,
    /// `None` if the pod is not ready, or has failed to answer.
    address: Option<IpAddr>,
    /// No connection is begun later.
    deadline: Instant,
    tried: BTreeMap<u16, PortState>,
}

/// The target ports of a Service for TCP.
pub(super) fn targets(spec: &Value) -> impl Iterator<Item = &Value> {
    let ports = items(&spec["ports"]).iter();
    ports
        .filter(|port| port["protocol"] == "TCP")
        .map(|port| &port["targetPort"])
}

/// The ports in the spec of a pod.
pub(super) fn declared(spec: &Value) -> impl Iterator<Item = &Value> {
    let containers = items(&spec["containers"])
        .iter()
        .chain(items(&spec["initContainers"]));
    containers.flat_map(|container| items(&container["ports"]))
}

/// Whether the spec of a pod names a port, also in a readiness probe.
pub(super) fn declares(spec: &Value, target: &Value) -> bool {
    let is_probed = |container: &Value| {
        let probe = &container["readinessProbe"];
        target.is_number()
            && ["httpGet", "tcpSocket", "grpc"]
                .iter()
                .any(|kind| probe[*kind]["port"] == *target)
    };

    declared(spec).any(|port| port["containerPort"] == *target || port["name"] == *target)
        || items(&spec["containers"]).iter().any(is_probed)
}

pub(super) fn pod_ranges(node: &UntypedObject) -> Vec<IpNet> {
    if is_simulated(node) {
        return Vec::new();
    }

    let ranges = items(&node.spec["podCIDRs"]).iter();
    ranges.filter_map(|range| text(range).parse().ok()).collect()
}

impl<'a> PodPorts<'a> {
    /// `ranges` are the [`pod_ranges`] of its node.
    pub(super) fn new(pod: &'a Value, ranges: &[IpNet], deadline: Instant) -> Self {
        let is_ready = condition(&pod["status"], "Ready")["status"] == "True";
        let reported = text(&pod["status"]["podIP"]).parse::<IpAddr>().ok();
        let address =
            reported.filter(|address| is_ready && ranges.iter().any(|range| range.contains(address)));

        Self {
            pod,
            address,
            deadline,
            tried: BTreeMap::new(),
        }
    }

    /// This blocks the thread.
    pub(super) fn state(&mut self, target: &Value) -> PortState {
        if declares(&self.pod["spec"], target) {
            return PortState::Served;
        }

        number(target).map_or(PortState::Closed, |port| self.connect(port))
    }

    /// Whether a declared port accepts a connection. Otherwise a firewall may have refused the others.
    pub(super) fn is_reachable(&mut self) -> bool {
        let pod = self.pod;
        let mut ports = declared(&pod["spec"]).filter_map(|port| number(&port["containerPort"]));
        ports.any(|port| self.connect(port) == PortState::Served)
    }

    fn connect(&mut self, port: u16) -> PortState {
        if let Some(known) = self.tried.get(&port) {
            return *known;
        }

        let Some(address) = self.address else {
            return PortState::Unknown;
        };

        if self.tried.len() == ATTEMPTS_MAX || Instant::now() > self.deadline {
            return PortState::Unknown;
        }

        let state = match TcpStream::connect_timeout(&SocketAddr::new(address, port), ANSWER_MAX) {
            Ok(_) => PortState::Served,
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => PortState::Closed,
            Err(_) => {
                self.address = None;
                PortState::Unknown
            }
        };

        self.tried.insert(port, state);
        state
    }
}

fn number(port: &Value) -> Option<u16> {
    port.as_u64()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use json_tree::json;

    use super::*;

    #[test]
    fn a_port_is_served_if_it_is_declared_or_accepts_a_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap().port();

        let own = "127.0.0.0/24";

        for (ready, range, target, expected) in [
            ("True", own, json!(80), PortState::Served),
            ("True", own, json!("http"), PortState::Served),
            ("True", own, json!("web"), PortState::Closed),
            ("True", own, json!(open), PortState::Served),
            ("False", own, json!(open), PortState::Unknown),
            ("True", "127.0.1.0/24", json!(open), PortState::Unknown),
        ] {
            let pod = json!({
                "spec": {"containers": [{"ports": [{"name": "http", "containerPort": 80}]}]},
                "status": {"podIP": "127.0.0.1", "conditions": [{"type": "Ready", "status": ready}]},
            });

            let mut ports = PodPorts::new(
                &pod,
                &[range.parse().unwrap()],
                Instant::now() + Duration::from_hours(1),
            );
            assert_eq!(ports.state(&target), expected, "{target}");
        }
    }
}
