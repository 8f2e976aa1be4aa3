//! Removes unused tokens once a day. It concerns tokens that older versions created automatically for each
//! account. A token that was not used for a year is marked as invalid, and deleted a year later.

use std::time::Duration;

use controller_runtime::client::{ObjectList, PatchKind};
use controller_runtime::{Client, DeleteOptions, ObjectKey, ObjectView as _, failure};
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};

use super::TokenCaches;
use super::plan::{self, Secret, TokenCleanupAction};
use crate::views::ConfigMap;
use crate::{ControllerContext, resources};

/// Time between two checks.
const PERIOD: Duration = Duration::from_secs(24 * 3600);
/// Time without use after which a token is marked, and after which a marked token is deleted.
const UNUSED_MAX: SignedDuration = SignedDuration::from_hours(365 * 24);
/// The ConfigMap with the day from which on the API server records the use of tokens.
const TRACKING: &str = "kube-apiserver-legacy-service-account-token-tracking";

struct LegacyTokenCleaner {
    client: Client,
    /// May read everything.
    reader: Client,
    caches: TokenCaches,
}

pub(super) fn start(context: &mut ControllerContext<'_>, caches: &TokenCaches) {
    let client = context.client("legacy-service-account-token-cleaner");

    let cleaner = LegacyTokenCleaner {
        client,
        reader: context.reader.clone(),
        caches: caches.clone(),
    };

    let cancel = context.cancel.clone();

    context.spawn(Box::pin(async move {
        cancel
            .run_until_cancelled(controller_runtime::panics::retrying("token-cleaner", || {
                cleaner.run()
            }))
            .await;
    }));
}

impl LegacyTokenCleaner {
    async fn run(&self) {
        self.caches.synced().await;
        let mut ticks = tokio::time::interval(PERIOD);

        loop {
            ticks.tick().await;

            if let Err(error) = self.clean(controller_runtime::clock::now()).await {
                tracing::warn!(%error, "failed to clean up unused tokens of service accounts");
            }
        }
    }

    async fn clean(&self, now: Timestamp) -> Result<(), kube::Error> {
        let tracking: ConfigMap = self
            .client
            .get(&resources::CONFIG_MAPS, "kube-system", TRACKING)
            .await?;

        let since = tracking
            .data
            .get("since")
            .and_then(|day| plan::tracked_since(day));

        // Without records of a whole year it is unknown which tokens are unused.
        if since.is_none_or(|since| now < since + UNUSED_MAX) {
            return Ok(());
        }

        let mut outcome = Ok(());

        for secret in self.caches.secrets.all() {
            outcome = outcome.and(self.clean_one(&secret, now).await);
        }

        outcome
    }

    async fn clean_one(&self, secret: &Secret, now: Timestamp) -> Result<(), kube::Error> {
        let metadata = secret.metadata();

        let account = self
            .caches
            .accounts
            .get(&ObjectKey::new(metadata.namespace.clone(), secret.account()));

        let account = account.as_ref().map(|account| &***account);

        // The pods are listed only if the token would be marked or deleted otherwise.
        let mut fate = plan::fate(secret, account, false, now, UNUSED_MAX);

        if fate != TokenCleanupAction::Keep && self.is_mounted(&metadata.namespace, &metadata.name).await? {
            fate = TokenCleanupAction::Keep;
        }

        match fate {
            TokenCleanupAction::Keep => {}
            TokenCleanupAction::Mark(day) => {
                let label = json!({"metadata": {"uid": metadata.uid, "labels": {plan::INVALID_SINCE: day}}});
                let path = metadata.path();

                let answer = self
                    .client
                    .patch(&resources::SECRETS, path, PatchKind::Merge, &label)
                    .await;

                ignore_outdated(answer.map(drop))?;
            }
            TokenCleanupAction::Delete => {
                let mut options = DeleteOptions::of(&metadata.uid);

                if let Some(preconditions) = &mut options.preconditions {
                    preconditions.resource_version = Some(metadata.resource_version.clone());
                }

                let namespace = &metadata.namespace;
                let name = &metadata.name;

                ignore_outdated(
                    self.client
                        .delete(&resources::SECRETS, namespace, name, &options)
                        .await,
                )?;
            }
        }

        Ok(())
    }

    /// Whether a pod of the namespace uses the Secret.
    async fn is_mounted(&self, namespace: &str, secret: &str) -> Result<bool, kube::Error> {
        let pods: ObjectList<Value> = self.reader.list(&resources::PODS, namespace, &[]).await?;

        Ok(pods
            .items
            .iter()
            .any(|pod| plan::names_secret(&pod["spec"], secret)))
    }
}

/// Ignores failures because another client changed or deleted the Secret. The next check sees its new state.
fn ignore_outdated(answer: Result<(), kube::Error>) -> Result<(), kube::Error> {
    match answer {
        Err(error) if !failure::is_conflict(&error) && !failure::is_not_found(&error) => Err(error),
        _ => Ok(()),
    }
}
