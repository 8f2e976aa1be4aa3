//! Selectors for other pods: the terms of pod affinity, and label keys whose values are taken from the pod.

use std::collections::{BTreeMap, BTreeSet};

use json_tree::Value;

use super::FieldPath;
use crate::field::{self, FieldErrors};
use crate::meta::validate_label_name;
use crate::tree::{at, by_text, list_at, map_at, str_at, strings_at};

/// The list of required terms in an affinity.
pub(crate) const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
/// The list of preferred terms in an affinity.
pub(crate) const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// All terms of the pod's affinity and anti-affinity to other pods.
pub(crate) fn pod_affinity_terms(spec: &Value) -> impl Iterator<Item = &Value> {
    ["podAffinity", "podAntiAffinity"]
        .into_iter()
        .flat_map(move |kind| {
            let affinity = &spec["affinity"][kind];
            let weighted = list_at(affinity, PREFERRED).iter();
            let required = list_at(affinity, REQUIRED).iter();

            weighted
                .filter_map(|term| at(term, "podAffinityTerm"))
                .chain(required)
        })
}

/// Validates `matchLabelKeys` and `mismatchLabelKeys` of a term or spread constraint. The selector already
/// contains the requirements that were created from them.
pub(super) fn label_keys(owner: &Value, path: &FieldPath) -> FieldErrors {
    let matching = strings_at(owner, "matchLabelKeys");
    let mismatching = strings_at(owner, "mismatchLabelKeys");
    let mut errors = FieldErrors::new();

    for (name, keys) in [("matchLabelKeys", &matching), ("mismatchLabelKeys", &mismatching)] {
        let path = path.child(name);

        if !keys.is_empty() && at(owner, "labelSelector").is_none() {
            errors.push(field::forbidden(
                &path,
                "must not be specified when labelSelector is not set",
            ));

            continue;
        }

        for (index, key) in keys.iter().enumerate() {
            errors.extend(validate_label_name(key, &path.index(index)));
        }
    }

    errors.extend(selected_twice(owner, &matching, path));
    let mismatching: BTreeSet<_> = mismatching.into_iter().collect();

    for (index, key) in matching
        .iter()
        .enumerate()
        .filter(|(_, key)| mismatching.contains(*key))
    {
        let path = path.item("matchLabelKeys", index);

        errors.push(field::invalid(
            &path,
            *key,
            "exists in both matchLabelKeys and mismatchLabelKeys",
        ));
    }

    errors
}

/// Returns an error for each key that the selector contains in addition to the requirement from
/// `matchLabelKeys`.
fn selected_twice(owner: &Value, matching: &[&str], path: &FieldPath) -> FieldErrors {
    let last: BTreeMap<&str, usize> = matching.iter().copied().zip(0..).collect();

    let mut seen: BTreeSet<&str> = map_at(owner, "labelSelector.matchLabels")
        .into_iter()
        .flatten()
        .map(|(key, _)| key.as_str())
        .collect();

    let mut errors = FieldErrors::new();

    for expression in list_at(owner, "labelSelector.matchExpressions") {
        let key = str_at(expression, "key");

        if !seen.insert(key)
            && let Some(&index) = last.get(key)
        {
            let text = "exists in both matchLabelKeys and labelSelector";
            errors.push(field::invalid(&path.index(index), key, text));
        }
    }

    errors
}

/// Validates the label keys of spread constraints that were stored before keys were merged into the selector.
pub(super) fn old_label_keys(constraint: &Value, path: &FieldPath) -> FieldErrors {
    let keys = strings_at(constraint, "matchLabelKeys");

    if keys.is_empty() {
        return FieldErrors::new();
    }

    let mut errors = FieldErrors::new();

    if at(constraint, "labelSelector").is_none() {
        errors.push(field::forbidden(
            path,
            "must not be specified when labelSelector is not set",
        ));
    }

    let in_labels = |key: &str| {
        at(constraint, "labelSelector.matchLabels").is_some_and(|labels| labels.get(key).is_some())
    };

    let expressions = by_text(list_at(constraint, "labelSelector.matchExpressions"), "key");

    for (index, key) in keys.into_iter().enumerate() {
        let path = path.index(index);
        errors.extend(validate_label_name(key, &path));

        if in_labels(key) || expressions.contains_key(key) {
            errors.push(field::invalid(
                &path,
                key,
                "exists in both matchLabelKeys and labelSelector",
            ));
        }
    }

    errors
}
