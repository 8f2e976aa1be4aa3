//! Lists whose items have an identity: no two items can have the same.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/apiserver/schema/listtype`.

use std::collections::HashMap;

use json_tree::{Map, Value, json};
use schema::ListKind;
use schema::structural::StructuralSchema;

use super::effort::{self, LOOKUP, VISIT};
use crate::field::{self, FieldErrors, FieldPath};

/// All items that repeat the identity of an earlier one.
pub(super) fn validate(schema: &StructuralSchema, object: &Value) -> FieldErrors {
    let mut errors = FieldErrors::new();
    below(schema, object, &FieldPath::root(), &mut errors);
    errors
}

fn below(schema: &StructuralSchema, value: &Value, path: &FieldPath, errors: &mut FieldErrors) {
    match value {
        _ if !schema.holds_identities || !effort::spend(VISIT / 2) => {}
        Value::Object(object) => {
            for (key, value) in object {
                if let Some(known) = schema.property(key) {
                    below(known, value, &path.child(key), errors);
                } else if let Some(other) = schema.additional.schema() {
                    below(other, value, &path.key(key), errors);
                }
            }
        }
        Value::Array(items) => {
            match &schema.list {
                Some(ListKind::Set) => {
                    let repeated = repeated(items.iter().map(Value::to_string));

                    errors.extend(
                        repeated
                            .into_iter()
                            .map(|at| field::duplicate(&path.index(at), &items[at])),
                    );
                }
                Some(ListKind::Map(keys)) => keyed(keys, items, path, errors),
                _ => {}
            }

            if let Some(schema) = &schema.items {
                for (index, item) in items.iter().enumerate() {
                    below(schema, item, &path.index(index), errors);
                }
            }
        }
        _ => {}
    }
}

fn keyed(keys: &[Box<str>], items: &[Value], path: &FieldPath, errors: &mut FieldErrors) {
    if let Some(at) = items.iter().position(|item| !item.is_object() && !item.is_null()) {
        let text = "must be an object for an array of list-type map";

        return errors.extend(std::iter::once_with(|| {
            field::invalid(&path.index(at), &items[at], text)
        }));
    }

    if !effort::spend(LOOKUP * keys.len() * items.len()) || items.len() < 2 {
        return;
    }

    let key = |item: &Value| -> Value {
        let present = keys
            .iter()
            .filter_map(|key| Some((key.to_string(), item.get(&**key)?.clone())));

        Value::Object(present.collect::<Map>())
    };

    let identities: Vec<Value> = items.iter().map(key).collect();
    let repeated = repeated(identities.iter().map(Value::to_string));

    errors.extend(
        repeated
            .into_iter()
            .map(|at| field::duplicate(&path.index(at), json!(identities[at]))),
    );
}

/// The positions of the first repetition of each value.
fn repeated(values: impl Iterator<Item = String>) -> Vec<usize> {
    let mut seen: HashMap<String, usize> = HashMap::new();
    let mut found = Vec::new();

    for (at, value) in values.enumerate() {
        effort::spend(VISIT + value.len() / 4);
        let times = seen.entry(value).or_default();
        *times += 1;

        if *times == 2 {
            found.push(at);
        }
    }

    found
}
