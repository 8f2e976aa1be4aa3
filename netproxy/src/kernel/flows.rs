//! Deletes UDP flows from the kernel's connection tracking table. Listing flows scans the whole table, so it is done once for
//! all changes of a batch.
//!
//! Upstream: `pkg/proxy/conntrack`.

use std::io;
use std::net::{IpAddr, SocketAddr};

use nix::libc::NETLINK_NETFILTER;

use super::netlink::{Netlink, NetlinkBody, NetlinkRequest, attribute};
use crate::diff::{UdpBackends, UdpTarget};
use crate::model::IpFamily;

const GET: u16 = 1 << 8 | 1;
const DELETE: u16 = 1 << 8 | 2;
/// The numbers of IPv4 and IPv6.
const FAMILIES: [u8; 2] = [2, 10];
const UDP: u8 = 17;
const HEADER_BYTES: usize = 4;

// Attributes of a flow.
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const FILTER: u16 = 25;
// Attributes of one direction.
const ADDRESSES: u16 = 1;
const TRANSPORT: u16 = 2;
const PROTOCOL: u16 = 1;
/// The attributes of an end of a flow: its address in IPv4 and in IPv6, and its port.
const SOURCE: [u16; 3] = [1, 3, 2];
const DESTINATION: [u16; 3] = [2, 4, 3];
// A filter that compares the protocol. Kernels before 5.8 ignore it.
const ORIGINAL_FLAGS: u16 = 1;
const BY_PROTOCOL: u32 = 1 << 3;

/// Deletes the flows that end at other backends than the `valid` ones, in the network namespace of the calling thread. A failure is only logged,
/// because the rules are right for new flows. Returns the number of deleted flows.
pub(crate) async fn delete_flows(valid: UdpBackends) -> u64 {
    if valid.is_empty() {
        return 0;
    }

    let deleting = async {
        let mut netfilter = Netlink::open(NETLINK_NETFILTER)?;
        tasks::spawn_blocking(move || delete(&mut netfilter, &valid)).await?
    };

    deleting.await.unwrap_or_else(|error: io::Error| {
        tracing::warn!(%error, "failed to delete UDP flows, which keep their removed backends");
        0
    })
}

fn delete(netfilter: &mut Netlink, valid: &UdpBackends) -> io::Result<u64> {
    let mut deleted = 0;

    for family in FAMILIES {
        let udp = NetlinkBody::default().nested(TRANSPORT, &NetlinkBody::default().with(PROTOCOL, &[UDP]));
        let filter = NetlinkBody::default().number(ORIGINAL_FLAGS, BY_PROTOCOL);

        let NetlinkBody(body) = NetlinkBody::new(&[family, 0, 0, 0])
            .nested(ORIGINAL, &udp)
            .nested(FILTER, &filter);

        let flows = netfilter.query(
            &NetlinkRequest {
                kind: GET,
                flags: 0,
                body,
            },
            true,
        )?;

        let selected = flows
            .into_iter()
            .filter(|flow| is_stale(flow, valid).unwrap_or(false));

        let requests: Vec<NetlinkRequest> = selected
            .map(|body| NetlinkRequest {
                kind: DELETE,
                flags: 0,
                body,
            })
            .collect();

        for outcome in netfilter.send_requests(&requests)? {
            match outcome {
                Ok(()) => deleted += 1,
                // The flow has ended since it was listed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }

    Ok(deleted)
}

/// `None` if the flow is not one of UDP.
fn is_stale(flow: &[u8], valid: &UdpBackends) -> Option<bool> {
    let attributes = flow.get(HEADER_BYTES..)?;
    let original = attribute(attributes, ORIGINAL)?;
    let reply = attribute(attributes, REPLY)?;
    let frontend = udp_end(original, DESTINATION)?;
    let backend = udp_end(reply, SOURCE)?;

    if let Some(backends) = valid.get(&UdpTarget::Address(frontend)) {
        return Some(!backends.contains(&backend));
    }

    // A pod may send to a port with the same number on another machine. That flow must keep its source port.
    let is_leaving = frontend == backend && udp_end(original, SOURCE) != udp_end(reply, DESTINATION);
    let backends = valid.get(&UdpTarget::NodePort(IpFamily::of(frontend.ip()), frontend.port()));
    Some(!is_leaving && backends.is_some_and(|backends| !backends.contains(&backend)))
}

fn udp_end(direction: &[u8], [v4, v6, port]: [u16; 3]) -> Option<SocketAddr> {
    let transport =
        attribute(direction, TRANSPORT).filter(|found| attribute(found, PROTOCOL) == Some(&[UDP]))?;

    let addresses = attribute(direction, ADDRESSES)?;

    let address = match attribute(addresses, v4) {
        Some(bytes) => IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?),
        None => IpAddr::from(<[u8; 16]>::try_from(attribute(addresses, v6)?).ok()?),
    };

    Some(SocketAddr::new(
        address,
        u16::from_be_bytes(attribute(transport, port)?.try_into().ok()?),
    ))
}
