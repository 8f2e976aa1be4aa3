//! The scaling behavior of an autoscaler: defaults, validation, and the conversion from the annotation of
//! version 1.

use json_tree::{Map, Value, json};

use crate::core::pod::internal::lower_first;
use crate::field::{self, FieldErrors, FieldPath};
use crate::meta::NOT_NEGATIVE;
use crate::quantity;
use crate::tree::{at, int_at, list_at, set, str_at};

const WINDOW_SECONDS_MAX: i64 = 3600;
const PERIOD_SECONDS_MAX: i64 = 1800;

/// Sets the defaults of a behavior that is present.
pub(super) fn default(obj: &mut Value) {
    if at(obj, "spec.behavior").is_none() {
        return;
    }

    let percent = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
    let pods = json!({"type": "Pods", "value": 4, "periodSeconds": 15});
    let up = json!({"stabilizationWindowSeconds": 0, "selectPolicy": "Max", "policies": [pods, percent]});
    let down = json!({"selectPolicy": "Max", "policies": [percent]});

    for (path, rules) in [("spec.behavior.scaleUp", up), ("spec.behavior.scaleDown", down)] {
        let mut rules = rules.as_object().cloned().expect("written as one");

        let given = at(obj, path)
            .and_then(Value::as_object)
            .cloned()
            .unwrap_or_default();

        rules.extend(given.into_iter().filter(|(_, value)| !value.is_null()));
        set(obj, path, rules);
    }
}

/// Validates the behavior.
pub(super) fn errors(spec: &Value, path: &FieldPath) -> FieldErrors {
    ["scaleUp", "scaleDown"]
        .into_iter()
        .filter_map(|name| Some((name, at(spec, &format!("behavior.{name}"))?)))
        .flat_map(|(name, rules)| rule_errors(rules, &path.child(name)))
        .collect()
}

fn rule_errors(rules: &Value, path: &FieldPath) -> FieldErrors {
    const SELECT: [&str; 3] = ["Disabled", "Max", "Min"];
    let mut errors = FieldErrors::new();
    let window_path = path.child("stabilizationWindowSeconds");

    match int_at(rules, "stabilizationWindowSeconds") {
        Some(window) if window < 0 => {
            errors.push(field::invalid(
                &window_path,
                window,
                "must be greater than or equal to zero",
            ));
        }
        Some(window) if window > WINDOW_SECONDS_MAX => {
            let text = format!("must be less than or equal to {WINDOW_SECONDS_MAX}");
            errors.push(field::invalid(&window_path, window, text));
        }
        _ => {}
    }

    let select = at(rules, "selectPolicy").and_then(Value::as_str);

    if let Some(select) = select.filter(|select| !SELECT.contains(select)) {
        errors.push(field::not_supported(&path.child("selectPolicy"), select, &SELECT));
    }

    let policies = list_at(rules, "policies");
    let policies_path = path.child("policies");

    if policies.is_empty() {
        errors.push(field::required(
            &policies_path,
            "must specify at least one Policy",
        ));
    }

    for (index, policy) in policies.iter().enumerate() {
        errors.extend(policy_errors(policy, &policies_path.index(index)));
    }

    if let Some(tolerance) = at(rules, "tolerance").filter(|value| quantity::of(value).sign() < 0) {
        let path = path.child("tolerance");

        errors.push(field::invalid(
            &path,
            quantity::of(tolerance).to_string(),
            NOT_NEGATIVE,
        ));
    }

    errors
}

fn policy_errors(policy: &Value, path: &FieldPath) -> FieldErrors {
    const TYPES: [&str; 2] = ["Percent", "Pods"];
    let mut errors = FieldErrors::new();
    let ty = str_at(policy, "type");

    if !TYPES.contains(&ty) {
        errors.push(field::not_supported(&path.child("type"), ty, &TYPES));
    }

    for name in ["value", "periodSeconds"] {
        let number = int_at(policy, name).unwrap_or(0);

        if number <= 0 {
            errors.push(field::invalid(
                &path.child(name),
                number,
                "must be greater than zero",
            ));
        }
    }

    let period = int_at(policy, "periodSeconds").unwrap_or(0);

    if period > PERIOD_SECONDS_MAX {
        let text = format!("must be less than or equal to {PERIOD_SECONDS_MAX}");
        errors.push(field::invalid(&path.child("periodSeconds"), period, text));
    }

    errors
}

/// Converts the behavior from the annotation of version 1, which uses Go's field names. An empty behavior is
/// treated as absent.
pub(super) fn from_internal(internal: &Value) -> Option<Value> {
    let behavior = renamed(internal);
    let is_empty = behavior.as_object().is_none_or(Map::is_empty);
    (!is_empty).then_some(behavior)
}

/// Converts the first letter of every field name to lower case and removes nulls.
fn renamed(value: &Value) -> Value {
    match value {
        Value::Object(fields) => fields
            .iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(name, value)| (lower_first(name), renamed(value)))
            .collect(),
        Value::Array(items) => items.iter().map(renamed).collect(),
        other => other.clone(),
    }
}
