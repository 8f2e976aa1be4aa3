//! Manages the dummy device with the Services' addresses and lists the node's own addresses, over rtnetlink.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use netlink_sys::{AsyncSocket, AsyncSocketExt, Socket, SocketAddr, TokioSocket};
use nix::libc::NETLINK_ROUTE;

use super::netlink::{Netlink, NetlinkBody, NetlinkRequest, attribute, messages, number};

const NEW_LINK: u16 = 16;
const DEL_LINK: u16 = 17;
const GET_LINK: u16 = 18;
const NEW_ADDRESS: u16 = 20;
const DEL_ADDRESS: u16 = 21;
const GET_ADDRESS: u16 = 22;
const LINK_NAME: u16 = 3;
const LINK_INFO: u16 = 18;
const INFO_KIND: u16 = 1;
const ADDRESS: u16 = 1;
const LOCAL: u16 = 2;
const CACHE_INFO: u16 = 6;
const FLAGS: u16 = 8;
/// Disables IPv6 duplicate address detection: every node has the Services' addresses.
const NO_DUPLICATE_DETECTION: u32 = 2;
/// The address has no time limit.
const PERMANENT: u32 = 0x80;
/// The host does not choose the address as its source address.
const DEPRECATED: u32 = 0x20;
const UP: u32 = 1;
const NO_ARP: u32 = 0x80;
const CREATE: u16 = 0x400;
const EXCLUSIVE: u16 = 0x200;
const REPLACE: u16 = 0x100;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const LINK_HEADER: usize = 16;
const ADDRESS_HEADER: usize = 8;
/// The multicast groups for changes of IPv4 and IPv6 addresses.
const GROUPS: [u32; 2] = [5, 9];

/// The index of a network device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeviceIndex(pub(crate) u32);

/// An address of a device.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AssignedAddress {
    pub device: DeviceIndex,
    pub address: IpAddr,
    pub prefix_bits: u8,
    pub is_permanent: bool,
    pub is_deprecated: bool,
}

impl AssignedAddress {
    /// Whether its network has no other address.
    pub(crate) fn is_single(&self) -> bool {
        self.prefix_bits == if self.address.is_ipv4() { 32 } else { 128 }
    }

    /// Whether it is what [`lend`] assigns.
    pub(crate) fn is_lent(&self) -> bool {
        self.is_single() && self.is_deprecated && !self.is_permanent
    }
}

/// Returns the dummy device `name`, and creates it if it does not exist.
///
/// # Errors
/// The kernel does not support dummy devices.
pub(super) fn ensure_device(route: &mut Netlink, name: &str) -> io::Result<DeviceIndex> {
    if let Some(device) = find_device(route, name)? {
        return Ok(device);
    }

    let kind = NetlinkBody::default().text(INFO_KIND, "dummy");

    let body = NetlinkBody::new(&link_header(0))
        .text(LINK_NAME, name)
        .nested(LINK_INFO, &kind);

    let request = NetlinkRequest {
        kind: NEW_LINK,
        flags: CREATE | EXCLUSIVE,
        body: body.0,
    };

    send_one(route, request)
        .map_err(|error| io::Error::new(error.kind(), format!("cannot create a dummy device: {error}")))?;

    find_device(route, name)?
        .ok_or_else(|| io::Error::other(format!("the device {name} was deleted right after its creation")))
}

