//! The selector of a workload, which is required, must not be empty and must match the template's labels.

use json_tree::Value;
use schema::selectors::labels::ParsedLabelSelector;

use crate::field::{self, BadValue, FieldError, FieldErrors, FieldPath};
use crate::selector::{SelectorValidationOptions, validate_label_selector};
use crate::tree::{at, list_at, map_at};

/// Validates the selector in `spec`.
pub(crate) fn validate(spec: &Value, path: &FieldPath) -> FieldErrors {
    let path = path.child("selector");

    let Some(selector) = at(spec, "selector") else {
        return field::required(&path, "").into();
    };

    let mut errors = validate_label_selector(spec, "selector", SelectorValidationOptions::default(), &path);

    if is_empty(selector) {
        errors.push(field::invalid(
            &path,
            printed(Some(selector)),
            "empty selector is invalid for deployment",
        ));
    }

    errors
}

fn is_empty(selector: &Value) -> bool {
    map_at(selector, "matchLabels").is_none_or(json_tree::Map::is_empty)
        && list_at(selector, "matchExpressions").is_empty()
}

/// Whether upstream can evaluate the selector. If not, upstream reports one more error besides those of
/// [`validate`].
pub(crate) fn is_usable(spec: &Value) -> bool {
    validate_label_selector(
        spec,
        "selector",
        SelectorValidationOptions::default(),
        &FieldPath::root(),
    )
    .is_empty()
}

/// Whether the selector in `spec` selects pods with the labels of `template`. An absent selector selects nothing.
fn matches_template(spec: &Value, template: &Value) -> bool {
    let labels = map_at(template, "metadata.labels");

    ParsedLabelSelector::from_tree(at(spec, "selector"))
        .is_ok_and(|selector| selector.matches(|key| labels?.get(key)?.as_str()))
}

/// Returns an error when the selector in `spec` does not match the labels of the template at `path`.
pub(crate) fn mismatch(spec: &Value, template: &Value, path: &FieldPath) -> Option<FieldError> {
    let path = path.child("metadata.labels");
    let text = "`selector` does not match template `labels`";
    (!matches_template(spec, template)).then(|| field::invalid(&path, at(template, "metadata.labels"), text))
}

/// Whether the selector selects every pod. An absent selector does not: it selects nothing.
pub(crate) fn selects_all(spec: &Value) -> bool {
    at(spec, "selector").is_some_and(is_empty)
}

/// The selector as Go prints it, with the labels before the expressions.
pub(crate) fn printed(selector: Option<&Value>) -> BadValue {
    let Some(selector) = selector else {
        return BadValue::Json(Value::Null);
    };

    let part = |name: &str| at(selector, name).map(|value| format!("\"{name}\":{}", field::go_json(value)));

    let parts: Vec<String> = ["matchLabels", "matchExpressions"]
        .into_iter()
        .filter_map(part)
        .collect();

    BadValue::Printed(format!("{{{}}}", parts.join(",")))
}

/// Returns an error when the selector changes.
pub(crate) fn immutable(new: &Value, old: &Value) -> Option<FieldError> {
    let new = at(new, "spec.selector");
    let old = at(old, "spec.selector");
    let same = crate::tree::same(new, old);

    (!same).then(|| {
        field::invalid(
            &FieldPath::new("spec.selector"),
            printed(new),
            crate::meta::IMMUTABLE,
        )
    })
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn selectors_match_labels() {
        let template = json!({"metadata": {"labels": {"app": "x", "tier": "web"}}});

        for (selector, matches) in [
            (json!({"matchLabels": {"app": "x"}}), true),
            (json!({"matchLabels": {"app": "y"}}), false),
            (
                json!({"matchExpressions": [{"key": "tier", "operator": "In", "values": ["web"]}]}),
                true,
            ),
            (
                json!({"matchExpressions": [{"key": "tier", "operator": "NotIn", "values": ["web"]}]}),
                false,
            ),
            (
                json!({"matchExpressions": [{"key": "zone", "operator": "DoesNotExist"}]}),
                true,
            ),
            (json!({}), true),
        ] {
            assert_eq!(
                matches_template(&json!({"selector": selector}), &template),
                matches,
                "{selector}"
            );
        }
    }
}
