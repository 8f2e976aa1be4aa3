//! A place in the history.

use mvcc::Revision;

/// A revision, and the time from which it was the newest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RevisionTime {
    /// The revision.
    pub revision: Revision,
    /// Microseconds since 1970.
    pub time_us: i64,
}
