//! Rules of webhooks: the operations on resources that they are called about.

use std::collections::HashSet;

use json_tree::{Value, json};

use crate::field::{self, BadValue, FieldErrors, FieldPath};
use crate::tree::{at, strings_at};

const OPERATIONS: [&str; 5] = ["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const SCOPES: [&str; 3] = ["*", "Cluster", "Namespaced"];

pub(super) fn validate(rule: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = validate_list(rule, "operations", "operations", path);

    for (index, operation) in strings_at(rule, "operations").into_iter().enumerate() {
        if !OPERATIONS.contains(&operation) {
            let path = path.item("operations", index);
            errors.push(field::not_supported(&path, operation, &OPERATIONS));
        }
    }

    errors.extend(validate_list(rule, "apiGroups", "API groups", path));
    errors.extend(validate_list(rule, "apiVersions", "API versions", path));

    for (index, _) in strings_at(rule, "apiVersions")
        .iter()
        .enumerate()
        .filter(|(_, text)| text.is_empty())
    {
        errors.push(field::required(&path.child("apiVersions").index(index), ""));
    }

    errors.extend(validate_resources(
        &strings_at(rule, "resources"),
        &path.child("resources"),
    ));

    if let Some(scope) = at(rule, "scope")
        .and_then(Value::as_str)
        .filter(|scope| !SCOPES.contains(scope))
    {
        errors.push(field::not_supported(&path.child("scope"), scope, &SCOPES));
    }

    errors
}

/// Checks that a list has values, and that `*` is the only one if it is in the list.
fn validate_list(rule: &Value, name: &str, called: &str, path: &FieldPath) -> FieldErrors {
    let values = strings_at(rule, name);
    let path = path.child(name);

    if values.is_empty() {
        return field::required(&path, "").into();
    }

    if values.len() > 1 && values.contains(&"*") {
        let text = format!("if '*' is present, must not specify other {called}");
        return field::invalid(&path, BadValue::Json(json!(values)), text).into();
    }

    FieldErrors::new()
}

/// Checks resources such as `pods`, `pods/log`, `*/scale`, `pods/*`, `*` and `*/*`, which must not overlap.
fn validate_resources(resources: &[&str], path: &FieldPath) -> FieldErrors {
    if resources.is_empty() {
        return field::required(path, "").into();
    }

    let mut errors = FieldErrors::new();
    let mut with_all_subresources = HashSet::new();
    let mut of_all_resources = HashSet::new();
    let mut last_plain = None;

    for (index, text) in resources.iter().enumerate() {
        let path = path.index(index);

        if text.is_empty() {
            errors.push(field::required(&path, ""));
            continue;
        }

        let Some((resource, subresource)) = text.split_once('/') else {
            last_plain = Some(*text);
            continue;
        };

        if with_all_subresources.contains(resource) {
            let why = format!("if '{resource}/*' is present, must not specify {text}");
            errors.push(field::invalid(&path, *text, why));
        }

        if of_all_resources.contains(subresource) {
            let why = format!("if '*/{subresource}' is present, must not specify {text}");
            errors.push(field::invalid(&path, *text, why));
        }

        if subresource == "*" {
            with_all_subresources.insert(resource);
        }

        if resource == "*" {
            of_all_resources.insert(subresource);
        }
    }

    let all = || BadValue::Json(json!(resources));

    if resources.len() > 1 && resources.contains(&"*/*") {
        let text = "if '*/*' is present, must not specify other resources";
        errors.push(field::invalid(path, all(), text));
    }

    // As upstream, only the last resource without a subresource counts.
    if resources.contains(&"*") && last_plain.is_some_and(|plain| plain != "*") {
        let text = "if '*' is present, must not specify other resources without subresources";
        errors.push(field::invalid(path, all(), text));
    }

    errors
}
