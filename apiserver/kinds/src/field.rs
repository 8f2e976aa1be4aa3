//! Field errors: the path of an invalid field, the type of the error and its text.
//!
//! The texts are part of the API: clients and tests compare them, so they match upstream's exactly.
//!
//! Upstream: `k8s.io/apimachinery/pkg/util/validation/field`.

mod errors;
mod path;

use std::collections::BTreeSet;
use std::fmt;

use json_tree::Value;
use schema::budget::TreeSize;

pub use errors::{FieldErrors, IntoIter};
pub use path::FieldPath;
pub(crate) use schema::go::is_printable;
pub use schema::go::{json as go_json, quote};

/// The type of a field error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FieldErrorType {
    /// The value names something that does not exist.
    NotFound,
    /// The value is missing.
    Required,
    /// The value occurs twice.
    Duplicate,
    /// The value is malformed.
    Invalid,
    /// The value is not one of an enumeration.
    NotSupported,
    /// The value may not be set here.
    Forbidden,
    /// The value is too long.
    TooLong,
    /// The value is too short.
    TooShort,
    /// The list has too many items.
    TooMany,
    /// The list has too few items.
    TooFew,
    /// The value has the wrong type.
    TypeInvalid,
    /// A failure of the server, not an error in the object.
    Internal,
}

impl FieldErrorType {
    /// The `reason` of a Status cause.
    pub fn reason(self) -> &'static str {
        match self {
            FieldErrorType::NotFound => "FieldValueNotFound",
            FieldErrorType::Required => "FieldValueRequired",
            FieldErrorType::Duplicate => "FieldValueDuplicate",
            FieldErrorType::Invalid => "FieldValueInvalid",
            FieldErrorType::NotSupported => "FieldValueNotSupported",
            FieldErrorType::Forbidden => "FieldValueForbidden",
            FieldErrorType::TooLong => "FieldValueTooLong",
            FieldErrorType::TooShort => "FieldValueTooShort",
            FieldErrorType::TooMany => "FieldValueTooMany",
            FieldErrorType::TooFew => "FieldValueTooFew",
            FieldErrorType::TypeInvalid => "FieldValueTypeInvalid",
            FieldErrorType::Internal => "InternalError",
        }
    }

    fn title(self) -> &'static str {
        match self {
            FieldErrorType::NotFound => "Not found",
            FieldErrorType::Required => "Required value",
            FieldErrorType::Duplicate => "Duplicate value",
            FieldErrorType::Invalid | FieldErrorType::TypeInvalid => "Invalid value",
            FieldErrorType::NotSupported => "Unsupported value",
            FieldErrorType::Forbidden => "Forbidden",
            FieldErrorType::TooLong => "Too long",
            FieldErrorType::TooShort => "Too short",
            FieldErrorType::TooMany => "Too many",
            FieldErrorType::TooFew => "Too few",
            FieldErrorType::Internal => "Internal error",
        }
    }

    fn prints_value(self) -> bool {
        !matches!(
            self,
            FieldErrorType::Required
                | FieldErrorType::Forbidden
                | FieldErrorType::TooLong
                | FieldErrorType::TooShort
                | FieldErrorType::Internal
        )
    }
}

/// The invalid value, in the form in which upstream prints it.
#[derive(Debug, Clone, PartialEq)]
pub enum BadValue {
    /// Not printed.
    Omitted,
    /// A Go `string`, printed with `%q`.
    Text(String),
    /// Anything else, printed as JSON: numbers, booleans, lists, maps, structs, nil.
    Json(Value),
    /// Already printed, for structs whose Go form differs from their JSON.
    Printed(String),
}

impl From<&str> for BadValue {
    fn from(text: &str) -> BadValue {
        BadValue::Text(text.to_owned())
    }
}

impl From<String> for BadValue {
    fn from(text: String) -> BadValue {
        BadValue::Text(text)
    }
}

impl From<&String> for BadValue {
    fn from(text: &String) -> BadValue {
        BadValue::Text(text.clone())
    }
}

