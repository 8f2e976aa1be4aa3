//! An address that moves between hosts. One host at a time holds it and tells its neighbours.
//!
//! The kernel gets the address for a second only, and the holder extends this time. If the holder's process ends or stops, the
//! kernel removes the address without its help. This module does not decide who holds the address.

mod probe;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::Arc;

use nix::libc::NETLINK_ROUTE;
use nix::sys::socket::{AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, sendto, socket};

pub(crate) use self::probe::is_answered;
use crate::compile::ipvs::DEVICE;
use crate::kernel::addresses::{self, DeviceIndex, send_one};
use crate::kernel::netlink::Netlink;
use crate::model::IpRange;

/// How long the kernel keeps the address without an extension. It removes the address at most a quarter of a second later.
const LEASE_SECONDS: u32 = 1;

const ETHERNET_ARP: [u8; 2] = [0x08, 0x06];
const ETHERNET_IPV6: [u8; 2] = [0x86, 0xdd];
const ICMPV6: u8 = 58;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
/// The receivers replace the hardware address that they know.
const OVERRIDE: u8 = 0x20;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// The address, and the device that gets it.
#[derive(Debug, Clone)]
pub struct VirtualIp {
    address: IpAddr,
    device: DeviceIndex,
    link: LinkAddr,
    hardware: [u8; 6],
    /// It stays open, because closing it blocks for milliseconds. It has no protocol, and receives nothing.
    socket: Arc<OwnedFd>,
}

impl VirtualIp {
    /// Selects the device: that of the network which contains `address`, or else that of `own`, an address of this host.
    ///
    /// # Errors
    /// The address belongs to this host permanently, no device fits, or this process may not change addresses.
    pub fn prepare(address: IpAddr, own: IpAddr) -> io::Result<Self> {
        let mut route = Netlink::open(NETLINK_ROUTE)?;
        let dummy = addresses::find_device(&mut route, DEVICE)?;

        if addresses::is_permanent(&mut route, address, dummy)? {
            return Err(io::Error::new(
                io::ErrorKind::AddrInUse,
                format!(
                    "{address} is a permanent address of this host, and can therefore not move to another one"
                ),
            ));
        }

        let missing = || {
            io::Error::new(
                io::ErrorKind::NotFound,
                format!("no Ethernet device is in the network of {address}"),
            )
        };

        let name = device_name(address, own)?.ok_or_else(missing)?;
        let device = addresses::find_device(&mut route, &name)?.ok_or_else(missing)?;
        let (link, hardware) = link_of(&name)?.ok_or_else(missing)?;
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let socket = Arc::new(socket(AddressFamily::Packet, SockType::Raw, flags, None)?);

        let vip = Self {
            address,
            device,
            link,
            hardware,
            socket,
        };

        // An earlier process may have held it. This also shows whether this one has the permission.
        vip.release()?;
        Ok(vip)
    }

    /// The address.
    pub fn address(&self) -> IpAddr {
        self.address
    }

    /// Holds the address for another second. To keep it, call this several times per second.
    ///
    /// # Errors
    /// The kernel rejected the request.
    pub fn hold(&self) -> io::Result<()> {
        let mut route = Netlink::open(NETLINK_ROUTE)?;

        send_one(
            &mut route,
            addresses::lend(self.device, self.address, LEASE_SECONDS),
        )
    }

    /// Gives up the address, if this host has it.
    ///
    /// # Errors
    /// The kernel rejected the request.
    pub fn release(&self) -> io::Result<()> {
        let mut route = Netlink::open(NETLINK_ROUTE)?;

        match send_one(&mut route, addresses::remove(self.device, self.address)) {
            Err(error) if error.raw_os_error() == Some(nix::libc::EADDRNOTAVAIL) => Ok(()),
            result => result,
        }
    }

    /// Tells all hosts in the network that the address is here: with a gratuitous ARP request or an unsolicited neighbour
    /// advertisement.
    ///
    /// # Errors
    /// The packet cannot be sent.
    pub fn announce(&self) -> io::Result<()> {
        let frame = match self.address {
            IpAddr::V4(address) => arp(self.hardware, address, address),
            IpAddr::V6(address) => advertisement(self.hardware, address),
        };

        sendto(self.socket.as_raw_fd(), &frame, &self.link, MsgFlags::empty())?;
        Ok(())
    }
}

