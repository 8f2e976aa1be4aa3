//! The addresses of the node as elements of sets. Before the kernel has routed a packet, a rule can ask for its route only with
//! an expression that the kernel of Docker Desktop lacks.

use std::net::IpAddr;

use super::base::{ClusterNetworks, DEVICE_IPS, NODE_PORT_IPS};
use super::element::{NftElement, NftField};
use super::transaction::TableObjects;
use crate::model::IpFamily;

/// An address of the node.
#[derive(Debug, Clone, Copy)]
pub struct NodeAddress {
    /// The address.
    pub address: IpAddr,
    /// The index of the device that has it.
    pub device: u32,
}

/// Compiles those addresses that belong to the family of `networks`.
pub fn node_objects(addresses: &[NodeAddress], networks: &ClusterNetworks) -> TableObjects {
    let mut objects = TableObjects::default();

    for &NodeAddress { address, device } in addresses {
        if IpFamily::of(address) != networks.family {
            continue;
        }

        let on_device = [NftField::Address(address), NftField::Device(device)];
        objects.elements.insert(NftElement::of(DEVICE_IPS, &on_device));

        if networks.node_ports.contains(address) {
            objects
                .elements
                .insert(NftElement::of(NODE_PORT_IPS, &[NftField::Address(address)]));
        }
    }

    objects
}
