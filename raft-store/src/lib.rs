//! A replicated, watchable, multi-version store on openraft and sled.
//!
//! This crate decides when a command is durable, when it becomes visible and which watchers are notified. The crate
//! `mvcc` decides what a command does. Neither of them interprets the bytes of an object.
//!
//! Start with [`Store`], which has all reads, writes and watches. A write takes this path:
//!
//! 1. [`Store::propose`] hands a transaction to `replica`, which forwards it to the leader.
//! 2. A quorum of the members syncs it to their [`log`].
//! 3. On each member, `machine` applies it and publishes the new state to readers.
//! 4. `hub` notifies the watchers, and then the proposer gets the outcome.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `store` | the public interface |
//! | `replica` | consensus through openraft, requests between members, snapshots, membership, backups |
//! | [`log`] | log entries in segment files; sled holds the list of the segments |
//! | `machine` | applies committed commands and publishes the state |
//! | `hub`, `watcher` | the topics of all watches, and the position of one watch |
//! | [`history`], `backfill` | older versions on disk, in sled, and their copy from other members |
//! | [`peers`] | the gRPC transport for the requests between members |
//! | `housekeeping`, `maintenance` | decide when to compact and to take a snapshot, and do it |
//! | `space`, `volume` | the free space on the disk, and the reserve for a full one |
//! | [`raft_metrics`] | the durations and elections that a member has observed |
//! | `inspection` | finds damaged files |
//! | `env` | the clock and the randomness, which the simulator replaces |
//!
//! Invariants: nothing is readable or sent to a watcher before it is committed and synced to disk; a slow watcher never
//! delays apply; this crate does not depend on HTTP or on Kubernetes kinds.
//!
//! Assertions state the invariants of the code. Damaged data from a disk or from another member is reported as an error
//! where it is decoded. An assertion that depends on such data should be a `debug_assert!`: tests and the simulator run it.
//!
//! Upstream: `go.etcd.io/etcd/server/v3/etcdserver`, `k8s.io/apiserver/pkg/storage/etcd3`.

mod alarm;
mod backfill;
mod env;
mod error;
pub mod history;
mod housekeeping;
mod hub;
mod inspection;
pub mod log;
mod machine;
mod maintenance;
mod member_id;
pub mod peers;
mod proposal;
pub mod raft_metrics;
mod replica;
mod space;
mod store;
mod summaries;
#[cfg(test)]
mod tests;
mod thread;
mod unread;
mod volume;
mod watcher;

pub use alarm::StorePanic;
pub use env::{Clock, Env, HashSeed, RandomSource};
pub use error::{OpenError, ProposeError, StoreReadError, WatchEnd};
pub use housekeeping::StoreLimits;
pub use inspection::{inspect, inspect_running};
pub use log::DamagedStoreFile;
pub use member_id::MemberId;
pub use mvcc::earlier_levels;
pub use mvcc::{
    Change, ChangeKind, CommandOutcome, Compacted, Entry, FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN, Feature,
    HashForm, Interest, Key, ObjectBytes, Precondition, REFUSED_BY_FENCE, Revision, StateHash, StoredObject,
    Term, Transaction, View, WriteOperation, WriteOrigin,
};
pub use proto::peer::ReplicationState;
pub use replica::{
    AnnounceOutcome, LogPosition, MemberInfo, MemberLevel, MembershipError, MemorySnapshot, NoAnswerError,
    OutdatedMember, RaftStorage, RaiseLevelError, StoppedMember, backup, check_unused, untrusted,
};
pub use space::{FREE_BYTES_MIN, RESERVE_BYTES, SpaceShortage, make_room_to_start};
pub use store::{RewindEpoch, RewindGuard, RewindSummary, Store, StoreOptions};
pub use summaries::{SummaryChannel, SummaryQuery};
pub use volume::MountedFileSystem;
pub use watcher::StoreWatcher;
