//! The pure state machine of the store: versions, preconditions, indexes, history.
//!
//! This crate decides what a committed command does to the state and what a reader sees at a revision.
//! It is total, deterministic and synchronous: it uses no clock, no randomness and no I/O, does not iterate in
//! hash order and never parses the bytes of an object. The only thing that it knows about Raft is the term in
//! which a command was committed.
//!
//! ```text
//! apply  put a, put b        ->  revisions 1..=2, visible at 2
//! apply  put a, delete b     ->  revisions 3..=4, visible at 4
//! watch  after 3             ->  delete b @4     (a resume point may lie inside a transaction)
//! view_at 3                  ->  read as 4       (a reader never sees half a transaction)
//! view_at 1                  ->  read as 2: a@1 b@2, undone backwards through the history
//! compact 2, view_at 1       ->  compacted: oldest is 2
//! ```
//!
//! Start with [`StoreState::apply`], through which every command goes, and with [`View`], which answers all reads.
//! [`StoreState::check`] asserts the invariants.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `types`, `entry` | commands, stored versions and changes |
//! | `state`, `precondition` | apply a command, or refuse it |
//! | `view`, `table`, `index`, `tree` | the objects at one revision, by key, attribute and owner |
//! | `history`, `marks` | the recent changes, and the filter that finds those of a watch |
//! | `object_bytes`, `bases`, `edits` | keep similar objects as edits of a common base |
//! | `hash` | the hash by which members compare their states |
//! | [`feature`] | the feature levels, which let versions differ during an upgrade |
//! | [`earlier_levels`] | the forms of the state in the stored data of earlier releases |
//! | [`wire`], [`encode`], [`decode`], [`records`] | the formats of commands and of the records of a snapshot |
//!
//! Upstream: `go.etcd.io/etcd/server/v3/storage/mvcc`.

mod bases;
pub mod decode;
pub mod earlier_levels;
mod edits;
pub mod encode;
mod entry;
pub mod feature;
mod fields;
mod hash;
mod history;
mod index;
mod marks;
mod object_bytes;
mod precondition;
pub mod records;
mod state;
mod table;
mod tree;
mod types;
mod view;
pub mod wire;

pub use entry::{Change, ChangeKind, CommandOutcome, Entry, REFUSED_BY_FENCE, REFUSED_BY_LEVEL};
pub use feature::{FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN, Feature};
pub use hash::{Checksum, HashForm, StateHash};
pub use history::{Compacted, RecentHistory};
pub use index::is_indexed;
pub use object_bytes::ObjectBytes;
pub use state::{ApplyResult, Command, ProposalId, StoreState};
pub use types::{
    CommandBody, Interest, Key, Precondition, Revision, StoredObject, Term, Transaction, WriteOperation,
    WriteOrigin,
};
pub use view::View;
