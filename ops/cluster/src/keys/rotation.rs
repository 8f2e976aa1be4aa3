//! Replaces the key that encrypts objects while the servers run.
//!
//! One server offers a new key in a ConfigMap. Every server stores it and confirms that in the ConfigMap. Only then does it become
//! the current key, and when all have confirmed that too, the objects are written again. A rotation that stops at any step
//! leaves every object readable on every server. Old keys stay until `removal` finds that nothing needs them.
//!
//! The offered key is wrapped by the KMS provider, or else with a key that is derived from that of the peers' authority, which
//! is in no backup and no export. The offer also has the backup keys, and a copy of the new key that they open.

mod removal;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use access::seal::{AssociatedData, Keyring, OsRandom};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use command::failure::{Failure, FailureCode, FailureContext};
use controller_runtime::{Client, ObjectPath, PatchKind, ResourceType, panics};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use json_tree::json;
use kontiki_backup::keys::{self, BackupKey, CONFIG_MAP as NAME, WRAPPED_ENTRY};
use kontiki_backup::schedule::BackupRunner;
use parking_lot::Mutex;
use raft_store::{Feature, Interest, Key, Store, View};
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::file::KeyFile;
use super::signing::{RotationAction, RotationStatus, RotationSubject, SigningRotator};
pub use removal::PruneReport;

const CONFIG_MAPS: ResourceType = ResourceType::namespaced("", "v1", "configmaps", "ConfigMap");
const NAMESPACE: &str = "kube-system";

const BOND: AssociatedData<'_> = AssociatedData {
    resource: "encryption-key",
    namespace: NAMESPACE,
    name: NAME,
    uid: "",
};

const CONFIRMED_MAX: Duration = Duration::from_secs(20);
const LOOK_PAUSE: Duration = Duration::from_millis(50);
const RETRY: Duration = Duration::from_secs(5);
/// Number of commands that a server carries out at the same time.
const REQUESTS_MAX: usize = 8;

/// Held while the file of the keys is read and written again.
static CHANGING: Mutex<()> = Mutex::new(());

/// What `kontiki secrets` and `kontiki cert` ask of a server.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeyRequest {
    /// Report the state of the keys, without waiting for a running rotation.
    Status,
    /// Create a key, and let all servers encrypt with it.
    Rotate,
    /// The same, and replace the backup key, so that no earlier export opens later backups.
    RotateWithBackupKey,
    /// Write the objects again that the current key does not encrypt.
    Reencrypt,
    /// Find the old keys that nothing needs.
    Prune {
        /// Whether the keys are removed, and not only reported.
        removes: bool,
        /// Whether a key is removed although a backup needs it.
        ignores_backups: bool,
    },
    /// Take a step in the rotation of the CAs or of the key that signs tokens.
    Signing(RotationSubject, RotationAction),
}

/// The answer to every request.
#[derive(Debug, Serialize, Deserialize)]
pub struct KeyReport {
    /// The id of the key that encrypts.
    pub current: String,
    /// The number of objects that each key encrypts.
    pub objects: BTreeMap<String, usize>,
    /// The endpoint of the KMS provider that wraps the keys, if any.
    pub kms: Option<String>,
    /// The number of objects that the request has written.
    pub written: usize,
    /// The answer to [`KeyRequest::Prune`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pruned: Option<PruneReport>,
    /// The answer to [`KeyRequest::Signing`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotation: Option<RotationStatus>,
}

/// A request with the channel for its result.
pub type PendingKeyRequest = (KeyRequest, oneshot::Sender<Result<KeyReport, Failure>>);

/// The data of the ConfigMap. Each server adds the entry `server-ID` with the step that it has taken.
#[derive(Deserialize)]
struct KeyOffer {
    id: String,
    /// The key as the text of a key file with a provider, or else sealed and in base64.
    key: String,
    /// `offered` or `current`.
    state: String,
    #[serde(flatten)]
    confirmed: BTreeMap<String, String>,
}

/// A key that is about to be offered.
struct NewKey {
    id: String,
    /// As [`KeyOffer::key`].
    key: String,
    /// The same for a reader of backups, who has only the backup key.
    for_backups: String,
}

