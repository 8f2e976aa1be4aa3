//! Validation of volume claims, and of the claim templates of ephemeral volumes.

use json_tree::Value;

use super::{FieldPath, label, subdomain};
use crate::core::claims::access_mode_errors;
use crate::field::{self, FieldError, FieldErrors};
use crate::meta::{validate_annotations, validate_labels};
use crate::names::dns_subdomain;
use crate::quantity;
use crate::selector::{self, validate_label_selector};
use crate::tree::{at, map_at, str_at, strings_at};

/// Rules that are relaxed because the stored claim already violates them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ClaimValidationOptions {
    /// Accept any text as a value in the selector.
    pub(crate) any_values: bool,
    /// Accept any text as the API group of the data source.
    pub(crate) any_groups: bool,
}

/// Validates a claim template, whose metadata may only contain labels and annotations.
pub(super) fn template(template: &Value, path: &FieldPath) -> FieldErrors {
    let null = Value::Null;
    let meta = at(template, "metadata").unwrap_or(&null);
    let meta_path = path.child("metadata");
    let mut errors = validate_annotations(meta, &meta_path.child("annotations"));
    errors.extend(validate_labels(meta, "labels", &meta_path.child("labels")));

    for name in META_FIELDS.iter().filter(|name| at(meta, name).is_some()) {
        errors.push(field::forbidden(
            &meta_path.child(name_as_printed(name)),
            "cannot be set",
        ));
    }

    errors.extend(claim_spec(
        at(template, "spec").unwrap_or(&null),
        ClaimValidationOptions::default(),
        &path.child("spec"),
    ));

    errors
}

/// Metadata fields that a template must not have, in Go's order.
const META_FIELDS: [&str; 13] = [
    "name",
    "generateName",
    "namespace",
    "selfLink",
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "ownerReferences",
    "finalizers",
    "managedFields",
];

/// Go's field name with the first letter in lower case.
fn name_as_printed(name: &str) -> &str {
    if name == "uid" { "uID" } else { name }
}

/// Validates the spec of a claim.
pub(crate) fn claim_spec(spec: &Value, leniency: ClaimValidationOptions, path: &FieldPath) -> FieldErrors {
    let modes_path = path.child("accessModes");

    let of_selector = selector::SelectorValidationOptions {
        any_values: leniency.any_values,
        any_operator: false,
    };

    let mut errors = FieldErrors::new();

    if strings_at(spec, "accessModes").is_empty() {
        errors.push(field::required(&modes_path, "at least 1 access mode is required"));
    }

    errors.extend(validate_label_selector(
        spec,
        "selector",
        of_selector,
        &path.child("selector"),
    ));

    errors.extend(access_mode_errors(spec, &modes_path));
    errors.extend(storage(spec, &path.child("resources").key("storage")));
    errors.extend(class_name(spec, "storageClassName", path));

    if let Some(mode) = at(spec, "volumeMode")
        .and_then(Value::as_str)
        .filter(|m| !matches!(*m, "Block" | "Filesystem"))
    {
        errors.push(field::not_supported(
            &path.child("volumeMode"),
            mode,
            &["Block", "Filesystem"],
        ));
    }

    errors.extend(data_sources(spec, leniency, path));
    errors.extend(class_name(spec, "volumeAttributesClassName", path));
    errors
}

fn storage(spec: &Value, path: &FieldPath) -> Option<FieldError> {
    match map_at(spec, "resources.requests").and_then(|requests| requests.get("storage")) {
        None => Some(field::required(path, "")),
        Some(amount) if quantity::of(amount).sign() <= 0 => Some(field::invalid(
            path,
            quantity::of(amount).to_string(),
            "must be greater than zero",
        )),
        Some(_) => None,
    }
}

fn class_name(spec: &Value, name: &str, path: &FieldPath) -> FieldErrors {
    let value = str_at(spec, name);

    if value.is_empty() {
        FieldErrors::new()
    } else {
        subdomain(value, &path.child(name))
    }
}

fn data_sources(spec: &Value, leniency: ClaimValidationOptions, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    for name in ["dataSource", "dataSourceRef"] {
        if let Some(source) = at(spec, name) {
            errors.extend(data_source(source, leniency, &path.child(name)));
        }
    }

    let (Some(source), Some(reference)) = (at(spec, "dataSource"), at(spec, "dataSourceRef")) else {
        return errors;
    };

    // Upstream's value is a pointer to a struct without exported fields, which is printed as `{}`.
    let elsewhere = !str_at(reference, "namespace").is_empty();

    let differs = ["apiGroup", "kind", "name"]
        .iter()
        .any(|name| at(source, name) != at(reference, name));

    let value = || field::BadValue::Printed("{}".to_owned());

    if elsewhere {
        errors.push(field::invalid(
            path,
            value(),
            "may not be specified when dataSourceRef.namespace is specified",
        ));
    } else if differs {
        errors.push(field::invalid(path, value(), "must match dataSourceRef"));
    }

    errors
}

fn data_source(source: &Value, leniency: ClaimValidationOptions, path: &FieldPath) -> FieldErrors {
    let kind = str_at(source, "kind");
    let group = str_at(source, "apiGroup");
    let mut errors = FieldErrors::new();

    for name in ["name", "kind"] {
        if str_at(source, name).is_empty() {
            errors.push(field::required(&path.child(name), ""));
        }
    }

    if group.is_empty() && kind != "PersistentVolumeClaim" {
        let text = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
        errors.push(field::invalid(path, kind, text));
    }

    if !group.is_empty() && !leniency.any_groups {
        errors.extend(field::invalid_each(
            &path.child("apiGroup"),
            group,
            dns_subdomain(group),
        ));
    }

    let namespace = str_at(source, "namespace");

    if !namespace.is_empty() {
        errors.extend(label(namespace, &path.child("namespace")));
    }

    errors
}
