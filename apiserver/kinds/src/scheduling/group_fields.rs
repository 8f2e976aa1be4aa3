//! The fields that a PodGroup and its template in a Workload have in common.

use json_tree::Value;

use crate::field::{self, FieldErrors, FieldPath};
use crate::meta::IMMUTABLE;
use crate::tree::{at, int_at, remove, same_at, str_at};

/// Drops the fields behind gates that cannot be enabled.
pub(super) fn drop_disabled(group: &mut Value) {
    for name in [
        "disruptionMode",
        "priority",
        "priorityClassName",
        "resourceClaims",
        "schedulingConstraints",
    ] {
        remove(group, name);
    }
}

/// Validates `schedulingPolicy`.
pub(super) fn policy(group: &Value, path: &FieldPath) -> FieldErrors {
    let path = path.child("schedulingPolicy");
    let gang = at(group, "schedulingPolicy.gang");

    let union = match (at(group, "schedulingPolicy.basic"), gang) {
        (None, None) => Some(("", "must specify one of: `basic`, `gang`")),
        (Some(_), Some(_)) => Some(("{basic, gang}", "must specify exactly one of: `basic`, `gang`")),
        _ => None,
    };

    let mut errors = FieldErrors::from_iter(union.map(|(value, text)| field::invalid(&path, value, text)));
    let path = path.child("gang.minCount");

    match gang.map(|gang| int_at(gang, "minCount").unwrap_or(0)) {
        Some(0) => errors.push(field::required(&path, "")),
        Some(count @ ..0) => errors.push(field::invalid(&path, count, "must be greater than or equal to 1")),
        _ => {}
    }

    errors
}

/// Validates a required name.
pub(super) fn named(
    parent: &Value,
    name: &str,
    path: &FieldPath,
    rule: fn(&str) -> Vec<String>,
) -> FieldErrors {
    let path = path.child(name);

    match str_at(parent, name) {
        "" => field::required(&path, "").into(),
        text => rule(text)
            .into_iter()
            .map(|why| field::invalid(&path, text, why))
            .collect(),
    }
}

/// Refuses changes. Upstream's generated rules do not print the value.
pub(super) fn immutable(new: &Value, old: &Value, paths: [&str; 2]) -> FieldErrors {
    let changed = paths.into_iter().filter(|path| !same_at(new, old, path));

    changed
        .map(|path| field::invalid(&FieldPath::new(path), Value::Null, IMMUTABLE))
        .collect()
}
