//! What each version of a definition has: a deprecation, subresources, columns and selectable fields.

use std::collections::BTreeSet;

use json_tree::Value;
use schema::structural::{JsonType, StructuralSchema};

use crate::apiextensions::field_path;
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::tree::{at, bool_at, str_at};

/// Maximum length of the warning of a deprecated version.
const WARNING_MAX: usize = 256;
/// Maximum number of selectable fields of a version.
const SELECTABLE_MAX: usize = 8;
const TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];

const FORMATS: [&str; 8] = [
    "byte",
    "date",
    "date-time",
    "double",
    "float",
    "int32",
    "int64",
    "password",
];

pub(super) fn deprecation(version: &Value, path: &FieldPath) -> FieldErrors {
    let Some(warning) = at(version, "deprecationWarning").and_then(Value::as_str) else {
        return FieldErrors::new();
    };

    let error = |text: String| field::invalid(path, warning, text);

    if bool_at(version, "deprecated") != Some(true) {
        return error("can only be set for deprecated versions".to_owned()).into();
    }

    let mut errors = FieldErrors::new();

    if warning.len() > WARNING_MAX {
        errors.push(error(format!("must be <= {WARNING_MAX} characters long")));
    }

    if warning.is_empty() {
        errors.push(error("must not be an empty string".to_owned()));
    }

    if let Some((place, _)) = warning
        .char_indices()
        .find(|(_, next)| !field::is_printable(*next))
    {
        let text = "must only contain printable UTF-8 characters; non-printable character found at index";
        errors.push(error(format!("{text} {place}")));
    }

    errors
}

pub(super) fn subresources(subresources: Option<&Value>, path: &FieldPath) -> FieldErrors {
    let Some(scale) = subresources.and_then(|all| at(all, "scale")) else {
        return FieldErrors::new();
    };

    let check = |name: &str, parents: &[&str], detail: &str| {
        let value = str_at(scale, name);
        let path = path.child("scale");
        let path = path.child(name);

        simple_path(value, &path).or_else(|| {
            let fits = parents.iter().any(|parent| value.starts_with(parent));
            (!fits).then(|| field::invalid(&path, value, detail))
        })
    };

    let mut errors = FieldErrors::new();

    for (name, parent) in [("specReplicasPath", ".spec."), ("statusReplicasPath", ".status.")] {
        let detail = format!("should be a json path under {}", parent.trim_end_matches('.'));

        errors.extend(if str_at(scale, name).is_empty() {
            Some(field::required(&path.child("scale").child(name), ""))
        } else {
            check(name, &[parent], &detail)
        });
    }

    if !str_at(scale, "labelSelectorPath").is_empty() {
        let detail = "should be a json path under either .spec or .status";
        errors.extend(check("labelSelectorPath", &[".spec.", ".status."], detail));
    }

    errors
}

fn simple_path(value: &str, path: &FieldPath) -> Option<FieldError> {
    (!value.starts_with('.'))
        .then(|| field::invalid(path, value, "must be a simple json path starting with ."))
}

pub(super) fn columns(columns: Option<&Value>, path: &FieldPath) -> FieldErrors {
    let columns = columns.and_then(Value::as_array).into_iter().flatten();

    columns
        .enumerate()
        .flat_map(|(index, column)| self::column(column, &path.index(index)))
        .collect()
}

fn column(column: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let text = |name: &str| str_at(column, name);

    if text("name").is_empty() {
        errors.push(field::required(&path.child("name"), ""));
    }

    let types = format!("must be one of {}", TYPES.join(","));

    if text("type").is_empty() {
        errors.push(field::required(&path.child("type"), types));
    } else if !TYPES.contains(&text("type")) {
        errors.push(field::invalid(&path.child("type"), text("type"), types));
    }

    if !text("format").is_empty() && !FORMATS.contains(&text("format")) {
        let detail = format!("must be one of {}", FORMATS.join(","));
        errors.push(field::invalid(&path.child("format"), text("format"), detail));
    }

    if text("jsonPath").is_empty() {
        errors.push(field::required(&path.child("JSONPath"), ""));
    } else {
        errors.extend(simple_path(text("jsonPath"), &path.child("JSONPath")));
    }

    errors
}

/// Checks the selectable fields against the schema of the version.
pub(super) fn selectable(fields: Option<&Value>, version: &Value, path: &FieldPath) -> FieldErrors {
    let fields = fields.and_then(Value::as_array).map_or(&[][..], Vec::as_slice);

    let Some(schema) = at(version, "schema.openAPIV3Schema").filter(|_| !fields.is_empty()) else {
        return FieldErrors::new();
    };

    let schema = StructuralSchema::read(schema);
    let mut errors = FieldErrors::new();
    let mut seen = BTreeSet::new();

    for (index, field) in fields.iter().enumerate() {
        let path = path.index(index);
        let path = path.child("jsonPath");
        let value = str_at(field, "jsonPath");

        if value.is_empty() {
            errors.push(field::required(&path, ""));
            continue;
        }

        let (names, found) = match field_path::find(value, &schema, false) {
            Ok(found) => found,
            Err(why) => {
                errors.push(field::invalid(&path, value, format!("is an invalid path: {why}")));
                continue;
            }
        };

        if names[0] == "metadata" {
            errors.push(field::invalid(
                &path,
                value,
                "must not point to fields in metadata",
            ));
        }

        if !matches!(
            found.ty,
            Some(JsonType::String | JsonType::Boolean | JsonType::Integer)
        ) {
            let detail = "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.";
            errors.push(field::invalid(&path, value, detail));
        }

        if !seen.insert(names) {
            errors.push(field::duplicate(&path, value));
        }
    }

    if seen.len() > SELECTABLE_MAX {
        errors.push(field::too_many(path, seen.len(), SELECTABLE_MAX));
    }

    errors
}
