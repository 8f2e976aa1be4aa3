//! Whether a schema is structural: every value has one type, and the parts in `allOf` and the like only restrict values.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/apiserver/schema`.

use json_tree::{Value, json};
use schema::structural::LazyPattern;

use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::tree::{at, bool_at, list_at, str_at};

/// The place of a schema.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SchemaLevel {
    Root,
    Item,
    Field,
}

const EMBEDDED: &str = "x-kubernetes-embedded-resource";
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";

/// All violations, sorted by their texts.
pub(super) fn validate(schema: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    node(schema, SchemaLevel::Root, path, &mut errors);
    complete(schema, Some(schema), path, path, &mut errors);
    errors.sort_by_cached_key(FieldError::to_string);
    errors
}

fn flag(schema: &Value, name: &str) -> bool {
    bool_at(schema, name) == Some(true)
}

fn properties(schema: &Value) -> impl Iterator<Item = (&String, &Value)> {
    at(schema, "properties")
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
}

fn node(schema: &Value, level: SchemaLevel, path: &FieldPath, errors: &mut FieldErrors) {
    let ty = str_at(schema, "type");

    match at(schema, "items") {
        None if ty == "array" => errors.push(field::required(&path.child("items"), "must be specified")),
        None => {}
        Some(items) => node(items, SchemaLevel::Item, &path.child("items"), errors),
    }

    for (name, property) in properties(schema) {
        node(
            property,
            SchemaLevel::Field,
            &path.child("properties").key(name),
            errors,
        );
    }

    if let Some(other) = at(schema, "additionalProperties") {
        let place = path.child("additionalProperties");

        if level == SchemaLevel::Root {
            errors.push(field::forbidden(&place, "must not be used at the root"));
        }

        if other.is_object() {
            node(other, SchemaLevel::Field, &place, errors);
        }
    }

    errors.extend(extensions(schema, path));
    conditions(schema, path, errors);
    errors.extend(types(schema, level, path));
    errors.extend(object_fields(schema, level, path));
}

fn extensions(schema: &Value, path: &FieldPath) -> FieldErrors {
    let text = "must be false if x-kubernetes-int-or-string is true";

    let others = [PRESERVE, EMBEDDED]
        .into_iter()
        .filter(|name| flag(schema, INT_OR_STRING) && flag(schema, name));

    others
        .map(|name| field::invalid(&path.child(name), true, text))
        .collect()
}

fn types(schema: &Value, level: SchemaLevel, path: &FieldPath) -> FieldErrors {
    let ty = str_at(schema, "type");
    let place = path.child("type");
    let mut errors = FieldErrors::new();

    if flag(schema, EMBEDDED) && ty != "object" {
        let text = "must be object if x-kubernetes-embedded-resource is true";

        errors.push(if ty.is_empty() {
            field::required(&place, text)
        } else {
            field::invalid(&place, ty, text)
        });
    } else if ty.is_empty() && !flag(schema, INT_OR_STRING) && !flag(schema, PRESERVE) {
        let text = match level {
            SchemaLevel::Root => "must not be empty at the root",
            SchemaLevel::Item => "must not be empty for specified array items",
            SchemaLevel::Field => "must not be empty for specified object fields",
        };

        errors.push(field::required(&place, text));
    }

    if flag(schema, EMBEDDED) && at(schema, "additionalProperties").is_some() {
        let text = "must not be used if x-kubernetes-embedded-resource is set";
        errors.push(field::forbidden(&path.child("additionalProperties"), text));
    }

    if level == SchemaLevel::Root && !ty.is_empty() && ty != "object" {
        errors.push(field::invalid(&place, ty, "must be object at the root"));
    }

    errors
}

/// The fields that every object has.
fn object_fields(schema: &Value, level: SchemaLevel, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let is_object = level == SchemaLevel::Root || flag(schema, EMBEDDED);
    let places = path.child("properties");
    let all = at(schema, "properties");
    let property = |name: &str| all.and_then(|all| all.get(name));

    for name in ["kind", "apiVersion"] {
        if let Some(property) = property(name).filter(|_| is_object)
            && str_at(property, "type") != "string"
        {
            errors.push(field::invalid(
                &places.key(name).child("type"),
                str_at(property, "type"),
                "must be string",
            ));
        }
    }

    if let Some(metadata) = property("metadata") {
        let ty = str_at(metadata, "type");

        if is_object && ty != "object" {
            errors.push(field::invalid(
                &places.key("metadata").child("type"),
                ty,
                "must be object",
            ));
        }

        if level == SchemaLevel::Root && !names_only(metadata) {
            let text = "must not specify anything other than name and generateName, but metadata is implicitly specified";
            errors.push(field::forbidden(&places.key("metadata"), text));
        }
    }

    let has_none = all
        .and_then(Value::as_object)
        .is_none_or(json_tree::Map::is_empty);

    if flag(schema, EMBEDDED) && !flag(schema, PRESERVE) && has_none {
        let text = "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errors.push(field::required(&path.child("properties"), text));
    }

    errors
}