/// The keys of a running server.
#[derive(Clone)]
pub struct ServerKeys {
    /// The data directory of the server.
    pub dir: PathBuf,
    /// The keys that the API server uses.
    pub keyring: Arc<Keyring>,
    /// The store with the encrypted objects.
    pub store: Store,
}

impl KeyOffer {
    /// The offer in a view, with the revision of its ConfigMap.
    fn of(view: &View) -> Option<(Self, String)> {
        let (object, revision) = apiserver::stored::own_config_map(view, NAME)?;

        Some((Self::deserialize(&object["data"]).ok()?, revision.to_string()))
    }

    fn step(&self) -> String {
        format!("{} {}", self.id, self.state)
    }

    fn unwrap(&self, dir: &Path, file: &KeyFile) -> Result<Keyring, Failure> {
        const WHAT: &str = "cannot read the offered key";

        let keyring = match (
            &file.kms,
            self.key
                .strip_prefix("kms ")
                .and_then(|rest| rest.split_once('\n')),
        ) {
            // Only this server's own provider is asked, whatever the ConfigMap names.
            (Some(kms), Some((_, keys))) => {
                Some(KeyFile::unlock(&format!("kms {kms}\n{keys}"), None)?.keyring)
            }
            (None, Some(_)) => {
                return Err(
                    Failure::new(FailureCode::Conflict, WHAT).why("this server has no --kms-endpoint")
                );
            }
            (_, None) => Keyring::parse(
                &carrier(dir)?
                    .open(BOND, &STANDARD.decode(&self.key).step(WHAT)?)
                    .step(WHAT)?,
            ),
        };

        keyring
            .filter(|keyring| keyring.current() == self.id)
            .ok_or("it has another id")
            .step(WHAT)
    }
}

fn carrier(dir: &Path) -> Result<Keyring, Failure> {
    let secret = std::fs::read(dir.join("pki/peer-ca.key")).step("cannot read the key of the peer CA")?;
    Ok(Keyring::derived(&secret, "kontiki encryption key transport"))
}

/// Whether a new key was offered to the servers, and has not become the current one.
pub fn is_offered(view: &View) -> bool {
    KeyOffer::of(view).is_some_and(|(offer, _)| offer.state != "current")
}

impl ServerKeys {
    /// Takes the step that the state of this server asks for. It blocks.
    pub fn adopt(&self) -> Result<(), Failure> {
        let Some((offer, _)) = KeyOffer::of(&self.store.view()) else {
            return Ok(());
        };

        let is_current = offer.state == "current";

        if self.keyring.contains(&offer.id) && (!is_current || self.keyring.current() == offer.id) {
            return Ok(());
        }

        let _changing = CHANGING.lock();
        let file = KeyFile::read(&self.dir)?;

        let text = if file.keyring.contains(&offer.id) {
            file.keyring.to_text()
        } else {
            keys::merged(&file.keyring, &offer.unwrap(&self.dir, &file)?).to_text()
        };

        let mut lines: Vec<&str> = text.lines().collect();
        lines.sort_by_key(|line| !(is_current && line.split(' ').next() == Some(&offer.id)));
        let keyring = Keyring::parse(lines.join("\n").as_bytes()).expect("the lines of two keyrings");
        let file = KeyFile { keyring, ..file };
        file.write(&self.dir)?;
        self.keyring.replace(file.keyring);
        tracing::info!(key = offer.id, state = offer.state, "stored an encryption key");
        Ok(())
    }

    /// Follows the offers and answers requests, for as long as it is polled.
    pub async fn run(
        self,
        signing: SigningRotator,
        backups: BackupRunner,
        mut requests: mpsc::Receiver<PendingKeyRequest>,
    ) {
        let turn = Semaphore::new(1);

        let answering = async {
            let mut running = FuturesUnordered::new();

            loop {
                tokio::select! {
                    Some(asked) = requests.recv(), if running.len() < REQUESTS_MAX => {
                        running.push(self.serve(asked, &signing, &turn).boxed());
                    }
                    Some(()) = running.next() => {}
                    else => return,
                }
            }
        };

        tokio::join!(
            panics::retrying("keys", || self.follow(&signing.client)),
            panics::retrying("keys", || self.follow_orders(&signing.client, &backups)),
            panics::retrying("keys", || signing.follow()),
            answering
        );
    }

