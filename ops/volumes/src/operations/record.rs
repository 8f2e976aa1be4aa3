//! The record of an operation: a ConfigMap in kube-system. A command writes the request, and the servers add all that another
//! server needs to continue.
//!
//! The record is in the store and not in the memory of a server, because an operation locks volumes and deletes pods. If its
//! server crashes, another one must find out what to unlock and which pods to create again.

mod claim;
mod request;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use api_objects::datasets::{Dataset, OPERATION};
pub use api_objects::volume_operations::LABEL;
use command::failure::Failure;
use jiff::Timestamp;
use json_tree::{Value, json};
use serde::{Deserialize, Serialize};
use volume_data::volume_commands::CommandProgress;

pub use self::claim::{ClaimEntry, DataOrigin, DatasetPlacement};
pub use self::request::{
    BackupParams, ClusterRestore, DataOffer, DataSearch, MoveParams, OperationKind, OperationRequest,
    RecoverParams, RestoreParams,
};
use super::objects::{self, CONFIG_MAPS, ConditionalWrite, ObjectLookup};

/// The namespace of the records.
pub const NAMESPACE: &str = "kube-system";
/// The key in the ConfigMap that cancels the operation.
pub const CANCEL: &str = "cancel";
/// The key in the ConfigMap of a backup that its command keeps changing. A server cancels the backup when that has ended.
pub const FOLLOWED: &str = "followed";
/// The ids of the operations of a restored cluster begin with this.
pub const OF_CLUSTER: &str = "cluster";
const RECORD: &str = "record";

/// A record with its ConfigMap.
#[derive(Clone, Debug)]
pub struct StoredOperation {
    /// The end of the name of the ConfigMap.
    pub id: String,
    /// The request and its progress, decoded from the ConfigMap.
    pub record: OperationRecord,
    pub(super) object: Value,
}

/// One operation on claims that share pods.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OperationRecord {
    /// What is to be done.
    #[serde(flatten)]
    pub request: OperationRequest,
    /// How far it is.
    #[serde(default)]
    pub phase: OperationPhase,
    /// The namespace of the claims.
    pub namespace: String,
    /// The claims. A move gets the other claims of their pods.
    pub claims: Vec<ClaimEntry>,
    /// Whether it ends after the choice of backups and nodes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_dry_run: bool,
    /// Whether a server has asked for it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_automatic: bool,
    /// The id of the server that executes the attempt. The request for a backup names it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub server: String,
    /// The number of attempts that have begun.
    #[serde(default, skip_serializing_if = "is_default")]
    pub attempt: u32,
    /// The number of signs of life in this attempt. The server sends no volume command before the first one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub beat: u64,
    /// The time of the last write of a server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub updated: Option<Timestamp>,
    /// When the operation ended. `None` while it is pending or running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finished: Option<Timestamp>,
    /// The revision of the switch, as the next write has noted it. Read it with `StoredOperation::switched_revision`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub switched_revision: Option<u64>,
    /// The sum over all claims.
    #[serde(default, skip_serializing_if = "is_default")]
    pub progress: CommandProgress,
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
    /// The volume commands that nodes are still to get.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leftovers: Vec<LeftoverDataset>,
    /// The sizes for the claims whose data has not fitted in an earlier attempt, by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub larger_sizes: BTreeMap<String, u64>,
}

/// The phases of an operation, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OperationPhase {
    /// The operation waits for its first attempt, or for the next one.
    #[default]
    Pending,
    /// The new data is written while the pods run.
    Copying,
    /// The volumes are locked, and their pods are deleted.
    Stopping,
    /// The volumes name the new data, and the pods come back.
    Starting,
    /// The operation has succeeded.
    Done,
    /// No volume was changed.
    Failed,
    /// No volume was changed, at the request of a user.
    Cancelled,
}

/// A dataset that no volume names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftoverDataset {
    /// The name of its node.
    pub node: String,
    /// Identifies the data on that node.
    pub place: Dataset,
    /// What becomes of it.
    #[serde(rename = "order")]
    pub disposal: DatasetDisposal,
}

/// What becomes of a [`LeftoverDataset`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DatasetDisposal {
    /// The volume has named it, so it is kept like deleted data.
    Retire,
    /// No volume has named it, so it is removed.
    Discard,
}

impl StoredOperation {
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

    /// The last sign of life of its command. Only a backup has one.
    pub(super) fn followed(&self) -> Option<&str> {
        self.object["data"][FOLLOWED].as_str()
    }

    pub(super) fn cancel(&self) -> ConditionalWrite {
        let mut object = self.object.clone();
        object["data"][CANCEL] = "true".into();
        ConditionalWrite::put(CONFIG_MAPS, object)
    }

    pub(super) fn read(objects: &dyn ObjectLookup, id: &str) -> Option<Self> {
        Self::of(objects.get(CONFIG_MAPS, NAMESPACE, &format!("{OPERATION}{id}"))?)
    }

    /// All operations, the oldest first.
    pub(super) fn all(objects: &dyn ObjectLookup) -> Vec<Self> {
        let mut all: Vec<Self> = objects
            .list(CONFIG_MAPS, NAMESPACE, LABEL)
            .into_iter()
            .filter_map(Self::of)
            .collect();

        all.sort_by_cached_key(|one| {
            one.object["metadata"]["creationTimestamp"]
                .as_str()
                .map(str::to_owned)
        });

        all
    }

    pub(super) fn revision(&self) -> u64 {
        objects::revision(&self.object).unwrap_or(0)
    }

