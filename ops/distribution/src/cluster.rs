//! The server that distributes images, and the objects that it reads from its store.
//!
//! A server reads objects directly from its store, but writes them through its API. Each update and deletion names the
//! revision that the caller has read, so a decision from an outdated state fails instead of undoing a newer change.

use std::sync::Arc;
use std::time::Duration;

use access::seal::Keyring;
use api_objects::directories;
use api_objects::images::{PUSHED, SHARING, SIZE};
use api_objects::tree::{list_at, str_at};
use apiserver::{ApiServer, SETTINGS_NAME};
use controller_runtime::{Client, ObjectPath, ResourceType};
use json_tree::Value;
use kontiki_backup::images::ImageKey;
use kontiki_backup::schedule::CONFIG_MAP;
use raft_store::{Entry, Interest, Revision, Store, StoredObject, View};
use sha2::{Digest as _, Sha256};

use crate::refusal::EndpointError;

/// The namespace of the records.
pub(crate) const SYSTEM: &str = "kube-system";
/// How long a node waits for a quorum before it gets an answer from the data of one server.
const QUORUM_WAIT: Duration = Duration::from_secs(1);
/// The shortest time between two passes over the records, which tenants can change.
const CHANGE_GAP: Duration = Duration::from_millis(250);

/// One server with its store and its API.
pub struct ClusterAccess {
    /// The store of this server, from which records, pods and nodes are read.
    pub store: Store,
    /// Decrypts the objects in the store.
    pub keyring: Arc<Keyring>,
    /// Reaches the node agents.
    pub api: ApiServer,
    /// A client with the permissions of the administrator.
    pub client: Client,
}

/// All objects at one revision.
#[derive(Clone)]
pub(crate) struct RevisionObjects {
    pub(crate) view: View,
    keyring: Arc<Keyring>,
}

impl ClusterAccess {
    /// The objects as this server has them now.
    pub(crate) fn state(&self) -> RevisionObjects {
        RevisionObjects {
            view: self.store.view(),
            keyring: self.keyring.clone(),
        }
    }

    /// The objects with every write that was acknowledged before the call.
    pub(crate) async fn current(&self) -> Result<RevisionObjects, EndpointError> {
        let view = self.store.linearizable().await.map_err(|error| {
            EndpointError::unavailable(format!(
                "cannot read the current state of the cluster: {error}; see `kontiki status`"
            ))
        })?;

        Ok(RevisionObjects {
            view,
            keyring: self.keyring.clone(),
        })
    }

    /// The current objects, or without a quorum those that this server has. Containers restart during an outage, too.
    pub(crate) async fn recent(&self) -> RevisionObjects {
        let current = tokio::time::timeout(QUORUM_WAIT, self.current()).await;
        current.ok().and_then(Result::ok).unwrap_or_else(|| self.state())
    }

    /// Waits until a record, the schedule of backups or the leadership changes after a revision, at most for `pause`.
    pub(crate) async fn await_change(&self, seen: Revision, pause: Option<Duration>) {
        let mut leadership = self.store.leadership();
        leadership.mark_unchanged();

        let of_records = async {
            let interest = Interest::Namespace {
                resource: "configmaps".into(),
                namespace: SYSTEM.into(),
            };

            let Ok(mut watcher) = self.store.watch(interest, seen) else {
                return;
            };

            let is_relevant = |name: &str| name.starts_with(PUSHED) || name == CONFIG_MAP;

            while watcher
                .next()
                .await
                .is_ok_and(|all| !all.iter().any(|one| is_relevant(&one.key().name)))
            {}
        };

        tokio::select! {
            () = of_records => {}
            Ok(()) = leadership.changed() => {}
            () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
        }

        tokio::time::sleep(CHANGE_GAP).await;
    }

    /// Creates an object of kube-system, or replaces the one that has this revision.
    pub(crate) async fn write(
        &self,
        resource: &ResourceType,
        mut object: Value,
        revision: Option<Revision>,
    ) -> Result<(), EndpointError> {
        object["apiVersion"] = "v1".into();
        object["kind"] = resource.kind.to_string().into();

        let Some(revision) = revision else {
            return Ok(self
                .client
                .submit(resource, ObjectPath::collection_in(SYSTEM), &object)
                .await?);
        };

        object["metadata"]["resourceVersion"] = revision.0.to_string().into();

        self.client
            .update(
                resource,
                ObjectPath::namespaced(SYSTEM, str_at(&object, "metadata.name")),
                &object,
            )
            .await?;

        Ok(())
    }

    /// Deletes the object of kube-system that has this revision.
    pub(crate) async fn delete(
        &self,
        resource: &ResourceType,
        name: &str,
        revision: Revision,
    ) -> Result<(), EndpointError> {
        let mut options = controller_runtime::DeleteOptions::default();
        options.preconditions.get_or_insert_default().resource_version = Some(revision.0.to_string());

        match self.client.delete(resource, SYSTEM, name, &options).await {
            Err(error) if !controller_runtime::failure::is_not_found(&error) => Err(error.into()),
            _ => Ok(()),
        }
    }
}

