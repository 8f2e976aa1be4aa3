//! The network that connects this host with the others, as the kernel describes it.

use std::io;
use std::net::IpAddr;

use nix::libc::NETLINK_ROUTE;

use crate::kernel::netlink::{Netlink, NetlinkRequest, attribute, number};
use crate::model::IpRange;

const GET_LINK: u16 = 18;
const LINK_HEADER: usize = 16;
const LINK_MTU: u16 = 4;
const GET_ADDRESS: u16 = 22;
const ADDRESS_HEADER: usize = 8;
const ADDRESS: u16 = 1;
const LOCAL: u16 = 2;
/// The scope of addresses that other hosts can reach.
const GLOBAL: u8 = 0;
/// The largest packets of Ethernet, for a device that does not say.
const MTU: u32 = 1500;

/// How this host is connected to the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Underlay {
    /// The address at which the other hosts reach this one.
    pub(super) address: IpAddr,
    /// All addresses of its device, with the lengths of their networks' prefixes.
    pub(super) interface: Vec<(IpAddr, u8)>,
    /// The largest packet of the device.
    pub(super) mtu: u32,
}

struct DeviceAddress {
    device: u32,
    address: IpAddr,
    prefix: u8,
}

impl Underlay {
    /// Finds the device with `address`. If there is none, because the address belongs to a load balancer, the addresses of all
    /// devices are used.
    ///
    /// # Errors
    /// The kernel rejected a request.
    pub(super) fn read(address: IpAddr) -> io::Result<Self> {
        let mut route = Netlink::open(NETLINK_ROUTE)?;

        let request = NetlinkRequest {
            kind: GET_ADDRESS,
            flags: 0,
            body: vec![0; ADDRESS_HEADER],
        };

        let all: Vec<DeviceAddress> = route
            .query(&request, true)?
            .iter()
            .filter_map(|answer| decode(answer))
            .collect();

        let device = all
            .iter()
            .find(|assigned| assigned.address == address)
            .map(|assigned| assigned.device);

        let near = all
            .iter()
            .filter(|assigned| device.is_none_or(|device| assigned.device == device));

        let mut interface: Vec<(IpAddr, u8)> =
            near.map(|assigned| (assigned.address, assigned.prefix)).collect();

        interface.sort_unstable();

        let mtu = match device {
            Some(device) => mtu_of(&mut route, device)?,
            None => MTU,
        };

        Ok(Self {
            address,
            interface,
            mtu,
        })
    }

    /// The networks that hosts share with this one. An address without a network, such as one that moves between hosts, is no
    /// part of them.
    pub(super) fn networks(&self) -> Vec<IpRange> {
        let full = |address: &IpAddr| if address.is_ipv4() { 32 } else { 128 };

        let shared = self
            .interface
            .iter()
            .filter(|(address, prefix)| *prefix < full(address));

        let mut networks: Vec<IpRange> = shared
            .map(|(address, prefix)| IpRange::around(*address, *prefix))
            .collect();

        networks.sort_unstable();
        networks.dedup();
        networks
    }
}

fn mtu_of(route: &mut Netlink, device: u32) -> io::Result<u32> {
    let mut header = vec![0; LINK_HEADER];
    header[4..8].copy_from_slice(&device.to_ne_bytes());

    let answers = route.query(
        &NetlinkRequest {
            kind: GET_LINK,
            flags: 0,
            body: header,
        },
        false,
    )?;

    let attributes = answers.first().and_then(|answer| answer.get(LINK_HEADER..));

    Ok(attributes
        .and_then(|attributes| number(attributes, LINK_MTU))
        .unwrap_or(MTU))
}

fn decode(message: &[u8]) -> Option<DeviceAddress> {
    let (header, attributes) = message.split_at_checked(ADDRESS_HEADER)?;

    if header[3] != GLOBAL {
        return None;
    }

    let address = match attribute(attributes, LOCAL).or_else(|| attribute(attributes, ADDRESS))? {
        bytes @ [_, _, _, _] => IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?),
        bytes => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };

    let device = u32::from_ne_bytes(header[4..8].try_into().ok()?);

    Some(DeviceAddress {
        device,
        address,
        prefix: header[1],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_of_another_host_has_no_device() {
        let underlay = Underlay::read("203.0.113.9".parse().expect("an address")).expect("a list");
        assert_eq!(underlay.mtu, MTU);
    }

    #[test]
    fn only_shared_networks_are_published() {
        let address = |text: &str| text.parse::<IpAddr>().expect("an address");

        let underlay = Underlay {
            address: address("10.1.2.3"),
            interface: vec![
                (address("10.1.2.3"), 24),
                (address("10.1.2.100"), 32),
                (address("10.1.2.7"), 24),
                (address("fd00::1"), 64),
            ],
            mtu: MTU,
        };

        let networks: Vec<String> = underlay.networks().iter().map(ToString::to_string).collect();
        assert_eq!(networks, ["10.1.2.0/24", "fd00::/64"]);
    }
}
