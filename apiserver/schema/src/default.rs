//! Static defaults, which are part of the schema.
//!
//! Most of upstream's defaults depend on other fields and are therefore implemented with the kinds. Static defaults are
//! constants such as `protocol: TCP` for a container port.

use crate::budget::TreeLimitError;
use crate::node::{Schema, SchemaShape, StructField, StructSchema};
use crate::shared::{is_shared, old_item, old_member};
use crate::{JsonObject, Tree};

/// Sets missing fields to their static defaults in the complete tree.
///
/// For most required fields, the schemas of built-in kinds have the zero value as the default (`""`, `{}`). Such a
/// default has no effect, because the tree is already in the form that Go prints. It is applied only to pointer fields,
/// where a zero differs from a missing value.
///
/// # Errors
/// The defaults of a custom resource exceed [`crate::budget::GROWTH`]. The tree is then unchanged.
pub fn apply(schema: &Schema, tree: &mut Tree) -> Result<(), DefaultsError> {
    apply_changes(schema, tree, &Tree::Null)
}

/// Like [`apply`]. A built-in kind skips the maps that it shares with `old`, which must have its defaults or be null.
///
/// # Errors
/// Those of [`apply`].
pub fn apply_changes(schema: &Schema, tree: &mut Tree, old: &Tree) -> Result<(), DefaultsError> {
    match &schema.custom {
        Some(custom) => custom.add_defaults(tree).map_err(DefaultsError),
        None => {
            add(schema, tree, Some(old));
            Ok(())
        }
    }
}

/// The defaults of a definition would make an object too large.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the defaults of the definition would add {0} to the object")]
pub struct DefaultsError(TreeLimitError);

/// Like [`apply`], for a built-in kind. Its defaults are few and small.
pub fn built_in(schema: &Schema, tree: &mut Tree) {
    add(schema, tree, None);
}

/// Sets the defaults of a field that has a value, and those below it.
pub(crate) fn of_present(field: &StructField, value: &mut Tree, old: Option<&Tree>) {
    if let Some(default) = meaningful(field).filter(|_| counts_as_missing(field, value)) {
        *value = default.clone();
    }

    add(&field.child, value, old);
}

/// Changes only the maps on the paths to missing defaults, so that the others stay shared.
fn add(schema: &Schema, tree: &mut Tree, old: Option<&Tree>) {
    if !lacks_default(schema, tree, old) {
        return;
    }

    match (&schema.shape, tree) {
        (SchemaShape::Struct(inner), Tree::Object(object)) => structure(inner, object, old),
        (SchemaShape::Map(map), Tree::Object(object)) => {
            object
                .iter_mut()
                .for_each(|(key, value)| add(&map.value, value, old_member(old, key, value)));
        }
        (SchemaShape::List(list), Tree::Array(items)) => {
            let items = items.iter_mut().enumerate();
            items.for_each(|(index, item)| add(&list.item, item, old_item(old, index, item)));
        }
        (SchemaShape::Either { object, other }, tree) => {
            add(if tree.is_object() { object } else { other }, tree, old)
        }
        _ => {}
    }
}

fn structure(inner: &StructSchema, object: &mut JsonObject, old: Option<&Tree>) {
    for (key, value) in object.iter_mut() {
        if let Some(field) = inner.field(key) {
            of_present(field, value, old_member(old, key, value));
        }
    }

    for field in defaulted(inner) {
        if let Some(default) = meaningful(field)
            && !object.contains_key(&field.name)
        {
            object.put(field.key.clone(), default.clone());
        }
    }
}

