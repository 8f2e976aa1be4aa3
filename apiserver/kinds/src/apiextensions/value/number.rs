//! Conditions on numbers.

use json_tree::Value;
use schema::structural::{JsonType, StructuralSchema};

use super::{ValuePath, ValueValidator};
use crate::field::FieldErrors;

/// A number as Go prints it.
fn shown(number: f64) -> String {
    number.to_string()
}

/// Why a number does not fit into the type and format of a schema.
fn misfit(schema: &StructuralSchema, number: f64, what: &str, path: &ValuePath<'_>) -> Option<String> {
    let format = schema.checks.as_deref().map_or("", |checks| &*checks.format);

    let (name, format, fits) = match (schema.ty.filter(|_| !schema.int_or_string)?, format) {
        (JsonType::Integer, "int32") => (
            "integer",
            "int32",
            number >= f64::from(i32::MIN) && number <= f64::from(i32::MAX),
        ),
        (JsonType::Integer, format) => {
            let format = if format == "int64" { format } else { "" };
            ("integer", format, number.abs() < 9_223_372_036_854_775_808.0)
        }
        (JsonType::Number, "float") => ("number", "float", number.abs() <= f64::from(f32::MAX)),
        _ => return None,
    };

    if fits && (name == "number" || number.fract() == 0.0) {
        return None;
    }

    let format = if format.is_empty() {
        "(default format)".to_owned()
    } else {
        format!("with format {format}")
    };

    Some(format!("{what} value must be of type {name} {format} in {path}"))
}

impl ValueValidator<'_> {
    pub(super) fn number(
        self,
        schema: &StructuralSchema,
        value: &Value,
        path: &ValuePath<'_>,
    ) -> FieldErrors {
        let number = value.as_f64().unwrap_or_default();

        // The largest integers become larger as a double.
        let exact = if value.is_i64() {
            number.clamp(-9e18, 9e18)
        } else {
            number
        };

        let mut errors: FieldErrors = misfit(schema, exact, "Checked", path)
            .map(|text| self.plain(text))
            .into_iter()
            .collect();

        let Some(checks) = schema.checks.as_deref() else {
            return errors;
        };

        let mut check = |bound: Option<f64>, what: &str, holds: &dyn Fn(f64) -> bool, text: &str| {
            let Some(bound) = bound else { return };
            errors.extend(misfit(schema, bound, what, path).map(|text| self.plain(text)));

            if !holds(bound) {
                errors.push(self.invalid(path, value, &format!("should be {text} {}", shown(bound))));
            }
        };

        let is_multiple = |factor: f64| {
            let times = if factor < 1.0 {
                1.0 / factor * number
            } else {
                number / factor
            };

            (times - times.round()).abs() < 1e-9
        };

        check(checks.multiple_of, "MultipleOf", &is_multiple, "a multiple of");
        let max = checks.maximum;
        let min = checks.minimum;

        if checks.exclusive_maximum {
            check(max, "Maximum boundary", &|max| number < max, "less than");
        } else {
            check(
                max,
                "Maximum boundary",
                &|max| number <= max,
                "less than or equal to",
            );
        }

        if checks.exclusive_minimum {
            check(min, "Minimum boundary", &|min| number > min, "greater than");
        } else {
            check(
                min,
                "Minimum boundary",
                &|min| number >= min,
                "greater than or equal to",
            );
        }

        errors
    }
}
