//! The network through which a host has joined its cluster, if its default route leads into another one.
//!
//! The virtual machines of Vagrant all have the same address on the interface with the default route, and reach each other on a
//! second one. A new host therefore takes the address that it sends from to its server, and records it. A host without the
//! record uses the address of its default route, so the hosts of an existing cluster keep theirs.

use std::net::{IpAddr, ToSocketAddrs as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use command::failure::{Failure, FailureCode, FailureContext};
use command::private_file::write_private;
use serde::{Deserialize, Serialize};

use super::address::{HostAddresses, source_towards};
use crate::server_url::server_of;

const FILE: &str = "network.json";

/// The address and the interface from which a host has joined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinedNetwork {
    pub(crate) address: IpAddr,
    pub(crate) interface: String,
}

impl JoinedNetwork {
    /// Reads the record in a data directory. With `joins`, the URL of the server that a new host is about to join, the route to
    /// that server replaces the record first. This function blocks.
    ///
    /// # Errors
    /// The URL is invalid, or the record cannot be read or written.
    pub fn establish(dir: &Path, joins: Option<&str>, host: &HostAddresses) -> Result<Option<Self>, Failure> {
        let path = dir.join(FILE);

        let Some(url) = joins else {
            return read(&path);
        };

        // The join reports a name that does not resolve.
        let servers = server_of(url)?.to_socket_addrs().unwrap_or_default();
        let routes = servers.filter_map(|server| Some((server.ip(), source_towards(server.ip())?)));

        let Some(network) = Self::choose(routes, host) else {
            // An earlier attempt may have had another server.
            if path.exists() {
                std::fs::remove_file(&path).step(&format!("cannot remove {}", path.display()))?;
            }

            return Ok(None);
        };

        let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
        created.step(&format!("cannot create {}", dir.display()))?;
        write_private(
            &path,
            &(serde_json::to_string(&network).expect("plain data") + "\n"),
        )?;

        tracing::info!(
            address = %network.address,
            interface = network.interface,
            "this host takes its address from the route to the server"
        );

        Ok(Some(network))
    }

    /// `routes` has the addresses of the server, each with the address that this host sends from to it.
    fn choose(mut routes: impl Iterator<Item = (IpAddr, IpAddr)>, host: &HostAddresses) -> Option<Self> {
        let usual = host.reachable(|_| true)?;

        // The route to a load balancer on this host says nothing about the way to the servers.
        let (_, source) = routes.find(|(server, source)| {
            source.is_ipv4() == usual.is_ipv4() && !server.is_loopback() && !host.has(*server)
        })?;

        let address = host.reachable(|address| address == source && address != usual)?;

        Some(Self {
            address,
            interface: host.find(address)?.interface.clone(),
        })
    }

    /// Makes the host prefer the recorded address, or else another one of the interface. While that has none, the host uses
    /// its default route.
    pub fn apply(&self, host: &mut HostAddresses) {
        let is_successor = |address: IpAddr| {
            let own = host.find(address);

            address.is_ipv4() == self.address.is_ipv4()
                && own.is_some_and(|own| own.interface == self.interface && !own.is_single)
        };

        let recorded = host.reachable(|address| address == self.address);

        if let Some(address) = recorded.or_else(|| host.reachable(is_successor)) {
            host.prefer(address);
        }
    }
}

fn read(path: &Path) -> Result<Option<JoinedNetwork>, Failure> {
    let content = match std::fs::read(path) {
        Ok(content) => content,
        // The check of the data directory explains a directory that cannot be used.
        Err(_) if path.symlink_metadata().is_err() => return Ok(None),
        Err(error) => return Err(unusable(path).why(error)),
    };

    serde_json::from_slice(&content).map_err(|error| unusable(path).why(error))
}

fn unusable(path: &Path) -> Failure {
    Failure::new(FailureCode::Other, format!("cannot use {}", path.display()))
        .fix("remove the file, and name the address of this host with --node-ip or --advertise-address")
}

#[cfg(test)]
mod tests {
    use super::*;

    const VAGRANT: &str =
        "lo 127.0.0.1/8, eth0 10.0.2.15/24 default, eth1 192.168.56.21/24, eth1 fd00::21/64";

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn a_new_host_takes_the_address_of_the_route_to_its_server() {
        let host = HostAddresses::described(VAGRANT);

        for (server, source, expected) in [
            ("192.168.56.11", "192.168.56.21", Some("eth1")),
            // Behind NAT, the default route leads to the server.
            ("203.0.113.1", "10.0.2.15", None),
            // Load balancers on this host.
            ("127.0.0.1", "127.0.0.1", None),
            ("192.168.56.21", "192.168.56.21", None),
            // The URL does not choose the address family.
            ("fd00::11", "fd00::21", None),
        ] {
            let network = JoinedNetwork::choose([(ip(server), ip(source))].into_iter(), &host);
            let interface = network.map(|network| network.interface);

            assert_eq!(interface.as_deref(), expected, "{server}");
        }
    }

    #[test]
    fn later_starts_stay_in_the_network() {
        let network = JoinedNetwork {
            address: ip("192.168.56.21"),
            interface: "eth1".to_owned(),
        };

        for (others, expected) in [
            ("eth1 192.168.56.9/24, eth1 192.168.56.21/24", "192.168.56.21"),
            ("renamed 192.168.56.21/24", "192.168.56.21"),
            ("eth1 192.168.56.200/32, eth1 192.168.56.22/24", "192.168.56.22"),
            ("eth1 169.254.0.1/16", "10.0.2.15"),
        ] {
            let mut host = HostAddresses::described(&format!("eth0 10.0.2.15/24 default, {others}"));
            network.apply(&mut host);

            assert_eq!(host.node_address(None).ok(), Some(ip(expected)), "{others}");
        }
    }

    #[test]
    fn a_damaged_record_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let establish = || JoinedNetwork::establish(dir.path(), None, &HostAddresses::default());
        assert_eq!(establish().unwrap(), None);

        std::fs::write(dir.path().join(FILE), "{").unwrap();
        assert!(establish().unwrap_err().to_string().contains("--node-ip"));
    }
}
