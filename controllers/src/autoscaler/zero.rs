//! The condition `ScaledToZero`, which tells a workload without work from one that a user has stopped.
//!
//! It is stored one period before the last pod is removed. In upstream's order, a crash between the two writes would stop the
//! workload for good.

use api_objects::tree::{int_at, list_at};
use json_tree::Value;

use super::status::AutoscalerStatus;

const CONDITION: &str = "ScaledToZero";

/// Whether the stored autoscaler wants no replicas.
pub(super) fn is_intended(scaler: &Value) -> bool {
    list_at(scaler, "status.conditions")
        .iter()
        .any(|one| one["type"] == CONDITION && one["status"] == "True")
}

/// Only the autoscalers that use the feature get the condition, so the controller need not know the gate.
pub(super) fn note(scaler: &Value, wanted: i32, status: &mut AutoscalerStatus) {
    if wanted == 0 {
        status.set(
            CONDITION,
            true,
            CONDITION,
            "the HPA controller scaled the workload to zero",
        );
    } else if int_at(scaler, "spec.minReplicas") == Some(0) || is_intended(scaler) {
        status.set(
            CONDITION,
            false,
            "NotScaledToZero",
            "the HPA controller did not scale the workload to zero",
        );
    }
}
