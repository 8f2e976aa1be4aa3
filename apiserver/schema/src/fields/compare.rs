//! The differences between two trees, as sets of paths.
//!
//! Equal parts are skipped before any paths are created. Maps that both trees share are equal at once, so that the cost depends
//! on the size of the differences.
//!
//! Upstream: `sigs.k8s.io/structured-merge-diff/v6/typed`.

use std::cmp::Ordering;

use super::element;
use super::extract::is_leaf;
use super::set::{ADDED, FieldSet, FieldSetBuilder, MODIFIED, PathMarks, REMOVED, SetLevel};
use super::shape;
use crate::list_kind::ListKind;
use crate::node::{ListSchema, Schema, SchemaShape};
use crate::{JsonObject, Tree};

static NOTHING: JsonObject = JsonObject::new();

/// The differences between two trees. Each path is in at most one of the sets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldComparison {
    /// The paths that are only in the old tree.
    pub removed: FieldSet,
    /// The leaves that are in both trees with different values.
    pub modified: FieldSet,
    /// The paths that are only in the new tree.
    pub added: FieldSet,
}

impl FieldComparison {
    /// Returns whether there are no differences.
    pub fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.modified.is_empty() && self.added.is_empty()
    }
}

/// Compares two trees with the same schema.
pub fn compare(schema: &Schema, old: &Tree, new: &Tree) -> FieldComparison {
    let changes = changes(schema, old, new, SetLevel::NONE);

    let [removed, modified, added] =
        [REMOVED, MODIFIED, ADDED].map(|marks| changes.marked_in(&changes, marks));

    FieldComparison {
        removed,
        modified,
        added,
    }
}

/// Returns the paths in which two trees differ, each marked with the kind of its change. The values at the paths of `reset` are not
/// compared.
pub(super) fn changes(schema: &Schema, old: &Tree, new: &Tree, reset: SetLevel<'_>) -> FieldSet {
    let mut set = FieldSetBuilder::roomy();
    differ(&mut set, schema, Some(old), Some(new), None, reset);
    set.finish()
}

/// Returns the paths that a request resets in another version than its own. As in upstream, a write to a custom resource itself
/// resets its status only in the version of the request.
pub(super) fn reset_in_other_version<'a>(
    schema: &Schema,
    subresource: &str,
    reset: &'a FieldSet,
) -> SetLevel<'a> {
    if schema.custom.is_some() && subresource.is_empty() {
        SetLevel::NONE
    } else {
        reset.level()
    }
}

/// Adds the changes below two different values, and returns the change of their own path.
fn differ(
    set: &mut FieldSetBuilder,
    schema: &Schema,
    old: Option<&Tree>,
    new: Option<&Tree>,
    atomic: Option<bool>,
    reset: SetLevel<'_>,
) -> PathMarks {
    if let (SchemaShape::Either { object, .. }, Some(Tree::Object(_))) = (&schema.shape, new.or(old)) {
        return differ(set, object, old, new, None, reset);
    }

    match contents(schema, old, new, atomic) {
        ComparedValues::Leaf => {
            if matches!(schema.shape, SchemaShape::Any) {
                replaced_keys(set, schema, old, new, reset);
            }

            return of_leaf(old, new);
        }
        ComparedValues::Objects(old, new) => objects(set, schema, old, new, reset),
        ComparedValues::Lists(list, old, new) => lists(set, list, old, new, reset),
    }

    of_leaf(old, new) & !MODIFIED
}

/// Adds the keys of a map without a schema that replaces a value of another type, or that such a value replaces.
fn replaced_keys(
    set: &mut FieldSetBuilder,
    schema: &Schema,
    old: Option<&Tree>,
    new: Option<&Tree>,
    reset: SetLevel<'_>,
) {
    let [old, new] = [old, new].map(|tree| tree.and_then(Tree::as_object).unwrap_or(&NOTHING));
    objects(set, schema, old, new, reset);
}

fn of_leaf(old: Option<&Tree>, new: Option<&Tree>) -> PathMarks {
    match (old, new) {
        (None, _) => ADDED,
        (_, None) => REMOVED,
        _ => MODIFIED,
    }
}

enum ComparedValues<'a> {
    Leaf,
    Objects(&'a JsonObject, &'a JsonObject),
    Lists(&'a ListSchema, &'a [Tree], &'a [Tree]),
}