/// Whether the schema of the metadata at the root restricts only the name of the object.
fn names_only(metadata: &Value) -> bool {
    let mut fields = metadata
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, value)| !value.is_null());

    fields.all(|(name, value)| match name.as_str() {
        "type" | "default" => true,
        "properties" => value
            .as_object()
            .into_iter()
            .flatten()
            .all(|(name, _)| matches!(name.as_str(), "name" | "generateName")),
        _ => false,
    })
}

/// The usual way to say that an int-or-string is one of both. Its types are allowed.
fn is_either(parts: &[Value]) -> bool {
    *parts == [json!({"type": "integer"}), json!({"type": "string"})]
}

/// The conditions of a schema or of a part in `allOf` and the like.
fn conditions(schema: &Value, path: &FieldPath, errors: &mut FieldErrors) {
    for name in ["anyOf", "allOf", "oneOf"] {
        let parts = list_at(schema, name);

        if name == "anyOf" && is_either(parts) {
            continue;
        }

        for (index, part) in parts.iter().enumerate() {
            nested(part, &path.child(name).index(index), errors);
        }
    }

    if let Some(not) = at(schema, "not") {
        nested(not, &path.child("not"), errors);
    }

    let source = str_at(schema, "pattern");

    if let Some(why) = LazyPattern::problem(source) {
        let text = format!("must be a valid regular expression, but isn't: {why}");
        errors.push(field::invalid(&path.child("pattern"), source, text));
    }
}

/// Fields that only the schema itself can have, with the reason in errors.
const OWN: [(&str, &str); 12] = [
    ("type", "must be empty to be structural"),
    ("additionalProperties", "must be undefined to be structural"),
    ("default", "must be undefined to be structural"),
    ("title", "must be empty to be structural"),
    ("description", "must be empty to be structural"),
    ("nullable", "must be false to be structural"),
    (PRESERVE, "must be false to be structural"),
    (EMBEDDED, "must be false to be structural"),
    (INT_OR_STRING, "must be false to be structural"),
    ("x-kubernetes-list-map-keys", "must be empty to be structural"),
    ("x-kubernetes-list-type", "must be undefined to be structural"),
    ("x-kubernetes-map-type", "must be undefined to be structural"),
];

fn nested(part: &Value, path: &FieldPath, errors: &mut FieldErrors) {
    conditions(part, path, errors);

    if let Some(items) = at(part, "items") {
        nested(items, &path.child("items"), errors);
    }

    for (name, property) in properties(part) {
        nested(property, &path.child("properties").key(name), errors);
    }

    let is_set = |name: &str| {
        at(part, name).is_some_and(|value| *value != Value::Bool(false) && value.as_str() != Some(""))
    };

    errors.extend(
        OWN.iter()
            .filter(|(name, _)| is_set(name))
            .map(|(name, text)| field::forbidden(&path.child(name), *text)),
    );

    if !list_at(part, "x-kubernetes-validations").is_empty() && !path.to_string().contains(".allOf[") {
        let text = "must be empty to be structural";
        errors.push(field::forbidden(&path.child("x-kubernetes-validations"), text));
    }

    if at(part, "properties").is_some_and(|all| all.get("metadata").is_some()) {
        let text = "must not be specified in a nested context";
        errors.push(field::forbidden(&path.child("properties").key("metadata"), text));
    }
}

/// Checks that the schema itself has every field that a condition mentions. `owner` is the schema at the same place.
fn complete(
    part: &Value,
    owner: Option<&Value>,
    at_owner: &FieldPath,
    at_part: &FieldPath,
    errors: &mut FieldErrors,
) {
    let mut inner: Vec<(FieldPath, &Value)> = Vec::new();
    inner.extend(at(part, "not").map(|not| (at_part.child("not"), not)));

    for name in ["allOf", "anyOf", "oneOf"] {
        let parts = list_at(part, name).iter().enumerate();
        inner.extend(parts.map(|(index, part)| (at_part.item(name, index), part)));
    }

    for (place, part) in inner {
        complete(part, owner, at_owner, &place, errors);
        mentioned(part, owner, at_owner, &place, errors);
    }
}

fn mentioned(
    part: &Value,
    owner: Option<&Value>,
    at_owner: &FieldPath,
    at_part: &FieldPath,
    errors: &mut FieldErrors,
) {
    let Some(owner) = owner else {
        errors.push(field::required(
            at_owner,
            format!("because it is defined in {at_part}"),
        ));

        return;
    };

    if let Some(items) = at(part, "items") {
        let place = at_part.child("items");
        let own = at(owner, "items");
        complete(items, own, &at_owner.child("items"), &place, errors);
        mentioned(items, own, &at_owner.child("items"), &place, errors);
    }

    let own_places = at_owner.child("properties");
    let places = at_part.child("properties");

    for (name, property) in properties(part) {
        let own_place = own_places.key(name);
        let place = places.key(name);
        let own = at(owner, "properties").and_then(|all| all.get(name));

        if own.is_some() {
            complete(property, own, &own_place, &place, errors);
        }

        mentioned(property, own, &own_place, &place, errors);
    }
}
