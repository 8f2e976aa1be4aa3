//! Measures the network to the other servers, and fetches what they report about themselves.
//!
//! The requests have their own connections, so that they neither wait for replication nor disturb it.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use raft_store::peers::grpc::GrpcTransport;
use raft_store::peers::message::{Envelope, SummaryReply, SummaryRequest};
use raft_store::peers::{PeerReply, PeerRequest, PeerTransport as _, TransportError};
use raft_store::{MemberId, MemberInfo};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};

use super::retransmits::PacketLoss;

/// How long all probes of a link may take.
const PROBING_MAX: Duration = Duration::from_secs(3);
/// The shortest of several round trips counts, because a busy host delays some of them.
const PROBES_MIN: usize = 3;
const PROBES_MAX: usize = 10;
/// After a round trip this short, further probes would change no finding.
const NEAR: Duration = Duration::from_millis(20);
/// TCP sends a lost segment again after this time at the earliest.
const RETRANSMISSION_MIN: Duration = Duration::from_millis(200);
/// The other server probes its own links before it answers.
const SUMMARY_WAIT_MAX: Duration = Duration::from_secs(6);

/// The way from one server to another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PeerLink {
    /// The number of the other server.
    pub to: String,
    /// The time of the shortest probe.
    pub round_trip_ms: Option<u64>,
    /// The share of the recent packets that were lost.
    pub loss_percent: Option<u64>,
    /// How far the clock of the other server is ahead.
    pub skew_ms: Option<i64>,
    /// Why no probe was answered.
    pub error: Option<String>,
}

/// The reason why a server has given no summary.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SummaryError {
    /// The request for the summary got no reply.
    #[error("it sends no report")]
    Silent,
    /// The server replies without a summary, because it is starting or stopping.
    #[error("it is starting or stopping")]
    NotRunning,
    /// The answer of the server cannot be decoded.
    #[error("its report cannot be read: {0}")]
    Unreadable(String),
}

/// The reason why one request to a member has no usable reply.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("no answer within {0:?}")]
    TimedOut(Duration),
    #[error("{}", .0.reason)]
    Transport(TransportError),
    #[error("the reply is of another type than the request")]
    WrongReply,
    #[error("{}", SummaryError::NotRunning)]
    NotRunning,
    #[error(transparent)]
    Decode(serde_json::Error),
}

/// The connections of this server for probes and summaries.
pub struct PeerLinks {
    transport: GrpcTransport,
    cluster: String,
    member: MemberId,
    losses: Mutex<BTreeMap<String, PacketLoss>>,
}

impl PeerLinks {
    pub(super) fn new(transport: GrpcTransport, cluster: String, member: MemberId) -> Self {
        Self {
            transport,
            cluster,
            member,
            losses: Mutex::default(),
        }
    }

    /// Counts the lost packets to the other members. Must be called regularly, because only recent losses count.
    pub fn sample(&self, others: &[MemberInfo]) {
        self.losses()
            .retain(|address, _| others.iter().any(|other| other.address == *address));

        for other in others {
            self.loss_percent(&other.address);
        }
    }

    /// Measures the link to a member.
    pub async fn probe(&self, member: &MemberInfo) -> PeerLink {
        let deadline = Instant::now() + PROBING_MAX;
        let mut link = PeerLink::default();
        let mut times = Vec::<Duration>::new();
        let is_counted = self.loss_percent(&member.address).is_some();

        while times.len() < PROBES_MAX {
            let sent = Instant::now();
            let sent_ms = Timestamp::now().as_millisecond();

            let answer = timeout_at(deadline, self.call(member, true)).await;

            let reply = match answer.unwrap_or(Err(LinkError::TimedOut(PROBING_MAX))) {
                Ok(reply) => reply,
                Err(error) => {
                    if times.is_empty() {
                        link.error = Some(error.to_string());
                    }

                    break;
                }
            };

            let took = sent.elapsed();

            if times.iter().all(|other| took < *other) {
                let milliseconds = u32::try_from(took.as_millis()).unwrap_or(u32::MAX);
                let arrived = i64::try_from(reply.time_ms).ok();
                link.skew_ms = arrived.map(|arrived| arrived - sent_ms - i64::from(milliseconds / 2));
                link.round_trip_ms = Some(milliseconds.into());
            }

            times.push(took);

            if is_counted && times.len() >= PROBES_MIN && times.iter().any(|took| *took < NEAR) {
                break;
            }
        }

        if link.error.is_none() {
            link.loss_percent = self
                .loss_percent(&member.address)
                .or_else(|| delayed_percent(&times));

            // A busy host delays all probes, but not evenly. A proxy on the way does, and the kernel sees only the way to it.
            let of_kernel = self
                .losses()
                .get(&member.address)
                .and_then(|losses| losses.round_trip_ms);

            if let Some(of_kernel) = of_kernel.filter(|_| !are_even(&times)) {
                link.round_trip_ms = link.round_trip_ms.map(|time| time.min(of_kernel));
            }
        }

        PeerLink {
            to: member.id.to_string(),
            ..link
        }
    }

