//! Decides who may ask a resolver. A resolver that answers everyone can be misused to send large replies to others.

use std::net::{IpAddr, UdpSocket};

use crate::foreign::ForeignPods;
use crate::model::IpRange;

/// The clients of a resolver.
#[derive(Debug, Clone)]
pub enum AllowedClients {
    /// Everyone who can reach its sockets.
    All,
    /// The processes of this host, and the addresses in these ranges.
    Local(Vec<IpRange>),
    /// These, and the pods of this node that a CNI plugin has given other addresses.
    Plugged(Vec<IpRange>, ForeignPods),
}

impl AllowedClients {
    /// Whether a client with this address gets answers.
    pub fn include(&self, address: IpAddr) -> bool {
        let (ranges, foreign) = match self {
            Self::All => return true,
            Self::Local(ranges) => (ranges, None),
            Self::Plugged(ranges, pods) => (ranges, Some(pods)),
        };

        let address = address.to_canonical();

        ranges.iter().any(|range| range.contains(address))
            || foreign.is_some_and(|pods| pods.contains(address))
            || is_own(address)
    }
}

/// Whether the address belongs to this host: only then a socket can be bound to it. The host's addresses are not cached,
/// because they change, and pods are recognized by their range before.
fn is_own(address: IpAddr) -> bool {
    address.is_loopback() || UdpSocket::bind((address, 0)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_and_the_host_are_local() {
        let ranges = vec![IpRange::parse("10.244.0.0/16").expect("a range")];
        let local = AllowedClients::Local(ranges);
        let includes = |address: &str| local.include(address.parse().expect("an address"));
        assert!(includes("10.244.3.4"));
        assert!(includes("::ffff:10.244.3.4"));
        assert!(includes("127.0.0.1"));

        // A range for documentation, which no host has.
        assert!(!includes("192.0.2.1"));
        assert!(!includes("2001:db8::1"));
        assert!(AllowedClients::All.include("192.0.2.1".parse().expect("an address")));
    }
}
