//! Finds the maps that a changed object still shares with the old one at the same place of the schema.

use crate::Tree;

/// How far an item of a list is searched from its position, in each direction. One that has moved further is visited again.
const MOVE_MAX: usize = 8;

/// Whether a value is an unchanged clone of an old map.
#[inline]
pub(crate) fn is_shared(tree: &Tree, old: Option<&Tree>) -> bool {
    matches!((tree, old), (Tree::Object(new), Some(Tree::Object(old))) if new.is_shared_with(old))
}

/// Returns the predecessor of a member that may be or contain a map.
#[inline]
pub(crate) fn old_member<'a>(old: Option<&'a Tree>, key: &str, member: &Tree) -> Option<&'a Tree> {
    old.filter(|_| member.is_object() || member.is_array())?
        .as_object()?
        .get(key)
}

/// Returns the item of an old list of which `item` is a clone, or else the one at its position.
pub(crate) fn old_item<'a>(old: Option<&'a Tree>, index: usize, item: &Tree) -> Option<&'a Tree> {
    let old = old.filter(|_| item.is_object())?.as_array()?;

    let near = old
        .iter()
        .skip(index.saturating_sub(MOVE_MAX))
        .take(2 * MOVE_MAX + 1);

    old.get(index)
        .into_iter()
        .chain(near)
        .find(|old| is_shared(item, Some(old)))
        .or(old.get(index))
}
