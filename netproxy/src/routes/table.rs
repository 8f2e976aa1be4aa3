//! The kernel's routing table, over rtnetlink. The routes of this module carry their own protocol number, so that others are
//! never deleted. A node replaces a route of another program to the same range; a host without a node keeps it.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use nix::libc::NETLINK_ROUTE;

use super::reach::{PodRoute, PodTransport};
use crate::kernel::netlink::{Netlink, NetlinkBody, NetlinkRequest, attribute, number};
use crate::model::IpRange;

const NEW_ROUTE: u16 = 24;
const DELETE_ROUTE: u16 = 25;
const GET_ROUTE: u16 = 26;
const CREATE: u16 = 0x400;
const REPLACE: u16 = 0x100;
const EXCLUSIVE: u16 = 0x200;
const TO: u16 = 1;
const DEVICE: u16 = 4;
const GATEWAY: u16 = 5;
/// The gateway is behind the device, although no network of the device contains it.
const ON_LINK: u32 = 4;
const HEADER: usize = 12;
/// The table that all packets use.
const MAIN: u8 = 254;
/// The table for answers to servers in other networks.
pub(super) const REPLIES: u8 = 107;
const UNICAST: u8 = 1;
const UNREACHABLE: u8 = 7;
const PRIORITY: u16 = 6;
/// Routes without a priority precede this one. IPv6 gives them 1024.
const LAST: u32 = 100_000;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
/// Marks the routes of this module. `ip route` shows it as `proto 107`.
const PROTOCOL: u8 = 107;

pub(super) struct KernelRouteTable {
    route: Netlink,
    number: u8,
    devices: TunnelDevices,
    /// The ranges within which the routes of other programs take precedence.
    shared: Vec<IpRange>,
}

/// The indexes of the devices that routes lead through, as far as they exist.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TunnelDevices {
    pub(super) vxlan: Option<u32>,
    pub(super) wireguard: Option<u32>,
}

impl TunnelDevices {
    fn of(self, transport: PodTransport) -> Option<u32> {
        match transport {
            PodTransport::Direct | PodTransport::Nowhere => None,
            PodTransport::Vxlan => self.vxlan,
            PodTransport::WireGuard => self.wireguard,
        }
    }
}

impl KernelRouteTable {
    /// Opens the main table of the network namespace of this process.
    pub(super) fn open(devices: TunnelDevices) -> io::Result<Self> {
        Self::open_as(MAIN, devices)
    }

    /// Opens the table with this number.
    pub(super) fn open_as(number: u8, devices: TunnelDevices) -> io::Result<Self> {
        Ok(Self {
            route: Netlink::open(NETLINK_ROUTE)?,
            number,
            devices,
            shared: Vec::new(),
        })
    }

    /// Keeps the routes that other programs have within these ranges.
    pub(super) fn sharing(self, ranges: &[IpRange]) -> Self {
        Self {
            shared: ranges.to_vec(),
            ..self
        }
    }

    /// Leaves out the routes that would replace or hide one of another program in the shared ranges.
    pub(super) fn permitted(&mut self, mut routes: BTreeSet<PodRoute>) -> io::Result<BTreeSet<PodRoute>> {
        if self.shared.is_empty() || routes.is_empty() {
            return Ok(routes);
        }

        let mut taken = BTreeSet::new();

        for (range, leads_somewhere) in self
            .dump()?
            .iter()
            .filter_map(|message| foreign(message, self.number))
        {
            if !self
                .shared
                .iter()
                .any(|shared| shared.contains(range.first()) && shared.bits() <= range.bits())
            {
                continue;
            }

            let first = PodRoute {
                to: range.first(),
                prefix: range.bits(),
                via: None,
                transport: PodTransport::Direct,
            };

            let covered = routes.range(first..).take_while(|route| range.contains(route.to));

            // A wider route that drops packets is meant for the addresses that have no other route.
            taken.extend(
                covered
                    .filter(|route| leads_somewhere || route.prefix == range.bits())
                    .copied(),
            );
        }

        routes.retain(|route| !taken.contains(route));
        Ok(routes)
    }

    fn dump(&mut self) -> io::Result<Vec<Vec<u8>>> {
        self.route.query(
            &NetlinkRequest {
                kind: GET_ROUTE,
                flags: 0,
                body: vec![0; HEADER],
            },
            true,
        )
    }

    /// The routes that this module has created.
    pub(super) fn list(&mut self) -> io::Result<Vec<PodRoute>> {
        Ok(self
            .dump()?
            .iter()
            .filter_map(|answer| decode(answer, self.number, self.devices))
            .collect())
    }

