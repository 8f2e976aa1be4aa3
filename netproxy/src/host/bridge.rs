//! Repairs the bridge of the pods: the device, its ports, its addresses and their routes. The CNI plugin sets these up only when
//! a pod starts, and never connects a running pod again.
//!
//! Only what the plugin has finished is repaired, which the runtime records, so the two never work on the same thing.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use json_tree::Value;
use nix::libc::NETLINK_ROUTE;

use super::fault::HostFault;
use crate::kernel::addresses::{self, DeviceIndex, send_one};
use crate::kernel::netlink::{Netlink, NetlinkBody, NetlinkRequest, attribute, number};
use crate::model::IpRange;
use crate::views::{items, text};

pub(super) const DEVICE: &str = "cni0";

const NEW_LINK: u16 = 16;
const GET_LINK: u16 = 18;
const NEW_ADDRESS: u16 = 20;
const NEW_ROUTE: u16 = 24;
const LINK_HEADER: usize = 16;
const LINK_ADDRESS: u16 = 1;
const LINK_NAME: u16 = 3;
const LINK_MASTER: u16 = 10;
const LINK_INFO: u16 = 18;
const INFO_KIND: u16 = 1;
const INFO_PORT: u16 = 5;
const PORT_HAIRPIN: u16 = 4;
const ADDRESS_LOCAL: u16 = 2;
const ROUTE_TO: u16 = 1;
const ROUTE_DEVICE: u16 = 4;
const ROUTE_PRIORITY: u16 = 6;
const ROUTE_SOURCE: u16 = 7;
const UP: u32 = 1;
/// Creates an object, and fails if it exists.
const CREATE: u16 = 0x600;

/// Where the bridge is described.
#[derive(Debug, Clone)]
pub struct PodBridge {
    /// The CNI configuration of the node, which has the ranges of its pods.
    pub configuration: PathBuf,
    /// The directory in which the runtime records the devices of each pod.
    pub results: PathBuf,
}

struct BridgeLink {
    name: String,
    device: DeviceIndex,
    is_up: bool,
    master: Option<u32>,
}

impl PodBridge {
    /// `pods` are the ranges of the whole cluster.
    pub(super) fn repair(&self, pods: &[IpRange]) -> Result<(), HostFault> {
        match self.try_repair(pods) {
            Ok(false) => {}
            Ok(true) => tracing::warn!("another program had changed the bridge of the pods, repaired it"),
            // A pod was deleted in the meantime.
            Err(error) if error.raw_os_error() == Some(nix::libc::ENODEV) => {}
            Err(error) => {
                let fault = HostFault::new(
                    format!("cannot repair the bridge {DEVICE}: {error}"),
                    "delete the pods of this node",
                );

                return Err(fault.fatal_if(false));
            }
        }

        Ok(())
    }

    /// Returns whether something was missing.
    fn try_repair(&self, pods: &[IpRange]) -> io::Result<bool> {
        let configuration = read(&self.configuration);

        // Other programs may have put their plugins before it.
        let own = items(&configuration["plugins"])
            .iter()
            .find(|plugin| plugin["ipam"].is_object());

        let subnets = own
            .into_iter()
            .flat_map(|plugin| items(&plugin["ipam"]["ranges"]));

        let ranges: Vec<IpRange> = subnets
            .filter_map(|range| IpRange::parse(text(&range[0]["subnet"])))
            .collect();

        let mut route = Netlink::open(NETLINK_ROUTE)?;
        let links = links(&mut route)?;
        let bridge = links.iter().find(|link| link.name == DEVICE);
        let mut is_repaired = false;

        let present = bridge
            .map(|bridge| addresses::list_of(bridge.device))
            .transpose()?
            .unwrap_or_default();

        // After a change of the node's range, the plugin replaces the address when the next pod starts.
        let is_assigned = |range: &IpRange| {
            let cluster = pods.iter().copied().filter(|all| all.family() == range.family());

            cluster
                .chain([*range])
                .any(|all| present.iter().any(|address| all.contains(*address)))
        };

        if let Some(bridge) = bridge.filter(|bridge| bridge.is_up) {
            for range in ranges.iter().filter(|range| present.contains(&gateway(**range))) {
                is_repaired |= create(&mut route, subnet_route(bridge.device, *range))?;
            }
        }

        let mut ports: Vec<&BridgeLink> = links
            .iter()
            .filter(|link| link.name.starts_with("veth"))
            .collect();

        let is_whole = bridge.is_some_and(|bridge| bridge.is_up) && ranges.iter().all(is_assigned);
        let is_loose = |port: &&BridgeLink| port.master.is_none() || !port.is_up;
        ports.retain(|port| !is_whole || is_loose(port));

        let results = if ports.is_empty() {
            Vec::new()
        } else {
            self.results(text(&configuration["name"]))
        };

        let recorded = |name: &str| results.iter().find(|device| device["name"] == name);
        ports.retain(|port| recorded(&port.name).is_some());

        if ports.is_empty() {
            return Ok(is_repaired);
        }

        let hardware = recorded(DEVICE).map_or("", |bridge| text(&bridge["mac"]));
        let bridge = enable(&mut route, hardware)?;

        for port in ports.into_iter().filter(is_loose) {
            send_one(
                &mut route,
                change(NetlinkBody::new(&header(port.device)).number(LINK_MASTER, bridge.0)),
            )?;

            let hairpin =
                NetlinkBody::default().nested(INFO_PORT, &NetlinkBody::default().with(PORT_HAIRPIN, &[1]));

            send_one(
                &mut route,
                change(NetlinkBody::new(&header(port.device)).nested(LINK_INFO, &hairpin)),
            )?;
        }

        for range in ranges.iter().filter(|range| !is_assigned(range)) {
            create(&mut route, address(bridge, *range))?;
        }

        Ok(true)
    }

