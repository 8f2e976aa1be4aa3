//! Validation of the fields that control scheduling: affinity, tolerations, topology spread constraints,
//! gates.

use std::collections::{BTreeMap, BTreeSet};

use json_tree::Value;

use super::selectors::{PREFERRED, REQUIRED, label_keys, old_label_keys};
use super::{FieldPath, PodValidationOptions, label, positive, qualified};
use crate::field::{self, FieldError, FieldErrors};
use crate::meta::validate_label_name;
use crate::names::{dns_subdomain, label_value};
use crate::selector::{SelectorValidationOptions, validate_label_selector};
use crate::tree::{at, int_at, list_at, str_at, strings_at};

/// Validates the affinity.
pub(super) fn affinity(spec: &Value, options: &PodValidationOptions, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if let Some(affinity) = at(spec, "affinity.nodeAffinity") {
        errors.extend(node_affinity(affinity, options, &path.child("nodeAffinity")));
    }

    for kind in ["podAffinity", "podAntiAffinity"] {
        if let Some(affinity) = at(&spec["affinity"], kind) {
            errors.extend(pod_affinity(affinity, options, &path.child(kind)));
        }
    }

    errors
}

fn node_affinity(affinity: &Value, options: &PodValidationOptions, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if let Some(required) = at(affinity, REQUIRED) {
        errors.extend(node_selector(
            required,
            options.any_node_affinity_values,
            &path.child(REQUIRED),
        ));
    }

    for (index, term) in list_at(affinity, PREFERRED).iter().enumerate() {
        let path = path.item(PREFERRED, index);
        errors.extend(weight(term, &path));
        let preference = at(term, "preference").unwrap_or(&Value::Null);
        errors.extend(node_selector_term(preference, true, &path.child("preference")));
    }

    errors
}

/// Validates a node selector, which needs at least one term.
pub(crate) fn node_selector(selector: &Value, any_values: bool, path: &FieldPath) -> FieldErrors {
    let path = path.child("nodeSelectorTerms");
    let terms = list_at(selector, "nodeSelectorTerms");

    if terms.is_empty() {
        return field::required(&path, "must have at least one node selector term").into();
    }

    let term_errors = |(index, term)| node_selector_term(term, any_values, &path.index(index));
    terms.iter().enumerate().flat_map(term_errors).collect()
}

/// Whether the node selector at `path` of a stored object contains an invalid label value.
pub(crate) fn has_invalid_node_value(owner: &Value, path: &str) -> bool {
    list_at(at(owner, path).unwrap_or(&Value::Null), "nodeSelectorTerms")
        .iter()
        .flat_map(|term| list_at(term, "matchExpressions"))
        .flat_map(|requirement| strings_at(requirement, "values"))
        .any(|value| !label_value(value).is_empty())
}

fn node_selector_term(term: &Value, any_values: bool, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    for (index, requirement) in list_at(term, "matchExpressions").iter().enumerate() {
        errors.extend(label_requirement(
            requirement,
            any_values,
            &path.child("matchExpressions").index(index),
        ));
    }

    for (index, requirement) in list_at(term, "matchFields").iter().enumerate() {
        errors.extend(field_requirement(
            requirement,
            &path.child("matchFields").index(index),
        ));
    }

    errors
}

