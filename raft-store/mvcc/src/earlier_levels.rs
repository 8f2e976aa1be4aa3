//! The forms of the state at the feature levels of earlier releases.
//!
//! Their snapshots, logs and backups must open, and a log must give the same state as when it was written. So these thresholds
//! stay for good. A new store also has level 0 until its first command. No level has changed the result of a transaction.

/// From this level on, a snapshot has format 2. Releases without feature levels refuse that format, so they cannot start from a
/// state whose later commands they would misread.
pub const LEVELED_SNAPSHOTS: u32 = 1;

/// From this level on, the state hash has the form [`crate::HashForm::Xxh3`], and a snapshot stores similar objects as edits.
pub const COMPACT_STATE: u32 = 4;
