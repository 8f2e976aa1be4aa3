//! Which requests a policy or a binding is about: rules for resources, and selectors.

use std::collections::HashSet;

use json_tree::{Value, json};

use super::rule;
use crate::field::{self, FieldErrors, FieldPath};
use crate::names::path_segment_rule;
use crate::selector::{SelectorValidationOptions, validate_label_selector};
use crate::tree::{at, at_mut, list_at, list_at_mut, set_default, str_at, strings_at};

/// The operations of requests that contain an object, which mutating policies can change.
const MUTATING_OPERATIONS: [&str; 4] = ["*", "CONNECT", "CREATE", "UPDATE"];

/// The two lists of rules.
const RULES: [&str; 2] = ["resourceRules", "excludeResourceRules"];

/// Sets the defaults of the field at `place`, if the object has it.
pub(super) fn default(obj: &mut Value, place: &str) {
    let Some(resources) = at_mut(obj, place).filter(|resources| resources.is_object()) else {
        return;
    };

    set_default(resources, "matchPolicy", "Equivalent");
    set_default(resources, "namespaceSelector", json!({}));
    set_default(resources, "objectSelector", json!({}));

    for name in RULES {
        for rule in list_at_mut(resources, name) {
            set_default(rule, "scope", "*");
        }
    }
}

pub(super) fn validate(resources: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    match str_at(resources, "matchPolicy") {
        "Equivalent" | "Exact" => {}
        policy => {
            let supported = ["Equivalent", "Exact"];

            errors.push(field::not_supported(
                &path.child("matchPolicy"),
                policy,
                &supported,
            ));
        }
    }

    for name in ["namespaceSelector", "objectSelector"] {
        errors.extend(validate_label_selector(
            resources,
            name,
            SelectorValidationOptions::default(),
            &path.child(name),
        ));
    }

    for name in RULES {
        for (index, rule) in list_at(resources, name).iter().enumerate() {
            errors.extend(validate_rule(rule, &path.child(name).index(index)));
        }
    }

    errors
}

fn validate_rule(rule: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let mut names = HashSet::new();

    for (index, name) in strings_at(rule, "resourceNames").into_iter().enumerate() {
        let path = path.item("resourceNames", index);
        errors.extend(field::invalid_each(&path, name, path_segment_rule(name, false)));

        if !names.insert(name) {
            errors.push(field::duplicate(&path, name));
        }
    }

    errors.extend(rule::validate(rule, path));
    errors
}

/// Validates the match constraints of a policy, which are required. `path` is that of the spec.
pub(super) fn validate_constraints(spec: &Value, path: &FieldPath) -> FieldErrors {
    let path = path.child("matchConstraints");

    let Some(constraints) = at(spec, "matchConstraints") else {
        return field::required(&path, "").into();
    };

    let mut errors = validate(constraints, &path);

    if list_at(constraints, "resourceRules").is_empty() {
        errors.push(field::required(&path.child("resourceRules"), ""));
    }

    errors
}

/// Validates that the rules of a mutating policy are only about requests with an object.
pub(super) fn validate_operations(resources: Option<&Value>, path: &FieldPath) -> FieldErrors {
    let path = path.child("resourceRules.operations");
    let rules = resources.map_or(&[][..], |resources| list_at(resources, "resourceRules"));
    let operations = rules.iter().flat_map(|rule| strings_at(rule, "operations"));

    operations
        .filter(|operation| !MUTATING_OPERATIONS.contains(operation))
        .map(|operation| field::not_supported(&path, operation, &MUTATING_OPERATIONS))
        .collect()
}
