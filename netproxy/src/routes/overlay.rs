//! The VXLAN device, which connects nodes in different networks. It sends a packet for the pods of a node in a UDP packet to
//! the address of the node.
//!
//! ```text
//! 10.244.2.0/24 via 10.244.2.0 dev kontiki-vxlan onlink     route
//! 10.244.2.0 lladdr 02:6b:0a:00:09:02                       neighbour
//! 02:6b:0a:00:09:02 dst 10.0.9.2                            forwarding
//! ```
//! The hardware address of a node's device follows from the address of the node, so that nodes need not publish it.

use std::io;
use std::net::IpAddr;

use super::link::{self, TunnelLink};
use super::underlay::Underlay;
use crate::kernel::addresses::DeviceIndex;
use crate::kernel::netlink::{NetlinkBody, NetlinkRequest, attribute};

/// The name of the device.
pub(crate) const DEVICE: &str = "kontiki-vxlan";
/// The UDP port that nodes receive packets on.
pub(super) const PORT: u16 = 8472;
/// The number of the network in each packet.
pub(super) const NETWORK: u32 = 107;
/// The bytes that the device adds to a packet: Ethernet, VXLAN, UDP, and IPv4 or IPv6.
const OVERHEAD: u32 = 14 + 8 + 8;

const GET_LINK: u16 = 18;
const LINK_HEADER: usize = 16;
const LINK_ADDRESS: u16 = 1;
const VXLAN_ID: u16 = 1;
const VXLAN_LOCAL: u16 = 4;
const VXLAN_LEARNING: u16 = 7;
const VXLAN_PORT: u16 = 15;
const VXLAN_LOCAL6: u16 = 17;

const NEW_NEIGHBOUR: u16 = 28;
const DELETE_NEIGHBOUR: u16 = 29;
const GET_NEIGHBOUR: u16 = 30;
const NEIGHBOUR_HEADER: usize = 12;
const NEIGHBOUR_ADDRESS: u16 = 1;
const NEIGHBOUR_HARDWARE: u16 = 2;
const PERMANENT: u16 = 0x80;
const OF_DEVICE: u8 = 2;
const AF_UNSPEC: u8 = 0;
const AF_INET: u8 = 2;
const AF_BRIDGE: u8 = 7;
const AF_INET6: u8 = 10;
const CREATE: u16 = 0x400;
const REPLACE: u16 = 0x100;

type MacAddress = [u8; 6];

/// An entry in a table of the device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum VxlanEntry {
    /// The hardware address of a gateway.
    Neighbour(IpAddr, MacAddress),
    /// The node that packets to a hardware address are sent to.
    Forwarding(MacAddress, IpAddr),
}

impl VxlanEntry {
    /// The entries for a gateway on the node with the address `remote`.
    pub(super) fn of_tunnel(gateway: IpAddr, remote: IpAddr) -> [Self; 2] {
        let hardware = hardware(remote);

        [
            Self::Neighbour(gateway, hardware),
            Self::Forwarding(hardware, remote),
        ]
    }
}

/// The hardware address of the device on the node with this address: administered locally, and different for each node.
fn hardware(node: IpAddr) -> MacAddress {
    match node {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            [0x02, 0x6b, a, b, c, d]
        }
        IpAddr::V6(address) => {
            // FNV-1a: the addresses of the nodes may differ in any bytes.
            let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
            let hash = address.octets().into_iter().fold(0xcbf2_9ce4_8422_2325, mix);
            let [a, b, c, d, e, ..] = (hash ^ (hash >> 40)).to_le_bytes();
            [0x06, a, b, c, d, e]
        }
    }
}

/// The VXLAN device of this host.
pub(super) struct VxlanOverlay(TunnelLink);

impl VxlanOverlay {
    /// The device, if it exists.
    pub(super) fn find() -> io::Result<Option<Self>> {
        Ok(TunnelLink::find(DEVICE)?.map(Self))
    }

