//! Decides whether the scopes of a quota include an object.

use json_tree::{Value, json};

use super::pod;
use crate::tree::{list_at, str_at, strings_at};

/// Whether all scopes of the quota include the object. They can only include pods and claims. A quota without
/// scopes applies to all objects.
pub(super) fn covers(quota: &Value, group: &str, plural: &str, object: &Value) -> bool {
    of(quota).all(|scope| includes(&scope, group, plural, object))
}

/// The scopes of a quota, as the expressions of a selector.
pub(super) fn of(quota: &Value) -> impl Iterator<Item = Value> {
    let plain = strings_at(quota, "spec.scopes")
        .into_iter()
        .map(|scope| json!({"scopeName": scope, "operator": "Exists"}));

    plain.chain(
        list_at(quota, "spec.scopeSelector.matchExpressions")
            .iter()
            .cloned(),
    )
}

/// Whether one expression of a selector includes the object.
pub(super) fn includes(scope: &Value, group: &str, plural: &str, object: &Value) -> bool {
    match (group, plural) {
        ("", "pods") => pod_is_in(scope, object),
        ("", "persistentvolumeclaims") => claim_is_in(scope, object),
        _ => false,
    }
}

fn pod_is_in(requirement: &Value, pod: &Value) -> bool {
    match str_at(requirement, "scopeName") {
        "Terminating" => pod::is_terminating(pod),
        "NotTerminating" => !pod::is_terminating(pod),
        "BestEffort" => pod::is_best_effort(pod),
        "NotBestEffort" => !pod::is_best_effort(pod),
        "PriorityClass" => {
            let class = str_at(pod, "spec.priorityClassName");

            holds(
                requirement,
                if class.is_empty() {
                    &[]
                } else {
                    std::slice::from_ref(&class)
                },
            )
        }
        "CrossNamespacePodAffinity" => pod::has_cross_namespace_affinity(pod),
        _ => false,
    }
}

/// A claim matches with its requested, its current and its target class.
fn claim_is_in(requirement: &Value, claim: &Value) -> bool {
    const CLASSES: [&str; 3] = [
        "spec.volumeAttributesClassName",
        "status.currentVolumeAttributesClassName",
        "status.modifyVolumeStatus.targetVolumeAttributesClassName",
    ];

    let names: Vec<&str> = CLASSES
        .iter()
        .map(|path| str_at(claim, path))
        .filter(|name| !name.is_empty())
        .collect();

    str_at(requirement, "scopeName") == "VolumeAttributesClass" && holds(requirement, &names)
}

/// Whether one of the names, or the absence of names, satisfies the requirement.
fn holds(requirement: &Value, names: &[&str]) -> bool {
    let values = strings_at(requirement, "values");

    match str_at(requirement, "operator") {
        "In" => names.iter().any(|name| values.contains(name)),
        "NotIn" => names.is_empty() || names.iter().any(|name| !values.contains(name)),
        "Exists" => !names.is_empty(),
        "DoesNotExist" => names.is_empty(),
        _ => false,
    }
}
