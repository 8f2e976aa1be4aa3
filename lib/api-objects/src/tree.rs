//! Typed getters and setters for object trees, by dotted field path.
//!
//! The getters never fail: a value that is missing or has a different type reads as absent. Decoding has
//! already rejected wrong types, so a strategy only has to handle absence.

use std::collections::BTreeMap;

use json_tree::{JsonKey, Map, Value};

/// The value at a dotted path, or `None` when it is absent or null.
pub fn at<'a>(tree: &'a Value, path: &str) -> Option<&'a Value> {
    tree.at(path).filter(|value| !value.is_null())
}

/// The names in a path. They are so short that a plain loop finds their ends faster than `split('.')` does.
fn names(path: &str) -> impl Iterator<Item = &str> {
    let mut rest = Some(path);

    std::iter::from_fn(move || {
        let text = rest?;
        let end = text.bytes().position(|byte| byte == b'.');
        rest = end.map(|end| &text[end + 1..]);
        Some(&text[..end.unwrap_or(text.len())])
    })
}

/// The string at a path; empty when absent.
pub fn str_at<'a>(tree: &'a Value, path: &str) -> &'a str {
    at(tree, path).and_then(Value::as_str).unwrap_or("")
}

/// The integer at a path.
pub fn int_at(tree: &Value, path: &str) -> Option<i64> {
    at(tree, path).and_then(Value::as_i64)
}

/// The boolean at a path.
pub fn bool_at(tree: &Value, path: &str) -> Option<bool> {
    at(tree, path).and_then(Value::as_bool)
}

/// The list at a path; empty when absent.
pub fn list_at<'a>(tree: &'a Value, path: &str) -> &'a [Value] {
    at(tree, path)
        .and_then(Value::as_array)
        .map_or(&[], Vec::as_slice)
}

/// The strings of the list at a path.
pub fn strings_at<'a>(tree: &'a Value, path: &str) -> Vec<&'a str> {
    list_at(tree, path).iter().filter_map(Value::as_str).collect()
}

/// The map at a path.
pub fn map_at<'a>(tree: &'a Value, path: &str) -> Option<&'a Map> {
    at(tree, path).and_then(Value::as_object)
}

/// The string entries of the map at a path, in key order.
pub fn entries_at<'a>(tree: &'a Value, path: &str) -> Vec<(&'a str, &'a str)> {
    map_at(tree, path)
        .into_iter()
        .flatten()
        .map(|(key, value)| (key.as_str(), value.as_str().unwrap_or("")))
        .collect()
}

/// Sets the value at a path and creates missing parent objects.
pub fn set(tree: &mut Value, path: &str, value: impl Into<Value>) {
    *slot(tree, path) = value.into();
}

/// Sets the value at a path when there is none.
pub fn set_default(tree: &mut Value, path: &str, value: impl Into<Value>) {
    if at(tree, path).is_none() {
        set(tree, path, value);
    }
}

/// Removes and returns the value at a path. The parent objects are kept, and stay shared if there is no value.
pub fn remove(tree: &mut Value, path: &str) -> Option<Value> {
    tree.at(path)?;

    let (parent, name) = match path.rsplit_once('.') {
        Some((parent, name)) => (descend(tree, parent)?, name),
        None => (tree, path),
    };

    parent.as_object_mut()?.remove(name)
}

/// A mutable reference to the value at a path. The parent objects stay shared if there is none.
pub fn at_mut<'a>(tree: &'a mut Value, path: &str) -> Option<&'a mut Value> {
    at(tree, path)?;
    descend(tree, path)
}

fn descend<'a>(tree: &'a mut Value, path: &str) -> Option<&'a mut Value> {
    names(path).try_fold(tree, |value, name| value.get_mut(name))
}

/// The list at a path as a mutable slice; empty when absent.
pub fn list_at_mut<'a>(tree: &'a mut Value, path: &str) -> &'a mut [Value] {
    at_mut(tree, path)
        .and_then(Value::as_array_mut)
        .map_or(&mut [], Vec::as_mut_slice)
}

