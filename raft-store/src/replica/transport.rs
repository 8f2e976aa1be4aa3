//! The requests between members, and the interface that transports them.
//!
//! The replica calls a [`PeerTransport`] and does not know its implementations. [`crate::peers`] exports these types.

use std::fmt;
use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use proto::peer as message;

use super::snapshot::{IncomingSnapshot, SnapshotBytes, SnapshotStorage};
use crate::member_id::MemberId;

/// Sends requests to other members.
pub trait PeerTransport: Send + Sync + 'static {
    /// Sends a request to a member and returns the reply. If the future is dropped, the request may still be delivered.
    fn call(
        &self,
        to: MemberId,
        address: &str,
        request: PeerRequest,
    ) -> BoxFuture<'static, Result<PeerReply, TransportError>>;
}

/// The reason why a request has no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot reach the server: {reason}")]
pub struct TransportError {
    /// The error of the transport.
    pub reason: String,
    /// Whether the request may have arrived. If not, it is safe to repeat it.
    pub may_have_arrived: bool,
}

/// The reason why a member refused a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerRefusal {
    /// The sender belongs to another cluster, or to none.
    #[error("the request is from cluster {theirs:?}, and this server belongs to cluster {ours:?}")]
    Cluster {
        /// The sender's cluster.
        theirs: String,
        /// This member's cluster.
        ours: String,
    },
    /// The request is addressed to another member.
    #[error("the request is for server {meant}, and this is server {ours}")]
    Member {
        /// The addressed member.
        meant: u64,
        /// This member.
        ours: u64,
    },
    /// The request cannot be read, or needs a higher feature level than this version supports.
    #[error("cannot read the request: {what}")]
    Malformed {
        /// The error.
        what: String,
    },
    /// Only the leader answers this request.
    #[error("this server is not the leader")]
    NotLeader,
    /// This member cannot give the requested part of its history now.
    #[error("cannot read the history: {what}")]
    History {
        /// The error.
        what: String,
    },
    /// This member is shutting down, or its disk has failed.
    #[error("the store of this server is not running")]
    Stopped,
}

/// A request to another member.
#[derive(Debug, Clone)]
pub enum PeerRequest {
    /// Replicates log entries. Without entries it is a heartbeat.
    Append(message::AppendRequest),
    /// Asks for a vote.
    Vote(message::VoteRequest),
    /// Asks whether a vote would be granted.
    PreVote(message::VoteRequest),
    /// Sends a whole snapshot.
    Snapshot(message::SnapshotOffer, SnapshotBody),
    /// Transfers leadership.
    Transfer(message::TransferRequest),
    /// Asks for the index that a read has to wait for, and for the feature level that the member supports.
    ReadIndex(message::ReadIndexRequest),
    /// Forwards proposals to the leader.
    Propose(message::ProposeRequest),
    /// Asks to become a member.
    Admit(message::AdmitRequest),
    /// Asks the leader to remove a member.
    Remove(message::RemoveRequest),
    /// Asks the leader for a whole snapshot. The second value says where its bytes are stored.
    Fetch(message::FetchRequest, SnapshotDestination),
    /// Asks for a part of the history.
    History(message::HistoryRequest),
    /// Asks what the member reports about its own health.
    Summary(message::SummaryRequest),
}

/// The reply to a request of the same name.
#[derive(Debug, Clone)]
pub enum PeerReply {
    /// To [`PeerRequest::Append`].
    Append(message::AppendReply),
    /// To [`PeerRequest::Vote`] and [`PeerRequest::PreVote`].
    Vote(message::VoteReply),
    /// To [`PeerRequest::Snapshot`].
    Snapshot(message::SnapshotReply),
    /// To [`PeerRequest::Transfer`].
    Transfer(message::TransferReply),
    /// To [`PeerRequest::ReadIndex`].
    ReadIndex(message::ReadIndexReply),
    /// To [`PeerRequest::Propose`].
    Propose(message::ProposeReply),
    /// To [`PeerRequest::Admit`].
    Admit(message::AdmitReply),
    /// To [`PeerRequest::Remove`].
    Remove(message::RemoveReply),
    /// To [`PeerRequest::Fetch`].
    Fetch(SnapshotBody),
    /// To [`PeerRequest::History`].
    History(message::HistoryReply),
    /// To [`PeerRequest::Summary`].
    Summary(message::SummaryReply),
}

