//! The two selections of changes that outlast their generations. Each has its own files and its own space.

use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::history) enum KeptKind {
    /// What an undelete needs. It is kept apart, so that the updates of a namespace cannot displace its deletions.
    Deletions,
    /// Every change.
    Changes,
}

impl KeptKind {
    /// In the order of their importance, which is the order in which they are written.
    pub(in crate::history) const ALL: [Self; 2] = [Self::Deletions, Self::Changes];

    /// The folder within that of the history. It has no file `extent`, so versions that do not know it remove it when they start.
    pub(in crate::history) fn folder(self, dir: &Path) -> PathBuf {
        dir.join(match self {
            Self::Deletions => "deletions",
            Self::Changes => "changes",
        })
    }
}