/// Returns the device `name`, if it exists.
///
/// # Errors
/// The kernel rejected the request.
pub fn find_device(route: &mut Netlink, name: &str) -> io::Result<Option<DeviceIndex>> {
    let body = NetlinkBody::new(&[0; LINK_HEADER]).text(LINK_NAME, name);

    match route.query(
        &NetlinkRequest {
            kind: GET_LINK,
            flags: 0,
            body: body.0,
        },
        false,
    ) {
        Ok(answers) => Ok(answers
            .first()
            .and_then(|answer| read_u32(answer, 4))
            .map(DeviceIndex)),
        Err(error) if error.raw_os_error() == Some(nix::libc::ENODEV) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Deletes a device.
pub(crate) fn remove_device(route: &mut Netlink, device: DeviceIndex) -> io::Result<()> {
    send_one(
        route,
        NetlinkRequest {
            kind: DEL_LINK,
            flags: 0,
            body: link_header(device.0).to_vec(),
        },
    )
}

/// The request that assigns an address to a device.
pub(crate) fn add(device: DeviceIndex, address: IpAddr) -> NetlinkRequest {
    NetlinkRequest {
        kind: NEW_ADDRESS,
        flags: CREATE | EXCLUSIVE,
        body: address_body(device, address),
    }
}

/// The request that removes an address from a device.
pub(crate) fn remove(device: DeviceIndex, address: IpAddr) -> NetlinkRequest {
    NetlinkRequest {
        kind: DEL_ADDRESS,
        flags: 0,
        body: address_body(device, address),
    }
}

/// Lists all addresses of this network namespace.
pub(crate) fn list(route: &mut Netlink) -> io::Result<Vec<(DeviceIndex, IpAddr)>> {
    Ok(assignments(route)?
        .iter()
        .map(|own| (own.device, own.address))
        .collect())
}

/// Lists the addresses of one device. Since Linux 4.20, the kernel skips those of the others, such as of all Services.
pub(crate) fn list_of(device: DeviceIndex) -> io::Result<Vec<IpAddr>> {
    let mut route = Netlink::open(NETLINK_ROUTE)?;
    route.filter_lists();
    let body = [0, device.0].map(u32::to_ne_bytes).concat();

    let answers = route.query(
        &NetlinkRequest {
            kind: GET_ADDRESS,
            flags: 0,
            body,
        },
        true,
    )?;

    let all = answers.iter().filter_map(|answer| decode(answer));

    Ok(all
        .filter(|(owner, _)| *owner == device)
        .map(|(_, address)| address)
        .collect())
}

/// Enables a dummy device.
pub(super) fn enable(route: &mut Netlink, device: DeviceIndex) -> io::Result<()> {
    send_one(
        route,
        NetlinkRequest {
            kind: NEW_LINK,
            flags: 0,
            body: link_header(device.0).to_vec(),
        },
    )
}

/// Whether this network namespace has an address without a time limit, on another device than `ignored`.
pub(crate) fn is_permanent(
    route: &mut Netlink,
    address: IpAddr,
    ignored: Option<DeviceIndex>,
) -> io::Result<bool> {
    let all = assignments(route)?;

    Ok(all
        .iter()
        .any(|own| own.address == address && own.is_permanent && Some(own.device) != ignored))
}

/// Lists all addresses of this network namespace with their properties.
pub(crate) fn assignments(route: &mut Netlink) -> io::Result<Vec<AssignedAddress>> {
    let request = NetlinkRequest {
        kind: GET_ADDRESS,
        flags: 0,
        body: vec![0; ADDRESS_HEADER],
    };

    let answers = route.query(&request, true)?;

    Ok(answers
        .iter()
        .filter_map(|answer| decode_assignment(answer))
        .collect())
}

pub(crate) fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

fn decode_assignment(message: &[u8]) -> Option<AssignedAddress> {
    let (device, address) = decode(message)?;
    let flags = number(&message[ADDRESS_HEADER..], FLAGS).unwrap_or_default();

    Some(AssignedAddress {
        device,
        address,
        prefix_bits: message[1],
        is_permanent: flags & PERMANENT != 0,
        is_deprecated: flags & DEPRECATED != 0,
    })
}

fn decode(message: &[u8]) -> Option<(DeviceIndex, IpAddr)> {
    let attributes = message.get(ADDRESS_HEADER..)?;

    // On a point-to-point device, ADDRESS is the address of the peer.
    let bytes = attribute(attributes, LOCAL).or_else(|| attribute(attributes, ADDRESS))?;

    let address = match bytes.len() {
        4 => IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?),
        16 => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
        _ => return None,
    };

    Some((DeviceIndex(read_u32(message, 4)?), address))
}

/// Sends a request and returns its result.
pub(crate) fn send_one(route: &mut Netlink, request: NetlinkRequest) -> io::Result<()> {
    route
        .send_requests(&[request])?
        .into_iter()
        .next()
        .unwrap_or(Ok(()))
}

/// The header of a link message: the device's index, and the flags for an enabled device without ARP.
fn link_header(index: u32) -> [u8; LINK_HEADER] {
    let flags = UP | NO_ARP;
    let mut header = [0; LINK_HEADER];
    header[4..8].copy_from_slice(&index.to_ne_bytes());
    header[8..12].copy_from_slice(&flags.to_ne_bytes());
    header[12..16].copy_from_slice(&flags.to_ne_bytes());
    header
}

/// The request that assigns an address for a number of seconds, or extends this time. The kernel then removes the address.
pub(crate) fn lend(device: DeviceIndex, address: IpAddr, seconds: u32) -> NetlinkRequest {
    // Deprecated from the beginning, so that this host does not choose it as its source address.
    let times = [0, seconds, 0, 0].map(u32::to_ne_bytes).concat();
    let body = NetlinkBody(address_body(device, address)).with(CACHE_INFO, &times);

    NetlinkRequest {
        kind: NEW_ADDRESS,
        flags: CREATE | REPLACE,
        body: body.0,
    }
}

fn address_body(device: DeviceIndex, address: IpAddr) -> Vec<u8> {
    let (family, bits, bytes) = match address {
        IpAddr::V4(address) => (AF_INET, 32, address.octets().to_vec()),
        IpAddr::V6(address) => (AF_INET6, 128, address.octets().to_vec()),
    };

    let mut header = vec![family, bits, 0, 0];
    header.extend(device.0.to_ne_bytes());

    NetlinkBody::new(&header)
        .with(LOCAL, &bytes)
        .with(ADDRESS, &bytes)
        .number(FLAGS, NO_DUPLICATE_DETECTION)
        .0
}

fn read_u32(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..at + 4)?.try_into().ok().map(u32::from_ne_bytes)
}