    /// Removes and adds routes. All of them are tried, also after a failure.
    pub(super) fn change(&mut self, removed: &[PodRoute], added: &[PodRoute]) -> io::Result<()> {
        // Another program may have added its route since the last look at the table.
        let mode = if self.shared.is_empty() {
            REPLACE
        } else {
            EXCLUSIVE
        };

        let mut requests: Vec<NetlinkRequest> = removed
            .iter()
            .map(|route| request(DELETE_ROUTE, 0, route, (self.number, self.devices)))
            .collect();

        requests.extend(
            added
                .iter()
                .map(|route| request(NEW_ROUTE, CREATE | mode, route, (self.number, self.devices))),
        );

        let outcomes = self.route.send_requests(&requests)?;

        let failed = removed
            .iter()
            .map(|route| (route, true))
            .chain(added.iter().map(|route| (route, false)));

        for ((route, is_removed), outcome) in failed.zip(outcomes) {
            match outcome {
                // The interface was removed, and its routes with it.
                Err(error) if is_removed && error.raw_os_error() == Some(nix::libc::ESRCH) => {}
                Err(error) if mode == EXCLUSIVE && error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => {
                    let PodRoute {
                        to,
                        prefix,
                        transport,
                        via,
                    } = route;

                    let via = via.map_or_else(|| format!("{transport:?}"), |via| via.to_string());

                    return Err(io::Error::new(
                        error.kind(),
                        format!("route to {to}/{prefix} via {via}: {error}"),
                    ));
                }
                Ok(()) => {}
            }
        }

        Ok(())
    }
}

fn request(kind: u16, flags: u16, route: &PodRoute, (table, devices): (u8, TunnelDevices)) -> NetlinkRequest {
    let family = if route.to.is_ipv4() { AF_INET } else { AF_INET6 };
    let mut header = [0; HEADER];
    header[0] = family;
    header[1] = route.prefix;
    header[4] = table;
    header[5] = PROTOCOL;
    header[7] = UNICAST;

    if route.transport == PodTransport::Nowhere {
        header[7] = UNREACHABLE;
    }

    let device = devices.of(route.transport);

    if device.is_some() && route.via.is_some() {
        header[8..12].copy_from_slice(&ON_LINK.to_ne_bytes());
    }

    let mut body = NetlinkBody::new(&header).with(TO, &octets(route.to));

    if let Some(via) = route.via {
        body = body.with(GATEWAY, &octets(via));
    }

    if let Some(device) = device {
        body = body.number(DEVICE, device);
    }

    if route.transport == PodTransport::Nowhere {
        body = body.number(PRIORITY, LAST);
    }

    NetlinkRequest {
        kind,
        flags,
        body: body.0,
    }
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

fn address(attributes: &[u8], kind: u16) -> Option<IpAddr> {
    match attribute(attributes, kind)? {
        bytes @ [_, _, _, _] => Some(IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?)),
        bytes => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?)),
    }
}

/// The destination of a route of another program, and whether the route delivers packets.
fn foreign(message: &[u8], table: u8) -> Option<(IpRange, bool)> {
    let (header, attributes) = message.split_at_checked(HEADER)?;
    let to = address(attributes, TO).filter(|_| header[4] == table && header[5] != PROTOCOL)?;

    Some((
        IpRange::parse(&format!("{to}/{}", header[1]))?,
        header[7] == UNICAST,
    ))
}

fn decode(message: &[u8], table: u8, devices: TunnelDevices) -> Option<PodRoute> {
    let (header, attributes) = message.split_at_checked(HEADER)?;

    if header[4] != table || header[5] != PROTOCOL {
        return None;
    }

    let device = number(attributes, DEVICE);
    let is_through = |transport: &PodTransport| device.is_some() && device == devices.of(*transport);

    let transport = match header[7] {
        UNREACHABLE => PodTransport::Nowhere,
        _ => [PodTransport::Vxlan, PodTransport::WireGuard]
            .into_iter()
            .find(is_through)
            .unwrap_or(PodTransport::Direct),
    };

    Some(PodRoute {
        to: address(attributes, TO)?,
        prefix: header[1],
        via: address(attributes, GATEWAY),
        transport,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_decoded_as_they_were_encoded() {
        let devices = TunnelDevices {
            vxlan: Some(7),
            wireguard: Some(8),
        };

        for (to, via, transport) in [
            ("10.244.1.0", Some("10.0.0.2"), PodTransport::Direct),
            ("fd00:1::", Some("fd00::2"), PodTransport::Direct),
            ("10.244.1.0", Some("10.244.1.0"), PodTransport::Vxlan),
            ("10.244.0.0", None, PodTransport::WireGuard),
            ("10.244.0.0", None, PodTransport::Nowhere),
        ] {
            let via = via.map(|via| via.parse().expect("valid"));

            let route = PodRoute {
                to: to.parse().expect("valid"),
                prefix: 24,
                via,
                transport,
            };

            let mut body = request(NEW_ROUTE, 0, &route, (MAIN, devices)).body;
            assert_eq!(decode(&body, MAIN, devices), Some(route));
            assert_eq!(decode(&body, REPLIES, devices), None, "a route of another table");
            body[5] = 3;
            assert_eq!(decode(&body, MAIN, devices), None, "a route of another program");
        }
    }

    #[test]
    fn routes_can_be_listed_without_permissions() {
        let routes = KernelRouteTable::open(TunnelDevices::default())
            .expect("every kernel supports rtnetlink")
            .list()
            .expect("a list");

        assert!(routes.iter().all(|route| route.prefix > 0), "{routes:?}");
    }
}