/// Copies the value at `path` from `old` to `new`, or removes it from `new` when `old` has none.
pub fn carry_over(new: &mut Value, old: &Value, path: &str) {
    let Some(value) = at(old, path) else {
        return drop(remove(new, path));
    };

    let is_there = match (value, at(new, path)) {
        // An equal map is replaced too: later steps then skip it, because it is shared.
        (Value::Object(old), Some(Value::Object(own))) => old.is_copy_of(own),
        (_, own) => own == Some(value),
    };

    if !is_there {
        set(new, path, value.clone());
    }
}

/// Whether two trees have equal values at a path. As in Go's semantic equality, an absent value, null and an
/// empty list are equal, and quantities are compared by value: `1.500` equals `1500m`. An empty object
/// differs from an absent one: decoding has already removed empty maps, and `affinity: {}` is not the same as
/// no affinity.
pub fn same_at(left: &Value, right: &Value, path: &str) -> bool {
    let left = at(left, path);
    let right = at(right, path);

    // In most cases the values are identical, which this comparison finds without looking up keys.
    left == right || same(left, right)
}

/// Whether two values are semantically equal, see [`same_at`].
pub fn same(left: Option<&Value>, right: Option<&Value>) -> bool {
    match (left, right) {
        (None, None) => true,
        (Some(only), None) | (None, Some(only)) => is_empty(only),
        (Some(Value::Object(left)), Some(Value::Object(right))) => {
            // Each key once: comparing the common keys twice would double the work at every level.
            let same_in_right = |(key, left): (&JsonKey, &Value)| {
                let left = Some(left);
                let right = right.get_key(key);
                same(left, right) || (holds_quantities(key) && same_quantities(left, right))
            };

            left.is_copy_of(right)
                || (left.members().all(same_in_right)
                    && right
                        .members()
                        .all(|(key, right)| is_empty(right) || left.get_key(key).is_some()))
        }
        (Some(Value::Array(left)), Some(Value::Array(right))) => {
            left.len() == right.len()
                && left
                    .iter()
                    .zip(right)
                    .all(|(left, right)| same(Some(left), Some(right)))
        }
        (Some(left), Some(right)) => left == right || (is_empty(left) && is_empty(right)),
    }
}

/// Whether the field with this name is an object that contains quantities.
fn holds_quantities(name: &str) -> bool {
    matches!(
        name,
        "allocatable"
            | "allocatedResources"
            | "capacity"
            | "emptyDir"
            | "limits"
            | "overhead"
            | "requests"
            | "resourceFieldRef"
    )
}

fn same_quantities(left: Option<&Value>, right: Option<&Value>) -> bool {
    let Some(Value::Object(left)) = left else {
        return false;
    };

    let Some(Value::Object(right)) = right else {
        return false;
    };

    let quantity = |value: Option<&Value>| values::quantity::Quantity::from_tree(value?).ok();

    left.keys().chain(right.keys()).all(|key| {
        let left = left.get(key);
        let right = right.get(key);
        same(left, right) || quantity(left).is_some_and(|left| Some(left) == quantity(right))
    })
}

/// Whether Go's semantic equality treats a value as absent; this excludes scalars and structs.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        _ => false,
    }
}

fn slot<'a>(tree: &'a mut Value, path: &str) -> &'a mut Value {
    let mut slot = tree;

    for name in names(path) {
        if !slot.is_object() {
            *slot = Value::Object(Map::new());
        }

        slot = slot
            .as_object_mut()
            .expect("made an object above")
            .entry(name)
            .or_insert(Value::Null);
    }

    slot
}

