//! Empty lists in stored objects. Upstream stores most kinds as protobuf, which
//! does not distinguish an empty list from an absent one, so a list that is
//! always printed is read back as `null`. This module reproduces that, also for
//! dry runs.

use json_tree::Map;
use schema::decode::EmptyCollections;
use schema::{Schema, SchemaShape, Tree};
use std::borrow::Cow;
use std::sync::{Arc, Mutex};

/// The empty lists and maps of a request's body, which only validation uses, and whether it had labels before defaulting.
#[derive(Clone, Default)]
pub(crate) struct SentEmpty(Arc<Mutex<(EmptyCollections, bool)>>);

impl SentEmpty {
    /// Keeps those that decoding has found. If a patch is tried again, the last result counts.
    pub(crate) fn keep(&self, empties: EmptyCollections) {
        self.0.lock().expect("no panic while the lock is held").0 = empties;
    }

    /// Notes whether a body has labels, before it gets its defaults.
    pub(crate) fn note_labels(&self, tree: &Tree) {
        let has_labels = tree["metadata"]["labels"]
            .as_object()
            .is_some_and(|labels| !labels.is_empty());

        self.0.lock().expect("no panic while the lock is held").1 = has_labels;
    }

    pub(crate) fn had_labels(&self) -> bool {
        self.0.lock().expect("no panic while the lock is held").1
    }

    /// Returns a copy of those that were noted.
    pub(crate) fn get(&self) -> EmptyCollections {
        self.0.lock().expect("no panic while the lock is held").0.clone()
    }
}

/// The object as it is read back from the store.
pub(crate) fn settled<'a>(schema: &Schema, tree: Cow<'a, Tree>) -> Cow<'a, Tree> {
    // Custom resources are stored as JSON.
    if schema.custom.is_some() || !holds_empty_list(&tree) {
        return tree;
    }

    let mut settled = tree.into_owned();
    settle(schema, &mut settled);
    Cow::Owned(settled)
}

/// Whether the object has an empty list outside managedFields. Most objects have none, and are neither parsed nor copied.
fn holds_empty_list(tree: &Tree) -> bool {
    match tree {
        Tree::Array(items) => items.is_empty() || items.iter().any(holds_empty_list),
        Tree::Object(members) if is_text_without_empty_list(members) => false,
        Tree::Object(members) => members
            .iter()
            .any(|(key, value)| key != "managedFields" && holds_empty_list(value)),
        _ => false,
    }
}

fn is_text_without_empty_list(members: &Map) -> bool {
    members.outline().is_some_and(|outline| !outline.has_empty_list)
}

fn settle(schema: &Schema, tree: &mut Tree) {
    match (&schema.shape, tree) {
        (_, Tree::Object(members)) if is_text_without_empty_list(members) => {}
        (SchemaShape::Struct(inner), Tree::Object(members)) => {
            for (name, value) in members.iter_mut() {
                let Some(field) = inner.field(name) else { continue };
                let is_list = matches!(field.child.shape, SchemaShape::List(_)) && !field.omission.pointer;

                if is_list && !field.omission.omit_empty && value.as_array().is_some_and(Vec::is_empty) {
                    *value = Tree::Null;
                } else {
                    settle(&field.child, value);
                }
            }
        }
        (SchemaShape::List(list), Tree::Array(items)) => {
            items.iter_mut().for_each(|item| settle(&list.item, item))
        }
        (SchemaShape::Map(map), Tree::Object(members)) => {
            members.values_mut().for_each(|value| settle(&map.value, value))
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    fn check(group: &str, kind: &str, sent: Tree, stored: Tree) {
        let schema = schema::kind(group, "v1", kind).expect(kind);
        assert_eq!(*settled(schema, Cow::Borrowed(&sent)), stored, "{sent}");
    }

    #[test]
    fn an_empty_list_that_is_always_printed_is_stored_as_null() {
        check(
            "rbac.authorization.k8s.io",
            "Role",
            json!({"rules": []}),
            json!({"rules": null}),
        );

        check(
            "rbac.authorization.k8s.io",
            "Role",
            json!({"rules": [{"verbs": ["get"]}]}),
            json!({"rules": [{"verbs": ["get"]}]}),
        );

        check(
            "discovery.k8s.io",
            "EndpointSlice",
            json!({"endpoints": [{"addresses": []}], "ports": []}),
            json!({"endpoints": [{"addresses": null}], "ports": null}),
        );

        check(
            "",
            "ConfigMap",
            json!({"metadata": {"annotations": {"a": "[]"}}}),
            json!({"metadata": {"annotations": {"a": "[]"}}}),
        );

        check(
            "",
            "Pod",
            json!({"metadata": {"managedFields": []}}),
            json!({"metadata": {"managedFields": []}}),
        );
    }
}
