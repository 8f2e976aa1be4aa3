//! Asks the resolvers of other nodes for a name of the cluster, on the path that diverted queries take.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use tokio::net::UdpSocket;

use super::rules::DnsFallbackRules;
use super::selection::{PeerCandidate, ProbeReply};

const ROUND_MAX: Duration = Duration::from_secs(1);

/// Returns the replies of a round. `own` is the address of this node's resolver, and all resolvers have its port.
pub(super) async fn ask(
    own: SocketAddr,
    domain: &str,
    candidates: &[PeerCandidate],
) -> BTreeMap<IpAddr, ProbeReply> {
    let mut addresses = BTreeSet::new();

    for candidate in candidates {
        addresses.extend(candidate.addresses.iter().copied());
    }

    let mut replies = BTreeMap::new();

    if addresses.is_empty() {
        return replies;
    }

    let round = exchange(own, domain, addresses, &mut replies);

    if let Ok(Err(error)) = tokio::time::timeout(ROUND_MAX, round).await {
        tracing::debug!(%error, "failed to probe the resolvers of other nodes");
    }

    replies
}

async fn exchange(
    own: SocketAddr,
    domain: &str,
    mut awaited: BTreeSet<IpAddr>,
    replies: &mut BTreeMap<IpAddr, ProbeReply>,
) -> io::Result<()> {
    let name = Name::from_ascii(format!("kubernetes.default.svc.{domain}")).map_err(io::Error::other)?;
    let mut query = Message::query();
    query.add_query(Query::query(name, RecordType::A));
    let encoded = query.to_vec().map_err(io::Error::other)?;

    // Each round has a new port. Connection tracking would keep what the rules of both nodes did to the first packet.
    let socket = UdpSocket::from_std(DnsFallbackRules::socket(own.ip())?)?;

    for address in &awaited {
        // An address without a route counts as silent.
        let _ = socket.send_to(&encoded, (*address, own.port())).await;
    }

    let mut packet = [0; 512];

    while !awaited.is_empty() {
        let (length, from) = socket.recv_from(&mut packet).await?;

        let Ok(reply) = Message::from_vec(&packet[..length]) else {
            continue;
        };

        if reply.metadata.id != query.metadata.id || !awaited.remove(&from.ip()) {
            continue;
        }

        // A resolver without a complete zone fails, and counts as silent too.
        if reply.metadata.response_code == ResponseCode::NoError {
            replies.insert(from.ip(), ProbeReply::Answered);
        } else if reply.metadata.response_code == ResponseCode::Refused {
            replies.insert(from.ip(), ProbeReply::Refused);
        }
    }

    Ok(())
}