/// Indexes the items of a list by the text at a path. Of several items with the same text, the first counts.
pub fn by_text<'a>(items: impl IntoIterator<Item = &'a Value>, path: &str) -> BTreeMap<&'a str, &'a Value> {
    let mut index = BTreeMap::new();

    for item in items {
        index.entry(str_at(item, path)).or_insert(item);
    }

    index
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn getters_read_other_types_as_absent() {
        let tree = json!({"spec": {"type": "A", "n": 3, "on": true, "list": ["x"], "none": null}});
        assert_eq!(str_at(&tree, "spec.type"), "A");
        assert_eq!(str_at(&tree, "spec.n"), "");
        assert_eq!(int_at(&tree, "spec.n"), Some(3));
        assert_eq!(bool_at(&tree, "spec.on"), Some(true));
        assert_eq!(strings_at(&tree, "spec.list"), ["x"]);
        assert!(list_at(&tree, "spec.type").is_empty());
        assert!(at(&tree, "spec.none").is_none());
        assert!(at(&tree, "spec.type.deeper").is_none());
    }

    #[test]
    fn setters_create_and_remove_values() {
        let mut tree = json!({});
        set(&mut tree, "a.b", 1);
        set_default(&mut tree, "a.b", 2);
        set_default(&mut tree, "a.c", 3);
        assert_eq!(tree, json!({"a": {"b": 1, "c": 3}}));
        assert_eq!(remove(&mut tree, "a.b"), Some(json!(1)));
        assert_eq!(remove(&mut tree, "x.y"), None);

        carry_over(&mut tree, &json!({"a": {"d": 4}}), "a");
        assert_eq!(tree, json!({"a": {"d": 4}}));
        carry_over(&mut tree, &json!({}), "a");
        assert_eq!(tree, json!({}));
    }

    #[test]
    fn maps_stay_shared_unless_they_change() {
        let old = json!({"spec": {"a": {"b": 1}, "none": null}});

        let is_shared = |new: &Value, path| {
            map_at(new, path)
                .unwrap()
                .is_shared_with(map_at(&old, path).unwrap())
        };

        let mut new = old.clone();
        assert_eq!(remove(&mut new, "spec.a.missing"), None);
        assert_eq!(at_mut(&mut new, "spec.none"), None);
        carry_over(&mut new, &old, "spec.a");
        assert!(is_shared(&new, "spec"));
        assert_eq!(remove(&mut new, "spec.none"), Some(Value::Null));

        let mut equal = json!({"spec": {"a": {"b": 1}}});
        carry_over(&mut equal, &old, "spec.a");
        assert!(is_shared(&equal, "spec.a"));
    }

    #[test]
    fn an_empty_list_equals_an_absent_one() {
        let left = json!({"a": [], "b": null});
        let right = json!({});
        assert!(same(Some(&left), Some(&right)));
        assert!(!same(Some(&json!({"b": {}})), Some(&right)));
        assert!(!same(Some(&json!({"a": 0})), Some(&right)));
        assert!(!same(Some(&json!([1])), Some(&json!([1, 2]))));
    }

    /// Schemas of definitions have 40 levels. A comparison that visits a common key twice at each level never ends.
    #[test]
    fn deep_trees_are_compared_once() {
        let deep = |value: i64| (0..60).fold(json!(value), |inner, _| json!({"properties": inner}));
        assert!(same(Some(&deep(1)), Some(&deep(1))));
        assert!(!same(Some(&deep(1)), Some(&deep(2))));
    }

    #[test]
    fn quantities_are_equal_by_value() {
        let check = |left: Value, right: Value, equal: bool| {
            assert_eq!(same(Some(&left), Some(&right)), equal, "{left} {right}");
        };

        let limits = |cpu: &str| json!({"resources": {"limits": {"cpu": cpu}}});
        check(limits("1.500"), limits("1500m"), true);
        check(limits("1e3"), limits("1k"), true);
        check(limits("1"), limits("1m"), false);

        check(
            limits("1"),
            json!({"resources": {"limits": {"memory": "1"}}}),
            false,
        );

        check(
            json!({"emptyDir": {"sizeLimit": "1024Mi"}}),
            json!({"emptyDir": {"sizeLimit": "1Gi"}}),
            true,
        );

        check(
            json!({"annotations": {"cpu": "1e3"}}),
            json!({"annotations": {"cpu": "1k"}}),
            false,
        );
    }
}
