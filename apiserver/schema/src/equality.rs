//! Semantic equality, like upstream's `equality.Semantic.DeepEqual`.
//!
//! Upstream: `k8s.io/apimachinery/pkg/api/equality`.

use crate::{JsonObject, Tree};

/// Returns whether two conformed trees are equal, where a missing field, `null` and an empty list are the same.
///
/// An empty object differs from a missing one: conforming has removed empty maps, so that it is a struct, and
/// `emptyDir: {}` is not the same as no `emptyDir`. Quantities and times are in canonical form and can be compared as
/// text.
pub fn semantic_equal(a: &Tree, b: &Tree) -> bool {
    // Most trees are identical, which this comparison finds without parsing them.
    a == b || trees_equal(a, b)
}

fn trees_equal(a: &Tree, b: &Tree) -> bool {
    match (a, b) {
        (Tree::Object(a), Tree::Object(b)) => objects_equal(a, b),
        (Tree::Array(a), Tree::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| trees_equal(a, b))
        }
        _ => a == b || (is_nothing(a) && is_nothing(b)),
    }
}

fn objects_equal(a: &JsonObject, b: &JsonObject) -> bool {
    let is_in_b = |(key, value)| match b.get_key(key) {
        Some(other) => trees_equal(value, other),
        None => is_nothing(value),
    };

    a.is_copy_of(b)
        || (a.members().all(is_in_b)
            && b.members()
                .all(|(key, value)| is_nothing(value) || a.get_key(key).is_some()))
}

fn is_nothing(tree: &Tree) -> bool {
    match tree {
        Tree::Null => true,
        Tree::Array(items) => items.is_empty(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn missing_null_and_empty_lists_are_equal() {
        let check = |a: Tree, b: Tree, equal: bool| {
            assert_eq!(semantic_equal(&a, &b), equal, "{a} {b}");
            assert_eq!(semantic_equal(&b, &a), equal, "{b} {a}");
        };

        check(json!({"a": 1}), json!({"a": 1, "b": null, "c": []}), true);
        check(json!({"a": 1}), json!({"a": 1, "d": {}}), false);
        check(json!({"a": 1}), json!({"a": 1, "b": 0}), false);
        check(json!({"a": [1, 2]}), json!({"a": [2, 1]}), false);
        check(json!({"a": {"b": []}}), json!({"a": {}}), true);
    }
}
