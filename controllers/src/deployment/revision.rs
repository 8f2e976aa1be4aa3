//! The annotations with the revisions and sizes of a deployment.
//!
//! Upstream: `pkg/controller/deployment/util`.

use std::collections::BTreeMap;

use json_tree::Value;
use values::quantity;

pub(super) const REVISION: &str = "deployment.kubernetes.io/revision";
pub(super) const HISTORY: &str = "deployment.kubernetes.io/revision-history";
pub(super) const DESIRED: &str = "deployment.kubernetes.io/desired-replicas";
pub(super) const MAX: &str = "deployment.kubernetes.io/max-replicas";
/// The deprecated request to restore the template of a revision.
pub(super) const ROLLBACK: &str = "deprecated.deployment.rollback.to";
/// Label that distinguishes the sets of a deployment.
pub(super) const HASH_LABEL: &str = "pod-template-hash";

/// Annotations of a deployment that are not copied to its sets.
pub(super) const OWN: [&str; 6] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    REVISION,
    HISTORY,
    DESIRED,
    MAX,
    ROLLBACK,
];

/// Length limit of the history in characters.
const HISTORY_MAX: usize = 2000;

/// Whether two templates are equal apart from their hash labels.
pub(super) fn same_template(left: &Value, right: &Value) -> bool {
    without_hash(left) == without_hash(right)
}

/// Like [`same_template`], but resources are compared by their amounts, so that `1Ki` equals `1024`.
pub(super) fn equivalent_template(left: &Value, right: &Value) -> bool {
    by_amount(without_hash(left)) == by_amount(without_hash(right))
}

/// The template of a set as its deployment has it. The hash may be its only label.
pub(super) fn without_hash(template: &Value) -> Value {
    let mut template = template.clone();
    let is_set = |value: &Value| !value.is_null() && value.as_object().is_none_or(|map| !map.is_empty());

    if let Some(labels) = template
        .pointer_mut("/metadata/labels")
        .and_then(Value::as_object_mut)
    {
        labels.remove(HASH_LABEL);
    }

    for pointer in ["/metadata", ""] {
        if let Some(fields) = template.pointer_mut(pointer).and_then(Value::as_object_mut) {
            fields.retain(|_, value| is_set(value));
        }
    }

    template
}

fn by_amount(mut template: Value) -> Value {
    let convert = |owner: &mut Value| {
        for pointer in ["/resources/requests", "/resources/limits"] {
            let amounts = owner.pointer_mut(pointer).and_then(Value::as_object_mut);

            for (_, amount) in amounts.into_iter().flatten() {
                if let Some(millis) = amount.as_str().and_then(quantity::millis) {
                    *amount = format!("{millis}m").into();
                }
            }
        }
    };

    for pointer in ["/spec/containers", "/spec/initContainers"] {
        template
            .pointer_mut(pointer)
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
            .for_each(convert);
    }

    template.get_mut("spec").into_iter().for_each(convert);
    template
}

/// The revision in an annotation, or 0 if it is missing or not a number.
pub(super) fn revision(annotations: &BTreeMap<String, String>) -> i64 {
    annotations
        .get(REVISION)
        .and_then(|text| text.parse().ok())
        .unwrap_or(0)
}

/// Copies the annotations of a deployment to a set, and increases the set's revision if it is lower than
/// `new_revision`.
pub(super) fn inherit(
    set: &mut BTreeMap<String, String>,
    deployment: &BTreeMap<String, String>,
    new_revision: i64,
) {
    for (name, value) in deployment {
        if !OWN.contains(&name.as_str()) {
            set.insert(name.clone(), value.clone());
        }
    }

    let old = set.get(REVISION).cloned();

    let old_number = match old.as_deref() {
        None | Some("") => 0,
        Some(text) => match text.parse::<i64>() {
            Ok(number) => number,
            // A text that a user wrote is not overwritten.
            Err(_) => return,
        },
    };

    if old_number >= new_revision {
        return;
    }

    set.insert(REVISION.to_owned(), new_revision.to_string());

    if let Some(old) = old {
        let history = set.get(HISTORY).cloned().unwrap_or_default();

        if let Some(history) = append(&history, &old) {
            set.insert(HISTORY.to_owned(), history);
        }
    }
}

/// The history with another revision, without the oldest ones if it would be too long. `None` if it still is.
fn append(history: &str, revision: &str) -> Option<String> {
    if history.is_empty() {
        return Some(revision.to_owned());
    }

    let mut revisions: Vec<&str> = history.split(',').collect();
    revisions.push(revision);
    let mut length = history.len() + revision.len() + 1;
    let mut first = 0;

    while length > HISTORY_MAX && first + 1 < revisions.len() {
        length -= revisions[first].len() + 1;
        first += 1;
    }

    (length <= HISTORY_MAX).then(|| revisions[first..].join(","))
}

/// Writes the size of the deployment into the annotations of a set that is scaled.
pub(super) fn set_size(set: &mut BTreeMap<String, String>, desired: i32, max: i32) {
    set.insert(DESIRED.to_owned(), desired.to_string());
    set.insert(MAX.to_owned(), max.to_string());
}

/// Reads a size from the annotations of a set.
pub(super) fn size(set: &BTreeMap<String, String>, annotation: &str) -> Option<i32> {
    let number: i32 = set.get(annotation)?.parse().ok()?;
    (number >= 0).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_that_is_used_again_keeps_its_old_revisions() {
        let deployment = BTreeMap::from([
            ("team".to_owned(), "a".to_owned()),
            (REVISION.to_owned(), "9".to_owned()),
        ]);

        let mut set = BTreeMap::new();
        inherit(&mut set, &deployment, 1);

        assert_eq!(
            (set["team"].as_str(), set[REVISION].as_str(), set.get(HISTORY)),
            ("a", "1", None)
        );

        inherit(&mut set, &deployment, 3);
        inherit(&mut set, &deployment, 3);
        inherit(&mut set, &deployment, 7);
        assert_eq!((set[REVISION].as_str(), set[HISTORY].as_str()), ("7", "1,3"));
    }
}
