//! Stands for the texts by which a recorder recognizes an object or an event. They would take a kilobyte for each event.

use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::LazyLock;

/// The keys are secret, so users cannot choose names whose events are counted as those of another object.
static HASHERS: LazyLock<[RandomState; 2]> = LazyLock::new(Default::default);

/// A hash of 128 bits. Only equal values of one process have the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct EventDigest([u64; 2]);

impl EventDigest {
    pub(super) fn of(value: impl Hash) -> Self {
        Self(HASHERS.each_ref().map(|hasher| hasher.hash_one(&value)))
    }
}
