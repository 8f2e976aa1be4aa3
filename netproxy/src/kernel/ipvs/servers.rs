//! Encodes and decodes virtual servers and backends for the generic netlink family of IPVS.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::super::netlink::{Netlink, NetlinkBody, NetlinkRequest, attribute, number, short};
use super::check;
use crate::compile::ipvs::{IpvsCommand, VirtualServer, VirtualServerKey};
use crate::model::Protocol;
use crate::settings::IpvsScheduler;

const PERSISTENT: u32 = 1;
/// Marks the virtual servers of the proxy. It is a flag for the scheduler that each one ignores; `ipvsadm` shows `flag-3`.
const OWN: u32 = 0x20;
/// Lets the schedulers that hash skip a backend that is being drained. They would refuse its share of the connections.
const HASH_FALLBACK: u32 = 0x8;
/// Lets them hash the port of the client too, which kube-proxy does for `mh`.
const HASH_PORT: u32 = 0x10;
/// The forwarding method that rewrites the destination address.
const MASQUERADING: u32 = 0;
/// The kernel refuses a timeout whose ticks do not fit into 31 bits.
const TIMEOUT_SECONDS_MAX: u32 = i32::MAX.unsigned_abs() / 1000;
const AF_INET: u16 = 2;
const AF_INET6: u16 = 10;

/// The controller of generic netlink, which returns the ids of netlink families.
mod controller {
    pub(super) const KIND: u16 = 0x10;
    pub(super) const GET_FAMILY: u8 = 3;
    pub(super) const FAMILY_ID: u16 = 1;
    pub(super) const FAMILY_NAME: u16 = 2;
}

mod command {
    pub(super) const NEW_SERVICE: u8 = 1;
    pub(super) const SET_SERVICE: u8 = 2;
    pub(super) const DEL_SERVICE: u8 = 3;
    pub(super) const GET_SERVICE: u8 = 4;
    pub(super) const NEW_DEST: u8 = 5;
    pub(super) const SET_DEST: u8 = 6;
    pub(super) const DEL_DEST: u8 = 7;
    pub(super) const GET_DEST: u8 = 8;
    pub(super) const SET_CONFIG: u8 = 12;
    pub(super) const GET_CONFIG: u8 = 13;
}

/// The top-level attributes of a message.
mod top_level {
    pub(super) const SERVICE: u16 = 1;
    pub(super) const DEST: u16 = 2;
    pub(super) const TIMEOUT_TCP: u16 = 4;
    pub(super) const TIMEOUT_TCP_FIN: u16 = 5;
}

mod service {
    pub(super) const FAMILY: u16 = 1;
    pub(super) const PROTOCOL: u16 = 2;
    pub(super) const ADDRESS: u16 = 3;
    pub(super) const PORT: u16 = 4;
    pub(super) const SCHEDULER: u16 = 6;
    pub(super) const FLAGS: u16 = 7;
    pub(super) const TIMEOUT: u16 = 8;
    pub(super) const NETMASK: u16 = 9;
}

mod dest {
    pub(super) const ADDRESS: u16 = 1;
    pub(super) const PORT: u16 = 2;
    pub(super) const FORWARDING: u16 = 3;
    pub(super) const WEIGHT: u16 = 4;
    pub(super) const UPPER: u16 = 5;
    pub(super) const LOWER: u16 = 6;
    pub(super) const ACTIVE: u16 = 7;
    pub(super) const INACTIVE: u16 = 8;
    pub(super) const FAMILY: u16 = 11;
}

/// The state of a virtual server in the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct VirtualServerState {
    /// How long connections of one client go to the same backend.
    pub affinity: Option<Duration>,
    /// Whether it has the mark of the proxy. Earlier versions set none.
    pub is_marked: bool,
    /// `None` for one that the proxy never chooses.
    pub scheduler: Option<IpvsScheduler>,
}

/// The state of a backend in the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RealServerState {
    /// The address and port that the backend listens on.
    pub address: SocketAddr,
    /// The share of new connections; 0 means that the backend is being drained.
    pub weight: u32,
    /// The number of connections, including those that are closing.
    pub connections: u32,
}