    /// Requests that change encryption keys wait for `turn`. The steps of `signing` have preconditions, and need not.
    async fn serve(&self, (request, answer): PendingKeyRequest, signing: &SigningRotator, turn: &Semaphore) {
        let _turn = match request {
            KeyRequest::Status | KeyRequest::Signing(..) => None,
            _ => turn.acquire().await.ok(),
        };

        if let Some(answered) = panics::contained("keys", "", self.answer(request, signing)).await {
            // The command may have been interrupted.
            let _ = answer.send(answered);
        }
    }

    async fn follow(&self, client: &Client) {
        loop {
            let watcher = self.store.watch(
                Interest::Object(Key::new("configmaps", NAMESPACE, NAME)),
                self.store.revision(),
            );

            let confirmed = self.confirm(client).await;

            if let Err(failure) = &confirmed {
                tracing::warn!(
                    failure = failure.summary(),
                    "cannot take over an encryption key, retrying"
                );
            }

            let has_changed = match watcher {
                Ok(mut watcher) if confirmed.is_ok() => watcher.next().await.is_ok(),
                _ => false,
            };

            if !has_changed {
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    async fn confirm(&self, client: &Client) -> Result<(), Failure> {
        let (Some((offer, _)), Some(own)) = (KeyOffer::of(&self.store.view()), self.store.own_member())
        else {
            return Ok(());
        };

        let keys = self.clone();
        let name = format!("server-{}", own.id);

        tasks::spawn_blocking(move || keys.adopt())
            .await
            .step("cannot store the key")??;

        if offer.confirmed.get(&name) != Some(&offer.step()) && self.keyring.contains(&offer.id) {
            let patch = json!({"data": {name: offer.step()}});

            client
                .patch(
                    &CONFIG_MAPS,
                    ObjectPath::namespaced(NAMESPACE, NAME),
                    PatchKind::Merge,
                    &patch,
                )
                .await
                .step("cannot confirm the key")?;
        }

        Ok(())
    }

    async fn answer(&self, request: KeyRequest, signing: &SigningRotator) -> Result<KeyReport, Failure> {
        let SigningRotator { api, client, .. } = signing;
        let mut pruned = None;
        let mut rotation = None;

        if let KeyRequest::Rotate | KeyRequest::RotateWithBackupKey = request {
            self.rotate(client, matches!(request, KeyRequest::RotateWithBackupKey))
                .await?;
        }

        if !matches!(request, KeyRequest::Status | KeyRequest::Signing(..)) {
            // The encrypted parts of these objects are opaque to the API server.
            signing.reseal().await?;
            super::join_token::reseal(client, &self.keyring).await?;
        }

        match request {
            KeyRequest::Prune {
                removes,
                ignores_backups,
            } => {
                pruned = Some(self.prune(client, removes, ignores_backups).await?);
            }
            KeyRequest::Signing(subject, action) => rotation = Some(signing.answer(subject, action).await?),
            KeyRequest::Status
            | KeyRequest::Rotate
            | KeyRequest::RotateWithBackupKey
            | KeyRequest::Reencrypt => {}
        }

        let written = match request {
            KeyRequest::Status | KeyRequest::Prune { .. } | KeyRequest::Signing(..) => 0,
            KeyRequest::Rotate | KeyRequest::RotateWithBackupKey | KeyRequest::Reencrypt => {
                api.reseal().await.map_err(|why| {
                    Failure::new(FailureCode::Unavailable, "not all objects were written again")
                        .why(why)
                        .fix("kontiki secrets reencrypt")
                })?
            }
        };

        let objects = self
            .store
            .view()
            .sealings()
            .map(|(id, count)| (id.to_string(), count))
            .collect();

        let text = std::fs::read_to_string(self.dir.join(super::file::NAME)).unwrap_or_default();

        let kms = text
            .lines()
            .next()
            .and_then(|line| line.strip_prefix("kms "))
            .map(str::to_owned);

        Ok(KeyReport {
            current: self.keyring.current(),
            objects,
            kms,
            written,
            pruned,
            rotation,
        })
    }

    async fn rotate(&self, client: &Client, replaces_backup_key: bool) -> Result<(), Failure> {
        // Upgrade from 0.5.0: after a rollback, the backups that the new key encrypts would not be found.
        if replaces_backup_key && !self.store.has(Feature::EncryptedBackups) {
            return Err(
                Failure::new(FailureCode::Skew, "cannot replace the key of the backups")
                    .why("backups are not encrypted until the upgrade is committed")
                    .fix("first run `kontiki upgrade commit`"),
            );
        }

        let dir = self.dir.clone();

        let NewKey { id, key, for_backups } =
            tasks::spawn_blocking(move || NewKey::generate(&dir, replaces_backup_key))
                .await
                .step("cannot create a key")??;

        let data = json!({"id": id, "key": key, WRAPPED_ENTRY: for_backups, "state": "offered"});

        let object =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME}, "data": data});

        let unavailable = |error| {
            Failure::new(FailureCode::Unavailable, "the key was not replaced")
                .why(error)
                .fix("see `kontiki status`")
        };

        client
            .apply(
                &CONFIG_MAPS,
                ObjectPath::namespaced(NAMESPACE, NAME),
                "kontiki",
                &object,
            )
            .await
            .map_err(unavailable)?;

        // With the revision, so that the offer of another rotation does not become current unconfirmed.
        let revision = self.confirmed(&format!("{id} offered")).await?;
        let patch = json!({"metadata": {"resourceVersion": revision}, "data": {"state": "current"}});

        client
            .patch(
                &CONFIG_MAPS,
                ObjectPath::namespaced(NAMESPACE, NAME),
                PatchKind::Merge,
                &patch,
            )
            .await
            .map_err(unavailable)?;

        self.confirmed(&format!("{id} current")).await.map(drop)
    }

