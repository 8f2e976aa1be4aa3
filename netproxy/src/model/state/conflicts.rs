//! Keeps Services away from what belongs to the hosts, and finds the Services that a change of the hosts concerns.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::ServiceModel;
use crate::model::hosts::HostConflict;
use crate::model::{HostReservations, LocalHost, Protocol, Service, ServiceId, ServicePort};

impl ServiceModel {
    /// Sets what the configuration keeps from Services. It is called before the first Service is added.
    pub fn set_reservations(&mut self, reservations: HostReservations) {
        self.hosts.reservations = reservations;
    }

    /// Replaces the facts about this host. Returns the Services whose frontends may have changed.
    pub fn set_local_host(&mut self, local: LocalHost) -> BTreeSet<ServiceId> {
        let former = std::mem::replace(&mut self.hosts.local, local);
        let local = &self.hosts.local;

        if former.networks != local.networks || former.ssh_ports != local.ssh_ports {
            return self.services.keys().cloned().collect();
        }

        let own = former.addresses.symmetric_difference(&local.addresses);
        let floating = former.floating.symmetric_difference(&local.floating);
        self.services_at(own.chain(floating).copied())
    }

    /// Replaces the addresses of a node. Returns the Services whose frontends may have changed.
    pub fn set_node_addresses(&mut self, node: &str, addresses: BTreeSet<IpAddr>) -> BTreeSet<ServiceId> {
        let changed = self.hosts.set_node(node, addresses);
        self.services_at(changed)
    }

    pub(super) fn services_at(&self, addresses: impl IntoIterator<Item = IpAddr>) -> BTreeSet<ServiceId> {
        let mut services = BTreeSet::new();

        for address in addresses {
            let sockets = (address, Protocol::Tcp, 0)..=(address, Protocol::Sctp, u16::MAX);

            for (_, claims) in self.claims.range(sockets) {
                services.extend(claims.iter().map(|(_, service)| service.clone()));
            }
        }

        services
    }

    /// The addresses of a Service that are from the pool of the built-in load balancer.
    pub(super) fn announced(&self, service: &Service) -> Vec<IpAddr> {
        if !service.is_announced {
            return Vec::new();
        }

        let is_free = |address: &IpAddr| {
            !service.hosted.contains(address)
                && !self.hosts.is_in_use(*address)
                && self.hosts.address_conflict(*address).is_none()
        };

        service.balancer.iter().copied().filter(is_free).collect()
    }

    pub(super) fn external_conflict(&self, address: IpAddr, port: &ServicePort) -> Option<HostConflict> {
        let has_node_ports = self.hosts.has(address) && self.openings.ranges.contains(address);

        if has_node_ports && self.ports.is_node_port(port.protocol, port.port) {
            return Some(HostConflict::NodePort);
        }

        self.hosts
            .external_conflict(SocketAddr::new(address, port.port), port.protocol)
    }

