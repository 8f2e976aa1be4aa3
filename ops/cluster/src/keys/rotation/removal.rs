//! Removes the encryption keys that nothing needs any more.
//!
//! One server writes an order into a ConfigMap. Each server answers with its old keys and with what needs them there: objects,
//! its history, or backups of format 1. Later backups carry their keys. A second order names the keys that no server needs. Each
//! server looks again before it removes one, so an outdated or restored order removes nothing that is in use.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use access::seal::{AssociatedData, OsRandom};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use command::failure::{Failure, FailureCode, FailureContext};
use controller_runtime::{Client, ObjectPath, PatchKind};
use jiff::Timestamp;
use json_tree::{Value, json};
use kontiki_backup::keys::{is_backup_key, may_have_plain_backups};
use kontiki_backup::schedule::BackupRunner;
use kontiki_backup::{folder, request};
use raft_store::{Interest, Key, MemberId, Store, View};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{CHANGING, CONFIG_MAPS, KeyOffer, LOOK_PAUSE, NAMESPACE, RETRY, ServerKeys, carrier};
use crate::keys::file::KeyFile;

const NAME: &str = "kontiki-encryption-removal";

const BOND: AssociatedData<'_> = AssociatedData {
    resource: "encryption-key-removal",
    namespace: NAMESPACE,
    name: NAME,
    uid: "",
};

/// How long a running server may take to begin with an order, and to read its history.
const BEGUN_MAX: Duration = Duration::from_secs(10);
const ANSWERED_MAX: Duration = Duration::from_secs(1800);

/// For each old key, what needs it.
pub type KeyUses = BTreeMap<String, Vec<String>>;

/// The result of `kontiki secrets prune-keys`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PruneReport {
    /// The ids of the removed keys.
    pub removed: Vec<String>,
    /// The old keys that remain. Nothing needs those with an empty list.
    pub kept: KeyUses,
}

/// The entry `order`. It is encrypted, so that only a server of this cluster can give it.
#[derive(Serialize, Deserialize)]
struct PruneRequest {
    remove: Vec<String>,
    ignores_backups: bool,
}

/// The entry `server-ID`, in which one server reports the keys that it still needs.
#[derive(Serialize, Deserialize)]
struct ServerKeyNeeds {
    /// The entry `order` that is answered.
    order: String,
    /// `None` while the server looks.
    needs: Option<KeyUses>,
}

impl ServerKeys {
    /// Finds the keys that no server needs, and with `removes` removes them from all.
    pub(super) async fn prune(
        &self,
        client: &Client,
        removes: bool,
        ignores_backups: bool,
    ) -> Result<PruneReport, Failure> {
        let before = self
            .order(
                client,
                &PruneRequest {
                    remove: Vec::new(),
                    ignores_backups,
                },
            )
            .await?;

        let unused = before.iter().filter(|(_, needs)| needs.is_empty());
        let mut remove: Vec<String> = unused.map(|(id, _)| id.clone()).collect();

        if !removes || remove.is_empty() {
            return Ok(PruneReport {
                removed: Vec::new(),
                kept: before,
            });
        }

        let kept = self
            .order(
                client,
                &PruneRequest {
                    remove: remove.clone(),
                    ignores_backups,
                },
            )
            .await?;

        remove.retain(|id| !kept.contains_key(id));

        Ok(PruneReport {
            removed: remove,
            kept,
        })
    }

