//! The addresses and ports of a Service's pods.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::views::service::ServicePort;
use crate::views::{Pod, Service};

/// Number of ports in the Endpoints object of a Service, or in one slice of each set of ports. Pods that give named ports
/// different numbers multiply them. An Endpoints object with as many would be too large to store.
pub(super) const PORTS_MAX: usize = 100_000;

/// The number of each port of a Service on a pod. `None` if the port has a name that the pod does not define.
pub(super) fn numbers(service: &Service, pod: &Pod) -> Vec<Option<i32>> {
    let named = LazyCell::new(|| {
        let sidecars = pod
            .spec
            .init_containers
            .iter()
            .filter(|container| container.restart_policy == "Always");

        let mut named = BTreeMap::new();

        for port in pod
            .spec
            .containers
            .iter()
            .chain(sidecars)
            .flat_map(|container| &container.ports)
        {
            named
                .entry((port.name.as_str(), port.protocol.as_str()))
                .or_insert(port.container_port);
        }

        named
    });

    let number = |port: &ServicePort| match (port.target_port.as_str(), port.target_port.as_i64()) {
        (Some(name), _) => named.get(&(name, port.protocol.as_str())).copied(),
        (None, None | Some(0)) => Some(port.port),
        (None, Some(number)) => i32::try_from(number).ok(),
    };

    service.spec.ports.iter().map(number).collect()
}

/// Logs that pods are left out because of [`PORTS_MAX`].
pub(super) fn report_excess(service: &Service) {
    let service = service.metadata.key();
    tracing::warn!(%service, limit = PORTS_MAX, "the pods of a Service have too many different ports, leaving some out");
}

/// Whether a pod is an endpoint, ready or not.
pub(super) fn is_endpoint(pod: &Pod, with_terminating: bool) -> bool {
    !pod.terminal() && !pod.addresses().is_empty() && (with_terminating || !pod.metadata.deleting())
}

/// The pod's first address of an IP family.
pub(super) fn address_of(pod: &Pod, ipv6: bool) -> Option<String> {
    let parsed = pod
        .addresses()
        .into_iter()
        .filter_map(|text| text.parse::<IpAddr>().ok());

    parsed
        .filter(|address| address.is_ipv6() == ipv6)
        .map(|address| address.to_string())
        .next()
}

/// Whether the endpoints of a Service contain the pod's host name.
pub(super) fn has_hostname(pod: &Pod, service: &Service) -> bool {
    !pod.spec.hostname.is_empty() && *pod.spec.subdomain == service.metadata.name
}