/// Determines how two values are compared. If both are empty or missing, they are a leaf.
fn contents<'a>(
    schema: &'a Schema,
    old: Option<&'a Tree>,
    new: Option<&'a Tree>,
    atomic: Option<bool>,
) -> ComparedValues<'a> {
    let shown = match new {
        None | Some(Tree::Null) => old.or(new),
        some => some,
    };

    if is_leaf(schema, shown.unwrap_or(&Tree::Null), atomic) {
        return ComparedValues::Leaf;
    }

    let object = |tree: Option<&'a Tree>| match tree {
        None | Some(Tree::Null) => Some(&NOTHING),
        Some(Tree::Object(object)) => Some(object),
        Some(_) => None,
    };

    let items = |tree: Option<&'a Tree>| match tree {
        None | Some(Tree::Null) => Some(&[][..]),
        Some(Tree::Array(items)) => Some(&items[..]),
        Some(_) => None,
    };

    match &schema.shape {
        SchemaShape::List(list) => match (items(old), items(new)) {
            (Some([]), Some([])) | (None, _) | (_, None) => ComparedValues::Leaf,
            (Some(old), Some(new)) => ComparedValues::Lists(list, old, new),
        },
        _ => match (object(old), object(new)) {
            (Some(old), Some(new)) if !(old.is_empty() && new.is_empty()) => {
                ComparedValues::Objects(old, new)
            }
            _ => ComparedValues::Leaf,
        },
    }
}

fn objects(
    set: &mut FieldSetBuilder,
    schema: &Schema,
    old: &JsonObject,
    new: &JsonObject,
    reset: SetLevel<'_>,
) {
    let mut olds = old.members();
    let mut news = new.members();
    let mut before = olds.next();
    let mut after = news.next();

    loop {
        let (key, order) = match (before, after) {
            (None, None) => return,
            (Some((key, _)), None) => (key, Ordering::Less),
            (None, Some((key, _))) => (key, Ordering::Greater),
            (Some((key, _)), Some((other, _))) if key == other => (key, Ordering::Equal),
            (Some((key, _)), Some((other, _))) if key < other => (key, Ordering::Less),
            (_, Some((key, _))) => (key, Ordering::Greater),
        };

        let old = if order.is_le() {
            std::mem::replace(&mut before, olds.next())
        } else {
            None
        };

        let new = if order.is_ge() {
            std::mem::replace(&mut after, news.next())
        } else {
            None
        };

        let old = old.map(|(_, value)| value);
        let new = new.map(|(_, value)| value);
        let first = set.open();
        let reset = reset.field(key);

        if reset.is_member() || old == new {
            continue;
        }

        let is_container = |value: Option<&Tree>| matches!(value, Some(Tree::Object(_) | Tree::Array(_)));

        let marks = if is_container(old) || is_container(new) {
            let (child, atomic) = shape::member(schema, key);
            differ(set, child, old, new, atomic, reset.below)
        } else {
            of_leaf(old, new)
        };

        set.close_field(first, marks, key);
    }
}

/// Items with their elements.
type NamedItems<'a> = &'a [(&'a str, &'a Tree)];

/// Compares the items by their identity. Items without an identity are left out.
fn lists(set: &mut FieldSetBuilder, list: &ListSchema, old: &[Tree], new: &[Tree], reset: SetLevel<'_>) {
    debug_assert!(list.kind != ListKind::Atomic, "an atomic list is a leaf");
    let mut old_text = String::new();
    let mut new_text = String::new();
    let mut old = element::named(list, old, &mut old_text);
    let mut new = element::named(list, new, &mut new_text);
    element::sort(&mut old);
    element::sort(&mut new);
    let mut old = &old[..];
    let mut new = &new[..];

    while let Some(name) = old
        .first()
        .into_iter()
        .chain(new.first())
        .map(|(name, _)| *name)
        .min()
    {
        let count = |items: NamedItems<'_>| items.iter().take_while(|(other, _)| *other == name).count();
        let (before, after);
        (before, old) = old.split_at(count(old));
        (after, new) = new.split_at(count(new));
        let first = set.open();
        let reset = reset.get(name);

        if !reset.is_member() && before != after {
            let marks = item(set, list, before, after, reset.below);
            set.close(first, marks, name);
        }
    }
}

