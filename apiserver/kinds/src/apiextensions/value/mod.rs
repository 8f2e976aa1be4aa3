//! Validation of values against a structural schema, with the texts and the order of upstream's validator.
//!
//! A part that an update does not change keeps its violations: a schema can become stricter while objects exist.
//! The caller limits the [`effort`].
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/apiserver/validation`, `k8s.io/kube-openapi/pkg/validation/validate`.

mod format;
mod number;
mod place;

use json_tree::{Map, Value};
use schema::budget::TreeSize;
use schema::structural::{
    AdditionalProperties, JsonType, LazyPattern, MatchError, StructuralSchema, ValueValidation,
};

use super::effort::{self, LOOKUP, VISIT};
use super::keyed::ItemsByKey;
use crate::field::{self, BadValue, FieldError, FieldErrorType, FieldErrors, FieldPath};
use place::ValuePath;

pub(super) use format::is_known_format;

/// The path of errors that belong to no field.
pub(super) const NOWHERE: &str = "<nil>";

/// Validates a value. `old` is the value that it replaces, `base` the path of the value in errors, which is
/// empty for a whole object.
pub(super) fn validate(
    schema: &StructuralSchema,
    value: &Value,
    old: Option<&Value>,
    base: &str,
) -> FieldErrors {
    ValueValidator {
        base,
        root: &FieldPath::new(base),
        is_alternative: false,
    }
    .value(schema, value, old, &ValuePath::default())
    .errors
}

/// The errors of a value, and how many checks it passed. The second number selects the alternative whose errors are
/// reported if none fits.
#[derive(Default)]
struct ValidationResult {
    errors: FieldErrors,
    passed: usize,
}

impl ValidationResult {
    fn merge(&mut self, other: Self) {
        if !other.errors.is_empty() {
            self.errors.extend(other.errors);
        }

        self.passed += other.passed;
    }

    fn pass(&mut self) {
        self.passed += 1;
    }
}

#[derive(Clone, Copy)]
struct ValueValidator<'a> {
    base: &'a str,
    root: &'a FieldPath<'a>,
    /// Whether the number of passed checks has an effect.
    is_alternative: bool,
}

/// The type of a value, and its format if it is a number.
fn type_of(value: &Value) -> (&'static str, &'static str) {
    match value {
        Value::Null => ("null", ""),
        Value::Bool(_) => ("boolean", ""),
        Value::Number(number) if number.is_i64() => ("integer", "int64"),
        Value::Number(_) => ("number", "float64"),
        Value::String(_) => ("string", ""),
        Value::Array(_) => ("array", ""),
        Value::Object(_) => ("object", ""),
    }
}

impl<'a> ValueValidator<'a> {
    /// The path of a field in errors.
    fn place(self, path: &'a str) -> FieldPath<'a> {
        let path = path.strip_prefix('.').unwrap_or(path);

        match (self.base, path) {
            ("", "") => FieldPath::new(NOWHERE),
            (_, "") => *self.root,
            (_, path) => self.root.child(path),
        }
    }

    fn invalid(self, path: &ValuePath<'_>, value: impl Into<BadValue>, text: &str) -> FieldError {
        field::invalid(&self.place(path.text()), value, format!("{path} in body {text}"))
    }

    /// An error of the whole value, which upstream reports without a field.
    fn plain(self, text: String) -> FieldError {
        field::invalid(&self.place(""), "", text)
    }

    fn wrong_type(self, path: &ValuePath<'_>, wanted: &str, have: &str) -> FieldError {
        let text = format!("must be of type {wanted}: {}", field::quote(have));

        FieldError {
            ty: FieldErrorType::TypeInvalid,
            ..self.invalid(path, have, &text)
        }
    }

    fn value(
        self,
        schema: &StructuralSchema,
        value: &Value,
        old: Option<&Value>,
        path: &ValuePath<'_>,
    ) -> ValidationResult {
        // The errors of an unchanged value would be dropped below.
        let is_copy =
            matches!((value, old), (Value::Object(new), Some(Value::Object(old))) if new.is_copy_of(old));

        if is_copy && path.bytes() > 0 && !self.is_alternative {
            return ValidationResult::default();
        }

        effort::spend(path.bytes() / 32);
        let mut outcome = self.node(schema, value, old, path);

        let is_unchanged =
            |old| effort::spend(0) && effort::spend(effort::of_pass(TreeSize::of(value))) && old == value;

        if !outcome.errors.is_empty() && old.is_some_and(is_unchanged) {
            outcome.errors = FieldErrors::new();
        }

        outcome
    }

    fn node(
        self,
        schema: &StructuralSchema,
        value: &Value,
        old: Option<&Value>,
        path: &ValuePath<'_>,
    ) -> ValidationResult {
        let mut outcome = ValidationResult::default();

        if !effort::spend(VISIT) {
            return outcome;
        }

        let checks = schema.checks.as_deref();

        match self.ty(schema, value, path) {
            None => outcome.pass(),
            Some(error) => outcome.errors.push(error),
        }

        if !value.is_null() {
            outcome.pass();

            if let Some(checks) = checks {
                self.alternatives(checks, value, old, path, &mut outcome);
            }

            match value {
                Value::String(text) => outcome.errors.extend(self.text(checks, text, path)),
                Value::Number(_) => outcome.errors.extend(self.number(schema, value, path)),
                Value::Array(items) => self.items(schema, items, old, path, &mut outcome),
                _ => {}
            }

            outcome.pass();
        }

        if let Some(error) = checks.and_then(|checks| self.one_of_values(checks, value, path)) {
            outcome.errors.push(error);
        }

        if let Value::Object(object) = value {
            self.object(schema, object, old, path, &mut outcome);
        }

        outcome.pass();

        // The caller may drop these errors, and create the next ones.
        effort::spend(2 * VISIT * outcome.errors.len() + outcome.errors.bytes() / 4);
        outcome
    }

    fn ty(self, schema: &StructuralSchema, value: &Value, path: &ValuePath<'_>) -> Option<FieldError> {
        let types: &[&str] = match schema.ty {
            _ if schema.int_or_string => &["integer", "string"],
            Some(JsonType::Array) => &["array"],
            Some(JsonType::Boolean) => &["boolean"],
            Some(JsonType::Integer) => &["integer"],
            Some(JsonType::Number) => &["number"],
            Some(JsonType::Object) => &["object"],
            Some(JsonType::String) => &["string"],
            None => &[],
        };

        let format = schema.checks.as_deref().map_or("", |checks| &*checks.format);

        if types.is_empty() && format.is_empty() {
            return None;
        }

        let (have, have_format) = type_of(value);

        if value.is_null() {
            let refused = !types.is_empty() && !schema.nullable;
            return refused.then(|| self.wrong_type(path, &types.join(","), have));
        }

        let is_whole = value
            .as_f64()
            .is_some_and(|number| number.fract() == 0.0 && number.abs() < 9_007_199_254_740_992.0);

        let fits = types.contains(&have)
            || (have == "number" && is_whole && types.contains(&"integer"))
            || (have == "integer" && types.contains(&"number"));

        let is_text = matches!(value, Value::String(_) | Value::Array(_));

        if !is_text && !format.is_empty() && !fits && format != have_format {
            return Some(self.wrong_type(path, format, have_format));
        }

        if is_text && !format.is_empty() && !types.contains(&"number") && !types.contains(&"integer") {
            return None;
        }

        (!fits).then(|| self.wrong_type(path, &types.join(","), have))
    }

    fn one_of_values(
        self,
        checks: &ValueValidation,
        value: &Value,
        path: &ValuePath<'_>,
    ) -> Option<FieldError> {
        let equals = |other: &Value| match (value.as_f64(), other.as_f64()) {
            (Some(value), Some(other)) => (value - other).abs() == 0.0,
            _ => value == other,
        };

        let steps = effort::of_pass(checks.values_size);

        if checks.values.is_empty() || !effort::spend(steps) || checks.values.iter().any(equals) {
            return None;
        }

        effort::spend(VISIT * (steps + effort::of_pass(TreeSize::of(value))));
        let shown = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let values: Vec<String> = checks.values.iter().map(shown).collect();
        let values: Vec<&str> = values.iter().map(String::as_str).collect();
        Some(field::not_supported(&self.place(path.text()), value, &values))
    }

    /// Checks a string. The first violation is reported.
    fn text(self, checks: Option<&ValueValidation>, text: &str, path: &ValuePath<'_>) -> FieldErrors {
        let Some(checks) = checks else {
            return FieldErrors::new();
        };

        effort::spend(
            text.len() / 16
                + if checks.format.is_empty() {
                    0
                } else {
                    4 * text.len()
                },
        );

        let length = || i64::try_from(text.chars().count()).unwrap_or(i64::MAX);
        let mut errors = FieldErrors::new();

        if let Some(max) = checks.max_length.filter(|max| length() > *max) {
            errors.push(field::too_long(
                &self.place(path.text()),
                usize::try_from(max).unwrap_or_default(),
            ));
        } else if let Some(min) = checks.min_length.filter(|min| length() < *min) {
            errors.push(self.invalid(path, text, &format!("should be at least {min} chars long")));
        } else if let Some(pattern) = &checks.pattern {
            errors.extend(self.pattern(pattern, text, path));
        }

        if !format::is_valid(&checks.format, text) {
            errors.push(self.wrong_type(path, &checks.format, text));
        }

        errors
    }

    fn pattern(self, pattern: &LazyPattern, text: &str, path: &ValuePath<'_>) -> Option<FieldError> {
        let remark = match pattern.matches(text) {
            Ok(true) => return None,
            Ok(false) => String::new(),
            Err(MatchError::Invalid(why)) => format!(", but pattern is invalid: {why}"),
            Err(MatchError::Stopped(_)) => {
                // A search can also end for lack of memory. No alternative may take that for a mismatch.
                schema::work::exhaust();
                String::new()
            }
        };

        Some(self.invalid(
            path,
            text,
            &format!("should match '{}{remark}'", pattern.source()),
        ))
    }

    fn items(
        self,
        schema: &StructuralSchema,
        items: &[Value],
        old: Option<&Value>,
        path: &ValuePath<'_>,
        outcome: &mut ValidationResult,
    ) {
        if let Some(item_schema) = &schema.items {
            let old = ItemsByKey::new(schema.list.as_ref(), old);

            for (index, item) in items.iter().enumerate() {
                if outcome.errors.is_full() {
                    break;
                }

                outcome.merge(self.value(item_schema, item, old.get(item), &path.index(index)));
            }
        }

        let Some(checks) = schema.checks.as_deref() else {
            return;
        };

        let count = i64::try_from(items.len()).unwrap_or(i64::MAX);

        if let Some(min) = checks.min_items.filter(|min| count < *min) {
            outcome
                .errors
                .push(self.invalid(path, count, &format!("should have at least {min} items")));
        }

        if let Some(max) = checks.max_items.filter(|max| count > *max) {
            outcome.errors.push(self.too_many(path, items.len(), max));
        }
    }

    fn too_many(self, path: &ValuePath<'_>, count: usize, max: i64) -> FieldError {
        field::too_many(
            &self.place(path.text()),
            count,
            usize::try_from(max).unwrap_or_default(),
        )
    }

    fn object(
        self,
        schema: &StructuralSchema,
        object: &Map,
        old: Option<&Value>,
        path: &ValuePath<'_>,
        outcome: &mut ValidationResult,
    ) {
        let checks = schema.checks.as_deref();
        let required = checks.map_or(&[][..], |checks| &checks.required[..]);
        effort::spend(LOOKUP * (object.len() + schema.properties.len() + required.len()));
        let count = i64::try_from(object.len()).unwrap_or(i64::MAX);

        if let Some(min) = checks
            .and_then(|checks| checks.min_properties)
            .filter(|min| count < *min)
        {
            outcome
                .errors
                .push(self.invalid(path, count, &format!("should have at least {min} properties")));
        }

        if let Some(max) = checks
            .and_then(|checks| checks.max_properties)
            .filter(|max| count > *max)
        {
            outcome.errors.push(self.too_many(path, object.len(), max));
        }

        let old = |key: &str| old.and_then(|old| old.get(key));

        let has_rule = matches!(
            schema.additional,
            AdditionalProperties::Allowed(false) | AdditionalProperties::Schema(_)
        );

        for (key, value) in object
            .iter()
            .filter(|(key, _)| has_rule && schema.property(key).is_none())
        {
            match &schema.additional {
                _ if outcome.errors.is_full() => break,
                AdditionalProperties::Allowed(false) => {
                    let text = format!("{path}.{key} in body is a forbidden property");

                    outcome
                        .errors
                        .push(field::invalid(&self.place(path.text()), key, text));
                }
                AdditionalProperties::Schema(other) => {
                    outcome.merge(self.value(other, value, old(key), &path.key(key)));
                }
                _ => {}
            }
        }

        for (name, property) in &schema.properties {
            if let Some(value) = object.get(name) {
                outcome.merge(self.value(property, value, old(name), &path.property(name)));
            }
        }

        let missing = required.iter().filter(|name| !object.contains_key(name));

        outcome
            .errors
            .extend(missing.map(|name| field::required(&self.place(&format!("{path}.{name}")), "")));
    }

    /// Checks `anyOf`, `oneOf`, `allOf` and `not`.
    fn alternatives(
        self,
        checks: &ValueValidation,
        value: &Value,
        old: Option<&Value>,
        path: &ValuePath<'_>,
        outcome: &mut ValidationResult,
    ) {
        let results = |parts| self.results(parts, value, old, path);
        let name = || field::quote(path.text());

        if !checks.any_of.is_empty() {
            let (valid, best) = best(results(&checks.any_of));

            if valid == 0 {
                outcome
                    .errors
                    .push(self.plain(format!("{} must validate at least one schema (anyOf)", name())));
            }

            outcome.merge(best);
        }

        if !checks.one_of.is_empty() {
            let (valid, best) = best(results(&checks.one_of));

            if valid != 1 {
                let found = if valid == 0 {
                    "none valid".to_owned()
                } else {
                    format!("{valid} valid alternatives")
                };

                let text = format!(
                    "{} must validate one and only one schema (oneOf). Found {found}",
                    name()
                );

                outcome.errors.push(self.plain(text));
            }

            outcome.merge(best);
        }

        if !checks.all_of.is_empty() {
            let mut valid = 0;

            for part in results(&checks.all_of) {
                valid += usize::from(part.errors.is_empty());
                outcome.merge(part);
            }

            if valid < checks.all_of.len() {
                let none = if valid == 0 { ". None validated" } else { "" };

                outcome
                    .errors
                    .push(self.plain(format!("{} must validate all the schemas (allOf){none}", name())));
            }
        }

        if let Some(not) = &checks.not
            && self.node(not, value, old, path).errors.is_empty()
        {
            outcome
                .errors
                .push(self.plain(format!("{} must not validate the schema (not)", name())));
        }
    }

    /// The outcomes are created one at a time, because each can hold a copy of the value.
    fn results(
        self,
        parts: &[StructuralSchema],
        value: &Value,
        old: Option<&Value>,
        path: &ValuePath<'_>,
    ) -> impl Iterator<Item = ValidationResult> {
        let checker = Self {
            is_alternative: true,
            ..self
        };

        parts.iter().map(move |part| checker.node(part, value, old, path))
    }
}

/// The number of alternatives that fit, and the one whose result counts: the first that fits, or the one that comes closest.
fn best(alternatives: impl Iterator<Item = ValidationResult>) -> (usize, ValidationResult) {
    let mut valid = 0;
    let mut best = None::<ValidationResult>;

    for one in alternatives {
        let fits = one.errors.is_empty();

        if valid == 0 && (fits || best.as_ref().is_none_or(|best| one.passed > best.passed)) {
            best = Some(one);
        }

        valid += usize::from(fits);
    }

    (valid, best.unwrap_or_default())
}

#[cfg(test)]
mod tests;