/// Reports changes of the node's own addresses.
pub struct AddressWatch {
    socket: TokioSocket,
    filter: AddressFilter,
}

impl AddressWatch {
    /// Subscribes to changes of addresses, except for those on the device `ignored`, which has the addresses of
    /// Services.
    ///
    /// # Errors
    /// The kernel rejected the subscription.
    pub fn open(ignored: Option<DeviceIndex>) -> io::Result<Self> {
        let socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind(&SocketAddr::new(0, 0))?;

        for group in GROUPS {
            socket.add_membership(group)?;
        }

        Ok(Self {
            socket: TokioSocket::from_socket(socket)?,
            filter: AddressFilter {
                ignored,
                known: BTreeSet::new(),
            },
        })
    }

    /// Waits until an address was added or removed. It also returns after an overflow of the socket's buffer, because
    /// the lost messages may have contained such a change.
    pub async fn changed(&mut self) {
        loop {
            match self.socket.recv_from_full().await {
                Ok((bytes, _)) if !self.filter.concerns(&bytes) => {}
                Ok(_) => return,
                Err(_) => return self.filter.known.clear(),
            }
        }
    }
}

/// Tells the messages that can change the node's own addresses from the others. A lent address is announced again with each
/// renewal, several times a second, and the reaction to a change reads the addresses of all Services.
struct AddressFilter {
    ignored: Option<DeviceIndex>,
    /// The addresses that messages have announced on other devices.
    known: BTreeSet<(IpAddr, DeviceIndex)>,
}

impl AddressFilter {
    fn concerns(&mut self, bytes: &[u8]) -> bool {
        use netlink_packet_core::NetlinkPayload;
        let mut is_news = false;

        for message in messages(bytes) {
            is_news |= match message.map(|message| (message.header.message_type, message.payload)) {
                Ok((kind, NetlinkPayload::InnerMessage(raw))) => self.is_news(kind, raw.payload()),
                _ => true,
            };
        }

        is_news
    }

    fn is_news(&mut self, kind: u16, body: &[u8]) -> bool {
        match decode(body) {
            // The device of each pod gets such an address.
            Some((_, address)) if is_link_local(address) => false,
            // An address is not the node's own while a Service has it.
            Some((device, address)) if Some(device) == self.ignored => {
                self.known.iter().any(|(known, _)| *known == address)
            }
            Some((device, address)) if kind == NEW_ADDRESS => self.known.insert((address, device)),
            Some((device, address)) => {
                self.known.remove(&(address, device));
                true
            }
            None => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_decoded_as_they_were_encoded() {
        for text in ["10.96.0.7", "fd00::7"] {
            let address: IpAddr = text.parse().expect("an address");

            assert_eq!(
                decode(&add(DeviceIndex(7), address).body),
                Some((DeviceIndex(7), address))
            );
        }
    }

    #[test]
    fn the_renewal_of_an_address_is_no_change() {
        let card = DeviceIndex(2);
        let dummy = DeviceIndex(7);

        let mut filter = AddressFilter {
            ignored: Some(dummy),
            known: BTreeSet::new(),
        };

        let [held, cluster] = [[192, 0, 2, 240], [10, 96, 0, 7]].map(IpAddr::from);

        let story = [
            (lend(card, held, 1), true),
            (lend(card, held, 1), false),
            (add(dummy, cluster), false),
            (add(DeviceIndex(9), "fe80::1".parse().unwrap()), false),
            (add(dummy, held), true),
            (remove(card, held), true),
            (remove(dummy, held), false),
            (lend(card, held, 1), true),
        ];

        for (step, (message, is_news)) in story.into_iter().enumerate() {
            assert_eq!(
                filter.is_news(message.kind, &message.body),
                is_news,
                "step {step}"
            );
        }
    }

    #[test]
    fn this_machine_has_a_loopback_address() {
        let mut route = Netlink::open(NETLINK_ROUTE).expect("every kernel supports rtnetlink");
        let addresses = list(&mut route).expect("listing addresses needs no permission");

        assert!(
            addresses.iter().any(|(_, address)| address.is_loopback()),
            "{addresses:?}"
        );

        assert_eq!(find_device(&mut route, "no-such-device").expect("no error"), None);
    }
}
