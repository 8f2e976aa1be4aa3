//! Asks the network whether a machine has an address, as a host does before it takes one (RFC 5227, RFC 4862).

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::{Duration, Instant};

use nix::sys::socket::{MsgFlags, sendto};
use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, SocketFlags, SocketType, eth, socket_with};

use super::{
    ETHERNET_ARP, ETHERNET_IPV6, ICMPV6, NEIGHBOUR_ADVERTISEMENT, arp, attached_network, icmpv6, link_of,
};

/// How long each question waits. A machine in the same network answers within a millisecond, unless it sleeps.
const ANSWER_WAIT: Duration = Duration::from_millis(50);
const QUESTIONS: usize = 3;
const NEIGHBOUR_SOLICITATION: u8 = 135;

/// A hardware address, and an IP address for which it has answered.
type ProbeAnswer = ([u8; 6], IpAddr);

/// Whether a neighbour answers for `address`. Outside the networks of this host, none can. The call blocks for a moment.
///
/// # Errors
/// This process may not send such packets.
pub fn is_answered(address: IpAddr) -> io::Result<bool> {
    let Some((device, own)) = attached_network(address)? else {
        return Ok(false);
    };

    let Some((link, hardware)) = link_of(&device)? else {
        return Ok(false);
    };

    if own == address {
        return Ok(true);
    }

    let protocol = if address.is_ipv4() { eth::ARP } else { eth::IPV6 };

    let socket = socket_with(
        AddressFamily::PACKET,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        Some(protocol),
    )?;

    let mut answers = BTreeSet::new();

    for _ in 0..QUESTIONS {
        for target in [own, address] {
            sendto(
                socket.as_raw_fd(),
                &question(hardware, target),
                &link,
                MsgFlags::empty(),
            )?;
        }

        receive(&socket, &mut answers)?;

        // A router or a hypervisor that answers even for the address of this host answers for all.
        if answers
            .iter()
            .any(|(sender, answered)| *answered == address && !answers.contains(&(*sender, own)))
        {
            return Ok(true);
        }
    }

    Ok(false)
}

fn receive(socket: &OwnedFd, answers: &mut BTreeSet<ProbeAnswer>) -> io::Result<()> {
    let end = Instant::now() + ANSWER_WAIT;
    let mut frame = [0; 128];

    while let Some(left) = end
        .checked_duration_since(Instant::now())
        .filter(|left| !left.is_zero())
    {
        set_socket_timeout(socket, Timeout::Recv, Some(left))?;

        match rustix::io::read(socket, &mut frame) {
            Ok(length) => answers.extend(answer(&frame[..length])),
            Err(Errno::AGAIN | Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }

    Ok(())
}

/// The sender has no address, so that no neighbour changes its cache.
fn question(hardware: [u8; 6], target: IpAddr) -> Vec<u8> {
    match target {
        IpAddr::V4(target) => arp(hardware, Ipv4Addr::UNSPECIFIED, target),
        IpAddr::V6(target) => {
            let [.., high, low] = target.segments();
            let solicited_node = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high, low);

            let message = [
                &[NEIGHBOUR_SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..],
                &target.octets(),
            ]
            .concat();

            icmpv6(hardware, Ipv6Addr::UNSPECIFIED, solicited_node, message)
        }
    }
}

/// Decodes a packet of ARP or a neighbour advertisement. The offsets include the Ethernet header.
fn answer(frame: &[u8]) -> Option<ProbeAnswer> {
    const HARDWARE_SOURCE: usize = 6;
    const ETHER_TYPE: usize = 12;
    const ARP_SENDER: usize = 28;
    const NEXT_HEADER: usize = 20;
    const ICMP_TYPE: usize = 54;
    const ICMP_TARGET: usize = 62;

    let is_advertisement =
        frame.get(NEXT_HEADER) == Some(&ICMPV6) && frame.get(ICMP_TYPE) == Some(&NEIGHBOUR_ADVERTISEMENT);

    let address = match bytes_at(frame, ETHER_TYPE)? {
        ETHERNET_ARP => IpAddr::from(bytes_at::<4>(frame, ARP_SENDER)?),
        ETHERNET_IPV6 if is_advertisement => IpAddr::from(bytes_at::<16>(frame, ICMP_TARGET)?),
        _ => return None,
    };

    Some((bytes_at(frame, HARDWARE_SOURCE)?, address))
}

fn bytes_at<const LENGTH: usize>(frame: &[u8], offset: usize) -> Option<[u8; LENGTH]> {
    frame.get(offset..)?.first_chunk().copied()
}
