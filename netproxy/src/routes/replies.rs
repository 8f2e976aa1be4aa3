//! The way back to servers in other networks that have no node.
//!
//! Such a server has no address in the pod network. Its packets arrive through the VXLAN device with an address of another
//! network, and the answers of the pods would leave this host with the addresses of pods, which routers may drop. The rules
//! in [`super::masquerade`] therefore mark the answers, and marked packets are routed by a table of their own.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use nix::libc::NETLINK_ROUTE;

use super::reach::{PodRoute, PodTransport};
use super::table::{KernelRouteTable, REPLIES, TunnelDevices};
use crate::kernel::netlink::{Netlink, NetlinkBody, NetlinkRequest};

/// The bit in the marks of connections and packets.
pub(super) const MARK: u32 = 0x2_0000;

const NEW_RULE: u16 = 32;
const DELETE_RULE: u16 = 33;
const GET_RULE: u16 = 34;
const HEADER: usize = 12;
const TO_TABLE: u8 = 1;
const PRIORITY: u16 = 6;
const PACKET_MARK: u16 = 10;
const MARK_MASK: u16 = 16;
/// Before the main table, whose rule has the priority 32766.
const BEFORE_MAIN: u32 = 1070;
const CREATE: u16 = 0x400;
const EXCLUSIVE: u16 = 0x200;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;

/// Routes the answers to these servers through the VXLAN device, and no others.
pub(super) fn route_to(devices: TunnelDevices, servers: &BTreeSet<IpAddr>) -> io::Result<()> {
    let route = |server: &IpAddr| {
        let prefix = if server.is_ipv4() { 32 } else { 128 };

        PodRoute {
            to: *server,
            prefix,
            via: None,
            transport: PodTransport::Vxlan,
        }
    };

    let wanted: Vec<PodRoute> = servers.iter().map(route).collect();
    let mut table = KernelRouteTable::open_as(REPLIES, devices)?;

    let stale: Vec<PodRoute> = table
        .list()?
        .into_iter()
        .filter(|route| !wanted.contains(route))
        .collect();

    table.change(&stale, &wanted)?;

    for family in [AF_INET, AF_INET6] {
        set_rule(
            family,
            servers
                .iter()
                .any(|server| server.is_ipv4() == (family == AF_INET)),
        )?;
    }

    Ok(())
}

/// Whether the kernel has the routes and the rules for these servers.
pub(super) fn is_whole(devices: TunnelDevices, servers: &BTreeSet<IpAddr>) -> io::Result<bool> {
    if servers.is_empty() {
        return Ok(true);
    }

    let routed: BTreeSet<IpAddr> = KernelRouteTable::open_as(REPLIES, devices)?
        .list()?
        .iter()
        .map(|route| route.to)
        .collect();

    let request = NetlinkRequest {
        kind: GET_RULE,
        flags: 0,
        body: vec![0; HEADER],
    };

    let rules = Netlink::open(NETLINK_ROUTE)?.query(&request, true)?;

    let has_rule = |server: &IpAddr| {
        let family = if server.is_ipv4() { AF_INET } else { AF_INET6 };

        rules
            .iter()
            .any(|rule| rule.first() == Some(&family) && rule.get(4) == Some(&REPLIES))
    };

    Ok(servers.is_subset(&routed) && servers.iter().all(has_rule))
}

fn set_rule(family: u8, is_wanted: bool) -> io::Result<()> {
    let mut header = [0; HEADER];
    header[0] = family;
    header[4] = REPLIES;
    header[7] = TO_TABLE;

    let body = NetlinkBody::new(&header)
        .number(PRIORITY, BEFORE_MAIN)
        .number(PACKET_MARK, MARK)
        .number(MARK_MASK, MARK);

    let (kind, flags) = if is_wanted {
        (NEW_RULE, CREATE | EXCLUSIVE)
    } else {
        (DELETE_RULE, 0)
    };

    let request = NetlinkRequest {
        kind,
        flags,
        body: body.0,
    };

    let outcomes = Netlink::open(NETLINK_ROUTE)?.send_requests(&[request])?;

    match outcomes.into_iter().next() {
        // It exists already.
        Some(Err(error)) if is_wanted && error.raw_os_error() == Some(nix::libc::EEXIST) => Ok(()),
        // It does not exist, or the kernel has no IPv6.
        Some(Err(error)) if !is_wanted && error.kind() != io::ErrorKind::PermissionDenied => Ok(()),
        outcome => outcome.unwrap_or(Ok(())),
    }
}
