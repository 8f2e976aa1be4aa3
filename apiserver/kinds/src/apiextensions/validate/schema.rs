//! The schema of a version (`schema.openAPIV3Schema`): which parts of JSON schemas it may use.
//!
//! Validation rules in CEL are checked for their form here, and their expressions in [`rules`].

use std::cell::LazyCell;
use std::collections::BTreeSet;

use json_tree::Value;
use schema::structural::StructuralSchema;

use super::{children, defaults, rules, structural};
use crate::apiextensions::field_path;
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::tree::{at, bool_at, list_at, str_at, strings_at};

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];

/// Fields that the root cannot have if the status subresource is enabled.
const NOT_AT_ROOT: [&str; 19] = [
    "$ref",
    "$schema",
    "additionalItems",
    "additionalProperties",
    "allOf",
    "anyOf",
    "default",
    "definitions",
    "dependencies",
    "enum",
    "id",
    "maxProperties",
    "minProperties",
    "not",
    "nullable",
    "oneOf",
    "patternProperties",
    "x-kubernetes-embedded-resource",
    "x-kubernetes-int-or-string",
];

const AT_ROOT: &str = "[Description Type Format Title Maximum ExclusiveMaximum Minimum ExclusiveMinimum MaxLength MinLength Pattern MaxItems MinItems UniqueItems MultipleOf Required Items Properties ExternalDocs Example XPreserveUnknownFields XValidations]";

/// Parts that a schema must not have, with their names in errors.
const UNSUPPORTED: [&str; 6] = [
    "id",
    "additionalItems",
    "patternProperties",
    "definitions",
    "dependencies",
    "$ref",
];

/// The facts from the rest of the definition that the validation of a schema depends on.
pub(super) struct SchemaValidationOptions {
    /// Whether the status subresource is enabled.
    pub(super) has_status: bool,
    /// Whether an update does not change the schema.
    pub(super) unchanged: bool,
}

/// Validates a schema. `outer` is the object that contains `openAPIV3Schema`.
pub(super) fn validate(outer: &Value, options: &SchemaValidationOptions, path: &FieldPath) -> FieldErrors {
    let Some(schema) = at(outer, "openAPIV3Schema") else {
        return FieldErrors::new();
    };

    let path = path.child("openAPIV3Schema");
    let mut errors = FieldErrors::new();

    if options.has_status {
        errors.extend(root_with_status(schema, &path));
    }

    if bool_at(schema, "nullable") == Some(true) {
        errors.push(field::forbidden(
            &path.child("nullable"),
            "nullable cannot be true at the root",
        ));
    }

    let mut is_structural = !is_unsupported(schema);

    if is_structural {
        let mut found = structural::validate(schema, &path);

        if found.is_empty() {
            found = defaults::validate(&StructuralSchema::read(schema), schema, &path);
        }

        is_structural = found.is_empty();
        errors.extend(found);
    }

    let mut found = FieldErrors::new();

    Restrictions {
        no_default: None,
        in_meta: false,
    }
    .check(schema, true, &path, &mut found);

    let expressions = if is_structural {
        rules::validate(schema, &path, &found, options.unchanged)
    } else {
        FieldErrors::new()
    };

    errors.extend(found);
    errors.extend(expressions);

    if errors.is_empty() && is_structural && !options.unchanged {
        errors = super::sizes::schema(schema, &path);
    }

    errors
}

fn root_with_status(schema: &Value, path: &FieldPath) -> Option<FieldError> {
    let ty = str_at(schema, "type");

    if ty != "object" {
        let text = "only \"object\" is allowed as the type at the root of the schema if the status subresource is enabled";
        return Some(field::invalid(&path.child("type"), ty, text));
    }

    let has_others = NOT_AT_ROOT
        .iter()
        .any(|name| schema.get(*name).is_some_and(|value| !value.is_null()));

    let text = format!(
        "only {AT_ROOT} fields are allowed at the root of the schema if the status subresource is enabled"
    );

    has_others.then(|| field::invalid(path, schema, text))
}

