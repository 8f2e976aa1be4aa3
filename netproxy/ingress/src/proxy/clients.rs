//! Decides which clients a listener serves.
//!
//! The cluster IP of an entrance leads to a node port of the client's own node, and other machines can reach that port too. So
//! the proxy itself keeps them from a Gateway that is only for the cluster.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use netproxy::model::IpRange;
use netproxy::views::UntypedObject;

use crate::config::is_internal;

/// The clients of one listener.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum AdmittedClients {
    All,
    /// The pods, which have these ranges, and the programs of this host.
    Cluster(Arc<[IpRange]>),
}

impl AdmittedClients {
    pub fn of(entrance: &UntypedObject, pod_ranges: &Arc<[IpRange]>) -> Self {
        if is_internal(entrance) {
            Self::Cluster(pod_ranges.clone())
        } else {
            Self::All
        }
    }

    pub fn include(&self, client: SocketAddr) -> bool {
        let Self::Cluster(pod_ranges) = self else {
            return true;
        };

        let address = client.ip().to_canonical();
        pod_ranges.iter().any(|range| range.contains(address)) || is_of_this_host(address, client.port())
    }
}

/// The kernel sends to an address of the host from that same address. Connecting a UDP socket asks it, and sends nothing.
/// Binding to the address would not tell, because that succeeds for any address with `ip_nonlocal_bind`.
fn is_of_this_host(address: IpAddr, port: u16) -> bool {
    let unspecified: IpAddr = match address {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };

    let source = UdpSocket::bind((unspecified, 0)).and_then(|socket| {
        socket.connect((address, port))?;
        socket.local_addr()
    });

    source.is_ok_and(|source| source.ip() == address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_internal_listener_serves_only_pods_and_its_host() {
        let cluster = AdmittedClients::Cluster([IpRange::parse("10.244.0.0/16").unwrap()].into());

        for (client, is_included) in [
            ("10.244.1.2:1024", true),
            ("[::ffff:10.244.1.2]:1024", true),
            ("127.0.0.1:1024", true),
            ("192.0.2.77:1024", false),
            ("[2001:db8::77]:1024", false),
        ] {
            let client = client.parse().unwrap();

            assert_eq!(cluster.include(client), is_included, "{client}");
            assert!(AdmittedClients::All.include(client));
        }
    }
}
