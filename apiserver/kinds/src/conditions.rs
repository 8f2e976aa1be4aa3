//! Validation of conditions of type `metav1.Condition`: type, status, reason, message and the time of the
//! last transition.
//!
//! Upstream: `k8s.io/apimachinery/pkg/apis/meta/v1/validation`.

use std::collections::BTreeSet;

use json_tree::Value;

use crate::field::{self, FieldErrors, FieldPath};
use crate::meta::validate_label_name;
use crate::names::pattern;
use crate::tree::{int_at, list_at, str_at};

const REASON_BYTES_MAX: usize = 1024;
const MESSAGE_BYTES_MAX: usize = 32 * 1024;
const REASON: &str = "[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?";
const REASON_TEXT: &str = "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric characters or '_,:', and must end with an alphanumeric character or '_'";

const REASON_EXAMPLES: [&str; 5] = [
    "my_name",
    "MY_NAME",
    "MyName",
    "ReasonA,ReasonB",
    "ReasonA:ReasonB",
];

/// Validates the conditions of `status`.
pub(crate) fn validate(status: &Value, path: &FieldPath) -> FieldErrors {
    let conditions = list_at(status, "conditions");
    let mut errors = FieldErrors::new();
    let mut seen = BTreeSet::new();

    for (index, condition) in conditions.iter().enumerate() {
        let path = path.index(index);
        let ty = str_at(condition, "type");

        if !seen.insert(ty) {
            errors.push(field::duplicate(&path.child("type"), ty));
        }

        errors.extend(validate_one(condition, &path));
    }

    errors
}

fn validate_one(condition: &Value, path: &FieldPath) -> FieldErrors {
    const STATUSES: [&str; 3] = ["False", "True", "Unknown"];
    let mut errors = validate_label_name(str_at(condition, "type"), &path.child("type"));
    let status = str_at(condition, "status");

    if !STATUSES.contains(&status) {
        errors.push(field::not_supported(&path.child("status"), status, &STATUSES));
    }

    let generation = int_at(condition, "observedGeneration").unwrap_or(0);

    if generation < 0 {
        let text = "must be greater than or equal to zero";

        errors.push(field::invalid(
            &path.child("observedGeneration"),
            generation,
            text,
        ));
    }

    if str_at(condition, "lastTransitionTime").is_empty() {
        errors.push(field::required(&path.child("lastTransitionTime"), ""));
    }

    errors.extend(reason_errors(str_at(condition, "reason"), &path.child("reason")));

    if str_at(condition, "message").len() > MESSAGE_BYTES_MAX {
        errors.push(field::too_long(&path.child("message"), MESSAGE_BYTES_MAX));
    }

    errors
}

fn reason_errors(reason: &str, path: &FieldPath) -> FieldErrors {
    if reason.is_empty() {
        return field::required(path, "").into();
    }

    let mut errors = FieldErrors::new();
    let inside = |c: char| c.is_ascii_alphanumeric() || "_,:".contains(c);

    let is_reason = reason.starts_with(|c: char| c.is_ascii_alphabetic())
        && reason.ends_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
        && reason.chars().all(inside);

    if !is_reason {
        errors.push(field::invalid(
            path,
            reason,
            pattern(REASON_TEXT, REASON, &REASON_EXAMPLES),
        ));
    }

    if reason.len() > REASON_BYTES_MAX {
        errors.push(field::too_long(path, REASON_BYTES_MAX));
    }

    errors
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn type_status_transition_time_and_reason_are_required() {
        let fields = |conditions: Value| -> Vec<String> {
            let errors = validate(&json!({"conditions": conditions}), &FieldPath::new("c"));
            errors.into_iter().map(|error| error.field).collect()
        };

        let good = json!({"type": "A", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z", "reason": "R"});
        assert!(fields(json!([good])).is_empty());
        assert_eq!(fields(json!([good, good])), ["c[1].type"]);

        assert_eq!(
            fields(json!([{"type": "a b", "status": "x", "reason": "1"}])),
            [
                "c[0].type",
                "c[0].status",
                "c[0].lastTransitionTime",
                "c[0].reason"
            ]
        );
    }
}
