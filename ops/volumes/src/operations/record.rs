//! The record of an operation: a ConfigMap in kube-system. A command writes the request, and the servers add all that another
//! server needs to continue.

use std::collections::BTreeMap;
use std::path::PathBuf;

use api_objects::copies::{OPERATION, Place};
pub use api_objects::volume_operations::LABEL;
use command::failure::Failure;
use jiff::Timestamp;
use json_tree::{Value, json};
use kontiki_backup::history::NamedBackup;
use kontiki_backup::selection::KeptCopy;
use serde::{Deserialize, Serialize};
use volume_data::orders::{Progress, Target};

use super::objects::{self, CONFIG_MAPS, Objects, Write};

/// The namespace of the records.
pub const NAMESPACE: &str = "kube-system";
/// The key in the ConfigMap that cancels the operation.
pub const CANCEL: &str = "cancel";
/// The ids of the operations of a restored cluster begin with this.
pub const OF_CLUSTER: &str = "cluster";
const RECORD: &str = "record";

/// A record with its ConfigMap.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The end of the name of the ConfigMap.
    pub id: String,
    /// The content.
    pub record: Record,
    object: Value,
}

/// One operation on claims that share pods.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// What is to be done.
    pub kind: Kind,
    /// How far it is.
    #[serde(default)]
    pub phase: Phase,
    /// The namespace of the claims.
    pub namespace: String,
    /// The claims. A move gets the other claims of their pods.
    pub claims: Vec<Claim>,
    /// The claims that stay untouched because they have no backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<String>,
    /// The node that the user has chosen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The node whose volumes are recovered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost: Option<String>,
    /// No later backup is restored. For a backup, it is the time of the backup of the objects that it belongs to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
    /// The backup of the objects that the user has named. A restore takes no data of a later one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub named: Option<NamedBackup>,
    /// A later restore of this revision gives the volumes the copies back that this one replaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo_revision: Option<u64>,
    /// The directory or URL of the backups; by default that of the schedule or of the last backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub destination: Option<PathBuf>,
    /// Whether it ends after the choice of backups and nodes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_dry_run: bool,
    /// Whether a server has asked for it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_automatic: bool,
    /// Set if it is a part of the restore of a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterRestore>,
    /// The backups that each server has, by its id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub offers: BTreeMap<String, Offer>,
    /// The id of the server that executes the attempt. The request for a backup names it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub server: String,
    /// The number of attempts that have begun.
    #[serde(default, skip_serializing_if = "is_default")]
    pub attempt: u32,
    /// The number of signs of life in this attempt. The server gives no order before the first one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub beat: u64,
    /// The time of the last write of a server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub updated: Option<Timestamp>,
    /// When it ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finished: Option<Timestamp>,
    /// The sum over all claims.
    #[serde(default, skip_serializing_if = "is_default")]
    pub progress: Progress,
    /// Why it waits, or why it has failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The failure as a command shows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
    /// What the user should know.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The pods without a controller that are still to be created again. Each has the uid of the pod that it replaces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pods: Vec<Value>,
    /// The orders that nodes are still to get.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leftovers: Vec<Leftover>,
}

/// The kinds of operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Takes volumes to another node, or converts their directories.
    #[default]
    Move,
    /// Gives claims the data of a backup.
    Restore,
    /// Starts the volumes of a lost node elsewhere, from their latest backups.
    Recover,
    /// Gives a new claim the data of another one.
    Clone,
    /// Backs up volumes now.
    Backup,
}

/// The phases of an operation, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// No attempt runs.
    #[default]
    Pending,
    /// The new copies are filled while the pods run.
    Copying,
    /// The volumes are locked, and their pods are deleted.
    Stopping,
    /// The volumes name the new copies, and the pods come back.
    Starting,
    /// It has succeeded.
    Done,
    /// No volume was changed.
    Failed,
    /// No volume was changed, at the request of a user.
    Cancelled,
}

/// One claim of an operation. A request needs only the name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Claim {
    /// Its name.
    pub name: String,
    /// The volume whose backup is restored, or which is cloned; by default that of the claim.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub source: String,
    /// Its uid.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    /// The name of its volume.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub volume: String,
    /// The size of its volume.
    #[serde(skip_serializing_if = "is_default")]
    pub bytes: u64,
    /// The file system of the new copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_system: Option<String>,
    /// The copy that the volume names; `None` if the operation creates the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<Location>,
    /// Whether the node of that copy counts as lost, and gets no order.
    #[serde(skip_serializing_if = "is_default")]
    pub is_lost: bool,
    /// The copy of the source of a clone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub original: Option<Location>,
    /// The new copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<Location>,
    /// The copy that a restore switches to, instead of filling a new one. All claims of an operation have one, or none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept: Option<KeptCopy>,
    /// The id of the backup.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub snapshot: String,
    /// The instant that the backup shows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<Timestamp>,
}

/// A copy of a volume on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// The name of the node.
    pub node: String,
    /// Its host name label.
    pub host: String,
    /// As in [`Place`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy: Option<String>,
}