    /// The device with these addresses. Creates it if it does not exist or belongs to another address of this host.
    pub(super) fn ensure(underlay: &Underlay, own: &[IpAddr]) -> io::Result<Self> {
        let mut found = Self::find()?;

        if let Some(overlay) = &mut found
            && overlay.hardware()? != Some(hardware(underlay.address))
        {
            found.take().map(Self::remove).transpose()?;
        }

        let mut overlay = match found {
            Some(overlay) => overlay,
            None => Self::create(underlay)?,
        };

        let address = if underlay.address.is_ipv4() { 20 } else { 40 };

        overlay
            .0
            .set_up(underlay.mtu, OVERHEAD + address, own)
            .map_err(|error| {
                io::Error::new(
                    error.kind(),
                    format!("cannot enable {DEVICE} on UDP port {PORT}: {error}"),
                )
            })?;

        overlay.accept_any_source();
        Ok(overlay)
    }

    fn create(underlay: &Underlay) -> io::Result<Self> {
        let is_own = underlay
            .interface
            .iter()
            .any(|(address, _)| *address == underlay.address);

        let data = NetlinkBody::default()
            .number(VXLAN_ID, NETWORK)
            .with(VXLAN_LEARNING, &[0])
            .with(VXLAN_PORT, &PORT.to_be_bytes());

        let data = match underlay.address {
            // The address of a load balancer cannot be the source of a packet.
            _ if !is_own => data,
            IpAddr::V4(address) => data.with(VXLAN_LOCAL, &address.octets()),
            IpAddr::V6(address) => data.with(VXLAN_LOCAL6, &address.octets()),
        };

        let hardware = hardware(underlay.address);
        TunnelLink::create(DEVICE, "vxlan", &[(LINK_ADDRESS, &hardware)], &data).map(Self)
    }

    /// The index of the device.
    pub(super) fn index(&self) -> u32 {
        self.0.device.0
    }

    fn hardware(&mut self) -> io::Result<Option<MacAddress>> {
        let request = NetlinkRequest {
            kind: GET_LINK,
            flags: 0,
            body: link::header(self.index()).to_vec(),
        };

        let answers = self.0.route.query(&request, false)?;
        let attributes = answers.first().and_then(|answer| answer.get(LINK_HEADER..));
        Ok(attributes.and_then(|attributes| attribute(attributes, LINK_ADDRESS)?.try_into().ok()))
    }

    /// A server without pods sends from its address in another network. With strict filtering, the kernel would drop these
    /// packets.
    fn accept_any_source(&self) {
        let setting = format!("/proc/sys/net/ipv4/conf/{DEVICE}/rp_filter");

        if let Err(error) = std::fs::write(&setting, "2") {
            tracing::debug!(%error, %setting, "cannot change a setting of the VXLAN device");
        }
    }

    /// The entries in the tables of the device.
    pub(super) fn list(&mut self) -> io::Result<Vec<VxlanEntry>> {
        let mut entries = Vec::new();

        for family in [AF_UNSPEC, AF_BRIDGE] {
            let mut header = vec![0; NEIGHBOUR_HEADER];
            header[0] = family;

            let request = NetlinkRequest {
                kind: GET_NEIGHBOUR,
                flags: 0,
                body: header,
            };

            let answers = self.0.route.query(&request, true)?;
            entries.extend(answers.iter().filter_map(|answer| decode(answer, self.0.device)));
        }

        Ok(entries)
    }