/// The id of IPVS's generic netlink family.
#[derive(Debug, Clone, Copy)]
pub(super) struct IpvsFamilyId(u16);

impl IpvsFamilyId {
    /// Requests the id from the kernel, which loads the ip_vs module if necessary.
    ///
    /// # Errors
    /// The kernel does not support IPVS.
    pub fn find(generic: &mut Netlink) -> io::Result<Self> {
        let body = NetlinkBody::new(&[controller::GET_FAMILY, 2, 0, 0]).text(controller::FAMILY_NAME, "IPVS");

        let request = NetlinkRequest {
            kind: controller::KIND,
            flags: 0,
            body: body.0,
        };

        let answers = generic
            .query(&request, false)
            .map_err(|error| match error.raw_os_error() {
                Some(nix::libc::ENOENT) => {
                    io::Error::new(error.kind(), "the kernel module ip_vs is not available")
                }
                _ => error,
            })?;

        let id = answers
            .first()
            .and_then(|answer| short(answer.get(4..)?, controller::FAMILY_ID));

        id.map(Self)
            .ok_or_else(|| io::Error::other("the kernel returned no netlink family id for IPVS"))
    }

    /// Returns all virtual servers, except for those that are selected by a packet mark.
    pub(super) fn servers(
        self,
        generic: &mut Netlink,
    ) -> io::Result<BTreeMap<VirtualServerKey, VirtualServerState>> {
        let answers = generic.query(
            &self.request(command::GET_SERVICE, 0, NetlinkBody::default()),
            true,
        )?;

        Ok(answers
            .iter()
            .filter_map(|answer| server(answer.get(4..)?))
            .collect())
    }

    /// Returns the backends of a virtual server; none if it does not exist.
    pub(super) fn backends(
        self,
        generic: &mut Netlink,
        key: VirtualServerKey,
    ) -> io::Result<Vec<RealServerState>> {
        let about = NetlinkBody::default().nested(top_level::SERVICE, &key_attributes(key));
        let answers = generic.query(&self.request(command::GET_DEST, 0, about), true)?;
        let family = if key.address.is_ipv4() { AF_INET } else { AF_INET6 };

        Ok(answers
            .iter()
            .filter_map(|answer| backend(answer.get(4..)?, family))
            .collect())
    }

    /// Lets IPVS keep idle TCP connections for at least these seconds: open ones, and those that the backend has closed.
    pub(super) fn raise_timeouts(self, generic: &mut Netlink, seconds: [u64; 2]) -> io::Result<()> {
        let answers = generic.query(
            &self.request(command::GET_CONFIG, 0, NetlinkBody::default()),
            false,
        )?;

        let present = answers
            .first()
            .and_then(|answer| answer.get(4..))
            .unwrap_or_default();

        let mut requests = Vec::new();

        for (timeout, wanted) in [top_level::TIMEOUT_TCP, top_level::TIMEOUT_TCP_FIN]
            .into_iter()
            .zip(seconds)
        {
            let wanted = u32::try_from(wanted).unwrap_or(u32::MAX).min(TIMEOUT_SECONDS_MAX);

            if number(present, timeout) < Some(wanted) {
                requests.push(self.request(
                    command::SET_CONFIG,
                    0,
                    NetlinkBody::default().number(timeout, wanted),
                ));
            }
        }

        generic.send_requests(&requests)?.into_iter().collect()
    }

    /// Executes commands for virtual servers and backends.
    pub(super) fn change(
        self,
        generic: &mut Netlink,
        scheduler: IpvsScheduler,
        commands: &[IpvsCommand],
    ) -> io::Result<()> {
        let requests: Vec<NetlinkRequest> = commands
            .iter()
            .map(|command| self.request_for(scheduler, command))
            .collect();

        let outcomes = generic.send_requests(&requests)?;
        check(commands, outcomes, expected_errors)
    }

