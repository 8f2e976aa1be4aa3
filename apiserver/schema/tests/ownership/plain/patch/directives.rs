//! The directives of a strategic merge patch, and their removal from added values.

use schema::Tree;

pub(super) const PATCH: &str = "$patch";
pub(super) const RETAIN_KEYS: &str = "$retainKeys";
pub(super) const SET_ELEMENT_ORDER: &str = "$setElementOrder";
pub(super) const DELETE_FROM_LIST: &str = "$deleteFromPrimitiveList";

pub(super) fn field_of<'a>(key: &'a str, directive: &str) -> Option<&'a str> {
    key.strip_prefix(directive)?.strip_prefix('/')
}

pub(super) fn taken_over(patch: Tree) -> Option<Tree> {
    let mut patch = patch;
    drop_nulls(&mut patch);
    without_directives(patch)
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

pub(super) fn without_directives(tree: Tree) -> Option<Tree> {
    match tree {
        Tree::Object(object) if object.contains_key(PATCH) => None,
        Tree::Object(object) => {
            let kept = object.into_iter().filter_map(|(key, value)| Some((key, without_directives(value)?)));
            Some(Tree::Object(values::object(kept)))
        }
        Tree::Array(items) => Some(Tree::Array(items.into_iter().filter_map(without_directives).collect())),
        other => Some(other),
    }
}