    /// The devices that the plugin has reported for the pods of a network.
    fn results(&self, network: &str) -> Vec<Value> {
        let files = std::fs::read_dir(&self.results).into_iter().flatten().flatten();

        let results = files
            .map(|file| read(&file.path()))
            .filter(|result| result["networkName"] == network);

        results
            .flat_map(|result| items(&result["result"]["interfaces"]).to_vec())
            .collect()
    }
}

/// Null if the file does not exist yet.
fn read(path: &std::path::Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).unwrap_or_default()).unwrap_or_default()
}

fn links(route: &mut Netlink) -> io::Result<Vec<BridgeLink>> {
    let answers = route.query(
        &NetlinkRequest {
            kind: GET_LINK,
            flags: 0,
            body: vec![0; LINK_HEADER],
        },
        true,
    )?;

    let decode = |answer: &Vec<u8>| {
        let (header, attributes) = answer.split_at_checked(LINK_HEADER)?;
        let word = |at: usize| header[at..at + 4].try_into().ok().map(u32::from_ne_bytes);

        let name = String::from_utf8_lossy(attribute(attributes, LINK_NAME)?)
            .trim_end_matches('\0')
            .to_owned();

        Some(BridgeLink {
            name,
            device: DeviceIndex(word(4)?),
            is_up: word(8)? & UP != 0,
            master: number(attributes, LINK_MASTER),
        })
    };

    Ok(answers.iter().filter_map(decode).collect())
}

/// Enables the bridge. A new one gets the hardware address that the pods know.
fn enable(route: &mut Netlink, hardware: &str) -> io::Result<DeviceIndex> {
    let mut body = NetlinkBody::new(&header(DeviceIndex(0))).text(LINK_NAME, DEVICE);

    let hardware: Vec<u8> = hardware
        .split(':')
        .filter_map(|byte| u8::from_str_radix(byte, 16).ok())
        .collect();

    if hardware.len() == 6 {
        body = body.with(LINK_ADDRESS, &hardware);
    }

    let body = body.nested(LINK_INFO, &NetlinkBody::default().text(INFO_KIND, "bridge"));

    create(
        route,
        NetlinkRequest {
            kind: NEW_LINK,
            flags: CREATE,
            body: body.0,
        },
    )?;

    let bridge = addresses::find_device(route, DEVICE)?
        .ok_or_else(|| io::Error::from_raw_os_error(nix::libc::ENODEV))?;

    send_one(route, change(NetlinkBody::new(&header(bridge)))).map(|()| bridge)
}

/// Returns whether the object was missing.
fn create(route: &mut Netlink, request: NetlinkRequest) -> io::Result<bool> {
    match send_one(route, request) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        created => created.map(|()| true),
    }
}

fn change(body: NetlinkBody) -> NetlinkRequest {
    NetlinkRequest {
        kind: NEW_LINK,
        flags: 0,
        body: body.0,
    }
}

/// The header of a request for an enabled device.
fn header(device: DeviceIndex) -> Vec<u8> {
    [0, device.0, UP, UP].map(u32::to_ne_bytes).concat()
}

/// The plugin gives the bridge the second address of a range.
fn gateway(range: IpRange) -> IpAddr {
    match range.first() {
        IpAddr::V4(first) => IpAddr::V4((first.to_bits() | 1).into()),
        IpAddr::V6(first) => IpAddr::V6((first.to_bits() | 1).into()),
    }
}

/// The number of the address family, and the bytes.
fn encode(address: IpAddr) -> (u8, Vec<u8>) {
    match address {
        IpAddr::V4(address) => (2, address.octets().to_vec()),
        IpAddr::V6(address) => (10, address.octets().to_vec()),
    }
}

fn address(bridge: DeviceIndex, range: IpRange) -> NetlinkRequest {
    const NO_DUPLICATE_DETECTION: u8 = 2;
    let (family, bytes) = encode(gateway(range));

    let header = [
        [family, range.bits(), NO_DUPLICATE_DETECTION, 0],
        bridge.0.to_ne_bytes(),
    ]
    .concat();

    NetlinkRequest {
        kind: NEW_ADDRESS,
        flags: CREATE,
        body: NetlinkBody::new(&header).with(ADDRESS_LOCAL, &bytes).0,
    }
}

/// The route that the kernel adds with the address.
fn subnet_route(bridge: DeviceIndex, range: IpRange) -> NetlinkRequest {
    const MAIN: u8 = 254;
    const OF_KERNEL: u8 = 2;
    const ON_LINK: u8 = 253;
    const UNICAST: u8 = 1;
    let (family, bytes) = encode(range.first());

    let header = [
        family,
        range.bits(),
        0,
        0,
        MAIN,
        OF_KERNEL,
        ON_LINK,
        UNICAST,
        0,
        0,
        0,
        0,
    ];

    let body = NetlinkBody::new(&header)
        .with(ROUTE_TO, &bytes)
        .number(ROUTE_DEVICE, bridge.0);

    let body = match gateway(range) {
        IpAddr::V4(source) => body.with(ROUTE_SOURCE, &source.octets()),
        IpAddr::V6(_) => body.number(ROUTE_PRIORITY, 256),
    };

    NetlinkRequest {
        kind: NEW_ROUTE,
        flags: CREATE,
        body: body.0,
    }
}