impl From<i64> for BadValue {
    fn from(number: i64) -> BadValue {
        BadValue::Json(number.into())
    }
}

impl From<i32> for BadValue {
    fn from(number: i32) -> BadValue {
        BadValue::Json(number.into())
    }
}

impl From<usize> for BadValue {
    fn from(number: usize) -> BadValue {
        BadValue::Json(number.into())
    }
}

impl From<bool> for BadValue {
    fn from(value: bool) -> BadValue {
        BadValue::Json(value.into())
    }
}

impl From<Value> for BadValue {
    fn from(value: Value) -> BadValue {
        match value {
            Value::String(text) => BadValue::Text(text),
            other => BadValue::Json(other),
        }
    }
}

impl From<&Value> for BadValue {
    fn from(value: &Value) -> BadValue {
        value.clone().into()
    }
}

/// An absent value is a nil pointer and prints as `null`.
impl From<Option<&Value>> for BadValue {
    fn from(value: Option<&Value>) -> BadValue {
        value.map_or(BadValue::Json(Value::Null), BadValue::from)
    }
}

/// An error in one field. `Display` prints upstream's text: `path: Type: value: detail`.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs, reason = "the fields are explained by their names and types")]
pub struct FieldError {
    pub ty: FieldErrorType,
    /// The path as text.
    pub field: String,
    pub bad_value: BadValue,
    /// The rule that the value violates; may be empty.
    pub detail: String,
}

impl FieldError {
    /// The memory of its parts.
    fn bytes(&self) -> usize {
        let value = match &self.bad_value {
            BadValue::Omitted => 0,
            BadValue::Text(text) | BadValue::Printed(text) => text.len(),
            BadValue::Json(value) => {
                let size = TreeSize::of(value);
                size.values * size_of::<Value>() + size.bytes
            }
        };

        self.field.len() + self.detail.len() + value
    }

    /// The text without the path: the `message` of a Status cause.
    pub fn body(&self) -> String {
        let mut body = self.ty.title().to_owned();

        if self.ty.prints_value() {
            match &self.bad_value {
                BadValue::Omitted => {}
                BadValue::Text(text) => body += &format!(": {}", quote(text)),
                BadValue::Json(value) => body += &format!(": {}", go_json(value)),
                BadValue::Printed(text) => body += &format!(": {text}"),
            }
        }

        if !self.detail.is_empty() {
            body += &format!(": {}", self.detail);
        }

        body
    }
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.body())
    }
}

impl std::error::Error for FieldError {}

/// The texts of several errors in one, as they follow `... is invalid: `. A repeated text is printed once.
pub fn summary(errors: &[FieldError]) -> String {
    let mut seen = BTreeSet::new();

    let texts: Vec<String> = errors
        .iter()
        .map(FieldError::to_string)
        .filter(|text| seen.insert(text.clone()))
        .collect();

    match texts.as_slice() {
        [] => String::new(),
        [single] => single.clone(),
        several => format!("[{}]", several.join(", ")),
    }
}

#[cold]
fn error(
    ty: FieldErrorType,
    field: &FieldPath,
    bad_value: BadValue,
    detail: impl Into<String>,
) -> FieldError {
    FieldError {
        ty,
        field: field.text(),
        bad_value,
        detail: detail.into(),
    }
}

/// The value names something that does not exist.
pub fn not_found(field: &FieldPath, value: impl Into<BadValue>) -> FieldError {
    error(FieldErrorType::NotFound, field, value.into(), "")
}

/// The value is missing.
pub fn required(field: &FieldPath, detail: impl Into<String>) -> FieldError {
    error(FieldErrorType::Required, field, BadValue::Omitted, detail)
}

/// The value occurs twice.
pub fn duplicate(field: &FieldPath, value: impl Into<BadValue>) -> FieldError {
    error(FieldErrorType::Duplicate, field, value.into(), "")
}

/// The value is malformed.
pub fn invalid(field: &FieldPath, value: impl Into<BadValue>, detail: impl Into<String>) -> FieldError {
    error(FieldErrorType::Invalid, field, value.into(), detail)
}