/// Compares the items with one identity, which differ. If there are several of them, they are compared as a whole.
fn item(
    set: &mut FieldSetBuilder,
    list: &ListSchema,
    old: NamedItems<'_>,
    new: NamedItems<'_>,
    reset: SetLevel<'_>,
) -> PathMarks {
    let mut single = |old, new| differ(set, &list.item, old, new, None, reset);
    let before = old.first().map(|(_, item)| *item);
    let after = new.first().map(|(_, item)| *item);

    match (old.len() > 1, new.len() > 1) {
        (false, false) => single(before, after),
        (true, true) => MODIFIED,
        (true, false) => REMOVED | after.map_or(0, |_| single(None, after)),
        (false, true) => ADDED | before.map_or(0, |_| single(before, None)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    /// Checks the paths that differ: first the removed ones, then the modified ones, then the added ones.
    fn check(kind: (&str, &str), old: Tree, new: Tree, expected: &str) {
        let schema = crate::kind(kind.0, "v1", kind.1).expect("a built-in kind");
        let comparison = compare(schema, &old, &new);

        let show = |change: &str, set: &FieldSet| -> Vec<String> {
            set.paths()
                .iter()
                .map(|path| format!("{change} {}", FieldSet::describe(path)))
                .collect()
        };

        let shown = [
            show("removed", &comparison.removed),
            show("modified", &comparison.modified),
            show("added", &comparison.added),
        ]
        .concat()
        .join(", ");

        assert_eq!(shown, expected, "{old} {new}");
    }

    #[test]
    fn maps_and_structs() {
        let map = ("", "ConfigMap");
        check(map, json!({"data": {"a": "1"}}), json!({"data": {"a": "1"}}), "");

        check(
            map,
            json!({"data": {"a": "1", "b": "2"}}),
            json!({"data": {"a": "x", "c": "3"}}),
            "removed .data.b, modified .data.a, added .data.c",
        );

        check(
            map,
            json!({}),
            json!({"data": {"a": "1"}}),
            "added .data, added .data.a",
        );
        check(
            map,
            json!({"data": {"a": "1"}}),
            json!({}),
            "removed .data, removed .data.a",
        );
        check(
            map,
            json!({"data": {"a": ""}}),
            json!({"data": {}}),
            "removed .data.a",
        );
    }

    #[test]
    fn a_map_without_a_schema_takes_its_keys_along_when_the_type_changes() {
        let map = json!({"a": {"b": 1}});
        let scalar = json!({"a": 1});

        let [own, below] = [
            FieldSet::of_fields(&[&["a"]]),
            FieldSet::of_fields(&[&["a", "b"]]),
        ];

        let lost = FieldComparison {
            modified: own.clone(),
            removed: below.clone(),
            added: FieldSet::default(),
        };

        assert_eq!(compare(&shape::ANY, &map, &scalar), lost);

        let gained = FieldComparison {
            modified: own,
            removed: FieldSet::default(),
            added: below,
        };

        assert_eq!(compare(&shape::ANY, &scalar, &map), gained);
    }

    #[test]
    fn atomic_values_change_as_a_whole() {
        let deployment = ("apps", "Deployment");
        let selector = |value: &str| json!({"spec": {"selector": {"matchLabels": {"a": value}}}});
        check(
            deployment,
            selector("b"),
            selector("c"),
            "modified .spec.selector",
        );

        check(
            deployment,
            json!({"spec": {"selector": null}}),
            selector("c"),
            "modified .spec.selector",
        );

        check(
            ("", "Pod"),
            json!({"spec": {}}),
            json!({"spec": {"nodeSelector": {"a": "b"}}}),
            "added .spec.nodeSelector",
        );
    }

    #[test]
    fn lists_with_identities() {
        let pod = ("", "Pod");
        let containers = |list: Tree| json!({"spec": {"containers": list}});

        check(
            pod,
            containers(json!(null)),
            containers(json!([{"name": "a", "resources": {}}])),
            "added .spec.containers[name=\"a\"], added .spec.containers[name=\"a\"].name, added .spec.containers[name=\"a\"].resources",
        );

        check(
            pod,
            containers(json!([{"name": "a", "image": "1"}])),
            containers(json!([{"name": "a", "image": "2"}])),
            "modified .spec.containers[name=\"a\"].image",
        );

        check(
            pod,
            containers(json!([{"name": "a"}, {"name": "b"}])),
            containers(json!([{"name": "b"}, {"name": "a"}])),
            "",
        );

        let finalizers = |list: Tree| json!({"metadata": {"finalizers": list}});

        check(
            pod,
            finalizers(json!(["a", "b"])),
            finalizers(json!(["z"])),
            "removed .metadata.finalizers[=\"a\"], removed .metadata.finalizers[=\"b\"], added .metadata.finalizers[=\"z\"]",
        );

        check(
            pod,
            finalizers(json!(["a"])),
            finalizers(json!(["a", "a"])),
            "removed .metadata.finalizers[=\"a\"], added .metadata.finalizers[=\"a\"]",
        );
    }
}
