//! Changes of single members that copy a map only if it changes.

use json_tree::JsonKey;

use crate::{JsonObject, Tree};

/// Sets a member, or removes it. If it has this value already, the map and the value remain shared with their copies.
pub(super) fn set_member(object: &mut JsonObject, key: &JsonKey, value: Option<Tree>) {
    match value {
        None => drop(object.remove(key)),
        Some(value) if object.get_key(key) == Some(&value) => {}
        Some(value) => drop(object.put(key.clone(), value)),
    }
}

/// Removes the members that are null from an added value. This includes the objects in lists, which RFC 7386 would not change.
pub(super) fn without_nulls(tree: &Tree) -> Tree {
    let mut tree = tree.clone();

    if has_member(&tree, &|_, value| value.is_null()) {
        drop_nulls(&mut tree);
    }

    tree
}

fn drop_nulls(tree: &mut Tree) {
    match tree {
        Tree::Object(object) => object.retain(|_, value| {
            drop_nulls(value);
            !value.is_null()
        }),
        Tree::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

/// Returns whether an object at any depth has such a member.
pub(super) fn has_member(tree: &Tree, is_wanted: &impl Fn(&str, &Tree) -> bool) -> bool {
    match tree {
        Tree::Object(object) => object
            .iter()
            .any(|(key, value)| is_wanted(key, value) || has_member(value, is_wanted)),
        Tree::Array(items) => items.iter().any(|item| has_member(item, is_wanted)),
        _ => false,
    }
}
