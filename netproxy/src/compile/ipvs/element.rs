//! Elements of the nftables sets that the rules around IPVS look into.

use std::net::IpAddr;

use crate::compile::nftables::{Element, ElementChange, Field, LOOPS};
use crate::model::{Family, Protocol};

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
    KeepSource(Socket),
    /// Packets to this address and port are dropped.
    Silent(Socket),
    /// Packets from other hosts to this address and port are dropped.
    SilentOutside(Socket),
}

/// An address, a transport protocol and a port.
pub type Socket = (IpAddr, Protocol, u16);

impl SetElement {
    /// Returns the addition or removal of this element.
    pub fn change(self, is_added: bool) -> ElementChange {
        let of_socket = |set, (address, protocol, port): Socket| {
            (set, address, vec![Field::Protocol(protocol), Field::Port(port)])
        };
        let (set, address, mut key) = match self {
            Self::Cluster(address) => ("cluster-ips", address, Vec::new()),
            Self::Service(address) => ("own-ips", address, Vec::new()),
            Self::Loop(address) => (LOOPS, address, vec![Field::Address(address)]),
            Self::KeepSource(socket) => of_socket("keep-source", socket),
            Self::Silent(socket) => of_socket("silent", socket),
            Self::SilentOutside(socket) => of_socket("silent-outside", socket),
        };
        key.insert(0, Field::Address(address));
        ElementChange { family: Family::of(address), is_added, element: Element::of(set, &key) }
    }
}