impl RevisionObjects {
    pub(crate) fn object(&self, resource: &str, namespace: &str, name: &str) -> Option<Value> {
        self.decode(self.view.find(resource, namespace, name)?)
    }

    pub(crate) fn decode(&self, entry: &Entry) -> Option<Value> {
        self.open(&entry.object)
    }

    pub(crate) fn open(&self, object: &StoredObject) -> Option<Value> {
        kontiki_backup::request::open(object, Some(&*self.keyring))
    }

    /// The key of the images in the backups, if the cluster has a password.
    pub(crate) fn image_key(&self) -> Option<ImageKey> {
        ImageKey::in_state(&self.view, &self.keyring)
    }

    /// The objects of kube-system whose names begin with a text. No others are visited.
    pub(crate) fn with_prefix<'a>(
        &'a self,
        resource: &str,
        prefix: &str,
    ) -> impl Iterator<Item = &'a Arc<Entry>> + use<'a> {
        let entries = self.view.list(resource, Some(SYSTEM), Some((SYSTEM, prefix)));
        let prefix = prefix.to_owned();
        entries.take_while(move |entry| entry.object.key.name.starts_with(&prefix))
    }

    /// Whether nodes share the images of registries.
    pub(crate) fn is_sharing(&self) -> bool {
        self.setting(SHARING).trim() == "true"
    }

    /// The size that the pushed images of a namespace may have.
    pub(crate) fn bytes_max(&self) -> u64 {
        api_objects::images::size(&self.setting(SIZE)).unwrap_or_default()
    }

    /// How long nodes keep the images of a deleted namespace.
    pub(crate) fn blob_age(&self) -> Duration {
        directories::age(&self.setting(directories::SETTING)).unwrap_or(Duration::MAX)
    }

    pub(crate) fn lacks_space(&self, node: &str) -> bool {
        self.object("nodes", "", node)
            .is_some_and(|node| has_condition(&node, "DiskPressure"))
    }

    pub(crate) fn is_ready(&self, node: &str) -> bool {
        self.object("nodes", "", node)
            .is_some_and(|node| has_condition(&node, "Ready"))
    }

    /// Those of the nodes that are Ready.
    pub(crate) fn ready(&self, nodes: &[String]) -> Vec<String> {
        nodes.iter().filter(|node| self.is_ready(node)).cloned().collect()
    }

    /// The first nodes that may take the images of a namespace. Their order stays when other nodes come and go, so the images of a
    /// namespace share their layers. A cordoned node is about to leave, and comes last.
    pub(crate) fn candidates(&self, namespace: &str, count: usize) -> Vec<String> {
        let mut entries: Vec<_> = self.view.list("nodes", None, None).collect();
        entries.sort_by_cached_key(|entry| hash(&format!("{namespace} {}", entry.object.key.name)));
        let mut schedulable = Vec::new();
        let mut cordoned = Vec::new();

        for node in entries.into_iter().filter_map(|entry| self.decode(entry)) {
            if has_condition(&node, "Ready")
                && !has_condition(&node, "DiskPressure")
                && runs_containerd(&node)
                && node["metadata"]["labels"][api_objects::simulated::LABEL].is_null()
            {
                let list = if node["spec"]["unschedulable"] == true {
                    &mut cordoned
                } else {
                    &mut schedulable
                };

                list.push(str_at(&node, "metadata.name").to_owned());
            }

            if schedulable.len() == count {
                break;
            }
        }

        schedulable.into_iter().chain(cordoned).take(count).collect()
    }

    /// Whether the cluster has nodes, and none of them runs containerd.
    pub(crate) fn has_only_other_runtimes(&self) -> bool {
        let entries = self.view.list("nodes", None, None);
        let mut nodes = entries.filter_map(|entry| self.decode(entry)).peekable();
        nodes.peek().is_some() && !nodes.any(|node| runs_containerd(&node))
    }

    fn setting(&self, (name, default): (&str, &str)) -> String {
        let settings = self
            .object("configmaps", SYSTEM, SETTINGS_NAME)
            .unwrap_or_default();

        settings["data"][name].as_str().unwrap_or(default).to_owned()
    }
}

fn runs_containerd(node: &Value) -> bool {
    str_at(node, "status.nodeInfo.containerRuntimeVersion").starts_with("containerd:")
}

/// 128 bits of SHA-256, as a part of a name.
pub(crate) fn hash(text: &str) -> String {
    let mut hash = hex::encode(Sha256::digest(text));
    hash.truncate(32);
    hash
}

fn has_condition(node: &Value, kind: &str) -> bool {
    list_at(node, "status.conditions")
        .iter()
        .any(|condition| condition["type"] == kind && condition["status"] == "True")
}