    /// The revision at which the volumes got their new datasets, if they have.
    pub(super) fn switched_revision(&self) -> Option<u64> {
        // The switch has written the first version in this phase.
        let own = (self.record.phase == OperationPhase::Starting).then(|| self.revision());

        self.record.switched_revision.or(own)
    }

    /// Replaces the record, unless it has changed since it was read.
    pub(super) fn write(&self, record: OperationRecord, now: Timestamp) -> ConditionalWrite {
        if cfg!(debug_assertions) {
            record.check(&self.record);
        }

        let mut object = self.object.clone();

        object["data"][RECORD] = OperationRecord {
            updated: Some(now),
            switched_revision: self.switched_revision(),
            ..record
        }
        .text()
        .into();

        ConditionalWrite::put(CONFIG_MAPS, object)
    }

    pub(super) fn delete(&self) -> ConditionalWrite {
        ConditionalWrite::delete(CONFIG_MAPS, &self.object)
    }
}

impl OperationRecord {
    /// A pending operation on the claims with these names. The admission fills in their other fields.
    pub fn new(request: OperationRequest, namespace: &str, claims: impl IntoIterator<Item = String>) -> Self {
        Self {
            request,
            phase: OperationPhase::Pending,
            namespace: namespace.to_owned(),
            claims: claims
                .into_iter()
                .map(|name| ClaimEntry {
                    name,
                    ..ClaimEntry::default()
                })
                .collect(),
            is_dry_run: false,
            is_automatic: false,
            server: String::new(),
            attempt: 0,
            beat: 0,
            updated: None,
            finished: None,
            switched_revision: None,
            progress: CommandProgress::default(),
            message: String::new(),
            failure: None,
            warnings: Vec::new(),
            pods: Vec::new(),
            leftovers: Vec::new(),
            larger_sizes: BTreeMap::new(),
        }
    }

    /// The kind of its request.
    pub fn kind(&self) -> OperationKind {
        self.request.kind()
    }

    /// The claims that stay untouched because no earlier state of them exists.
    pub fn skipped(&self) -> &[String] {
        self.request.search().map_or(&[], |search| &search.skipped)
    }

    /// The revision whose restore gives the volumes back the data that this operation replaces.
    pub fn undo_revision(&self) -> Option<u64> {
        self.request.search()?.undo_revision
    }

    /// Without the offers, which matter only until the admission.
    pub fn without_offers(mut self) -> Self {
        self.request
            .search_mut()
            .into_iter()
            .for_each(|search| search.offers.clear());

        self
    }

    /// The ConfigMap for a new operation.
    pub fn config_map(&self, id: &str) -> Value {
        let metadata = json!({"namespace": NAMESPACE, "name": format!("{OPERATION}{id}"), "labels": {LABEL: self.kind()}});
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {RECORD: self.text()}})
    }

    fn text(&self) -> String {
        // A directory whose name is no UTF-8 cannot come from JSON, and the commands refuse it.
        serde_json::to_string(self).expect("a record is plain data")
    }

    /// The record of an operation that has ended in this phase.
    pub(super) fn ended(self, phase: OperationPhase, failure: Option<Failure>, now: Timestamp) -> Self {
        let message = failure.as_ref().map(Failure::summary).unwrap_or_default();

        Self {
            phase,
            message,
            failure,
            finished: Some(now),
            ..self.without_offers()
        }
    }

    /// Asserts that a server may write this record in the place of `previous`.
    ///
    /// A user or an earlier version may have written anything into `previous`. So only the change is checked, which this code
    /// has made, and never the content.
    fn check(&self, previous: &Self) {
        assert_eq!(self.kind(), previous.kind(), "an operation keeps its kind");
        assert_eq!(
            self.namespace, previous.namespace,
            "an operation keeps its namespace"
        );

        assert!(
            previous.phase.may_become(self.phase),
            "the phase {:?} cannot follow {:?}",
            self.phase,
            previous.phase
        );

        // A server recognizes by this number that its attempt has been given up.
        if previous.phase == OperationPhase::Pending && self.phase.is_running() {
            assert_eq!(
                self.attempt,
                previous.attempt.saturating_add(1),
                "each attempt gets the next number"
            );
            assert_eq!(self.beat, 0, "an attempt begins without a sign of life");
        } else {
            assert_eq!(
                self.attempt, previous.attempt,
                "only the admission begins an attempt"
            );
        }

        if self.phase.is_finished() && !previous.phase.is_finished() {
            assert!(self.finished.is_some(), "an operation that ends records the time");
        } else {
            assert_eq!(
                self.finished, previous.finished,
                "only the end of an operation sets its time"
            );
        }
    }

    pub(super) fn has_claim(&self, name: &str) -> bool {
        self.claims.iter().any(|claim| claim.name == name)
    }
}

impl OperationPhase {
    /// Whether the operation has ended. Its cleanup may still be due.
    pub fn is_finished(self) -> bool {
        matches!(self, Self::Done | Self::Failed | Self::Cancelled)
    }

    /// Whether a server executes an attempt.
    pub(super) fn is_running(self) -> bool {
        matches!(self, Self::Copying | Self::Stopping)
    }

    fn may_become(self, next: Self) -> bool {
        match self {
            Self::Pending => !matches!(next, Self::Stopping | Self::Starting),
            // This includes `Starting`, in case a user has set the phase back after the volumes were locked.
            Self::Copying => true,
            // Only a rollback unlocks the volumes, and the next attempt needs a new admission.
            Self::Stopping => next != Self::Copying,
            // The volumes name the new datasets, so the operation can no longer fail or be cancelled.
            Self::Starting => matches!(next, Self::Starting | Self::Done),
            Self::Done | Self::Failed | Self::Cancelled => next == self,
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
