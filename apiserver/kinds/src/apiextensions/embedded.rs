//! Validation of embedded objects: their kind, apiVersion and metadata.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/apiserver/schema/objectmeta`.

use json_tree::{Value, json};
use schema::structural::StructuralSchema;

use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::meta;
use crate::names::{dns_1035_label, path_segment_rule};
use crate::tree::str_at;

/// Validates the embedded objects of a value. `base` is the path of the value, empty for a whole object.
pub(super) fn validate(schema: &StructuralSchema, value: &Value, base: &str) -> FieldErrors {
    let mut errors = FieldErrors::new();
    below(schema, value, &FieldPath::new(base), &mut errors);
    errors
}

fn below(schema: &StructuralSchema, value: &Value, path: &FieldPath, errors: &mut FieldErrors) {
    match value {
        _ if !schema.holds_embedded => {}
        Value::Object(object) => {
            if schema.embedded && !errors.is_full() {
                errors.extend(own(value, path));
            }

            for (key, value) in object {
                if let Some(known) = schema.property(key) {
                    below(known, value, &path.child(key), errors);
                } else if let Some(other) = schema.additional.schema() {
                    below(other, value, &path.key(key), errors);
                }
            }
        }
        Value::Array(items) => {
            if let Some(schema) = &schema.items {
                for (index, item) in items.iter().enumerate() {
                    below(schema, item, &path.index(index), errors);
                }
            }
        }
        _ => {}
    }
}

fn own(object: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    for name in ["apiVersion", "kind"] {
        let place = path.child(name);

        match object.get(name) {
            None => errors.push(field::required(&place, "")),
            Some(Value::String(text)) if text.is_empty() => {
                errors.push(field::invalid(&place, text, "must not be empty"));
            }
            Some(Value::String(text)) if name == "apiVersion" && text.matches('/').count() > 1 => {
                errors.push(field::invalid(
                    &place,
                    text,
                    format!("unexpected GroupVersion string: {text}"),
                ));
            }
            Some(Value::String(text)) if name == "kind" => {
                let problems = dns_1035_label(&text.to_lowercase());

                if !problems.is_empty() {
                    let detail = format!(
                        "may have mixed case, but should otherwise match: {}",
                        problems.join(",")
                    );

                    errors.push(field::invalid(&place, text, detail));
                }
            }
            Some(Value::String(_)) => {}
            Some(other) => errors.push(field::invalid(&place, other, "must be a string")),
        }
    }

    if object.get("metadata").is_some() {
        // Embedded objects can be nested, so only the metadata is copied.
        let mut named = json!({"metadata": object["metadata"]});

        if str_at(&named, "metadata.name").is_empty() {
            // The object need not have a name.
            crate::tree::set(&mut named, "metadata.name", "unnamed");
        }

        let namespaced = !str_at(&named, "metadata.namespace").is_empty();
        let found = meta::validate_plain(&named, namespaced, path_segment_rule).into_iter();

        errors.extend(found.map(|error| FieldError {
            field: path.child(&error.field).to_string(),
            ..error
        }));
    }

    errors
}
