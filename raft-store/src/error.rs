//! The errors of the store. The variants of each type differ in what the caller has to do next.

use std::io;

use mvcc::Revision;

use crate::member_id::MemberId;

/// The reason why a store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The data cannot be read or written, or it needs a higher feature level than this version supports
    /// ([`io::ErrorKind::Unsupported`]). The data is not damaged.
    #[error(transparent)]
    Medium(#[from] io::Error),
    /// The stored data is damaged. It must be replaced, never repaired in place.
    #[error("the stored data is damaged: {what}")]
    Damaged {
        /// The damage that was found.
        what: String,
    },
    /// The data is that of a witness and was opened as a server, or the reverse. The data is not damaged.
    #[error("{what}")]
    Role {
        /// The contradiction.
        what: String,
    },
    /// The replication engine did not start.
    #[error("replication did not start: {reason}")]
    Replication {
        /// The error of the engine.
        reason: String,
    },
}

/// The reason why a proposal returned no result. Each variant tells the caller whether the write may still happen.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The proposal was not appended anywhere. It is safe to retry on another member.
    #[error("this server is not the leader")]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<MemberId>,
    },
    /// The proposal was not appended anywhere. A smaller transaction may be accepted.
    #[error("a transaction of {bytes} bytes exceeds the limit of {bytes_max}")]
    TooLarge {
        /// The size of the transaction.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The proposal was not appended anywhere. The store is shutting down or has failed.
    #[error("the store has stopped")]
    Stopped,
    /// The proposal may have been committed. Retry only if the command is idempotent.
    #[error("the outcome of the proposal is unknown")]
    Unknown,
}

/// The reason why a read returned no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreReadError {
    /// No leader confirmed that this member is up to date.
    #[error("no contact with the cluster leader")]
    NoLeader,
    /// This member's state differs from that of the majority and is being replaced.
    #[error("the state of this server is wrong and is being replaced")]
    Wrong,
    /// The store is shutting down or has failed.
    #[error("the store has stopped")]
    Stopped,
}

/// The reason why a watch ended. All changes delivered so far are correct.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WatchEnd {
    /// The watcher was too slow and was disconnected. A new watch after `resume` loses nothing, as long as history
    /// reaches back that far.
    #[error("the watcher was too slow, it may resume after revision {resume}")]
    Lagged {
        /// The last revision that was delivered.
        resume: Revision,
    },
    /// This member does not have the changes after `resume`. The client has to list again.
    #[error("the changes after revision {resume} are not available, the oldest is {oldest}")]
    Gone {
        /// The last revision that was delivered.
        resume: Revision,
        /// The oldest revision at which a watch may start.
        oldest: Revision,
    },
    /// The store is shutting down or has failed.
    #[error("the store has stopped")]
    Stopped,
}
