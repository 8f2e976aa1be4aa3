//! Feature levels: what the servers of a cluster may write while some of them still run the previous release.
//!
//! This module is the only place that decides which level a feature needs. docs/internals/checklists/feature-level.md describes
//! how to add one. [`crate::earlier_levels`] has what the stored data of lower levels still needs.
//!
//! Upstream: `go.etcd.io/etcd/server/v3/etcdserver/version`.

use crate::types::CommandBody;

/// The highest feature level that this version supports.
pub const FEATURE_LEVEL_MAX: u32 = 7;

/// The level of the previous release. A program that does not support it cannot run beside this one, so the features up to this
/// level need no gate.
pub const FEATURE_LEVEL_MIN: u32 = 6;

/// Something that the previous release cannot read, or a change in what `apply` does with a command. It may only be used
/// once the replicated level has reached [`Feature::level`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Upgrade from 0.5.0: a setting that is not stored has the same default in every cluster. That release would use its own
    /// default, so a cluster stores the values that its applications depend on before it gets this level.
    UniformDefaults,
    /// Upgrade from 0.5.0: backups of format 2, which are compressed and encrypted. That release would take them for damaged ones.
    EncryptedBackups,
    /// Upgrade from 0.5.0: the records of certificates and their revocations. A server of that release would ignore a revocation.
    Revocations,
    /// Upgrade from 0.5.0: the records of evidence in the history. That release would list them as deleted objects, and they would
    /// displace what it keeps for undeleting.
    Evidence,
    /// Upgrade from 0.5.0: store format 5, whose history is compressed with zstd. That release would take it for damaged.
    ZstdHistory,
}

impl Feature {
    /// The lowest level at which the feature may be used.
    pub const fn level(self) -> u32 {
        match self {
            Self::UniformDefaults
            | Self::EncryptedBackups
            | Self::Revocations
            | Self::Evidence
            | Self::ZstdHistory => 7,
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
    fn the_features_of_this_release_share_the_level_after_that_of_the_previous_one() {
        assert_eq!(FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN + 1);
        assert_eq!(Feature::UniformDefaults.level(), FEATURE_LEVEL_MAX);
        assert_eq!(Feature::EncryptedBackups.level(), FEATURE_LEVEL_MAX);
    }

    #[test]
    fn a_level_above_the_highest_is_unsupported() {
        assert_eq!(check_supported(FEATURE_LEVEL_MAX), Ok(()));
        let needed = FEATURE_LEVEL_MAX + 1;
        assert_eq!(check_supported(needed), Err(UnsupportedLevel { needed }));
    }
}
