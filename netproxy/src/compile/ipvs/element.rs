//! Elements of the nftables sets that the rules around IPVS look into.

use std::net::IpAddr;

use crate::compile::nftables::{ElementChange, LOOPS, NftElement, NftField};
use crate::model::{IpFamily, Protocol};

/// A fact about a Service that the nftables rules need.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SetElement {
    /// A cluster IP. Pods keep their source address when they send to it.
    Cluster(IpAddr),
    /// An address of the dummy device. Packets to it that no virtual server handles are rejected.
    Service(IpAddr),
    /// A backend's address. A packet from the backend to itself needs another source address, because otherwise the
    /// backend would respond to itself directly.
    Loop(IpAddr),
    /// Packets to this address and port keep their source address.
    KeepSource(ServiceSocket),
    /// Packets to this address and port are dropped.
    Silent(ServiceSocket),
    /// Packets from other hosts to this address and port are dropped.
    SilentOutside(ServiceSocket),
}

/// An address, a transport protocol and a port.
pub type ServiceSocket = (IpAddr, Protocol, u16);

impl SetElement {
    /// Returns the addition or removal of this element.
    pub fn change(self, is_added: bool) -> ElementChange {
        let of_socket = |set, (address, protocol, port): ServiceSocket| {
            (
                set,
                address,
                vec![NftField::Protocol(protocol), NftField::Port(port)],
            )
        };

        let (set, address, mut key) = match self {
            Self::Cluster(address) => ("cluster-ips", address, Vec::new()),
            Self::Service(address) => ("own-ips", address, Vec::new()),
            Self::Loop(address) => (LOOPS, address, vec![NftField::Address(address)]),
            Self::KeepSource(socket) => of_socket("keep-source", socket),
            Self::Silent(socket) => of_socket("silent", socket),
            Self::SilentOutside(socket) => of_socket("silent-outside", socket),
        };

        key.insert(0, NftField::Address(address));

        ElementChange {
            family: IpFamily::of(address),
            is_added,
            element: NftElement::of(set, &key),
        }
    }
}
