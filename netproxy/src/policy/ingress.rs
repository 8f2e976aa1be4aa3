//! Lets policies select the ingress proxy as if it were a pod in its namespace.
//!
//! The address of a node does not identify its proxy: connections through a node port have that address too. The proxy therefore
//! sends with the highest hop limit, which a packet that the node has forwarded cannot have (RFC 5082). Nodes are one hop apart,
//! directly or through a tunnel. The address stays as it is, because an `ipBlock` or a backend may rely on it.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;

use controller_runtime::Labels;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};

use super::input::NetworkPolicyPeer;
use crate::model::{INGRESS_NAMESPACE, IpFamily};

const HOP_LIMIT: i32 = 255;

/// Opens a connection that the policies of other nodes recognize as one of the ingress proxy.
///
/// # Errors
/// The connection failed.
pub async fn connect_as_ingress(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;

    raise_hop_limit(&socket, address)?;
    socket.connect(address).await
}

/// Like [`connect_as_ingress`], for datagrams.
///
/// # Errors
/// The process has too many sockets, or the host has no route to the address.
pub async fn udp_socket_of_ingress(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?,
    };

    raise_hop_limit(&socket, address)?;
    socket.connect(address).await?;
    Ok(socket)
}

fn raise_hop_limit(socket: &impl AsFd, peer: SocketAddr) -> nix::Result<()> {
    match peer {
        SocketAddr::V4(_) => setsockopt(socket, sockopt::Ipv4Ttl, &HOP_LIMIT),
        SocketAddr::V6(_) => setsockopt(socket, sockopt::Ipv6Ttl, &HOP_LIMIT),
    }
}

/// Whether a peer selects the proxy, whose namespace has these labels.
pub(super) fn is_selected(peer: &NetworkPolicyPeer, namespace: &Labels) -> bool {
    let labels = Labels::from([("app.kubernetes.io/name".to_owned(), INGRESS_NAMESPACE.to_owned())]);

    peer.namespace_selector
        .as_ref()
        .is_some_and(|selector| selector.matches(namespace))
        && peer
            .pod_selector
            .as_ref()
            .is_none_or(|selector| selector.matches(&labels))
}

/// Matches the proxy's packets among those from other nodes, after this node has forwarded them.
pub(super) fn packets(family: IpFamily) -> String {
    format!("{} {}", hop_limit_field(family), HOP_LIMIT - 1)
}

/// Matches the packets of this node's own proxy.
pub(crate) fn local_ingress_packets(family: IpFamily) -> String {
    format!("meta iif 0 {} {HOP_LIMIT}", hop_limit_field(family))
}

fn hop_limit_field(family: IpFamily) -> &'static str {
    match family {
        IpFamily::V4 => "ip ttl",
        IpFamily::V6 => "ip6 hoplimit",
    }
}