    /// Removes and adds entries.
    pub(super) fn change(&mut self, removed: &[VxlanEntry], added: &[VxlanEntry]) -> io::Result<()> {
        let device = self.0.device;

        let removals: Vec<NetlinkRequest> = removed
            .iter()
            .map(|entry| request(DELETE_NEIGHBOUR, 0, device, entry))
            .collect();

        for outcome in self.0.route.send_requests(&removals)? {
            match outcome {
                Err(error) if error.raw_os_error() == Some(nix::libc::ENOENT) => {}
                outcome => outcome?,
            }
        }

        let additions: Vec<NetlinkRequest> = added
            .iter()
            .map(|entry| request(NEW_NEIGHBOUR, CREATE | REPLACE, device, entry))
            .collect();

        let outcomes = self.0.route.send_requests(&additions)?;

        for (entry, outcome) in added.iter().zip(outcomes) {
            outcome
                .map_err(|error| io::Error::new(error.kind(), format!("{entry:?} of {DEVICE}: {error}")))?;
        }

        Ok(())
    }

    /// Removes the device with its entries, addresses and routes.
    pub(super) fn remove(self) -> io::Result<()> {
        self.0.remove()
    }
}

fn request(kind: u16, flags: u16, device: DeviceIndex, entry: &VxlanEntry) -> NetlinkRequest {
    let (family, owner, address, hardware) = match entry {
        VxlanEntry::Neighbour(address, hardware) if address.is_ipv4() => (AF_INET, 0, address, hardware),
        VxlanEntry::Neighbour(address, hardware) => (AF_INET6, 0, address, hardware),
        VxlanEntry::Forwarding(hardware, address) => (AF_BRIDGE, OF_DEVICE, address, hardware),
    };

    let mut header = [0; NEIGHBOUR_HEADER];
    header[0] = family;
    header[4..8].copy_from_slice(&device.0.to_ne_bytes());
    header[8..10].copy_from_slice(&PERMANENT.to_ne_bytes());
    header[10] = owner;

    let address = match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };

    let body = NetlinkBody::new(&header)
        .with(NEIGHBOUR_ADDRESS, &address)
        .with(NEIGHBOUR_HARDWARE, hardware);

    NetlinkRequest {
        kind,
        flags,
        body: body.0,
    }
}

/// Returns a permanent entry of this device.
fn decode(message: &[u8], device: DeviceIndex) -> Option<VxlanEntry> {
    let (header, attributes) = message.split_at_checked(NEIGHBOUR_HEADER)?;
    let state = u16::from_ne_bytes([header[8], header[9]]);

    if header[4..8] != device.0.to_ne_bytes() || state & PERMANENT == 0 {
        return None;
    }

    let address = match attribute(attributes, NEIGHBOUR_ADDRESS)? {
        bytes @ [_, _, _, _] => IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?),
        bytes => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };

    let hardware = attribute(attributes, NEIGHBOUR_HARDWARE)?.try_into().ok()?;

    Some(match header[0] {
        AF_BRIDGE => VxlanEntry::Forwarding(hardware, address),
        _ => VxlanEntry::Neighbour(address, hardware),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_decoded_as_they_were_encoded() {
        for (gateway, remote) in [("10.244.1.0", "10.0.9.2"), ("fd00:1::", "fd00::2")] {
            let [gateway, remote] = [gateway, remote].map(|text| text.parse().expect("an address"));

            for entry in VxlanEntry::of_tunnel(gateway, remote) {
                let message = request(NEW_NEIGHBOUR, 0, DeviceIndex(7), &entry).body;
                assert_eq!(decode(&message, DeviceIndex(7)), Some(entry));
                assert_eq!(decode(&message, DeviceIndex(8)), None, "another device");
            }
        }
    }

    #[test]
    fn nodes_have_different_hardware_addresses() {
        let nodes = [
            "10.0.0.1",
            "10.0.1.0",
            "fd00::1",
            "fd00::2",
            "fd00::1:0",
            "fd01::1",
        ];

        let mut found: Vec<MacAddress> = nodes
            .iter()
            .map(|node| hardware(node.parse().expect("an address")))
            .collect();

        assert!(
            found.iter().all(|hardware| hardware[0] & 3 == 2),
            "locally administered, for one host"
        );

        found.sort_unstable();
        found.dedup();
        assert_eq!(found.len(), nodes.len());
    }
}