    fn request_for(self, scheduler: IpvsScheduler, command: &IpvsCommand) -> NetlinkRequest {
        let about =
            |key: VirtualServerKey| NetlinkBody::default().nested(top_level::SERVICE, &key_attributes(key));

        let whole = |key: VirtualServerKey, server: &VirtualServer| {
            NetlinkBody::default().nested(top_level::SERVICE, &server_attributes(key, server, scheduler))
        };

        let with = |key, backend: SocketAddr, weight| {
            about(key).nested(top_level::DEST, &backend_attributes(backend, weight))
        };

        let (verb, body) = match command {
            IpvsCommand::AddServer(key, server) => (command::NEW_SERVICE, whole(*key, server)),
            IpvsCommand::EditServer(key, server) => (command::SET_SERVICE, whole(*key, server)),
            IpvsCommand::RemoveServer(key) => (command::DEL_SERVICE, about(*key)),
            IpvsCommand::AddBackend(key, backend) => (command::NEW_DEST, with(*key, *backend, 1)),
            IpvsCommand::ReviveBackend(key, backend) => (command::SET_DEST, with(*key, *backend, 1)),
            IpvsCommand::DrainBackend(key, backend) => (command::SET_DEST, with(*key, *backend, 0)),
            IpvsCommand::RemoveBackend(key, backend) => (command::DEL_DEST, with(*key, *backend, 0)),
            other => unreachable!("{other:?} does not change a virtual server"),
        };

        self.request(verb, 0, body)
    }

    fn request(self, verb: u8, flags: u16, attributes: NetlinkBody) -> NetlinkRequest {
        let mut body = NetlinkBody::new(&[verb, 1, 0, 0]);
        body.0.extend(attributes.0);

        NetlinkRequest {
            kind: self.0,
            flags,
            body: body.0,
        }
    }
}

/// Returns the errors that mean that the kernel already has the desired state, because another program may have created
/// or removed a virtual server. A missing backend is an error if the command should give it new connections.
fn expected_errors(command: &IpvsCommand) -> &'static [i32] {
    match command {
        IpvsCommand::AddServer(..) | IpvsCommand::AddBackend(..) => &[nix::libc::EEXIST],
        IpvsCommand::RemoveServer(_) => &[nix::libc::ESRCH],
        IpvsCommand::RemoveBackend(..) | IpvsCommand::DrainBackend(..) => {
            &[nix::libc::ENOENT, nix::libc::ESRCH]
        }
        _ => &[],
    }
}

fn key_attributes(key: VirtualServerKey) -> NetlinkBody {
    let family = if key.address.is_ipv4() { AF_INET } else { AF_INET6 };

    NetlinkBody::default()
        .short(service::FAMILY, family)
        .short(service::PROTOCOL, u16::from(key.protocol.number()))
        .with(service::ADDRESS, &encode_address(key.address.ip()))
        .with(service::PORT, &key.address.port().to_be_bytes())
}

fn server_attributes(key: VirtualServerKey, server: &VirtualServer, scheduler: IpvsScheduler) -> NetlinkBody {
    let (flags, seconds) = match server.affinity {
        Some(affinity) => (
            OWN | PERSISTENT,
            u32::try_from(affinity.as_secs()).unwrap_or(u32::MAX),
        ),
        None => (OWN, 0),
    };

    let flags = match scheduler.name() {
        "sh" => flags | HASH_FALLBACK,
        "mh" => flags | HASH_FALLBACK | HASH_PORT,
        _ => flags,
    };

    let changed_flags = OWN | PERSISTENT | HASH_FALLBACK | HASH_PORT;

    // Affinity applies to single clients: all bits of the address are significant.
    let netmask = if key.address.is_ipv4() { u32::MAX } else { 128 };

    key_attributes(key)
        .text(service::SCHEDULER, scheduler.name())
        .with(
            service::FLAGS,
            &[flags.to_ne_bytes(), changed_flags.to_ne_bytes()].concat(),
        )
        .number(service::TIMEOUT, seconds)
        .number(service::NETMASK, netmask)
}

fn backend_attributes(backend: SocketAddr, weight: u32) -> NetlinkBody {
    NetlinkBody::default()
        .with(dest::ADDRESS, &encode_address(backend.ip()))
        .with(dest::PORT, &backend.port().to_be_bytes())
        .short(dest::FAMILY, if backend.is_ipv4() { AF_INET } else { AF_INET6 })
        .number(dest::FORWARDING, MASQUERADING)
        .number(dest::WEIGHT, weight)
        .number(dest::UPPER, 0)
        .number(dest::LOWER, 0)
}