    /// Describes the first address or port of a Service that is left to the hosts.
    pub(super) fn first_conflict(&self, service: &Service) -> Option<String> {
        for address in &service.cluster {
            if let Some(conflict) = self.hosts.cluster_ip_conflict(*address) {
                return Some(format!(
                    "the cluster IP {address} is not served, because {conflict}"
                ));
            }
        }

        for port in &service.ports {
            if let Some(number) = port
                .node_port
                .filter(|number| self.hosts.needs(port.protocol, *number))
            {
                return Some(format!(
                    "the node port {number} is not served, because {}",
                    HostConflict::HostPort
                ));
            }

            for address in &service.external {
                if let Some(conflict) = self.external_conflict(*address, port) {
                    return Some(format!(
                        "port {} of {address} is not served, because {conflict}",
                        port.port
                    ));
                }
            }
        }

        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{EndpointHints, Frontend, IpRange, PortEndpoint, SliceEndpoints};

    const THIS_HOST: &str = "192.0.2.1";
    const OTHER_NODE: &str = "198.51.100.2";
    const FLOATING: &str = "192.0.2.200";
    const NEIGHBOUR: &str = "192.0.2.77";

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn id(name: &str) -> ServiceId {
        ServiceId {
            namespace: "default".into(),
            name: name.into(),
        }
    }

    fn slice(service: &str, backend: &str) -> SliceEndpoints {
        let endpoint = PortEndpoint {
            port_name: String::new(),
            protocol: Protocol::Tcp,
            address: backend.parse().unwrap(),
            node: None,
            ready: true,
            serving_while_terminating: false,
            hints: EndpointHints::default(),
        };

        SliceEndpoints {
            service: id(service),
            name: service.into(),
            endpoints: vec![endpoint],
        }
    }

    /// Two nodes. The SSH server of this one has port 2222.
    fn cluster() -> ServiceModel {
        let mut state = ServiceModel::default();

        state.set_reservations(HostReservations {
            service_ranges: vec![IpRange::parse("10.96.0.0/16").unwrap()],
            pod_ranges: vec![IpRange::parse("10.244.0.0/16").unwrap()],
            ..HostReservations::default()
        });

        state.set_local_host(LocalHost {
            addresses: [ip(THIS_HOST)].into(),
            floating: [ip(FLOATING)].into(),
            networks: [IpRange::parse("192.0.2.0/24").unwrap()].into(),
            ssh_ports: [2222].into(),
        });

        state.set_node_addresses("other", [ip(OTHER_NODE)].into());
        state.set_slice(slice("web", "10.244.0.5:8080"));
        state
    }

    fn balancer(address: &str, port: u16) -> Service {
        Service {
            id: id("web"),
            cluster: vec![ip("10.96.0.7")],
            external: vec![ip(address)],
            balancer: vec![ip(address)],
            ports: vec![ServicePort {
                name: String::new(),
                protocol: Protocol::Tcp,
                port,
                node_port: None,
            }],
            ..Service::default()
        }
    }

    fn cluster_with(service: Service) -> ServiceModel {
        let mut state = cluster();
        state.set_service(id("web"), Some(service));
        state
    }

    fn frontend(state: &ServiceModel) -> Frontend {
        state.frontends(&id("web"), "this").remove(0)
    }

    #[test]
    fn an_external_address_leaves_the_hosts_their_ports() {
        for (address, port, is_served) in [
            (THIS_HOST, 80, true),
            (THIS_HOST, 6443, false),
            (THIS_HOST, 2222, false),
            (THIS_HOST, 22, true),
            (OTHER_NODE, 22, false),
            (OTHER_NODE, 6444, false),
            (FLOATING, 2222, true),
            (NEIGHBOUR, 22, true),
            ("127.0.0.1", 80, false),
            ("0.0.0.0", 80, false),
            ("10.244.1.7", 80, false),
        ] {
            let state = cluster_with(balancer(address, port));

            assert_eq!(
                frontend(&state).external == [ip(address)],
                is_served,
                "{address}:{port}"
            );

            assert_eq!(
                state.omissions(&id("web")).is_empty(),
                is_served,
                "{address}:{port}"
            );
        }
    }

    #[test]
    fn a_cluster_ip_takes_no_address_of_a_machine() {
        for (address, is_served) in [
            ("10.97.0.1", true),
            (THIS_HOST, false),
            (OTHER_NODE, false),
            (NEIGHBOUR, false),
            ("10.244.1.7", false),
        ] {
            let state = cluster_with(Service {
                cluster: vec![ip(address)],
                ..balancer(FLOATING, 80)
            });

            assert_eq!(frontend(&state).cluster == [ip(address)], is_served, "{address}");
            assert_eq!(state.omissions(&id("web")).is_empty(), is_served, "{address}");
        }
    }

    #[test]
    fn a_node_cannot_take_a_cluster_ip_by_reporting_it() {
        let mut state = cluster_with(balancer(FLOATING, 80));

        state.set_node_addresses("other", [ip("10.96.0.7")].into());

        assert_eq!(frontend(&state).cluster, [ip("10.96.0.7")]);
    }

    #[test]
    fn no_address_of_a_host_is_announced() {
        for address in [THIS_HOST, OTHER_NODE, FLOATING, "127.0.0.1"] {
            let state = cluster_with(Service {
                is_announced: true,
                ..balancer(address, 80)
            });

            assert!(frontend(&state).announced.is_empty(), "{address}");
            assert!(state.exposure(&id("web")).announced.is_empty(), "{address}");
        }
    }

    #[test]
    fn a_host_that_joins_later_gets_its_ports() {
        let mut state = cluster_with(balancer(NEIGHBOUR, 6444));

        assert_eq!(
            state.set_node_addresses("new", [ip(NEIGHBOUR)].into()),
            [id("web")].into()
        );

        assert!(frontend(&state).external.is_empty());

        assert_eq!(
            state.set_node_addresses("new", BTreeSet::new()),
            [id("web")].into()
        );

        assert_eq!(frontend(&state).external, [ip(NEIGHBOUR)]);

        assert!(
            state
                .set_slice(slice("kubernetes", "192.0.2.77:6443"))
                .contains(&id("web"))
        );

        assert!(frontend(&state).external.is_empty());
    }

    #[test]
    fn a_node_port_precedes_an_external_address_and_follows_ssh() {
        let mut state = cluster_with(balancer(OTHER_NODE, 30_080));

        let mut owner = Service {
            id: id("owner"),
            ..balancer(FLOATING, 80)
        };

        owner.ports[0].node_port = Some(30_080);

        assert!(
            state
                .set_service(id("owner"), Some(owner.clone()))
                .contains(&id("web"))
        );

        assert!(frontend(&state).external.is_empty());

        owner.ports[0].node_port = Some(2222);
        assert!(state.set_service(id("owner"), Some(owner)).contains(&id("web")));
        assert_eq!(frontend(&state).external, [ip(OTHER_NODE)]);
        assert_eq!(state.frontends(&id("owner"), "this")[0].port.node_port, None);
    }

    #[test]
    fn a_service_without_backends_leaves_its_port_to_the_host() {
        let mut state = cluster_with(balancer(THIS_HOST, 80));

        state.remove_slice(&id("web"), "web");

        assert!(frontend(&state).external.is_empty());
    }
}