fn lacks_default(schema: &Schema, tree: &Tree, old: Option<&Tree>) -> bool {
    let is_nested = |(_, value): &(&String, &Tree)| value.is_object() || value.is_array();

    match (&schema.shape, tree) {
        _ if is_shared(tree, old) => false,
        (SchemaShape::Struct(inner), Tree::Object(object)) => {
            let is_missing = |field: &StructField| {
                object
                    .get(&field.name)
                    .is_none_or(|value| counts_as_missing(field, value))
            };

            defaulted(inner).any(is_missing)
                || object.iter().filter(is_nested).any(|(key, value)| {
                    let below =
                        |field: &StructField| lacks_default(&field.child, value, old_member(old, key, value));

                    inner.field(key).is_some_and(below)
                })
        }
        (SchemaShape::Map(map), Tree::Object(object)) => {
            let mut nested = object.iter().filter(is_nested);
            nested.any(|(key, value)| lacks_default(&map.value, value, old_member(old, key, value)))
        }
        (SchemaShape::List(list), Tree::Array(items)) => {
            let mut items = items.iter().enumerate();
            items.any(|(index, item)| lacks_default(&list.item, item, old_item(old, index, item)))
        }
        (SchemaShape::Either { object, other }, _) => {
            lacks_default(if tree.is_object() { object } else { other }, tree, old)
        }
        _ => false,
    }
}

fn defaulted(inner: &StructSchema) -> impl Iterator<Item = &StructField> {
    let find = || {
        (0..inner.fields.len())
            .filter(|at| meaningful(&inner.fields[*at]).is_some())
            .collect()
    };

    inner
        .defaulted
        .get_or_init(find)
        .iter()
        .map(|at| &inner.fields[*at])
}

fn counts_as_missing(field: &StructField, value: &Tree) -> bool {
    !field.omission.pointer && (value.is_null() || value.as_str() == Some(""))
}

/// Returns the default of a field, unless it is the value that Go prints anyway.
pub(crate) fn meaningful(field: &StructField) -> Option<&Tree> {
    field.default.as_ref().filter(|default| match default {
        Tree::Null => false,
        Tree::Bool(_) | Tree::Number(_) | Tree::String(_) if field.omission.pointer => true,
        Tree::Bool(flag) => *flag,
        Tree::Number(number) => number.as_f64() != Some(0.0),
        Tree::String(text) => !text.is_empty(),
        Tree::Array(items) => !items.is_empty(),
        Tree::Object(object) => !object.is_empty(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn missing_fields_get_their_constants() {
        let check = |kind: (&str, &str), body: Tree, expected: Tree| {
            let schema = crate::kind(kind.0, "v1", kind.1).expect("a built-in kind");
            let mut tree = body.clone();
            built_in(schema, &mut tree);
            assert_eq!(tree, expected, "{body}");
            built_in(schema, &mut tree);
            assert_eq!(tree, expected, "twice: {body}");
        };

        check(
            ("", "Service"),
            json!({"spec": {"ports": [{"port": 1}, {"port": 2, "protocol": "UDP"}, {"port": 3, "protocol": ""}]}}),
            json!({"spec": {"ports": [{"port": 1, "protocol": "TCP"}, {"port": 2, "protocol": "UDP"}, {"port": 3, "protocol": "TCP"}]}}),
        );

        check(
            ("", "Pod"),
            json!({"spec": {"volumes": [{"name": "v", "azureDisk": {"diskName": "d", "diskURI": "u", "kind": "Managed"}}]}}),
            json!({"spec": {"volumes": [{"name": "v", "azureDisk": {
                "diskName": "d", "diskURI": "u", "kind": "Managed", "cachingMode": "ReadWrite", "fsType": "ext4", "readOnly": false}}]}}),
        );

        check(
            ("", "ReplicationController"),
            json!({"spec": {}}),
            json!({"spec": {"replicas": 1}}),
        );

        check(
            ("", "ReplicationController"),
            json!({"spec": {"replicas": 0}}),
            json!({"spec": {"replicas": 0}}),
        );

        check(
            ("", "ConfigMap"),
            json!({"data": {"protocol": ""}}),
            json!({"data": {"protocol": ""}}),
        );
    }
}
