//! A device of this module: its packet size and its addresses.

use std::io;
use std::net::IpAddr;

use nix::libc::NETLINK_ROUTE;

use crate::kernel::addresses::{self, DeviceIndex, send_one};
use crate::kernel::netlink::{Netlink, NetlinkBody, NetlinkRequest};

const NEW_LINK: u16 = 16;
const HEADER: usize = 16;
const NAME: u16 = 3;
const MTU: u16 = 4;
const INFO: u16 = 18;
const INFO_KIND: u16 = 1;
const INFO_DATA: u16 = 2;
const UP: u32 = 1;
const CREATE: u16 = 0x400;
const EXCLUSIVE: u16 = 0x200;
/// IPv6 needs packets of this size.
const MTU_MIN: u32 = 1280;

pub(super) struct TunnelLink {
    pub(super) route: Netlink,
    pub(super) device: DeviceIndex,
}

impl TunnelLink {
    /// The device with this name, if it exists.
    pub(super) fn find(name: &str) -> io::Result<Option<Self>> {
        let mut route = Netlink::open(NETLINK_ROUTE)?;
        let device = addresses::find_device(&mut route, name)?;
        Ok(device.map(|device| Self { route, device }))
    }

    /// Creates a device of a kind, with attributes of the device and of its kind.
    pub(super) fn create(
        name: &str,
        kind: &str,
        attributes: &[(u16, &[u8])],
        data: &NetlinkBody,
    ) -> io::Result<Self> {
        let mut route = Netlink::open(NETLINK_ROUTE)?;
        let mut body = NetlinkBody::new(&header(0)).text(NAME, name);

        for (attribute, value) in attributes {
            body = body.with(*attribute, value);
        }

        let body = body.nested(
            INFO,
            &NetlinkBody::default()
                .text(INFO_KIND, kind)
                .nested(INFO_DATA, data),
        );

        send_one(
            &mut route,
            NetlinkRequest {
                kind: NEW_LINK,
                flags: CREATE | EXCLUSIVE,
                body: body.0,
            },
        )
        .map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("cannot create the {kind} device {name}: {error}"),
            )
        })?;

        Self::find(name)?.ok_or_else(|| io::Error::other(format!("{name} was deleted again")))
    }

    /// Enables the device for packets that fit into those of another network with `overhead` more bytes, and gives it these
    /// addresses. This host sends from them to the pods behind the device, so that their answers take the same way.
    pub(super) fn set_up(&mut self, mtu: u32, overhead: u32, own: &[IpAddr]) -> io::Result<()> {
        let mtu = mtu.saturating_sub(overhead).max(MTU_MIN);
        let body = NetlinkBody::new(&header(self.device.0)).number(MTU, mtu);

        send_one(
            &mut self.route,
            NetlinkRequest {
                kind: NEW_LINK,
                flags: 0,
                body: body.0,
            },
        )?;

        let is_local = |address: &IpAddr| match address {
            IpAddr::V4(_) => false,
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };

        let present: Vec<IpAddr> = addresses::list(&mut self.route)?
            .into_iter()
            .filter(|(device, address)| *device == self.device && !is_local(address))
            .map(|(_, address)| address)
            .collect();

        let stale = present.iter().filter(|address| !own.contains(address));

        let mut requests: Vec<NetlinkRequest> = stale
            .map(|address| addresses::remove(self.device, *address))
            .collect();

        let missing = own.iter().filter(|address| !present.contains(address));
        requests.extend(missing.map(|address| addresses::add(self.device, *address)));
        self.route.send_requests(&requests)?.into_iter().collect()
    }

    /// Removes the device with its addresses and routes.
    pub(super) fn remove(mut self) -> io::Result<()> {
        addresses::remove_device(&mut self.route, self.device)
    }
}

/// Whether the device with this index has these addresses.
pub(super) fn has_addresses(index: u32, wanted: &[IpAddr]) -> io::Result<bool> {
    let present = addresses::list_of(DeviceIndex(index))?;
    Ok(wanted.iter().all(|address| present.contains(address)))
}

/// The header of a request for an enabled device.
pub(super) fn header(index: u32) -> [u8; HEADER] {
    let mut header = [0; HEADER];
    header[4..8].copy_from_slice(&index.to_ne_bytes());
    header[8..12].copy_from_slice(&UP.to_ne_bytes());
    header[12..16].copy_from_slice(&UP.to_ne_bytes());
    header
}
