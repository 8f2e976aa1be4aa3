//! Flags for the addresses at which a node is reached from outside the cluster.

use std::net::IpAddr;

use clap::Args;
use netproxy::model::IpRange;

use crate::compose::{NodeAddressing, NodePortAddresses};

#[derive(Debug, Args)]
pub(in crate::cli) struct AddressFlags {
    /// Address at which clients outside the cluster reach this host, such as the public address in a cloud. The host need
    /// not have it. May be given more than once.
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', value_parser = external)]
    node_external_ip: Vec<IpAddr>,
    #[command(flatten)]
    ports: PortFlags,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct PortFlags {
    /// Open node ports and the ports of load balancers only at the addresses in this range, or with primary at those of the
    /// node. May be given more than once.
    #[arg(long, value_name = "RANGE", value_delimiter = ',', value_parser = node_ports)]
    nodeport_addresses: Vec<NodePortAddresses>,
}

impl AddressFlags {
    pub(in crate::cli) fn addressing(&self) -> NodeAddressing {
        let mut external = self.node_external_ip.clone();
        let mut seen = std::collections::BTreeSet::new();
        external.retain(|address| seen.insert(*address));

        NodeAddressing {
            external,
            ..self.ports.addressing()
        }
    }
}

impl PortFlags {
    pub(in crate::cli) fn addressing(&self) -> NodeAddressing {
        NodeAddressing {
            node_ports: self.nodeport_addresses.clone(),
            ..NodeAddressing::default()
        }
    }
}

fn external(text: &str) -> Result<IpAddr, String> {
    let address = text
        .trim()
        .parse::<IpAddr>()
        .map_err(|_| "it is not an IP address; give names to --tls-san")?;

    let address = address.to_canonical();

    if address.is_unspecified() || address.is_loopback() || address.is_multicast() {
        return Err("other hosts cannot reach this one at such an address".to_owned());
    }

    Ok(address)
}

fn node_ports(text: &str) -> Result<NodePortAddresses, String> {
    match (text.trim(), IpRange::parse(text)) {
        ("primary", _) => Ok(NodePortAddresses::Primary),
        (_, Some(range)) => Ok(NodePortAddresses::Within(range)),
        (_, None) => Err("write a range such as 10.0.0.0/8 or 10.0.0.5/32, or primary".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_hosts_and_ranges_are_accepted() {
        assert_eq!(external("::ffff:203.0.113.9"), Ok([203, 0, 113, 9].into()));

        for wrong in [
            "",
            "api.example",
            "0.0.0.0",
            "::",
            "127.0.0.1",
            "224.0.0.1",
            "203.0.113.9/32",
        ] {
            assert!(external(wrong).is_err(), "{wrong}");
        }

        assert_eq!(node_ports("primary"), Ok(NodePortAddresses::Primary));

        assert!(matches!(
            node_ports("fd00::/64"),
            Ok(NodePortAddresses::Within(_))
        ));

        for wrong in ["", "10.0.0.5", "10.0.0.0/33", "all"] {
            assert!(node_ports(wrong).is_err(), "{wrong}");
        }
    }
}