    /// Gives an order, and merges the answers of all servers.
    async fn order(&self, client: &Client, order: &PruneRequest) -> Result<KeyUses, Failure> {
        let sealed = carrier(&self.dir)?.seal(BOND, json!(order).to_string().as_bytes(), &mut OsRandom);
        let order = STANDARD.encode(sealed);
        let began = Instant::now();
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME}, "data": {"order": order}});

        client
            .apply(
                &CONFIG_MAPS,
                ObjectPath::namespaced(NAMESPACE, NAME),
                "kontiki",
                &object,
            )
            .await
            .map_err(unavailable)?;

        loop {
            let data = read(client).await?;
            let mut merged = KeyUses::new();
            let mut late = Vec::new();
            let mut is_whole = true;

            for member in self.store.servers() {
                match answer(&data, member.id)
                    .filter(|answer| answer.order == order)
                    .map(|answer| answer.needs)
                {
                    Some(Some(needs)) => merge(&mut merged, needs),
                    begun => {
                        is_whole = false;
                        let most = if begun.is_some() { ANSWERED_MAX } else { BEGUN_MAX };
                        late.extend((began.elapsed() > most).then_some(member.address));
                    }
                }
            }

            if is_whole {
                merged.retain(|id, _| !is_backup_key(id));
                return Ok(merged);
            }

            if !late.is_empty() {
                return Err(Failure::new(
                    FailureCode::Conflict,
                    "not all servers have said which keys they need",
                )
                .why(format!("these servers do not answer: {}", late.join(", ")))
                .fix("start, upgrade or remove them, or see their logs; then repeat the command"));
            }

            tokio::time::sleep(LOOK_PAUSE).await;
        }
    }

    /// Carries out orders for as long as it is polled.
    pub(super) async fn follow_orders(&self, client: &Client, backups: &BackupRunner) {
        loop {
            let key = Key::new("configmaps", NAMESPACE, NAME);
            let watcher = self.store.watch(Interest::Object(key), self.store.revision());
            let obeyed = self.obey(client, backups).await;

            if let Err(failure) = &obeyed {
                tracing::warn!(
                    failure = failure.summary(),
                    "cannot look for unused encryption keys, retrying"
                );
            }

            let has_changed = match watcher {
                Ok(mut watcher) if obeyed.is_ok() => watcher.next().await.is_ok(),
                _ => false,
            };

            if !has_changed {
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    async fn obey(&self, client: &Client, backups: &BackupRunner) -> Result<(), Failure> {
        let is_there = self.store.view().find("configmaps", NAMESPACE, NAME).is_some();

        let Some(own) = self.store.own_member().filter(|_| is_there) else {
            return Ok(());
        };

        let data = read(client).await?;
        let carrier = carrier(&self.dir)?;
        let text = data["order"].as_str().unwrap_or_default();

        let plain = STANDARD
            .decode(text)
            .ok()
            .and_then(|sealed| carrier.open(BOND, &sealed).ok());

        let Some(order) = plain.and_then(|plain| serde_json::from_slice::<PruneRequest>(&plain).ok()) else {
            return Ok(());
        };

        match answer(&data, own.id).filter(|answer| answer.order == text) {
            Some(ServerKeyNeeds { needs: Some(_), .. }) => return Ok(()),
            Some(_) => {}
            None => {
                reply(
                    client,
                    own.id,
                    ServerKeyNeeds {
                        order: text.to_owned(),
                        needs: None,
                    },
                )
                .await?
            }
        }

        if !order.remove.is_empty() {
            // The next start begins with this snapshot, and needs the keys of its objects.
            self.store.snapshot().await.step("cannot write a snapshot")?;
        }

        let keys = self.clone();
        let backups = backups.clone();

        let carrying = tasks::spawn_blocking(move || {
            let directory = request::BackupReport::of(&backups, &keys.dir)
                .directory
                .filter(|_| !order.ignores_backups && may_have_plain_backups(&keys.keyring));

            keys.remove_unused(&order.remove, directory.as_deref())
        });

        let needs = carrying.await.step("the search was interrupted")??;

        reply(
            client,
            own.id,
            ServerKeyNeeds {
                order: text.to_owned(),
                needs: Some(needs),
            },
        )
        .await
    }

    /// Removes those of the keys `wanted` that this server does not need, and returns what needs its other old keys. It blocks.
    fn remove_unused(&self, wanted: &[String], backups: Option<&Path>) -> Result<KeyUses, Failure> {
        let mut needs: KeyUses = self
            .keyring
            .ids()
            .into_iter()
            .skip(1)
            .map(|id| (id, Vec::new()))
            .collect();

        let ids: Vec<_> = needs.keys().cloned().collect();
        let address = self.store.own_member().map(|own| own.address);
        let server = format!("server {}", address.unwrap_or_default());

        if let Some(need) = backups.and_then(|dir| of_plain_backups(dir, &self.store.view(), &server)) {
            merge(&mut needs, ids.iter().map(|id| (id.clone(), vec![need.clone()])));
        }

        let _changing = CHANGING.lock();

        // The objects first: one that is replaced meanwhile is in the history afterwards.
        merge(&mut needs, in_objects(&self.store.view()));

        merge(
            &mut needs,
            in_history(&self.store, &server).step("cannot read the history")?,
        );

        // Upgrade from 0.5.0: its servers would take a backup key for an unused one, and order its removal.
        let backup_keys = ids.iter().filter(|id| is_backup_key(id));
        merge(
            &mut needs,
            backup_keys.map(|id| (id.clone(), vec!["the backups".to_owned()])),
        );

        let current = self.keyring.current();
        needs.retain(|id, _| ids.contains(id) && *id != current);
        let is_unused = |id: &&String| needs.get(*id).is_some_and(Vec::is_empty);
        let unused: Vec<String> = wanted.iter().filter(is_unused).cloned().collect();

        if !unused.is_empty() {
            let file = KeyFile::read(&self.dir)?;
            file.keyring.remove(&unused);
            file.write(&self.dir)?;
            self.keyring.remove(&unused);
            tracing::info!(keys = unused.join(", "), "removed unused encryption keys");
        }

        needs.retain(|id, _| !unused.contains(id));
        Ok(needs)
    }
}

fn in_objects(view: &View) -> KeyUses {
    let objects = |count| vec![format!("{count} objects; run `kontiki secrets reencrypt`")];

    let mut needs: KeyUses = view
        .sealings()
        .map(|(id, count)| (id.to_string(), objects(count)))
        .collect();

    if let Some((offer, _)) = KeyOffer::of(view) {
        needs
            .entry(offer.id)
            .or_default()
            .push("an unfinished `kontiki secrets rotate-key`; repeat it".to_owned());
    }

    needs
}

fn in_history(store: &Store, server: &str) -> io::Result<KeyUses> {
    let mut replaced = BTreeMap::new();

    store
        .history()
        .reader()
        .include_deletions()?
        .changes(store.revision(), &mut |record| {
            if let Some(id) = record.previous()?.and_then(|entry| entry.object.sealing.clone()) {
                replaced
                    .entry(id.to_string())
                    .or_insert(Timestamp::from_microsecond(record.time_us).ok());
            }

            Ok(true)
        })?;

    // Events and Leases are only in the history in memory, which watches read.
    let oldest = store.view_at(store.oldest()).unwrap_or_else(|_| store.view());
    let now = store.view();

    for (id, _) in oldest
        .sealings()
        .filter(|(id, _)| now.sealings().all(|(used, _)| used != *id))
    {
        replaced.entry(id.to_string()).or_insert(None);
    }

    let need = |until: Option<Timestamp>| match until {
        Some(until) => format!("the history of {server}, while it reaches back to {until:.0}"),
        None => format!("the history of {server} in memory"),
    };

    Ok(replaced
        .into_iter()
        .map(|(id, until)| (id, vec![need(until)]))
        .collect())
}

/// Says so if a directory has backups of format 1, or cannot be listed. They may need any old key.
fn of_plain_backups(dir: &Path, view: &View, server: &str) -> Option<String> {
    let mut backups = match folder::list(dir) {
        Ok(backups) => backups,
        Err(failure) => return Some(format!("perhaps the backups of {server}: {}", failure.summary())),
    };

    let cluster = folder::cluster_of(view);
    backups.retain(|backup| backup.cluster == cluster && backup.key.is_none());

    Some(format!(
        "{} unencrypted backups in {} of {server}, up to {}",
        backups.len(),
        dir.display(),
        backups.last()?.name
    ))
}

fn merge(all: &mut KeyUses, more: impl IntoIterator<Item = (String, Vec<String>)>) {
    for (id, needs) in more {
        let known = all.entry(id).or_default();

        for need in needs {
            if !known.contains(&need) {
                known.push(need);
            }
        }
    }
}

fn answer(data: &Value, server: MemberId) -> Option<ServerKeyNeeds> {
    serde_json::from_str(data[format!("server-{server}")].as_str()?).ok()
}

async fn read(client: &Client) -> Result<Value, Failure> {
    let mut object: Value = client
        .get(&CONFIG_MAPS, NAMESPACE, NAME)
        .await
        .map_err(unavailable)?;

    Ok(object["data"].take())
}

async fn reply(client: &Client, server: MemberId, answer: ServerKeyNeeds) -> Result<(), Failure> {
    let patch = json!({"data": {format!("server-{server}"): json!(answer).to_string()}});

    client
        .patch(
            &CONFIG_MAPS,
            ObjectPath::namespaced(NAMESPACE, NAME),
            PatchKind::Merge,
            &patch,
        )
        .await
        .map(drop)
        .map_err(unavailable)
}

fn unavailable(error: kube::Error) -> Failure {
    Failure::new(
        FailureCode::Unavailable,
        "the cluster did not confirm the request",
    )
    .why(controller_runtime::failure::message(&error))
    .fix("see `kontiki status`, and repeat the command")
}

#[cfg(test)]
mod tests {
    use access::seal::Keyring;
    use raft_store::{Env, StoreOptions, StoredObject, Transaction, WriteOperation};

    use super::*;

    /// Writes a Secret as the key `id` would.
    async fn put(store: &Store, id: &str) {
        let object = StoredObject {
            key: Key::new("secrets", "default", "a"),
            uid: "u".into(),
            version: "v1".into(),
            sealing: Some(id.into()),
            labels: Default::default(),
            attributes: Default::default(),
            owners: Default::default(),
            metadata: Default::default(),
            revision_at: Default::default(),
            bytes: Keyring::mark(id).into(),
        };

        let operations = vec![WriteOperation::Put(object)];

        store
            .propose(Transaction {
                operations,
                ..Transaction::default()
            })
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn a_key_is_removed_only_after_its_objects_its_history_and_its_backups() {
        let dir = std::env::temp_dir().join(format!("kontiki-removal-{}", std::process::id()));

        let text = [(); 2]
            .map(|()| Keyring::generate(&mut OsRandom).to_text())
            .concat();

        let parsed = || Keyring::parse(text.as_bytes()).unwrap();

        KeyFile {
            kms: None,
            keyring: parsed(),
        }
        .write(&dir)
        .unwrap();

        let store = Store::open(StoreOptions::in_memory(), Env::system())
            .await
            .unwrap();

        let keys = ServerKeys {
            dir: dir.clone(),
            keyring: parsed().into(),
            store: store.clone(),
        };

        let ids = keys.keyring.ids();

        let needs = |backups: Option<&Path>| -> Vec<String> {
            keys.remove_unused(&ids, backups)
                .unwrap()
                .into_values()
                .flatten()
                .collect()
        };

        put(&store, &ids[1]).await;
        assert_eq!(needs(None), ["1 objects; run `kontiki secrets reencrypt`"]);
        put(&store, &ids[0]).await;
        let found: Vec<String> = needs(None);

        assert!(
            matches!(&found[..], [only] if only.starts_with("the history of")),
            "{found:?}"
        );

        store.compact(store.revision()).await.unwrap();
        let found = needs(Some(&dir.join("unmounted")));

        assert!(
            matches!(&found[..], [only] if only.starts_with("perhaps the backups")),
            "{found:?}"
        );

        assert_eq!(KeyFile::read(&dir).unwrap().keyring.ids(), ids);

        assert!(needs(None).is_empty());
        assert_eq!(KeyFile::read(&dir).unwrap().keyring.ids(), ids[..1]);
        assert_eq!(keys.keyring.ids(), ids[..1]);
        store.shutdown().await;
        std::fs::remove_dir_all(dir).unwrap();
    }
}
