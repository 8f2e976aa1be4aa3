//! Validation of label and field selectors inside objects.
//!
//! Upstream: `k8s.io/apimachinery/pkg/apis/meta/v1/validation`.

use json_tree::Value;
pub use schema::selectors::labels::ParsedLabelSelector;

use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::meta::{validate_label_name, validate_labels};
use crate::names::label_value;
use crate::tree::{at, list_at, str_at, strings_at};

/// Which rules for a selector are relaxed.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SelectorValidationOptions {
    /// Accept any text as a value, because the stored selector already contains an invalid value.
    pub(crate) any_values: bool,
    /// Accept unknown operators, because the caller checks them against a larger set.
    pub(crate) any_operator: bool,
}

/// Validates the label selector at `name` of `parent`. An absent selector is valid.
pub(crate) fn validate_label_selector(
    parent: &Value,
    name: &str,
    leniency: SelectorValidationOptions,
    path: &FieldPath,
) -> FieldErrors {
    let Some(selector) = at(parent, name) else {
        return FieldErrors::new();
    };

    let mut errors = validate_labels(selector, "matchLabels", &path.child("matchLabels"));

    for (index, requirement) in list_at(selector, "matchExpressions").iter().enumerate() {
        let path = path.item("matchExpressions", index);
        errors.extend(validate_label_requirement(requirement, leniency, &path));
    }

    errors
}

/// Validates one entry of `matchExpressions`.
pub(crate) fn validate_label_requirement(
    requirement: &Value,
    leniency: SelectorValidationOptions,
    path: &FieldPath,
) -> FieldErrors {
    let mut errors: FieldErrors = validate_operator(requirement, leniency, path)
        .into_iter()
        .collect();

    errors.extend(validate_label_name(
        str_at(requirement, "key"),
        &path.child("key"),
    ));

    if !leniency.any_values {
        for (index, value) in strings_at(requirement, "values").into_iter().enumerate() {
            let path = path.item("values", index);
            errors.extend(field::invalid_each(&path, value, label_value(value)));
        }
    }

    errors
}

/// Validates one requirement of a field selector.
pub(crate) fn validate_field_requirement(
    requirement: &Value,
    leniency: SelectorValidationOptions,
    path: &FieldPath,
) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if str_at(requirement, "key").is_empty() {
        errors.push(field::required(&path.child("key"), "must be specified"));
    }

    errors.extend(validate_operator(requirement, leniency, path));
    errors
}

/// Whether the selector at `name` of `parent` already contains an invalid label value.
pub(crate) fn has_invalid_value(parent: &Value, name: &str) -> bool {
    let Some(selector) = at(parent, name) else {
        return false;
    };

    list_at(selector, "matchExpressions")
        .iter()
        .flat_map(|requirement| strings_at(requirement, "values"))
        .any(|value| !label_value(value).is_empty())
}

fn validate_operator(
    requirement: &Value,
    leniency: SelectorValidationOptions,
    path: &FieldPath,
) -> Option<FieldError> {
    let operator = str_at(requirement, "operator");
    let no_values = list_at(requirement, "values").is_empty();
    let values = path.child("values");

    match operator {
        "In" | "NotIn" => no_values
            .then(|| field::required(&values, "must be specified when `operator` is 'In' or 'NotIn'")),
        "Exists" | "DoesNotExist" => (!no_values).then(|| {
            field::forbidden(
                &values,
                "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
            )
        }),
        _ => (!leniency.any_operator)
            .then(|| field::invalid(&path.child("operator"), operator, "not a valid selector operator")),
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn requirements() {
        let obj = json!({"s": {"matchLabels": {"a b": "c"}, "matchExpressions": [
            {"key": "k", "operator": "In"},
            {"key": "k", "operator": "Exists", "values": ["x"]},
            {"key": "k", "operator": "Near", "values": ["a b"]}]}});

        let errors = validate_label_selector(
            &obj,
            "s",
            SelectorValidationOptions::default(),
            &FieldPath::new("s"),
        );

        let fields: Vec<&str> = errors.iter().map(|error| error.field.as_str()).collect();

        assert_eq!(
            fields,
            [
                "s.matchLabels",
                "s.matchExpressions[0].values",
                "s.matchExpressions[1].values",
                "s.matchExpressions[2].operator",
                "s.matchExpressions[2].values[0]",
            ]
        );
    }
}