impl PeerRequest {
    /// The cluster, the sender and the addressee of the request.
    pub fn envelope(&self) -> Option<&message::Envelope> {
        match self {
            Self::Append(request) => request.envelope.as_ref(),
            Self::Vote(request) | Self::PreVote(request) => request.envelope.as_ref(),
            Self::Snapshot(offer, _) => offer.envelope.as_ref(),
            Self::Transfer(request) => request.envelope.as_ref(),
            Self::ReadIndex(request) => request.envelope.as_ref(),
            Self::Propose(request) => request.envelope.as_ref(),
            Self::Admit(request) => request.envelope.as_ref(),
            Self::Remove(request) => request.envelope.as_ref(),
            Self::Fetch(request, _) => request.envelope.as_ref(),
            Self::History(request) => request.envelope.as_ref(),
            Self::Summary(request) => request.envelope.as_ref(),
        }
    }
}

/// The storage for the bytes of a requested snapshot.
#[derive(Debug, Clone)]
pub struct SnapshotDestination(pub(crate) SnapshotStorage);

impl SnapshotDestination {
    /// A placeholder for the member that answers the request, which stores no snapshot.
    pub(crate) fn nowhere() -> Self {
        Self(SnapshotStorage::nowhere())
    }

    /// Starts to receive the snapshot.
    ///
    /// # Errors
    /// The file for it cannot be created.
    pub fn receive(&self) -> io::Result<SnapshotReceiver> {
        Ok(SnapshotReceiver(IncomingSnapshot::new(&self.0)?))
    }
}

/// Receives the bytes of a snapshot and verifies them as they arrive.
pub struct SnapshotReceiver(pub(crate) IncomingSnapshot);

impl SnapshotReceiver {
    /// Writes the next bytes. Blocks on the disk.
    ///
    /// # Errors
    /// The snapshot is damaged ([`io::ErrorKind::InvalidData`]), this version does not support its feature level
    /// ([`io::ErrorKind::Unsupported`]), or the write failed.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write(bytes)
    }

    /// Must be called after the last byte. Syncs the snapshot to disk.
    ///
    /// # Errors
    /// The snapshot is incomplete ([`io::ErrorKind::InvalidData`]), or the sync failed.
    pub fn finish(self) -> io::Result<SnapshotBody> {
        self.0.finish().map(SnapshotBody)
    }
}

/// The bytes of a snapshot that is being sent. Clones share them.
#[derive(Clone)]
pub struct SnapshotBody(pub(crate) SnapshotBytes);

impl SnapshotBody {
    /// Returns a reader that starts at the first byte. Reading blocks on the disk.
    ///
    /// # Errors
    /// The file does not exist any more, because a newer snapshot has replaced it.
    pub fn reader(&self) -> io::Result<Box<dyn Read + Send>> {
        self.0.reader()
    }

    /// Reads all bytes, for transports that work in memory.
    ///
    /// # Errors
    /// As [`SnapshotBody::reader`].
    pub fn bytes(&self) -> io::Result<Bytes> {
        let mut bytes = Vec::new();
        self.reader()?.read_to_end(&mut bytes)?;
        Ok(bytes.into())
    }
}

impl From<Bytes> for SnapshotBody {
    fn from(bytes: Bytes) -> Self {
        Self(SnapshotBytes::Memory(bytes))
    }
}

impl fmt::Debug for SnapshotBody {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("SnapshotBody")
    }
}

/// The connection of a store to the other members.
#[derive(Clone)]
pub struct PeerConfig {
    /// The identity of the cluster. Requests from other clusters are refused.
    pub cluster: Arc<str>,
    /// `host:port` at which the other members reach this one.
    pub address: Arc<str>,
    /// The transport for requests to the other members.
    pub transport: Arc<dyn PeerTransport>,
    /// How to start if there is no data yet.
    pub begin: BootstrapMode,
    /// Whether this member is a witness: it votes and keeps the log, has no history on disk, and leads only until a server can. It
    /// must stay the same as long as the data exists.
    pub is_witness: bool,
}

/// How a member without data starts. A member with data continues with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootstrapMode {
    /// As the only member of a new cluster.
    NewCluster,
    /// Without a cluster, until one admits it.
    Join,
}

impl fmt::Debug for PeerConfig {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            cluster,
            address,
            begin,
            ..
        } = self;

        write!(formatter, "Peering {{ {cluster}, {address}, {begin:?} }}")
    }
}
