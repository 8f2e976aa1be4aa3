//! Keeps what a receiver has got in a ConfigMap, so that the next leader neither repeats a finding nor forgets to resolve it.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use controller_runtime::{Client, ObjectPath, ResourceType};
use json_tree::{Value, json};
use netproxy::views::text;
use raft_store::{Key, View};

use super::plan::{Alert, AlertId, Alerts, Notification};

const NAME: &str = "kontiki-notified";
/// The file in the data directory with what is not in the ConfigMap yet. The repair of an outage often restarts the server.
const FILE: &str = "notified.json";
/// The file always has at least this size, so that it can be rewritten on a full disk.
const FILE_BYTES: usize = 32 << 10;
const MAPS: ResourceType = ResourceType::namespaced("", "v1", "configmaps", "ConfigMap");
const WRITE_MAX: Duration = Duration::from_secs(5);

/// What this server has sent and could not record yet. It also sends while the cluster cannot write.
pub(super) struct DeliveryLog {
    file: PathBuf,
    /// The fingerprint of the receiver.
    receiver: String,
    /// `None` for a resolved alert.
    unsaved: BTreeMap<AlertId, Option<Alert>>,
}

/// Why a ConfigMap was not written. After a timeout, the write may still happen.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConfigMapWriteError {
    #[error("the write has timed out")]
    TimedOut,
    #[error("{}", controller_runtime::failure::message(.0))]
    Api(kube::Error),
}

pub(super) fn key(name: &str) -> Key {
    Key::new("configmaps", "kube-system", name)
}

/// The data and the revision of a ConfigMap of Kontiki. These are never encrypted.
pub(super) fn stored(view: &View, name: &str) -> Option<(Value, u64)> {
    let (object, revision) = apiserver::stored::own_config_map(view, name)?;
    Some((object["data"].clone(), revision.0))
}

/// Creates a ConfigMap, or replaces the one at a revision.
pub(super) async fn write(
    client: &Client,
    name: &str,
    data: Value,
    revision: Option<u64>,
) -> Result<(), ConfigMapWriteError> {
    let mut object =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data});

    let writing = match revision {
        Some(revision) => {
            object["metadata"]["resourceVersion"] = json!(revision.to_string());
            client.update(&MAPS, ObjectPath::namespaced("kube-system", name), &object)
        }
        None => client.create(&MAPS, ObjectPath::collection_in("kube-system"), &object),
    };

    let written = tokio::time::timeout(WRITE_MAX, writing)
        .await
        .map_err(|_| ConfigMapWriteError::TimedOut)?;

    written.map(drop).map_err(ConfigMapWriteError::Api)
}

impl DeliveryLog {
    /// A file that is missing or damaged has no alerts. At worst, one is then sent again or not resolved.
    pub(super) fn open(dir: &Path) -> Self {
        let file = dir.join(FILE);

        let kept: Option<(String, Vec<_>)> = std::fs::read(&file)
            .ok()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok());

        let (receiver, unsaved) = kept.unwrap_or_default();

        Self {
            file,
            receiver,
            unsaved: unsaved.into_iter().collect(),
        }
    }

    /// Returns whether the receiver is another one than before. That has got nothing from this server.
    pub(super) async fn select(&mut self, receiver: String) -> bool {
        let is_other = self.receiver != receiver;

        if is_other {
            self.receiver = receiver;
            self.unsaved = BTreeMap::new();
            self.keep().await;
        }

        is_other
    }

    async fn keep(&self) {
        let file = self.file.clone();
        let text = json!([self.receiver, self.unsaved.iter().collect::<Vec<_>>()]).to_string();

        let writing = tasks::spawn_blocking(move || {
            let mut file = std::fs::File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(file)?;

            let mut bytes = text.into_bytes();

            bytes.resize(
                bytes.len().max(FILE_BYTES).max(file.metadata()?.len() as usize),
                b' ',
            );

            file.write_all(&bytes).and_then(|()| file.sync_data())
        });

        // A disk that hangs or fails must not keep its finding from being sent.
        if !matches!(tokio::time::timeout(WRITE_MAX, writing).await, Ok(Ok(Ok(())))) {
            tracing::warn!(file = %self.file.display(), "cannot record the notifications");
        }
    }

    /// The alerts that the receiver has got and that are not resolved.
    pub(super) fn sent(&self, view: &View) -> Alerts {
        let data = stored(view, NAME)
            .map(|(data, _)| data)
            .filter(|data| text(&data["receiver"]) == self.receiver);

        let listed: Option<Vec<Alert>> =
            data.and_then(|data| serde_json::from_str(text(&data["alerts"])).ok());

        let mut sent: Alerts = listed
            .into_iter()
            .flatten()
            .map(|alert| (alert.id.clone(), alert))
            .collect();

        for (id, alert) in &self.unsaved {
            match alert {
                Some(alert) => sent.insert(id.clone(), alert.clone()),
                None => sent.remove(id),
            };
        }

        sent
    }

    pub(super) async fn add(&mut self, Notification { new, resolved, .. }: Notification) {
        if new.is_empty() && resolved.is_empty() {
            return;
        }

        self.unsaved
            .extend(new.into_iter().map(|alert| (alert.id.clone(), Some(alert))));

        self.unsaved
            .extend(resolved.into_iter().map(|alert| (alert.id, None)));

        self.keep().await;
    }

    /// After a failure, the next call tries again.
    pub(super) async fn save(&mut self, client: &Client, view: View) {
        if self.unsaved.is_empty() {
            return;
        }

        let alerts = json!(self.sent(&view).into_values().collect::<Vec<_>>()).to_string();
        let revision = stored(&view, NAME).map(|(_, revision)| revision);

        match write(
            client,
            NAME,
            json!({"receiver": self.receiver, "alerts": alerts}),
            revision,
        )
        .await
        {
            Ok(()) => {
                self.unsaved.clear();
                self.keep().await;
            }
            Err(error) => tracing::debug!(
                error = error.to_string(),
                "cannot record the notifications, retrying"
            ),
        }
    }
}
