//! Which pods may use an image that is already on the node.
//!
//! An image that was pulled with credentials is available to pods that have the same credentials, or the same pull secret.
//! Other pods have to prove to the registry that they may pull it. Names that the agent did not pull are available to
//! all pods, for example those that were loaded from an archive, also if it has pulled the same image from another repository.
//!
//! Upstream: `pkg/kubelet/images/pullmanager`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use jiff::Timestamp;
use proto::cri::Image;
use serde::{Deserialize, Serialize};

use super::keyring::{PullCredential, SecretId};
use super::reference;
use crate::runtime::ContainerRuntime;
use crate::state::{StateDb, StateError, StateRecord};

/// Most secrets that are remembered for an image of a repository. Pods with others have to ask the registry.
const SECRETS_MAX: usize = 100;

/// The credentials that may use an image of a repository. The key is `<image id>/<repository>`, because access to one
/// repository does not give access to another one that contains the same image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct PullRecord {
    /// Time of the last pull, in seconds since 1970.
    at: i64,
    /// The image was pulled without credentials.
    everyone: bool,
    /// The secrets with which the image was pulled, and the hashes of their credentials.
    secrets: BTreeMap<SecretId, String>,
}

impl StateRecord for PullRecord {
    const KIND: &'static str = "pulled";
}

/// A pull that has begun and whose result is not recorded. The key is `<image name>#<number>`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PullIntent;

impl StateRecord for PullIntent {
    const KIND: &'static str = "pulling";
}

/// What the records say about a pod's access to an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImageAccess {
    /// Every pod may use the image.
    Everyone,
    /// Only pods with certain credentials may use it.
    WithCredentials,
    /// The registry has to decide.
    AskRegistry,
}

/// The records about pulled images.
#[derive(Clone)]
pub struct PullRecords {
    state: StateDb,
    /// Distinguishes simultaneous pulls of one image.
    next: std::sync::Arc<AtomicU64>,
}

/// A pull in progress.
pub struct PullInProgress(String);

impl PullRecords {
    /// Continues with the records of an earlier agent.
    pub async fn new(state: StateDb, runtime: &dyn ContainerRuntime) -> Self {
        let ledger = PullRecords {
            state,
            next: std::sync::Arc::default(),
        };

        if let Err(error) = ledger.recover(runtime).await {
            tracing::warn!(error, "failed to check the records of pulled images");
        }

        ledger
    }

    /// An agent that was killed after a pull did not record who may use the image. No pod may use it before it has
    /// pulled it again.
    async fn recover(&self, runtime: &dyn ContainerRuntime) -> Result<(), String> {
        let interrupted = self
            .state
            .all::<PullIntent>("")
            .map_err(|error| error.to_string())?;

        let images = runtime.images().await.map_err(|error| error.to_string())?;

        for (key, _) in interrupted {
            let name = key.rsplit_once('#').map_or(key.as_str(), |(name, _)| name);

            let is_it = |image: &&Image| {
                image
                    .repo_tags
                    .iter()
                    .chain(&image.repo_digests)
                    .any(|tag| tag == name)
            };

            if let Some(image) = images.iter().find(is_it) {
                let key = record_key(&image.id, &reference::repository(name));
                let keep = |old: Option<&PullRecord>| Some(old.cloned().unwrap_or_default());

                self.state
                    .update(&key, keep)
                    .await
                    .map_err(|error| error.to_string())?;
            }

            self.state
                .update::<PullIntent>(&key, |_| None)
                .await
                .map_err(|error| error.to_string())?;
        }

        self.prune(&images, Timestamp::now())
            .await
            .map_err(|error| error.to_string())
    }

    /// Removes the records of images that the runtime did not have at `listed_at`.
    async fn prune(&self, images: &[Image], listed_at: Timestamp) -> Result<(), StateError> {
        let listed_at = listed_at.as_second();

        for (key, _) in self.state.all::<PullRecord>("")? {
            let belongs_to = |image: &Image| {
                key.strip_prefix(&image.id)
                    .is_some_and(|rest| rest.starts_with('/'))
            };

            if images.iter().any(belongs_to) {
                continue;
            }

            let if_old = move |old: Option<&PullRecord>| old.filter(|old| old.at >= listed_at).cloned();
            self.state.update(&key, if_old).await?;
        }

        Ok(())
    }

    /// Returns who may use an image under a name. Asks the registry if the records cannot be read.
    pub fn access(&self, image: &Image, full: &str) -> ImageAccess {
        let read = || -> Result<ImageAccess, StateError> {
            if let Some(pulled) = self
                .state
                .get::<PullRecord>(&record_key(&image.id, &reference::repository(full)))?
            {
                return Ok(match pulled {
                    PullRecord { everyone: true, .. } => ImageAccess::Everyone,
                    PullRecord { secrets, .. } if secrets.is_empty() => ImageAccess::AskRegistry,
                    PullRecord { .. } => ImageAccess::WithCredentials,
                });
            }

            let listed = reference::listed(full);

            // A pull of a tag also creates the name with the digest.
            let by_digest = listed.contains('@');
            let repository = reference::repository(full);

            let creates_it = |(key, _): &(String, PullIntent)| {
                let name = key.rsplit_once('#').map_or(key.as_str(), |(name, _)| name);
                name == listed || (by_digest && reference::repository(name) == repository)
            };

            // Without a name of its own, the pod has used the id of the image, which reaches it in every repository.
            let has_name = image
                .repo_tags
                .iter()
                .chain(&image.repo_digests)
                .any(|name| *name == listed);

            let is_pulled = self.state.all::<PullIntent>(&repository)?.iter().any(creates_it)
                || (!has_name
                    && !self
                        .state
                        .all::<PullRecord>(&format!("{}/", image.id))?
                        .is_empty());

            Ok(if is_pulled {
                ImageAccess::AskRegistry
            } else {
                ImageAccess::Everyone
            })
        };

        read().unwrap_or_else(|error| {
            tracing::warn!(%error, image = full, "asking the registry who may use an image");
            ImageAccess::AskRegistry
        })
    }

