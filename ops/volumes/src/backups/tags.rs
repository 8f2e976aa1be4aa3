//! The tags of a snapshot, by which a user finds it with restic and the retention knows its own.

use volume_data::orders::Snapshot;

use crate::inventory::Volume;

/// Why a backup is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The schedule makes it, and will delete it.
    Scheduled,
    /// A user has asked for it. It is never deleted.
    Manual,
}

impl Kind {
    /// The kind of a snapshot. Those that a user has added with restic are manual.
    pub fn of(snapshot: &Snapshot) -> Self {
        if snapshot.tags.iter().any(|tag| tag == Self::Scheduled.tag()) {
            Self::Scheduled
        } else {
            Self::Manual
        }
    }

    /// The tag of its snapshots.
    pub fn tag(self) -> &'static str {
        match self {
            Self::Scheduled => "scheduled",
            Self::Manual => "manual",
        }
    }
}

/// The value of the tag `namespace`, `claim`, `node` or `copy`.
pub fn tag<'a>(snapshot: &'a Snapshot, name: &str) -> Option<&'a str> {
    snapshot.tags.iter().find_map(|tag| tag.strip_prefix(name)?.strip_prefix('='))
}

/// The tags of a new snapshot.
pub(super) fn tags(volume: &Volume, node: &str, kind: Kind) -> Vec<String> {
    let named = [("namespace", &*volume.namespace), ("claim", &*volume.claim), ("node", node)];
    let named = named.into_iter().chain(volume.place.copy.as_deref().map(|copy| ("copy", copy)));
    named.map(|(name, value)| format!("{name}={value}")).chain([kind.tag().to_owned()]).collect()
}
