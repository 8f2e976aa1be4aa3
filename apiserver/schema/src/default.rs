//! Static defaults, which are part of the schema.
//!
//! Most of upstream's defaults depend on other fields and are therefore implemented with the kinds. Static defaults are
//! constants such as `protocol: TCP` for a container port.

use crate::budget::Excess;
use crate::node::{Field, Schema, Shape, Struct};
use crate::{Object, Tree};

/// Sets missing fields to their static defaults in the complete tree.
///
/// For most required fields, the schemas of built-in kinds have the zero value as the default (`""`, `{}`). Such a
/// default has no effect, because the tree is already in the form that Go prints. It is applied only to pointer fields,
/// where a zero differs from a missing value.
///
/// # Errors
/// The defaults of a custom resource exceed [`crate::budget::GROWTH`]. The tree is then unchanged.
pub fn apply(schema: &Schema, tree: &mut Tree) -> Result<(), DefaultsError> {
    match &schema.custom {
        Some(custom) => custom.add_defaults(tree).map_err(DefaultsError),
        None => {
            built_in(schema, tree);
            Ok(())
        }
    }
}

/// The defaults of a definition would make an object too large.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the defaults of the definition would add {0} to the object")]
pub struct DefaultsError(Excess);

/// Like [`apply`], for a built-in kind. Its defaults are few and small.
pub fn built_in(schema: &Schema, tree: &mut Tree) {
    match (&schema.shape, tree) {
        (Shape::Struct(inner), Tree::Object(object)) => structure(inner, object),
        (Shape::Map(map), Tree::Object(object)) => {
            object.values_mut().for_each(|value| built_in(&map.value, value))
        }
        (Shape::List(list), Tree::Array(items)) => {
            items.iter_mut().for_each(|item| built_in(&list.item, item))
        }
        (Shape::Either { object, .. }, tree @ Tree::Object(_)) => built_in(object, tree),
        (Shape::Either { other, .. }, tree) => built_in(other, tree),
        _ => {}
    }
}

fn structure(inner: &Struct, object: &mut Object) {
    let mut fields = inner.fields.iter().peekable();
    for (key, value) in object.iter_mut() {
        while fields.next_if(|field| *field.name < **key).is_some() {}
        if let Some(field) = fields.next_if(|field| *field.name == **key) {
            if let Some(default) = meaningful(field)
                && (value.is_null() || value.as_str() == Some(""))
                && !field.omission.pointer
            {
                *value = default.clone();
            }
            built_in(&field.child, value);
        }
    }
    for field in &inner.fields {
        if let Some(default) = meaningful(field)
            && !object.contains_key(&field.name)
        {
            object.insert(String::from(&*field.name), default.clone());
        }
    }
}

fn meaningful(field: &Field) -> Option<&Tree> {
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
        check(("", "ReplicationController"), json!({"spec": {}}), json!({"spec": {"replicas": 1}}));
        check(
            ("", "ReplicationController"),
            json!({"spec": {"replicas": 0}}),
            json!({"spec": {"replicas": 0}}),
        );
        check(("", "ConfigMap"), json!({"data": {"protocol": ""}}), json!({"data": {"protocol": ""}}));
    }
}