    /// Whether one of the credentials gives access to the image. Remembers it if it is new.
    pub async fn admits(&self, image: &Image, full: &str, credentials: &[PullCredential]) -> bool {
        let key = record_key(&image.id, &reference::repository(full));

        let Ok(Some(pulled)) = self.state.get::<PullRecord>(&key) else {
            return false;
        };

        let is_known = |credential: &&PullCredential| {
            let mut hashes = pulled.secrets.values();
            pulled.secrets.contains_key(&credential.source) || hashes.any(|hash| *hash == credential.hash)
        };

        let Some(credential) = credentials.iter().find(is_known).cloned() else {
            return false;
        };

        if pulled.secrets.len() < SECRETS_MAX || pulled.secrets.contains_key(&credential.source) {
            let remember = move |old: Option<&PullRecord>| {
                let mut pulled = old?.clone();
                pulled.secrets.insert(credential.source, credential.hash);
                Some(pulled)
            };

            if let Err(error) = self.state.update(&key, remember).await {
                tracing::warn!(%error, image = full, "failed to remember who may use an image");
            }
        }

        true
    }

    /// Records that a pull begins. Without this, an image would be available to all pods if the agent is killed before
    /// it records the result.
    pub async fn begin(&self, full: &str) -> Result<PullInProgress, StateError> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let key = format!("{}#{number}", reference::listed(full));
        self.state.update(&key, |_| Some(PullIntent)).await?;
        Ok(PullInProgress(key))
    }

    /// Records the result of a pull: the image, and the credential that the registry accepted.
    pub async fn end(
        &self,
        begun: PullInProgress,
        full: &str,
        result: Option<(&Image, Option<PullCredential>)>,
        runtime: &dyn ContainerRuntime,
    ) {
        let recorded = match result {
            Some((image, credential)) => self.pulled(image, full, credential, runtime).await,
            None => Ok(()),
        };

        // If the result could not be recorded, the pull stays recorded as unfinished, so that the image is not
        // available to all pods.
        let ended = match recorded {
            Ok(()) => self.state.update::<PullIntent>(&begun.0, |_| None).await,
            Err(error) => Err(error),
        };

        if let Err(error) = ended {
            tracing::warn!(%error, image = full, "failed to record the pull of an image");
        }
    }

    async fn pulled(
        &self,
        image: &Image,
        full: &str,
        credential: Option<PullCredential>,
        runtime: &dyn ContainerRuntime,
    ) -> Result<(), StateError> {
        let key = record_key(&image.id, &reference::repository(full));
        let is_new = self.state.get::<PullRecord>(&key)?.is_none();
        let now = Timestamp::now();
        let record = move |old: Option<&PullRecord>| Some(merge(old, credential, now.as_second()));
        self.state.update(&key, record).await?;

        // Every new image is an occasion to remove old records, so that their number follows that of the images.
        if is_new && let Ok(images) = runtime.images().await {
            self.prune(&images, now).await?;
        }

        Ok(())
    }
}

/// Adds the credential of a successful pull to the record. The oldest knowledge is replaced if there is too much of it.
fn merge(old: Option<&PullRecord>, credential: Option<PullCredential>, now: i64) -> PullRecord {
    let mut pulled = old.cloned().unwrap_or_default();
    pulled.at = now;

    match credential {
        _ if pulled.everyone => {}
        None => {
            pulled.everyone = true;
            pulled.secrets.clear();
        }
        Some(credential) => {
            if pulled.secrets.len() >= SECRETS_MAX && !pulled.secrets.contains_key(&credential.source) {
                pulled.secrets.pop_first();
            }

            pulled.secrets.insert(credential.source, credential.hash);
        }
    }

    pulled
}

fn record_key(image_id: &str, repository: &str) -> String {
    format!("{image_id}/{repository}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_loaded_name_stays_open_after_a_pull_of_the_same_image() {
        let dir = tempfile::tempdir().unwrap();

        let ledger = PullRecords {
            state: StateDb::open(dir.path()).await,
            next: std::sync::Arc::default(),
        };

        let image = Image {
            id: "sha256:1".to_owned(),
            repo_tags: ["a.io/loaded:1", "b.io/private:1", "c.io/running:1"]
                .map(str::to_owned)
                .into(),
            repo_digests: vec!["c.io/running@sha256:2".to_owned()],
            ..Image::default()
        };

        let record = PullRecord::default();

        ledger
            .state
            .put(&record_key(&image.id, "b.io/private"), Some(&record))
            .await
            .unwrap();

        let _running = [
            ledger.begin("c.io/running:1").await.unwrap(),
            ledger.begin("a.io/loaded:2").await.unwrap(),
        ];

        assert_eq!(ledger.access(&image, "a.io/loaded:1"), ImageAccess::Everyone);

        for name in [
            "b.io/private:1",
            "c.io/running:1",
            "c.io/running@sha256:2",
            "sha256:1",
            "d.io/other@sha256:2",
        ] {
            assert_eq!(ledger.access(&image, name), ImageAccess::AskRegistry, "{name}");
        }
    }
}
