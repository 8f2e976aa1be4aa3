//! The state of an operation on volumes, as commands and reports show it. The crate `kontiki-volumes` writes the records.

use jiff::Timestamp;
use json_tree::Value;
use serde::{Deserialize, Serialize};

use crate::datasets::OPERATION;
use crate::tree::str_at;

/// The label of the ConfigMaps in kube-system that are operations.
pub const LABEL: &str = "kontiki.local/volume-operation";

/// The part of a record that describes its state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OperationSummary {
    /// The name of the ConfigMap without its prefix.
    #[serde(skip_deserializing)]
    pub id: String,
    /// `move`, `restore`, `recover`, `clone` or `backup`.
    pub kind: String,
    /// `pending`, `copying`, `stopping`, `starting`, `done`, `failed` or `cancelled`.
    pub phase: String,
    /// The namespace of the claims.
    #[serde(skip_serializing)]
    pub namespace: String,
    /// The claims.
    #[serde(skip_serializing)]
    pub claims: Vec<ClaimSummary>,
    /// Whether it only reports what it would do.
    #[serde(skip_serializing)]
    pub is_dry_run: bool,
    /// The last sign of life.
    pub updated: Option<Timestamp>,
    /// How much is copied.
    pub progress: OperationProgress,
    /// Why it waits or has failed.
    pub message: String,
}

/// A claim of an operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct ClaimSummary {
    /// The name of the claim.
    pub name: String,
}

/// How far an operation has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OperationProgress {
    /// Bytes that are done.
    pub bytes: u64,
    /// All bytes; 0 while they are unknown.
    pub total: u64,
}

impl OperationSummary {
    /// Reads a ConfigMap. `None` if it is no record, or that of a dry run.
    pub fn of(map: &Value) -> Option<Self> {
        let id = str_at(map, "metadata.name").strip_prefix(OPERATION)?.to_owned();
        let mut summary: Self = serde_json::from_str(map["data"]["record"].as_str()?).ok()?;

        if summary.phase.is_empty() {
            "pending".clone_into(&mut summary.phase);
        }

        (!summary.is_dry_run).then_some(Self { id, ..summary })
    }

    /// Whether it has ended, with whatever result.
    pub fn is_finished(&self) -> bool {
        ["done", "failed", "cancelled"].contains(&self.phase.as_str())
    }
}