/// Encodes an address in the 16 bytes that IPVS uses for both address families.
fn encode_address(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => {
            let mut bytes = [0; 16];
            bytes[..4].copy_from_slice(&address.octets());
            bytes
        }
        IpAddr::V6(address) => address.octets(),
    }
}

fn decode_address(bytes: &[u8], family: u16) -> Option<IpAddr> {
    if family == AF_INET {
        let octets: [u8; 4] = bytes.get(..4)?.try_into().ok()?;
        return Some(IpAddr::from(octets));
    }

    let octets: [u8; 16] = bytes.get(..16)?.try_into().ok()?;
    Some(IpAddr::from(octets))
}

fn server(attributes: &[u8]) -> Option<(VirtualServerKey, VirtualServerState)> {
    let about = attribute(attributes, top_level::SERVICE)?;

    let address = decode_address(
        attribute(about, service::ADDRESS)?,
        short(about, service::FAMILY)?,
    )?;

    let port = u16::from_be_bytes(attribute(about, service::PORT)?.try_into().ok()?);

    let protocol = match short(about, service::PROTOCOL)? {
        6 => Protocol::Tcp,
        17 => Protocol::Udp,
        132 => Protocol::Sctp,
        _ => return None,
    };

    let flags = attribute(about, service::FLAGS)?
        .get(..4)?
        .try_into()
        .ok()
        .map(u32::from_ne_bytes)?;

    let seconds = number(about, service::TIMEOUT)
        .map(u64::from)
        .map(Duration::from_secs);

    let affinity = seconds.filter(|_| flags & PERSISTENT != 0);

    let scheduler = String::from_utf8_lossy(attribute(about, service::SCHEDULER).unwrap_or_default());

    let state = VirtualServerState {
        affinity,
        scheduler: scheduler.trim_end_matches('\0').parse().ok(),
        is_marked: flags & OWN != 0,
    };

    Some((
        VirtualServerKey {
            protocol,
            address: SocketAddr::new(address, port),
        },
        state,
    ))
}

fn backend(attributes: &[u8], family: u16) -> Option<RealServerState> {
    let about = attribute(attributes, top_level::DEST)?;

    let address = decode_address(
        attribute(about, dest::ADDRESS)?,
        short(about, dest::FAMILY).unwrap_or(family),
    )?;

    let port = u16::from_be_bytes(attribute(about, dest::PORT)?.try_into().ok()?);

    Some(RealServerState {
        address: SocketAddr::new(address, port),
        weight: number(about, dest::WEIGHT)?,
        connections: number(about, dest::ACTIVE)?.saturating_add(number(about, dest::INACTIVE)?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_and_its_backend_are_decoded_as_they_were_encoded() {
        for text in ["10.96.0.7:80", "[fd00:10:96::7]:80"] {
            let key = VirtualServerKey {
                protocol: Protocol::Tcp,
                address: text.parse().expect("an address"),
            };

            for affinity in [None, Some(Duration::from_secs(10_800))] {
                let wanted = VirtualServer {
                    affinity,
                    ..VirtualServer::default()
                };

                let scheduler = "mh".parse().expect("a scheduler");
                let attributes = server_attributes(key, &wanted, scheduler);
                let body = NetlinkBody::default().nested(top_level::SERVICE, &attributes);

                assert_eq!(
                    server(&body.0),
                    Some((
                        key,
                        VirtualServerState {
                            affinity,
                            is_marked: true,
                            scheduler: Some(scheduler),
                        }
                    ))
                );
            }

            let written = backend_attributes(key.address, 1)
                .number(dest::ACTIVE, 2)
                .number(dest::INACTIVE, 3);

            let body = NetlinkBody::default().nested(top_level::DEST, &written);

            let wanted = RealServerState {
                address: key.address,
                weight: 1,
                connections: 5,
            };

            assert_eq!(backend(&body.0, AF_INET6), Some(wanted));
        }
    }

    #[test]
    fn truncated_messages_are_ignored() {
        assert_eq!(server(&[]), None);
        assert_eq!(backend(&[8, 0, 2, 0, 1, 2, 3, 4], AF_INET), None);
    }
}
