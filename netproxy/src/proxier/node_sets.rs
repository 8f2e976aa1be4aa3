//! Keeps the sets of the node's addresses in the table of either proxier.

use std::io;

use nix::libc::NETLINK_ROUTE;

use crate::compile::nftables::{ClusterNetworks, NftTransaction, NodeAddress, node_objects};
use crate::kernel::DeviceIndex;
use crate::kernel::addresses::{is_link_local, list};
use crate::kernel::netlink::Netlink;

pub(super) struct NodeSets {
    route: Netlink,
    /// What the last transaction has put into the sets.
    addresses: Vec<NodeAddress>,
}

impl NodeSets {
    /// Uses the network namespace of the calling thread.
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self {
            route: Netlink::open(NETLINK_ROUTE)?,
            addresses: Vec::new(),
        })
    }

    /// Notes that the next transaction replaces the table.
    pub(super) fn forget(&mut self) {
        self.addresses.clear();
    }

    /// Adds the changes of the addresses to a transaction. The device `ignored` has the addresses of Services.
    pub(super) fn update(
        &mut self,
        transaction: &mut NftTransaction,
        networks: &[ClusterNetworks],
        ignored: Option<DeviceIndex>,
    ) -> io::Result<()> {
        let mut addresses = Vec::new();

        for (device, address) in list(&mut self.route)? {
            if Some(device) != ignored && !address.is_loopback() && !is_link_local(address) {
                addresses.push(NodeAddress {
                    address,
                    device: device.0,
                });
            }
        }

        for networks in networks {
            let old = node_objects(&self.addresses, networks);
            let new = node_objects(&addresses, networks);
            transaction.change(networks.family, &old, &new);
        }

        self.addresses = addresses;
        Ok(())
    }
}