/// The device with an address in the network of `address`, or else the one with the address `own`.
fn device_name(address: IpAddr, own: IpAddr) -> io::Result<Option<String>> {
    if let Some((name, _)) = attached_network(address)? {
        return Ok(Some(name));
    }

    let beside = nix::ifaddrs::getifaddrs()?
        .filter(|found| ip(found.address) == Some(own))
        .last();

    Ok(beside.map(|found| found.interface_name))
}

/// The device in the network of `address`, and the address of this host there.
fn attached_network(address: IpAddr) -> io::Result<Option<(String, IpAddr)>> {
    for found in nix::ifaddrs::getifaddrs()? {
        let (Some(assigned), Some(mask)) = (ip(found.address), ip(found.netmask)) else {
            continue;
        };

        let bits = match mask {
            IpAddr::V4(mask) => mask.to_bits().leading_ones(),
            IpAddr::V6(mask) => mask.to_bits().leading_ones(),
        };

        let network = IpRange::around(assigned, u8::try_from(bits).unwrap_or(u8::MAX));

        if !assigned.is_loopback() && found.interface_name != DEVICE && network.contains(address) {
            return Ok(Some((found.interface_name, assigned)));
        }
    }

    Ok(None)
}

/// What a packet socket needs to send through a device, and its hardware address.
fn link_of(device: &str) -> io::Result<Option<(LinkAddr, [u8; 6])>> {
    let mut entries = nix::ifaddrs::getifaddrs()?.filter(|found| found.interface_name == device);
    let link = entries.find_map(|found| found.address?.as_link_addr().copied());

    Ok(link.and_then(|link| Some((link, link.addr()?))))
}

fn ip(address: Option<nix::sys::socket::SockaddrStorage>) -> Option<IpAddr> {
    let address = address?;
    let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
}

/// A request to all hosts.
fn arp(hardware: [u8; 6], sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let ethernet = [&[0xff; 6][..], &hardware, &ETHERNET_ARP].concat();
    let request = [0, 1, 0x08, 0, 6, 4, 0, 1];

    [
        &ethernet[..],
        &request,
        &hardware,
        &sender.octets(),
        &[0; 6],
        &target.octets(),
    ]
    .concat()
}

fn advertisement(hardware: [u8; 6], address: Ipv6Addr) -> Vec<u8> {
    let header = [NEIGHBOUR_ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0];
    let target_hardware = [&[2, 1][..], &hardware].concat();
    let message = [&header[..], &address.octets(), &target_hardware].concat();

    icmpv6(hardware, address, ALL_NODES, message)
}

/// A frame to a multicast group. The checksum of `message` is filled in here.
fn icmpv6(hardware: [u8; 6], source: Ipv6Addr, group: Ipv6Addr, mut message: Vec<u8>) -> Vec<u8> {
    let length = u16::try_from(message.len())
        .expect("at most 32 bytes")
        .to_be_bytes();

    let source = source.octets();
    let group = group.octets();

    let covered = [
        &source[..],
        &group,
        &[0, 0],
        &length,
        &[0, 0, 0, ICMPV6],
        &message,
    ]
    .concat();

    message[2..4].copy_from_slice(&checksum(&covered).to_be_bytes());

    let header = [&[0x60, 0, 0, 0][..], &length, &[ICMPV6, 255], &source, &group].concat();

    [
        &[0x33, 0x33][..],
        &group[12..],
        &hardware,
        &ETHERNET_IPV6,
        &header,
        &message,
    ]
    .concat()
}

/// The checksum of the internet protocols. `bytes` has an even length.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes
        .as_chunks()
        .0
        .iter()
        .map(|word| u32::from(u16::from_be_bytes(*word)));

    let mut sum: u32 = words.sum();

    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }

    !u16::try_from(sum).expect("folded above")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_of_a_message_with_its_checksum_is_zero() {
        let address: Ipv6Addr = "fd00::9".parse().expect("an address");
        let frame = advertisement([2, 0, 0, 0, 0, 7], address);
        assert_eq!(frame.len(), 14 + 40 + 32);
        let message = &frame[54..];
        let covered = [&frame[22..54], &[0, 0, 0, 32, 0, 0, 0, ICMPV6][..], message].concat();
        assert_eq!(checksum(&covered), 0);
    }

    #[test]
    fn an_own_address_cannot_move() {
        let own = "127.0.0.1".parse().expect("an address");
        let refused = VirtualIp::prepare(own, own).expect_err("a permanent address");
        assert_eq!(refused.kind(), io::ErrorKind::AddrInUse);
    }
}
