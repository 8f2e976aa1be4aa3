//! The type parameters of openraft.

use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use mvcc::Command;

use super::runtime::EngineRuntime;

/// A command in the log. Cloning only increments a reference count: the caller, the log entries in memory and the state
/// share the bytes of an object.
#[derive(Debug, Clone)]
pub(crate) struct Proposal(Arc<(Arc<Command>, OnceLock<Bytes>)>);

impl Proposal {
    /// A proposal for one entry of the log.
    pub(crate) fn new(command: Arc<Command>) -> Self {
        Self(Arc::new((command, OnceLock::new())))
    }

    pub(crate) fn command(&self) -> &Command {
        &self.0.0
    }

    /// The stored record of its entry. The log and the messages to all members share it.
    pub(crate) fn record(&self, encode: impl FnOnce() -> Bytes) -> &Bytes {
        self.0.1.get_or_init(encode)
    }
}

impl PartialEq for Proposal {
    fn eq(&self, other: &Self) -> bool {
        self.command() == other.command()
    }
}

impl Eq for Proposal {}

impl fmt::Display for Proposal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "proposal {:032x}", self.command().proposal.0)
    }
}

/// The data that the membership contains for each member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct RaftNode {
    /// `host:port`; empty if the member has never had peers.
    pub(crate) address: String,
    /// Whether the member is a witness. This never changes.
    pub(crate) is_witness: bool,
}

/// Learns what becomes of a write. The engine calls it in its own tasks.
pub(crate) trait WriteObserver<T>: Send + Sync {
    fn on_commit(&self);
    /// `None` if the engine has stopped without a result.
    fn on_end(&self, result: Option<T>);
}

/// Reports to an [`WriteObserver`], without a channel and a task in between.
pub(crate) struct WriteResponder<T>(Option<Arc<dyn WriteObserver<T>>>);

impl<T> WriteResponder<T> {
    pub(crate) fn new(observer: Arc<dyn WriteObserver<T>>) -> Self {
        Self(Some(observer))
    }
}

impl<T: 'static> openraft::raft::responder::Responder<TypeConfig, T> for WriteResponder<T> {
    fn on_commit(&mut self, _: LogId) {
        self.0.iter().for_each(|observer| observer.on_commit());
    }

    fn on_complete(mut self, result: T) {
        self.0.take().expect("only taken at the end").on_end(Some(result));
    }
}

impl<T> Drop for WriteResponder<T> {
    fn drop(&mut self) {
        self.0.iter().for_each(|observer| observer.on_end(None));
    }
}

/// Random numbers are derived from the seed of the scope in which Raft is started.
type SeededRuntime = openraft::rt::deterministic_rng::DeterministicRng<EngineRuntime>;

openraft::declare_raft_types!(
    /// The configuration of openraft's types.
    pub(crate) TypeConfig:
        D = Proposal,
        R = (),
        NodeId = u64,
        Node = RaftNode,
        // With these leader ids a term has at most one leader. A fence contains only a term, so it depends on this.
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = SeededRuntime,
        Responder<T> = WriteResponder<T>,
);

pub(crate) type RaftEntry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, RaftNode>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// The log index of a membership; 0 before the first one.
pub(super) fn membership_index(membership: &StoredMembership) -> u64 {
    membership.log_id().as_ref().map_or(0, |log_id| log_id.index())
}