    /// Waits until all servers have taken a step, and returns the revision of the ConfigMap.
    async fn confirmed(&self, step: &str) -> Result<String, Failure> {
        let deadline = tokio::time::Instant::now() + CONFIRMED_MAX;

        loop {
            let offer = KeyOffer::of(&self.store.view()).filter(|(offer, _)| offer.step() == step);
            let mut missing = self.store.servers();

            missing.retain(|member| {
                let taken = offer
                    .as_ref()
                    .and_then(|(offer, _)| offer.confirmed.get(&format!("server-{}", member.id)));

                taken.is_none_or(|taken| taken != step)
            });

            if let Some((_, revision)) = offer.filter(|_| missing.is_empty()) {
                return Ok(revision);
            }

            if tokio::time::Instant::now() >= deadline {
                let names: Vec<&str> = missing.iter().map(|member| member.address.as_str()).collect();

                return Err(Failure::new(
                    FailureCode::Conflict,
                    "the rotation has stopped; all objects are readable",
                )
                .why(format!(
                    "these servers have not stored the new key: {}",
                    names.join(", ")
                ))
                .fix("start, upgrade or remove them, or see their logs; then repeat the command"));
            }

            tokio::time::sleep(LOOK_PAUSE).await;
        }
    }
}

impl NewKey {
    fn generate(dir: &Path, replaces_backup_key: bool) -> Result<Self, Failure> {
        let KeyFile {
            kms,
            keyring: present,
        } = KeyFile::read(dir)?;
        let mut keyring = keys::rotated(&present);

        if replaces_backup_key {
            keyring = keys::with_new_backup_key(&keyring);
        }

        let for_backups = BackupKey::of(&keyring).wrap(&present, &keyring);
        let offered = KeyFile { kms, keyring };

        let key = match &offered.kms {
            Some(_) => offered.text()?,
            None => STANDARD.encode(carrier(dir)?.seal(BOND, offered.text()?.as_bytes(), &mut OsRandom)),
        };

        Ok(Self {
            id: offered.keyring.current(),
            key,
            for_backups,
        })
    }
}