fn label_requirement(requirement: &Value, any_values: bool, path: &FieldPath) -> FieldErrors {
    let values = strings_at(requirement, "values");
    let values_path = path.child("values");
    let mut errors = FieldErrors::new();

    match str_at(requirement, "operator") {
        "In" | "NotIn" if values.is_empty() => {
            errors.push(field::required(
                &values_path,
                "must be specified when `operator` is 'In' or 'NotIn'",
            ));
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let text = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errors.push(field::forbidden(&values_path, text));
        }
        "Gt" | "Lt" if values.len() != 1 => {
            let text = "must be specified single value when `operator` is 'Lt' or 'Gt'";
            errors.push(field::required(&values_path, text));
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" | "Gt" | "Lt" => {}
        other => errors.push(field::invalid(
            &path.child("operator"),
            other,
            "not a valid selector operator",
        )),
    }

    errors.extend(validate_label_name(
        str_at(requirement, "key"),
        &path.child("key"),
    ));

    if !any_values {
        for (index, value) in values.into_iter().enumerate() {
            errors.extend(field::invalid_each(
                &values_path.index(index),
                value,
                label_value(value),
            ));
        }
    }

    errors
}

/// Validates a requirement for a field of the node. Only `metadata.name` is supported.
fn field_requirement(requirement: &Value, path: &FieldPath) -> FieldErrors {
    let values = strings_at(requirement, "values");
    let values_path = path.child("values");
    let mut errors = FieldErrors::new();

    match str_at(requirement, "operator") {
        "In" | "NotIn" if values.len() != 1 => {
            let text = "must be only one value when `operator` is 'In' or 'NotIn' for node field selector";
            errors.push(field::required(&values_path, text));
        }
        "In" | "NotIn" => {}
        other => errors.push(field::invalid(
            &path.child("operator"),
            other,
            "not a valid selector operator",
        )),
    }

    let key = str_at(requirement, "key");

    if key != "metadata.name" {
        errors.push(field::invalid(
            &path.child("key"),
            key,
            "not a valid field selector key",
        ));

        return errors;
    }

    for (index, value) in values.into_iter().enumerate() {
        errors.extend(field::invalid_each(
            &values_path.index(index),
            value,
            dns_subdomain(value),
        ));
    }

    errors
}

fn weight(term: &Value, path: &FieldPath) -> Option<FieldError> {
    let weight = int_at(term, "weight").unwrap_or(0);

    (!(1..=100).contains(&weight))
        .then(|| field::invalid(&path.child("weight"), weight, "must be in the range 1-100"))
}

fn pod_affinity(affinity: &Value, options: &PodValidationOptions, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    for (index, term) in list_at(affinity, REQUIRED).iter().enumerate() {
        errors.extend(pod_affinity_term(
            term,
            options,
            &path.child(REQUIRED).index(index),
        ));
    }

    for (index, term) in list_at(affinity, PREFERRED).iter().enumerate() {
        let path = path.item(PREFERRED, index);
        errors.extend(weight(term, &path));
        let term = at(term, "podAffinityTerm").unwrap_or(&Value::Null);
        errors.extend(pod_affinity_term(term, options, &path.child("podAffinityTerm")));
    }

    errors
}

fn pod_affinity_term(term: &Value, options: &PodValidationOptions, path: &FieldPath) -> FieldErrors {
    let leniency = SelectorValidationOptions {
        any_values: options.any_affinity_values,
        ..SelectorValidationOptions::default()
    };

    let mut errors = FieldErrors::new();

    for name in ["labelSelector", "namespaceSelector"] {
        errors.extend(validate_label_selector(term, name, leniency, &path.child(name)));
    }

    for namespace in strings_at(term, "namespaces") {
        errors.extend(label(namespace, &path.child("namespace")));
    }

    errors.extend(label_keys(term, path));
    let key = str_at(term, "topologyKey");

    if key.is_empty() {
        errors.push(field::required(&path.child("topologyKey"), "can not be empty"));
    }

    errors.extend(validate_label_name(key, &path.child("topologyKey")));
    errors
}

/// Validates tolerations.
pub(crate) fn tolerations(
    tolerations: &[Value],
    options: &PodValidationOptions,
    path: &FieldPath,
) -> FieldErrors {
    let toleration_errors = |(index, toleration)| self::toleration(toleration, options, &path.index(index));

    tolerations
        .iter()
        .enumerate()
        .flat_map(toleration_errors)
        .collect()
}

fn toleration(toleration: &Value, options: &PodValidationOptions, path: &FieldPath) -> FieldErrors {
    let key = str_at(toleration, "key");
    let operator = str_at(toleration, "operator");
    let value = str_at(toleration, "value");
    let effect = str_at(toleration, "effect");
    let operator_path = path.child("operator");
    let mut errors = FieldErrors::new();

    if !key.is_empty() {
        errors.extend(validate_label_name(key, &path.child("key")));
    } else if operator != "Exists" {
        let text =
            "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";

        errors.push(field::invalid(&operator_path, operator, text));
    }

    if at(toleration, "tolerationSeconds").is_some() && effect != "NoExecute" {
        let text = "effect must be 'NoExecute' when `tolerationSeconds` is set";
        errors.push(field::invalid(&path.child("effect"), effect, text));
    }

    match operator {
        "Equal" | "" => {
            let texts = label_value(value);

            if !texts.is_empty() {
                errors.push(field::invalid(&operator_path, value, texts.join(";")));
            }
        }
        "Exists" if !value.is_empty() => {
            errors.push(field::invalid(
                &operator_path,
                value,
                "value must be empty when `operator` is 'Exists'",
            ));
        }
        "Exists" => {}
        "Lt" | "Gt" if options.comparing_tolerations => errors.extend(number(value, &path.child("value"))),
        "Lt" | "Gt" => {
            errors.push(field::not_supported(
                &operator_path,
                operator,
                &["Equal", "Exists", "Lt", "Gt"],
            ));
        }
        other => errors.push(field::not_supported(&operator_path, other, &["Equal", "Exists"])),
    }

    let effects = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

    if !effect.is_empty() && !effects.contains(&effect) {
        errors.push(field::not_supported(&path.child("effect"), effect, &effects));
    }

    errors
}

/// Validates the value of a comparison, which must be a decimal integer.
fn number(value: &str, path: &FieldPath) -> FieldErrors {
    let digits = value.strip_prefix('-').unwrap_or(value);

    let canonical = value == "0"
        || (digits.starts_with(|c: char| matches!(c, '1'..='9'))
            && digits.bytes().all(|b| b.is_ascii_digit()));

    let mut errors = FieldErrors::new();

    if !canonical {
        let text = "must be a valid decimal integer in canonical form";
        errors.push(field::invalid(path, value, text));
    }

    if value.parse::<i64>().is_err() {
        let what = if canonical {
            "value out of range"
        } else {
            "invalid syntax"
        };

        errors.push(field::invalid(
            path,
            value,
            format!("strconv.ParseInt: parsing {}: {what}", field::quote(value)),
        ));
    }

    errors
}

/// Validates the readiness gates.
pub(super) fn readiness_gates(spec: &Value, path: &FieldPath) -> FieldErrors {
    let gate_errors = |(index, gate)| {
        qualified(
            str_at(gate, "conditionType"),
            &path.index(index).child("conditionType"),
        )
    };

    list_at(spec, "readinessGates")
        .iter()
        .enumerate()
        .flat_map(gate_errors)
        .collect()
}

/// Validates the scheduling gates.
pub(super) fn gates(spec: &Value, path: &FieldPath) -> FieldErrors {
    let mut seen = BTreeSet::new();
    let mut errors = FieldErrors::new();

    for (index, gate) in list_at(spec, "schedulingGates").iter().enumerate() {
        let name = str_at(gate, "name");
        errors.extend(qualified(name, &path.index(index)));

        if !seen.insert(name) {
            errors.push(field::duplicate(&path.index(index), name));
        }
    }

    errors
}

/// Validates the topology spread constraints.
pub(super) fn spread_constraints(
    spec: &Value,
    options: &PodValidationOptions,
    path: &FieldPath,
) -> FieldErrors {
    let constraints = list_at(spec, "topologySpreadConstraints");
    let last: BTreeMap<_, usize> = constraints.iter().map(spread_kind).zip(0..).collect();
    let mut errors = FieldErrors::new();

    for (index, constraint) in constraints.iter().enumerate() {
        let path = path.index(index);
        errors.extend(spread_topology(constraint, &path));
        let (key, action) = spread_kind(constraint);

        if last[&(key, action)] > index {
            errors.push(field::duplicate(
                &path.child("{topologyKey, whenUnsatisfiable}"),
                format!("{{{key}, {action}}}"),
            ));
        }

        errors.extend(spread_policies(constraint, &path));

        errors.extend(if options.old_spread_keys {
            old_label_keys(constraint, &path.child("matchLabelKeys"))
        } else {
            label_keys(constraint, &path)
        });

        if !options.any_spread_selectors {
            let path = path.child("labelSelector");

            errors.extend(validate_label_selector(
                constraint,
                "labelSelector",
                SelectorValidationOptions::default(),
                &path,
            ));
        }
    }

    errors
}

fn spread_topology(constraint: &Value, path: &FieldPath) -> FieldErrors {
    let action = str_at(constraint, "whenUnsatisfiable");
    let mut errors = FieldErrors::new();

    errors.extend(positive(
        int_at(constraint, "maxSkew").unwrap_or(0),
        &path.child("maxSkew"),
    ));

    if str_at(constraint, "topologyKey").is_empty() {
        errors.push(field::required(&path.child("topologyKey"), "can not be empty"));
    }

    let actions = ["DoNotSchedule", "ScheduleAnyway"];

    if !actions.contains(&action) {
        errors.push(field::not_supported(
            &path.child("whenUnsatisfiable"),
            action,
            &actions,
        ));
    }

    errors
}

/// The topology key and the action, which only one constraint may have.
fn spread_kind(constraint: &Value) -> (&str, &str) {
    (
        str_at(constraint, "topologyKey"),
        str_at(constraint, "whenUnsatisfiable"),
    )
}

fn spread_policies(constraint: &Value, path: &FieldPath) -> FieldErrors {
    let action = str_at(constraint, "whenUnsatisfiable");
    let mut errors = FieldErrors::new();

    if let Some(domains) = int_at(constraint, "minDomains") {
        let path = path.child("minDomains");
        errors.extend(positive(domains, &path));

        if action != "DoNotSchedule" {
            let text = format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}");
            errors.push(field::invalid(&path, domains, text));
        }
    }

    for name in ["nodeAffinityPolicy", "nodeTaintsPolicy"] {
        let policy = at(constraint, name).and_then(Value::as_str);

        if let Some(policy) = policy.filter(|policy| !matches!(*policy, "Honor" | "Ignore")) {
            errors.push(field::not_supported(
                &path.child(name),
                policy,
                &["Honor", "Ignore"],
            ));
        }
    }

    errors
}
