//! Chooses between the history and the backups of the objects.

use jiff::Timestamp;

/// The objects at one revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectsAtRevision {
    /// Where they are.
    pub source: ObjectSource,
    /// Their revision.
    pub revision: u64,
    /// When it was written.
    pub time: Timestamp,
}

/// Where an earlier state of the objects is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectSource {
    /// The history of the server. It has no Events and Leases, so a backup of the same revision is preferred.
    History,
    /// A backup with its archive.
    Backup,
}

pub(crate) fn choose(states: &[ObjectsAtRevision]) -> Option<ObjectsAtRevision> {
    states
        .iter()
        .copied()
        .max_by_key(|state| (state.revision, state.source))
}
