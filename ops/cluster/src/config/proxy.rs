//! The variables of the environment that name an HTTP proxy.

use std::net::IpAddr;

use dialer::proxy::{HTTP_PROXY, HTTPS_PROXY, LOCAL, NO_PROXY};
use nix::sys::socket::SockaddrStorage;

use super::cluster::ClusterSettings;

pub use dialer::proxy::variable;

/// The variables that name a proxy.
pub const PROXIES: [&str; 2] = [HTTPS_PROXY, HTTP_PROXY];

/// `NO_PROXY`, with the names and ranges of the cluster.
pub fn exceptions(cluster: &ClusterSettings) -> String {
    let names = [
        LOCAL.to_owned(),
        ".svc".to_owned(),
        format!(".{}", cluster.cluster_domain),
    ];

    let ranges = cluster
        .cluster_cidr
        .texts()
        .into_iter()
        .chain(cluster.service_cidr.texts());

    variable(NO_PROXY)
        .into_iter()
        .chain(names)
        .chain(ranges)
        .collect::<Vec<_>>()
        .join(",")
}

/// The same for a container runtime, which does not know the nodes: with the name of its own, and the network of its address.
pub fn exceptions_of_runtime(cluster: &ClusterSettings, name: &str, address: IpAddr) -> String {
    let ip = |found: &SockaddrStorage| {
        let v4 = found.as_sockaddr_in().map(|found| IpAddr::from(found.ip()));
        v4.or_else(|| found.as_sockaddr_in6().map(|found| found.ip().into()))
    };

    let mut interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let own = interfaces.find(|interface| interface.address.as_ref().and_then(ip) == Some(address));

    let network = match own.and_then(|interface| ip(&interface.netmask?)) {
        Some(IpAddr::V4(mask)) => format!("{address}/{}", mask.to_bits().count_ones()),
        Some(IpAddr::V6(mask)) => format!("{address}/{}", mask.to_bits().count_ones()),
        None => address.to_string(),
    };

    format!("{},{name},{network}", exceptions(cluster))
}

/// Whether the environment names a proxy.
pub fn is_set() -> bool {
    PROXIES.iter().any(|name| variable(name).is_some())
}
