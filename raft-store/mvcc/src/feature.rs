//! Feature levels: what the servers of a cluster may write while some of them still run an older version.
//!
//! This module is the only place that decides which level a feature needs. docs/internals/checklists/feature-level.md describes
//! how to add one.
//!
//! Upstream: `go.etcd.io/etcd/server/v3/etcdserver/version`.

use crate::types::CommandBody;

/// The highest feature level that this version supports.
pub const FEATURE_LEVEL_MAX: u32 = 7;

/// Something that an earlier version cannot read, or a change in what `apply` does with a command. It may only be used
/// once the replicated level has reached [`Feature::level`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Snapshots of format 2, whose header names a feature level above 0. Versions without feature levels refuse the
    /// format, so that they cannot start from a state whose later commands they would misread.
    LeveledSnapshots,
    /// The settings of the cluster for node ports, tokens and Pod Security. Earlier versions would not apply them.
    AccessSettings,
    /// The setting `ingress-annotations=apply`. An earlier leader would serve Ingresses without their logins.
    IngressAnnotations,
    /// The settings `sized-volumes` and `volume-backup-interval`, and operations on volumes. An earlier leader would not delete
    /// the new volumes, and would schedule pods to a volume that is being moved.
    Datasets,
    /// The state hash in the form [`crate::HashForm::Xxh3`], and snapshots that have this hash and store similar objects as edits.
    /// Earlier versions could neither compare the hash nor read the snapshots and backups.
    CompactState,
    /// Members that are witnesses. An earlier version would drop the mark from the membership, and take them for servers.
    Witnesses,
    /// Pushed images, and the settings `share-images` and `pushed-images-size`. An earlier server would not protect their records,
    /// and would send its nodes to a registry for them.
    Images,
    /// The setting `preview` and the feature gates that came with it. An earlier server would ignore all gates, and drop the
    /// certificates from the volumes of new pods.
    Preview,
    /// The feature gates and settings that came after the preview. An earlier server would ignore such a setting, and all gates
    /// if the list names one that it does not know.
    LaterSettings,
    /// A setting that is not stored has the same default in every cluster. An earlier server would use its own default, so a
    /// cluster stores the values that its applications depend on before it gets this level.
    UniformDefaults,
    /// Backups of format 2, which are compressed and encrypted. An earlier server would take them for damaged ones.
    EncryptedBackups,
}

impl Feature {
    /// Every feature.
    pub const ALL: [Self; 11] = [
        Self::LeveledSnapshots,
        Self::AccessSettings,
        Self::IngressAnnotations,
        Self::Datasets,
        Self::CompactState,
        Self::Witnesses,
        Self::Images,
        Self::Preview,
        Self::LaterSettings,
        Self::UniformDefaults,
        Self::EncryptedBackups,
    ];

    /// The lowest level at which the feature may be used.
    pub const fn level(self) -> u32 {
        match self {
            Self::LeveledSnapshots => 1,
            Self::AccessSettings => 2,
            Self::IngressAnnotations => 3,
            Self::Datasets | Self::CompactState | Self::Witnesses | Self::Images => 4,
            Self::Preview => 5,
            Self::LaterSettings => 6,
            Self::UniformDefaults | Self::EncryptedBackups => 7,
        }
    }
}

/// The level that the content of a command needs. A command that needs more than the replicated level is refused.
pub(crate) fn level_of(body: &CommandBody) -> u32 {
    match body {
        // Raising the level needs none: it is what takes a cluster from level 0 to the next.
        CommandBody::Transact(_) | CommandBody::Compact(_) | CommandBody::RaiseFeatureLevel { .. } => 0,
    }
}

/// Stored data or a message needs a higher feature level than this version supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster uses feature level {needed}, and this version supports levels up to {FEATURE_LEVEL_MAX}; install the \
     version that the other servers run"
)]
pub struct UnsupportedLevel {
    /// The level that is needed.
    pub needed: u32,
}

/// Checks that this version supports a level.
///
/// # Errors
/// The level is higher than [`FEATURE_LEVEL_MAX`].
pub fn check_supported(needed: u32) -> Result<(), UnsupportedLevel> {
    if needed > FEATURE_LEVEL_MAX {
        Err(UnsupportedLevel { needed })
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_level_is_that_of_the_newest_feature() {
        let highest = Feature::ALL.iter().map(|feature| feature.level()).max();
        assert_eq!(highest, Some(FEATURE_LEVEL_MAX));
    }

    #[test]
    fn a_level_above_the_highest_is_unsupported() {
        assert_eq!(check_supported(FEATURE_LEVEL_MAX), Ok(()));
        let needed = FEATURE_LEVEL_MAX + 1;
        assert_eq!(check_supported(needed), Err(UnsupportedLevel { needed }));
    }
}
