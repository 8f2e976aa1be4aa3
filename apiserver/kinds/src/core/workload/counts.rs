//! Validation of the numbers of replicas in the status of a workload.

use json_tree::Value;

use crate::field::{self, FieldErrors, FieldPath};
use crate::meta::not_negative;
use crate::tree::{at, int_at};

/// Validates the status of a ReplicaSet or a ReplicationController.
pub(crate) fn status_errors(obj: &Value) -> FieldErrors {
    let null = Value::Null;
    let status = at(obj, "status").unwrap_or(&null);
    let path = FieldPath::new("status");
    let mut errors = FieldErrors::new();

    for name in [
        "replicas",
        "fullyLabeledReplicas",
        "readyReplicas",
        "availableReplicas",
        "observedGeneration",
        "terminatingReplicas",
    ] {
        errors.extend(not_negative(status, name, &path));
    }

    errors.extend(count_errors(
        status,
        &["fullyLabeledReplicas", "readyReplicas", "availableReplicas"],
        &path,
    ));

    errors
}

/// Validates that no count in `names` exceeds the number of replicas, and that all available replicas are ready.
pub(crate) fn count_errors(status: &Value, names: &[&str], path: &FieldPath) -> FieldErrors {
    let number = |name: &str| int_at(status, name).unwrap_or(0);
    let invalid = |name: &str, text: &str| field::invalid(&path.child(name), number(name), text);
    let exceeding = names.iter().filter(|name| number(name) > number("replicas"));

    let mut errors: FieldErrors = exceeding
        .map(|name| invalid(name, "cannot be greater than status.replicas"))
        .collect();

    if number("availableReplicas") > number("readyReplicas") {
        errors.push(invalid(
            "availableReplicas",
            "cannot be greater than readyReplicas",
        ));
    }

    errors
}
