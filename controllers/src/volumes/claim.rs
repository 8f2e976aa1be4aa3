//! The parts of a claim that both binding and provisioning read.

use api_objects::tree::{at, str_at};
use json_tree::{Value, json};

/// Annotation of a claim: the scheduler has chosen a node, so that a volume may be created.
pub(crate) const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// A reference to a claim.
pub(super) fn reference(claim: &Value) -> Value {
    let mut reference = json!({"kind": "PersistentVolumeClaim", "apiVersion": "v1"});
    for name in ["namespace", "name", "uid", "resourceVersion"] {
        reference[name] = json!(str_at(claim, &format!("metadata.{name}")));
    }
    reference
}

/// Whether the claim asks for the content of something else. A free volume does not have that content.
pub(super) fn has_source(claim: &Value) -> bool {
    at(claim, "spec.dataSource").or(at(claim, "spec.dataSourceRef")).is_some()
}