/// Whether a part of the schema cannot be structural at all. Such a part has an error of its own.
fn is_unsupported(schema: &Value) -> bool {
    let own = UNSUPPORTED
        .iter()
        .any(|name| schema.get(*name).is_some_and(|value| !value.is_null()))
        || at(schema, "x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(false))
        || at(schema, "items").is_some_and(Value::is_array);

    own || children(schema).iter().any(|(_, child)| is_unsupported(child))
}

/// The restrictions that a part of a schema inherits from the schemas above it.
#[derive(Clone)]
struct Restrictions {
    /// Why the part cannot have a default.
    no_default: Option<String>,
    /// Whether it describes the metadata, kind or apiVersion of an object.
    in_meta: bool,
}

impl Restrictions {
    fn check(&self, schema: &Value, is_root: bool, path: &FieldPath, errors: &mut FieldErrors) {
        self.parts(schema, path, errors);

        if bool_at(schema, "uniqueItems") == Some(true) {
            let text = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
            errors.push(field::forbidden(&path.child("uniqueItems"), text));
        }

        let has_properties = at(schema, "properties")
            .and_then(Value::as_object)
            .is_some_and(|all| !all.is_empty());

        if has_properties
            && at(schema, "additionalProperties").is_some_and(|other| *other != Value::Bool(true))
        {
            let text = "additionalProperties and properties are mutual exclusive";
            errors.push(field::forbidden(&path.child("additionalProperties"), text));
        }

        let has_meta = is_root || bool_at(schema, "x-kubernetes-embedded-resource") == Some(true);

        for (place, child) in children(schema) {
            self.below(&place, has_meta, is_root)
                .check(child, false, &path.child(&place), errors);
        }

        errors.extend(self::map_type(schema, path));
        errors.extend(self::list_type(schema, path));

        if str_at(schema, "x-kubernetes-list-type") == "map" {
            errors.extend(keyed_list(schema, path));
        }

        errors.extend(nullable_items(schema, path));
        errors.extend(expressions(schema, path));
    }

    /// What applies to a part below this one.
    fn below(&self, place: &str, has_meta: bool, is_root: bool) -> Self {
        let mut rules = self.clone();

        if place == "additionalProperties" && self.in_meta {
            rules.no_default = Some("inside additionalProperties applying to object metadata".to_owned());
        }

        let name = place
            .strip_prefix("properties[")
            .and_then(|rest| rest.strip_suffix(']'));

        if let Some(name @ ("metadata" | "kind" | "apiVersion")) = name.filter(|_| has_meta) {
            rules.in_meta = true;

            if is_root {
                rules.no_default = Some(format!("in top-level {name}"));
            }
        }

        rules
    }

    /// Fields that no schema, or not this part, can have.
    fn parts(&self, schema: &Value, path: &FieldPath, errors: &mut FieldErrors) {
        let ty = str_at(schema, "type");

        if !ty.is_empty() && !TYPES.contains(&ty) {
            errors.push(field::not_supported(&path.child("type"), ty, &TYPES));
        }

        if at(schema, "default").is_some()
            && let Some(reason) = &self.no_default
        {
            errors.push(field::forbidden(
                &path.child("default"),
                format!("must not be set {reason}"),
            ));
        }

        for name in UNSUPPORTED
            .into_iter()
            .filter(|name| schema.get(*name).is_some_and(|v| !v.is_null()))
        {
            errors.push(field::forbidden(
                &path.child(name),
                format!("{name} is not supported"),
            ));
        }

        if ty == "null" {
            let text = "type cannot be set to null, use nullable as an alternative";
            errors.push(field::forbidden(&path.child("type"), text));
        }

        if at(schema, "items").is_some_and(Value::is_array) {
            let text = "items must be a schema object and not an array";
            errors.push(field::forbidden(&path.child("items"), text));
        }

        let embedded = "x-kubernetes-embedded-resource";

        if self.in_meta && bool_at(schema, embedded) == Some(true) {
            errors.push(field::forbidden(
                &path.child(embedded),
                "must not be used inside of resource meta",
            ));
        }
    }
}

/// The type that an extension demands.
fn demanded_type(schema: &Value, wanted: &str, extension: &str, path: &FieldPath) -> Option<FieldError> {
    let text = format!("must be {wanted} if {extension} is specified");

    match str_at(schema, "type") {
        ty if ty == wanted => None,
        "" => Some(field::required(&path.child("type"), text)),
        ty => Some(field::invalid(&path.child("type"), ty, text)),
    }
}

fn map_type(schema: &Value, path: &FieldPath) -> FieldErrors {
    const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";
    const MAP: &str = "x-kubernetes-map-type";
    let mut errors = FieldErrors::new();

    if bool_at(schema, PRESERVE) == Some(false) {
        errors.push(field::invalid(
            &path.child(PRESERVE),
            false,
            "must be true or undefined",
        ));
    }

    if let Some(kind) = at(schema, MAP).and_then(Value::as_str) {
        errors.extend(demanded_type(schema, "object", MAP, path));

        if !matches!(kind, "atomic" | "granular") {
            errors.push(field::not_supported(
                &path.child(MAP),
                kind,
                &["atomic", "granular"],
            ));
        }
    }

    errors
}

fn list_type(schema: &Value, path: &FieldPath) -> FieldErrors {
    const LIST: &str = "x-kubernetes-list-type";
    const MAP: &str = "x-kubernetes-map-type";
    let mut errors = FieldErrors::new();
    let kind = at(schema, LIST).and_then(Value::as_str);
    let items = at(schema, "items").filter(|items| items.is_object());

    if kind.is_some() {
        let wrong = demanded_type(schema, "array", LIST, path);

        if let (None, Some("set"), Some(items)) = (&wrong, kind, items) {
            let text = "must be atomic as item of a list with x-kubernetes-list-type=set";

            let (name, bad) = match str_at(items, "type") {
                "array" => (LIST, !matches!(str_at(items, LIST), "" | "atomic")),
                "object" => (MAP, str_at(items, MAP) != "atomic"),
                _ => (LIST, false),
            };

            if bad {
                errors.push(field::invalid(
                    &path.child("items").child(name),
                    at(items, LIST),
                    text,
                ));
            }
        }

        errors.extend(wrong);
    }

    if let Some(other) = kind.filter(|kind| !matches!(*kind, "atomic" | "set" | "map")) {
        errors.push(field::not_supported(
            &path.child(LIST),
            other,
            &["atomic", "set", "map"],
        ));
    }

    if !strings_at(schema, "x-kubernetes-list-map-keys").is_empty() && kind != Some("map") {
        let text = "must be map if x-kubernetes-list-map-keys is non-empty";

        errors.push(match kind {
            None => field::required(&path.child(LIST), text),
            Some(kind) => field::invalid(&path.child(LIST), kind, text),
        });
    }

    errors
}

/// A list whose items have keys.
fn keyed_list(schema: &Value, path: &FieldPath) -> FieldErrors {
    const KEYS: &str = "x-kubernetes-list-map-keys";
    let keys = strings_at(schema, KEYS);
    let mut errors = FieldErrors::new();

    if keys.is_empty() {
        let text = "must not be empty if x-kubernetes-list-type is map";
        errors.push(field::required(&path.child(KEYS), text));
    }

    let Some(items) = at(schema, "items") else {
        let text = "must have a schema if x-kubernetes-list-type is map";
        errors.push(field::required(&path.child("items"), text));
        return errors;
    };

    let place = path.child("items");
    let ty = str_at(items, "type");

    if ty != "object" {
        let text = "must be object if parent array's x-kubernetes-list-type is map";
        errors.push(field::invalid(&place.child("type"), ty, text));
        return errors;
    }

    let mut seen = BTreeSet::new();

    for key in &keys {
        if errors.is_full() {
            break;
        }

        let property = items.get("properties").and_then(|all| all.get(*key));

        match property.map(|property| str_at(property, "type")) {
            None => {
                let text = "entries must all be names of item properties";
                errors.push(field::invalid(&path.child(KEYS), at(schema, KEYS), text));
            }
            Some("array" | "object") => {
                let text = "must be a scalar type if parent array's x-kubernetes-list-type is map";

                errors.push(field::invalid(
                    &place.child("properties").key(key).child("type"),
                    ty,
                    text,
                ));
            }
            Some(_) => {}
        }

        if !seen.insert(key) {
            let text = "must not contain duplicate entries";
            errors.push(field::invalid(&path.child(KEYS), at(schema, KEYS), text));
        }
    }

    errors
}

/// Items with an identity, and their keys, cannot be null.
fn nullable_items(schema: &Value, path: &FieldPath) -> FieldErrors {
    let kind = str_at(schema, "x-kubernetes-list-type");

    let Some(items) = at(schema, "items").filter(|items| items.is_object() && matches!(kind, "set" | "map"))
    else {
        return FieldErrors::new();
    };

    let mut errors = FieldErrors::new();
    let place = path.child("items");

    if bool_at(items, "nullable") == Some(true) {
        let text = format!("cannot be nullable when x-kubernetes-list-type is {kind}");
        errors.push(field::forbidden(&place.child("nullable"), text));
    }

    let keys = if kind == "map" {
        strings_at(schema, "x-kubernetes-list-map-keys")
    } else {
        Vec::new()
    };

    let required: BTreeSet<_> = strings_at(items, "required").into_iter().collect();

    for key in keys {
        let Some(property) = items.get("properties").and_then(|all| all.get(key)) else {
            continue;
        };

        let place = place.child("properties");
        let place = place.key(key);
        let why = "this property is in x-kubernetes-list-map-keys, so it";

        if !required.contains(&key) && at(property, "default").is_none() {
            let text = format!("{why} must have a default or be a required property");
            errors.push(field::required(&place.child("default"), text));
        }

        if bool_at(property, "nullable") == Some(true) {
            errors.push(field::forbidden(
                &place.child("nullable"),
                format!("{why} cannot be nullable"),
            ));
        }
    }

    errors
}

const REASONS: [&str; 4] = [
    "FieldValueDuplicate",
    "FieldValueForbidden",
    "FieldValueInvalid",
    "FieldValueRequired",
];

/// The form of the validation rules.
fn expressions(schema: &Value, path: &FieldPath) -> FieldErrors {
    let rules = list_at(schema, "x-kubernetes-validations");
    let fields = LazyCell::new(|| StructuralSchema::read(schema));
    let has_lines = |text: &str| text.contains(['\n', '\r']);
    let mut errors = FieldErrors::new();

    for (index, rule) in rules.iter().enumerate() {
        let place = path.item("x-kubernetes-validations", index);
        let text = |name: &str| str_at(rule, name);
        let source = text("rule").trim();
        let message = text("message").trim();

        if source.is_empty() {
            errors.push(field::required(&place.child("rule"), "rule is not specified"));
        } else if !text("message").is_empty() && message.is_empty() {
            let detail = "must be non-empty if specified";
            errors.push(field::invalid(&place.child("message"), text("message"), detail));
        } else if has_lines(message) {
            let detail = "must not contain line breaks";
            errors.push(field::invalid(&place.child("message"), text("message"), detail));
        } else if has_lines(source) && message.is_empty() {
            let detail = "message must be specified if rule contains line breaks";
            errors.push(field::required(&place.child("message"), detail));
        }

        if !text("messageExpression").is_empty() && text("messageExpression").trim().is_empty() {
            let detail = "messageExpression must be non-empty if specified";
            errors.push(field::required(&place.child("messageExpression"), detail));
        }

        if let Some(reason) = at(rule, "reason")
            .and_then(Value::as_str)
            .filter(|word| !REASONS.contains(word))
        {
            errors.push(field::not_supported(&place.child("reason"), reason, &REASONS));
        }

        if !text("fieldPath").is_empty() {
            errors.extend(rule_path(&fields, text("fieldPath"), &place.child("fieldPath")));
        }
    }

    errors
}

fn rule_path(schema: &StructuralSchema, value: &str, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if value.trim().is_empty() {
        errors.push(field::invalid(path, value, "must be non-empty if specified"));
    }

    if value.contains(['\n', '\r']) {
        errors.push(field::invalid(path, value, "must not contain line breaks"));
    }

    if field_path::find(value, schema, true).is_err() {
        errors.push(field::invalid(path, value, "must be a valid path"));
    }

    errors
}
