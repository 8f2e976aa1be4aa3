//! Finds the Services that have a port at an external address with the number of a node port.

use std::collections::{BTreeMap, BTreeSet};

use super::{Protocol, Service, ServiceId};

type PortKey = (Protocol, u16);

/// The Services by their ports.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PortIndex {
    /// A port has two Services for a moment if the creation of one is applied before the deletion of the other.
    node_ports: BTreeMap<PortKey, BTreeSet<ServiceId>>,
    external_ports: BTreeMap<PortKey, BTreeSet<ServiceId>>,
}

impl PortIndex {
    pub(super) fn add(&mut self, service: &Service) {
        for port in node_ports(service) {
            self.node_ports
                .entry(port)
                .or_default()
                .insert(service.id.clone());
        }

        for port in external_ports(service) {
            self.external_ports
                .entry(port)
                .or_default()
                .insert(service.id.clone());
        }
    }

    pub(super) fn remove(&mut self, service: &Service) {
        for port in node_ports(service) {
            remove_user(&mut self.node_ports, port, &service.id);
        }

        for port in external_ports(service) {
            remove_user(&mut self.external_ports, port, &service.id);
        }
    }

    pub(super) fn is_node_port(&self, protocol: Protocol, port: u16) -> bool {
        self.node_ports.contains_key(&(protocol, port))
    }

    /// The Services that may have to give way to the node ports of this one.
    pub(super) fn rivals(&self, service: &Service) -> impl Iterator<Item = ServiceId> {
        node_ports(service)
            .filter_map(|port| self.external_ports.get(&port))
            .flatten()
            .cloned()
    }
}

fn node_ports(service: &Service) -> impl Iterator<Item = PortKey> {
    let of_ports = service
        .ports
        .iter()
        .filter_map(|port| Some((port.protocol, port.node_port?)));

    of_ports.chain(service.health_port.map(|port| (Protocol::Tcp, port)))
}

fn external_ports(service: &Service) -> impl Iterator<Item = PortKey> {
    let ports = if service.external.is_empty() {
        &[]
    } else {
        service.ports.as_slice()
    };

    ports.iter().map(|port| (port.protocol, port.port))
}

fn remove_user(index: &mut BTreeMap<PortKey, BTreeSet<ServiceId>>, port: PortKey, service: &ServiceId) {
    let Some(users) = index.get_mut(&port) else { return };

    users.remove(service);

    if users.is_empty() {
        index.remove(&port);
    }
}