/// Returns one error for each text about a value, as the checks in [`crate::names`] return them.
#[inline]
pub(crate) fn invalid_each(
    path: &FieldPath,
    value: &str,
    texts: impl IntoIterator<Item = impl Into<String>>,
) -> FieldErrors {
    let texts = texts.into_iter();

    if texts.size_hint().1 == Some(0) {
        return FieldErrors::new();
    }

    texts.map(|text| invalid(path, value, text)).collect()
}

/// The value is not one of `supported`, which are printed in the given order.
pub fn not_supported(field: &FieldPath, value: impl Into<BadValue>, supported: &[&str]) -> FieldError {
    let detail = if supported.is_empty() {
        String::new()
    } else {
        let quoted: Vec<String> = supported.iter().map(|value| quote(value)).collect();
        format!("supported values: {}", quoted.join(", "))
    };

    error(FieldErrorType::NotSupported, field, value.into(), detail)
}

/// The value may not be set here.
pub fn forbidden(field: &FieldPath, detail: impl Into<String>) -> FieldError {
    error(FieldErrorType::Forbidden, field, BadValue::Omitted, detail)
}

/// The value has more than `max` bytes.
pub fn too_long(field: &FieldPath, max: usize) -> FieldError {
    error(
        FieldErrorType::TooLong,
        field,
        BadValue::Omitted,
        at_most(max, "byte"),
    )
}

/// The list has `actual` items, more than `max`.
pub(crate) fn too_many(field: &FieldPath, actual: usize, max: usize) -> FieldError {
    let unit = if max == 1 { "item" } else { "items" };

    error(
        FieldErrorType::TooMany,
        field,
        actual.into(),
        format!("must have at most {max} {unit}"),
    )
}

/// The server failed to check the value.
pub fn internal(field: &FieldPath, detail: impl Into<String>) -> FieldError {
    error(FieldErrorType::Internal, field, BadValue::Omitted, detail)
}

fn at_most(max: usize, unit: &str) -> String {
    format!(
        "may not be more than {max} {unit}{}",
        if max == 1 { "" } else { "s" }
    )
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    fn check(error: FieldError, text: &str) {
        assert_eq!(error.to_string(), text);
    }

    #[test]
    fn texts_match_upstream() {
        let at = FieldPath::new("spec.x");

        check(
            invalid(&at, -1i64, "must be greater than or equal to 0"),
            "spec.x: Invalid value: -1: must be greater than or equal to 0",
        );

        check(
            invalid(&at, "a\"b\n", "no"),
            r#"spec.x: Invalid value: "a\"b\n": no"#,
        );

        check(
            invalid(&at, json!({"b": [1, "<"], "a": null}), "no"),
            r#"spec.x: Invalid value: {"a":null,"b":[1,"\u003c"]}: no"#,
        );

        check(invalid(&at, None, "no"), "spec.x: Invalid value: null: no");
        check(required(&at, ""), "spec.x: Required value");
        check(required(&at, "say it"), "spec.x: Required value: say it");
        check(duplicate(&at, "x"), "spec.x: Duplicate value: \"x\"");
        check(not_found(&at, "x"), "spec.x: Not found: \"x\"");

        check(
            not_supported(&at, "x", &["A", "B"]),
            r#"spec.x: Unsupported value: "x": supported values: "A", "B""#,
        );

        check(forbidden(&at, "no"), "spec.x: Forbidden: no");

        check(
            too_long(&at, 63),
            "spec.x: Too long: may not be more than 63 bytes",
        );

        check(
            too_many(&at, 12, 10),
            "spec.x: Too many: 12: must have at most 10 items",
        );

        check(internal(&at, "boom"), "spec.x: Internal error: boom");
    }

    #[test]
    fn a_summary_joins_errors_and_drops_repeated_ones() {
        let a = required(&FieldPath::new("a"), "");
        let b = required(&FieldPath::new("b"), "");
        assert_eq!(summary(std::slice::from_ref(&a)), "a: Required value");

        assert_eq!(
            summary(&[a.clone(), b, a]),
            "[a: Required value, b: Required value]"
        );
    }
}
