//! The paths that a tree sets.
//!
//! Upstream: `sigs.k8s.io/structured-merge-diff/v6/typed`.

use super::element;
use super::set::{FieldSet, FieldSetBuilder, MEMBER, SetLevel};
use super::shape::ANY;
use crate::list_kind::ListKind;
use crate::node::{ListSchema, Schema, SchemaShape};
use crate::{JsonObject, Tree};

/// Returns the paths that `tree` sets: leaves, items of lists with identities, empty structs and keys of maps.
pub fn of(schema: &Schema, tree: &Tree) -> FieldSet {
    outside(schema, tree, &FieldSet::default())
}

/// Like [`of`], without the paths of `reset` and those below them.
pub(super) fn outside(schema: &Schema, tree: &Tree, reset: &FieldSet) -> FieldSet {
    let mut set = FieldSetBuilder::roomy();
    below(&mut set, schema, tree, None, reset.level());
    set.finish()
}

/// Adds the paths below a value. There are none for atomic values and scalars, whose own path the caller adds.
fn below(set: &mut FieldSetBuilder, schema: &Schema, tree: &Tree, atomic: Option<bool>, reset: SetLevel<'_>) {
    match (&schema.shape, tree) {
        (SchemaShape::Struct(inner), Tree::Object(object)) if !atomic.unwrap_or(inner.atomic) => {
            for (key, value) in object {
                let first = set.open();
                let reset = reset.field(key);

                if reset.is_member() {
                    continue;
                }

                let is_own = match inner.field(key) {
                    Some(field) if is_leaf(&field.child, value, field.atomic) => true,
                    Some(field) => {
                        below(set, &field.child, value, field.atomic, reset.below);
                        value.is_null() || value.as_object().is_some_and(JsonObject::is_empty)
                    }
                    // An undeclared field is like a key of a map without a schema.
                    None => {
                        below(set, &ANY, value, None, reset.below);
                        true
                    }
                };

                set.close_field(first, if is_own { MEMBER } else { 0 }, key);
            }
        }
        (SchemaShape::Map(map), Tree::Object(object)) if !map.atomic => keys(set, &map.value, object, reset),
        (SchemaShape::Any, Tree::Object(object)) => keys(set, schema, object, reset),
        (SchemaShape::Either { object, .. }, Tree::Object(_)) => below(set, object, tree, None, reset),
        (SchemaShape::List(list), Tree::Array(items)) if list.kind != ListKind::Atomic => {
            list_items(set, list, items, reset);
        }
        _ => {}
    }
}

/// Adds the keys of a map whose values have this schema.
fn keys(set: &mut FieldSetBuilder, schema: &Schema, object: &JsonObject, reset: SetLevel<'_>) {
    for (key, value) in object {
        let first = set.open();
        let reset = reset.field(key);

        if !reset.is_member() {
            below(set, schema, value, None, reset.below);
            set.close_field(first, MEMBER, key);
        }
    }
}

/// Returns whether a value is owned as a whole.
pub(super) fn is_leaf(schema: &Schema, tree: &Tree, atomic: Option<bool>) -> bool {
    match (&schema.shape, tree) {
        (SchemaShape::Struct(inner), _) => atomic.unwrap_or(inner.atomic),
        (SchemaShape::Map(map), _) => map.atomic,
        (SchemaShape::List(list), _) => list.kind == ListKind::Atomic,
        (SchemaShape::Any, Tree::Object(_)) => false,
        (SchemaShape::Either { object, .. }, Tree::Object(_)) => is_leaf(object, tree, None),
        _ => true,
    }
}

/// Adds the items of a list. For items that occur twice, the paths below them are left out.
fn list_items(set: &mut FieldSetBuilder, list: &ListSchema, items: &[Tree], reset: SetLevel<'_>) {
    let mut text = String::new();
    let mut items = element::named(list, items, &mut text);
    element::sort(&mut items);

    for same in items.chunk_by(|a, b| a.0 == b.0) {
        let (name, item) = same[0];
        let first = set.open();
        let reset = reset.get(name);

        if reset.is_member() {
            continue;
        }

        if same.len() == 1 {
            below(set, &list.item, item, None, reset.below);
        }

        set.close(first, MEMBER, name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    fn check(kind: (&str, &str), tree: Tree, expected: Tree) {
        let schema = crate::kind(kind.0, "v1", kind.1).expect("a built-in kind");
        assert_eq!(of(schema, &tree).to_tree(), expected, "{tree}");
    }

    #[test]
    fn an_undeclared_field_has_paths_below_it() {
        let root = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        let schema = Schema::from_structural(String::new(), crate::structural::StructuralSchema::read(&root));
        let paths = of(&schema, &json!({"values": {"image": {"tag": "1"}, "list": [1]}}));

        assert_eq!(
            paths.to_tree(),
            json!({"f:values": {".": {}, "f:image": {".": {}, "f:tag": {}}, "f:list": {}}})
        );
    }

    #[test]
    fn paths_are_extracted_by_schema() {
        check(
            ("", "ConfigMap"),
            json!({"data": {"a": "1"}, "metadata": {"finalizers": ["x"]}}),
            json!({"f:data": {"f:a": {}}, "f:metadata": {"f:finalizers": {"v:\"x\"": {}}}}),
        );

        check(
            ("", "Pod"),
            json!({"spec": {"nodeSelector": {"a": "b"}, "tolerations": [{"key": "k"}], "containers": [{"name": "a", "resources": {}, "ports": [{"containerPort": 80}]}]}}),
            json!({"f:spec": {"f:nodeSelector": {}, "f:tolerations": {}, "f:containers": {"k:{\"name\":\"a\"}": {".": {}, "f:name": {}, "f:resources": {},
                "f:ports": {"k:{\"containerPort\":80,\"protocol\":\"TCP\"}": {".": {}, "f:containerPort": {}}}}}}}),
        );

        check(
            ("apps", "Deployment"),
            json!({"spec": {"selector": {"matchLabels": {"a": "b"}}}}),
            json!({"f:spec": {"f:selector": {}}}),
        );

        check(
            ("", "ConfigMap"),
            json!({"metadata": {"finalizers": ["x", "x", "y"]}}),
            json!({"f:metadata": {"f:finalizers": {"v:\"x\"": {}, "v:\"y\"": {}}}}),
        );
    }
}
