//! The requests between members, and the interface that transports them.
//!
//! A [`PeerTransport`] sends one request to a member and returns its reply. It may lose messages, delay or repeat them, or
//! change their order; the members still agree. Servers use gRPC over mutual TLS ([`grpc`]); the simulator has its own
//! transport.
//!
//! Upstream: `go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp`.

pub mod grpc;

pub use proto::peer as message;
pub use proto::store::Member;

pub use crate::replica::admission;
pub use crate::replica::transport::{
    BootstrapMode, PeerConfig, PeerRefusal, PeerReply, PeerRequest, PeerTransport, SnapshotBody,
    SnapshotDestination, SnapshotReceiver, TransportError,
};
