//! The feature level of the cluster, and the two ways in which it rises: at the start to that of the previous release, and on
//! request to that of this one.

use std::time::Duration;

use futures::future::BoxFuture;
use mvcc::{CommandBody, CommandOutcome, FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN, Feature};

use super::Store;
use crate::replica::{MemberLevel, OutdatedMember, RaiseLevelError};

/// Pause between two attempts to reach the minimum level.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

impl Store {
    /// The feature level that the cluster uses, as far as this member has applied the log.
    pub fn feature_level(&self) -> u32 {
        self.inner.shared.state().feature_level()
    }

    /// Whether the cluster's feature level allows a feature. Ask this before writing a command or sending a message
    /// that the previous release does not understand.
    pub fn has(&self, feature: Feature) -> bool {
        self.inner.shared.state().has(feature)
    }

    /// Asks every member, learners included, which feature levels it supports.
    pub async fn member_levels(&self) -> Vec<MemberLevel> {
        let (_membership, levels) = self.inner.replica.member_levels().await;
        levels
    }

    /// Returns once the cluster has at least [`FEATURE_LEVEL_MIN`], and raises the level of older data to it. That level keeps the
    /// releases before the previous one out: they refuse its log entry, and so neither follow nor win an election.
    ///
    /// A quorum is enough, so that a cluster also starts while one of its members is lost.
    ///
    /// # Errors
    /// The level is lower, and a member answers that runs such a release.
    pub fn reach_minimum_level(&self) -> BoxFuture<'_, Result<(), OutdatedMember>> {
        Box::pin(async move {
            let is_witness = self.own_member().is_some_and(|member| member.is_witness);

            while self.feature_level() < FEATURE_LEVEL_MIN {
                // This member may only be behind.
                let is_current = self.linearizable().await.is_ok();

                if self.feature_level() >= FEATURE_LEVEL_MIN {
                    break;
                }

                let (membership, members) = self.inner.replica.member_levels().await;
                members.iter().try_for_each(MemberLevel::check_minimum)?;

                // A witness may propose nothing.
                if is_current && !is_witness {
                    match self.propose_level(FEATURE_LEVEL_MIN, membership).await {
                        Ok(()) => break,
                        Err(error) => tracing::warn!(%error, "failed to raise the feature level, retrying"),
                    }
                }

                tokio::time::sleep(RETRY_PAUSE).await;
            }

            Ok(())
        })
    }

    /// Raises the cluster's feature level to the highest one that this version supports, and returns the level. Does
    /// nothing if it has been reached. Any member may be asked.
    ///
    /// # Errors
    /// A member does not support the level or does not answer, the members changed meanwhile, or there is no leader.
    pub fn raise_feature_level(&self) -> BoxFuture<'_, Result<u32, RaiseLevelError>> {
        Box::pin(self.raise_to(FEATURE_LEVEL_MAX))
    }

    /// Raises the level if every member supports it.
    pub(crate) async fn raise_to(&self, level: u32) -> Result<u32, RaiseLevelError> {
        self.linearizable().await?;

        if self.feature_level() >= level {
            return Ok(self.feature_level());
        }

        let (membership, members) = self.inner.replica.member_levels().await;

        for member in &members {
            member.check(level)?;
        }

        self.propose_level(level, membership).await?;
        Ok(level)
    }

    /// `membership` is the log index of the membership that was asked.
    async fn propose_level(&self, level: u32, membership: u64) -> Result<(), RaiseLevelError> {
        match self
            .submit(CommandBody::RaiseFeatureLevel { level, membership })
            .await?
        {
            CommandOutcome::Applied { .. } => {
                tracing::info!(level, "feature level raised");
                Ok(())
            }
            CommandOutcome::Refused { .. } => Err(RaiseLevelError::MembersChanged),
        }
    }
}