/// What the operations of a restored cluster know about its nodes, whose status is that of the backup at first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterRestore {
    /// A node is present if it has renewed its lease after this revision.
    pub revision: u64,
    /// From then on, an absent node counts as lost.
    pub wait_until: Timestamp,
}

/// The backups that one server can restore.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Offer {
    /// Where they are.
    pub destination: PathBuf,
    /// The id and the instant of a backup, by the name of the claim.
    pub snapshots: BTreeMap<String, (String, Timestamp)>,
    /// Why the server cannot list the backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
}

/// A copy that no volume names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftover {
    /// The name of its node.
    pub node: String,
    /// The copy.
    pub place: Place,
    /// What becomes of it.
    pub order: Disposal,
}

/// What becomes of a [`Leftover`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Disposal {
    /// The volume has named it, so it is kept like deleted data.
    Retire,
    /// No volume has named it, so it is removed.
    Discard,
}

impl Operation {
    /// Reads a ConfigMap. `None` if it is no valid record.
    pub fn of(object: Value) -> Option<Self> {
        let id = objects::name(&object).strip_prefix(OPERATION)?.to_owned();
        let record = serde_json::from_str(object["data"][RECORD].as_str()?).ok()?;
        Some(Self { id, record, object })
    }

    /// Whether a user has asked to cancel it.
    pub fn is_cancelled(&self) -> bool {
        !self.object["data"][CANCEL].is_null()
    }

    pub(super) fn read(objects: &dyn Objects, id: &str) -> Option<Self> {
        Self::of(objects.get(CONFIG_MAPS, NAMESPACE, &format!("{OPERATION}{id}"))?)
    }

    /// All operations, the oldest first.
    pub(super) fn all(objects: &dyn Objects) -> Vec<Self> {
        let mut all: Vec<Self> =
            objects.list(CONFIG_MAPS, NAMESPACE, LABEL).into_iter().filter_map(Self::of).collect();
        all.sort_by_cached_key(|one| one.object["metadata"]["creationTimestamp"].as_str().map(str::to_owned));
        all
    }

    pub(super) fn revision(&self) -> u64 {
        objects::revision(&self.object).unwrap_or(0)
    }

    /// Replaces the record, unless it has changed since it was read.
    pub(super) fn write(&self, record: Record, now: Timestamp) -> Write {
        let mut object = self.object.clone();
        object["data"][RECORD] = Record { updated: Some(now), ..record }.text().into();
        Write::put(CONFIG_MAPS, object)
    }

    pub(super) fn delete(&self) -> Write {
        Write::delete(CONFIG_MAPS, &self.object)
    }
}

impl Record {
    /// A request for these claims.
    pub fn new(kind: Kind, namespace: &str, claims: impl IntoIterator<Item = String>) -> Self {
        let claims = claims.into_iter().map(|name| Claim { name, ..Claim::default() }).collect();
        Self { kind, namespace: namespace.to_owned(), claims, ..Self::default() }
    }

    /// The ConfigMap for a new operation.
    pub fn config_map(&self, id: &str) -> Value {
        let metadata =
            json!({"namespace": NAMESPACE, "name": format!("{OPERATION}{id}"), "labels": {LABEL: self.kind}});
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {RECORD: self.text()}})
    }

    fn text(&self) -> String {
        // A directory whose name is no UTF-8 cannot come from JSON, and the commands refuse it.
        serde_json::to_string(self).expect("a record is plain data")
    }

    /// The record of an operation that has ended in this phase.
    pub(super) fn ended(self, phase: Phase, failure: Option<Failure>, now: Timestamp) -> Self {
        let message = failure.as_ref().map(Failure::summary).unwrap_or_default();
        Self { phase, message, failure, finished: Some(now), offers: BTreeMap::new(), ..self }
    }

    pub(super) fn has_claim(&self, name: &str) -> bool {
        self.claims.iter().any(|claim| claim.name == name)
    }

    pub(super) fn reads_backups(&self) -> bool {
        matches!(self.kind, Kind::Restore | Kind::Recover)
            && self.claims.iter().any(|claim| claim.kept.is_none())
    }
}

impl Phase {
    /// Whether the operation has ended. Its cleanup may still be due.
    pub fn is_finished(self) -> bool {
        matches!(self, Self::Done | Self::Failed | Self::Cancelled)
    }

    /// Whether a server executes an attempt.
    pub(super) fn is_running(self) -> bool {
        matches!(self, Self::Copying | Self::Stopping)
    }
}

impl Claim {
    pub(super) fn place(&self, location: &Location) -> Place {
        Place { volume: self.volume.clone(), copy: location.copy.clone() }
    }

    /// The copy that the attempt fills, with its node. Only this one may be discarded.
    pub(super) fn target(&self) -> Option<(&str, Target)> {
        let to = self.to.as_ref().filter(|_| self.kept.is_none())?;
        Some((
            &to.node,
            Target { place: self.place(to), bytes: self.bytes, file_system: self.file_system.clone() },
        ))
    }

    /// The old copy, if its node takes orders.
    pub(super) fn reachable(&self) -> Option<&Location> {
        self.from.as_ref().filter(|_| !self.is_lost)
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