    /// Fetches the summary of a member.
    pub async fn summary<T: DeserializeOwned>(&self, member: &MemberInfo) -> Result<T, SummaryError> {
        let asking = async {
            timeout(PROBING_MAX, self.call(member, true)).await.ok()?.ok()?;

            timeout(SUMMARY_WAIT_MAX, self.call(member, false))
                .await
                .ok()?
                .ok()
        };

        match asking.await {
            None => Err(SummaryError::Silent),
            Some(reply) if reply.summary.is_empty() => Err(SummaryError::NotRunning),
            Some(reply) => serde_json::from_slice(&reply.summary)
                .map_err(|error| SummaryError::Unreadable(error.to_string())),
        }
    }

    /// Sends a message to a witness, and returns its answer.
    pub(crate) async fn exchange<T: DeserializeOwned>(
        &self,
        witness: &MemberInfo,
        message: Vec<u8>,
    ) -> Result<T, LinkError> {
        let request = SummaryRequest {
            message: message.into(),
            ..SummaryRequest::default()
        };

        let reply = timeout(SUMMARY_WAIT_MAX, self.send(witness, request))
            .await
            .map_err(|_| LinkError::TimedOut(SUMMARY_WAIT_MAX))??;

        if reply.summary.is_empty() {
            return Err(LinkError::NotRunning);
        }

        serde_json::from_slice(&reply.summary).map_err(LinkError::Decode)
    }

    async fn call(&self, member: &MemberInfo, is_probe: bool) -> Result<SummaryReply, LinkError> {
        self.send(
            member,
            SummaryRequest {
                is_probe,
                ..SummaryRequest::default()
            },
        )
        .await
    }

    /// The first request after a restart of the member may fail on the old connection, so it is repeated once.
    async fn send(&self, member: &MemberInfo, request: SummaryRequest) -> Result<SummaryReply, LinkError> {
        let envelope = Envelope {
            cluster: self.cluster.clone(),
            from: self.member.0,
            to: member.id.0,
        };

        let request = PeerRequest::Summary(SummaryRequest {
            envelope: Some(envelope),
            ..request
        });

        let reply = match self
            .transport
            .call(member.id, &member.address, request.clone())
            .await
        {
            Err(_) => self.transport.call(member.id, &member.address, request).await,
            reply => reply,
        };

        match reply.map_err(LinkError::Transport)? {
            PeerReply::Summary(reply) => Ok(reply),
            _ => Err(LinkError::WrongReply),
        }
    }

    /// `None` if the kernel does not tell.
    fn loss_percent(&self, address: &str) -> Option<u64> {
        let to = address.parse().ok()?;

        self.losses()
            .entry(address.to_owned())
            .or_default()
            .sample(to)
            .ok()
    }

    fn losses(&self) -> MutexGuard<'_, BTreeMap<String, PacketLoss>> {
        self.losses.lock()
    }
}

/// Whether at least five probes, and most of them, took at most 5 % longer than the shortest.
fn are_even(times: &[Duration]) -> bool {
    let Some(shortest) = times.iter().min() else {
        return false;
    };

    let even = times
        .iter()
        .filter(|took| **took <= *shortest + *shortest / 20)
        .count();

    even >= 5 && 2 * even > times.len()
}

/// Estimates the loss from the probes that took as long as a retransmission. The first one may have opened the connection.
fn delayed_percent(times: &[Duration]) -> Option<u64> {
    let shortest = *times.iter().min()?;

    let delayed = times
        .iter()
        .skip(1)
        .filter(|took| **took >= shortest + RETRANSMISSION_MIN)
        .count();

    Some(if delayed < PROBES_MIN {
        0
    } else {
        (delayed * 100 / times.len()) as u64
    })
}
