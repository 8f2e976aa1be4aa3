//! Replication: combines openraft with the log, the state machine and the peer transport of this crate.
//!
//! Invariant: no module outside this folder uses openraft.
//!
//! Upstream: `go.etcd.io/etcd/server/v3/etcdserver`.

mod address_book;
mod applier;
mod arrivals;
pub mod backup;
mod consistency;
mod convert;
mod floor;
mod guard;
mod inquiry;
mod ledger;
mod levels;
mod log_store;
mod medium;
mod member;
mod membership;
mod memory_snapshot;
mod moving;
mod network;
mod pace;
mod peer_requests;
mod progress;
mod recovery;
mod reinstall;
mod rollback;
mod runtime;
mod sent;
mod snapshot;
mod stall;
mod supervisor;
mod tail;
#[cfg(test)]
mod tests;
pub(crate) mod transport;
mod types;
pub mod untrusted;
mod witness;

use applier::Applier;
pub use levels::{MemberLevel, NoAnswerError, OutdatedMember, RaiseLevelError};
use log_store::LogStore;
pub(crate) use medium::{LOG, SNAPSHOTS};
pub use medium::{RaftStorage, check_unused};
pub use membership::{MemberInfo, MembershipError};
pub use memory_snapshot::MemorySnapshot;
pub use moving::AnnounceOutcome;
pub(crate) use network::PeerClient;
use network::PeerClientFactory;
pub use recovery::{LogPosition, StoppedMember};
use snapshot::SnapshotStorage;
pub(crate) use snapshot::{CHECKSUM, HEAD, check_head};
pub(crate) use supervisor::{MediumOpener, Replica};
pub use witness::admission;
