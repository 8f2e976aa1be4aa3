//! The directives of a strategic merge patch, and their removal from added values.

use super::members::{has_member, without_nulls};
use crate::Tree;

/// `replace` or `delete` for an object. In an item of a list, the other keys identify the item.
pub(super) const PATCH: &str = "$patch";
/// The keys that remain in the object.
pub(super) const RETAIN_KEYS: &str = "$retainKeys";
/// The order of a list with merge keys or of a list of scalars.
pub(super) const SET_ELEMENT_ORDER: &str = "$setElementOrder";
/// Scalars to remove from a list.
pub(super) const DELETE_FROM_LIST: &str = "$deleteFromPrimitiveList";

/// Returns the name of the list in `$directive/list`.
pub(super) fn field_of<'a>(key: &'a str, directive: &str) -> Option<&'a str> {
    key.strip_prefix(directive)?.strip_prefix('/')
}

/// Prepares a part of a patch that has no counterpart in the object for being added: removes nulls in objects and
/// everything that contains `$patch`. Returns `None` if the value itself contains it.
pub(super) fn taken_over(patch: &Tree) -> Option<Tree> {
    without_directives(without_nulls(patch))
}

/// Like [`taken_over`], but keeps nulls.
pub(super) fn without_directives(mut tree: Tree) -> Option<Tree> {
    (!has_member(&tree, &|key, _| key == PATCH) || stays(&mut tree)).then_some(tree)
}

/// Removes the parts of a value that contain `$patch`, and returns whether the value itself remains.
fn stays(tree: &mut Tree) -> bool {
    match tree {
        Tree::Object(object) if object.contains_key(PATCH) => return false,
        Tree::Object(object) => object.retain(|_, value| stays(value)),
        Tree::Array(items) => items.retain_mut(stays),
        _ => {}
    }

    true
}
