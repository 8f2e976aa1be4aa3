//! Strategic merge patch: lists are merged by their merge keys, and directives control the rest.
//!
//! The schema contains the strategy and the merge key of each field. Where there is no schema, maps are merged and
//! lists are replaced. The result shares each map with the original that the patch does not change.
//!
//! Upstream: `k8s.io/apimachinery/pkg/util/strategicpatch`.

use std::collections::BTreeSet;

use json_tree::JsonKey;

use super::PatchError;
use super::directives::{
    DELETE_FROM_LIST, PATCH, RETAIN_KEYS, SET_ELEMENT_ORDER, field_of, taken_over, without_directives,
};
use super::go_text::{go_list, go_text};
use super::members::set_member;
use super::order::{ItemPositions, arrange};
use crate::budget::{DOCUMENT, TreeBudget, TreeSize};
use crate::decode::go_kind;
use crate::decode::json_type;
use crate::node::{PatchStrategy, Schema, SchemaShape};
use crate::{JsonObject, Tree};

/// The sum of the items that one list of a patch names more than once. Each repetition takes time for the whole item.
const MERGED_AGAIN: TreeSize = TreeSize {
    values: 100_000,
    ..DOCUMENT
};

/// The Go types in messages.
const MAP: &str = "map[string]interface {}";
const LIST: &str = "[]interface {}";

type MergeResult<T> = Result<T, PatchError>;

/// Applies a strategic merge patch to an object of a built-in kind.
pub fn strategic(schema: &Schema, original: &Tree, patch: &Tree) -> Result<Tree, PatchError> {
    let Tree::Object(patch) = patch else {
        let found = json_type(patch);

        return Err(PatchError::Malformed(format!(
            "json: cannot unmarshal {found} into Go value of type map[string]interface {{}}"
        )));
    };

    let original = original.as_object().cloned().unwrap_or_default();
    merge_object(Some(schema), original, patch).map(Tree::Object)
}

fn merge_object(
    schema: Option<&Schema>,
    mut original: JsonObject,
    patch: &JsonObject,
) -> MergeResult<JsonObject> {
    let mut patch = patch.clone();

    if patch.keys().any(|key| key.starts_with('$')) {
        if let Some(directive) = patch.get(PATCH) {
            return match directive.as_str() {
                Some("replace") => {
                    patch.remove(PATCH);
                    Ok(patch)
                }
                Some("delete") => Ok(JsonObject::new()),
                _ => Err(unknown_directive(directive, &patch)),
            };
        }

        retain_keys(&mut original, &mut patch)?;
        set_element_orders(schema, &mut original, &mut patch)?;
    }

    for (key, value) in patch.members() {
        if key.starts_with(DELETE_FROM_LIST) {
            let field = field_of(key, DELETE_FROM_LIST)
                .ok_or_else(|| malformed("invalid patch format of primitive list"))?;

            merge_field(schema, &mut original, &field.into(), value, true)?;
        } else {
            merge_field(schema, &mut original, key, value, false)?;
        }
    }

    Ok(original)
}

fn merge_field(
    schema: Option<&Schema>,
    original: &mut JsonObject,
    name: &JsonKey,
    patch: &Tree,
    deletes: bool,
) -> MergeResult<()> {
    let merged = match (original.get_key(name), patch) {
        (_, Tree::Null) => None,
        (Some(Tree::Object(current)), Tree::Object(patch)) => {
            let (child, strategy) = lookup(schema, name)?;

            if strategy.is_some_and(|strategy| strategy.replace) {
                Some(Tree::Object(patch.clone()))
            } else {
                Some(Tree::Object(merge_object(child, current.clone(), patch)?))
            }
        }
        (Some(Tree::Array(current)), Tree::Array(patch)) => {
            let (child, strategy) = lookup(schema, name)?;
            Some(Tree::Array(merge_list(child, strategy, current, patch, deletes)?))
        }
        // There is no list to delete from.
        _ if deletes => return Ok(()),
        _ => taken_over(patch),
    };

    set_member(original, name, merged);
    Ok(())
}

/// Returns the schema and the strategy of a field. For an unknown field of a struct, this is an error, as in upstream.
fn lookup<'a>(
    schema: Option<&'a Schema>,
    name: &str,
) -> MergeResult<(Option<&'a Schema>, Option<&'a PatchStrategy>)> {
    match schema.map(|schema| (schema, &schema.shape)) {
        Some((schema, SchemaShape::Struct(inner))) => match inner.field(name) {
            Some(field) => Ok((Some(&*field.child), Some(&field.strategy))),
            None => {
                let text = format!(
                    "unable to find api field in struct {} for the json field {name:?}",
                    schema.go_name()
                );

                Err(PatchError::Broken(text))
            }
        },
        Some((_, SchemaShape::Map(map))) => Ok((Some(&*map.value), None)),
        _ => Ok((None, None)),
    }
}

fn item_schema(list: Option<&Schema>) -> Option<&Schema> {
    match list.map(|list| &list.shape) {
        Some(SchemaShape::List(list)) => Some(&*list.item),
        _ => None,
    }
}

fn retain_keys(original: &mut JsonObject, patch: &mut JsonObject) -> MergeResult<()> {
    let Some(keys) = patch.remove(RETAIN_KEYS) else {
        return Ok(());
    };

    let Tree::Array(keys) = keys else {
        return Err(malformed("invalid patch format of retainKeys"));
    };

    let keys: BTreeSet<&str> = keys.iter().filter_map(Tree::as_str).collect();
    let kept = |key: &str| keys.contains(key);
    let directive = |key: &str| key.starts_with(DELETE_FROM_LIST) || key.starts_with(SET_ELEMENT_ORDER);

    if patch
        .iter()
        .any(|(key, value)| !value.is_null() && !directive(key) && !kept(key))
    {
        return Err(malformed("invalid patch format of retainKeys"));
    }

    if !original.keys().all(|key| kept(key)) {
        original.retain(|key, _| kept(key));
    }

    Ok(())
}

/// Merges the lists for which the patch specifies an order, and removes them from the patch.
fn set_element_orders(
    schema: Option<&Schema>,
    original: &mut JsonObject,
    patch: &mut JsonObject,
) -> MergeResult<()> {
    let keys = patch.members().map(|(key, _)| key);

    let directives: Vec<JsonKey> = keys
        .filter(|key| key.starts_with(SET_ELEMENT_ORDER))
        .cloned()
        .collect();

    for directive in directives {
        let order = match patch.remove(&directive) {
            Some(Tree::Array(order)) => order,
            other => return Err(bad_argument(LIST, other.as_ref())),
        };

        let name = field_of(&directive, SET_ELEMENT_ORDER)
            .ok_or_else(|| malformed("invalid patch format of setElementOrder list"))?;

        set_element_order(schema, original, patch, name, &order)?;
    }

    Ok(())
}

fn set_element_order(
    schema: Option<&Schema>,
    original: &mut JsonObject,
    patch: &mut JsonObject,
    name: &str,
    order: &[Tree],
) -> MergeResult<()> {
    let live = original.get(name).map(list_of).transpose()?;
    let patched = patch.get(name).map(list_of).transpose()?;
    let (child, strategy) = lookup(schema, name)?;
    let merge_key = strategy.and_then(|strategy| strategy.merge_key.as_deref());

    if let Some(patched) = patched {
        same_order(patched, order, merge_key)?;
    }

    let are_objects = of_objects(
        live.map_or(&[], Vec::as_slice),
        patched.map_or(&[], Vec::as_slice),
    );

    let merged = match (live, patch.remove(name)) {
        (Some(live), None) => live.clone(),
        (None, Some(patched)) => match without_directives(patched) {
            Some(Tree::Array(items)) => items,
            _ => Vec::new(),
        },
        (Some(live), Some(Tree::Array(patched))) => merge_list(child, strategy, live, &patched, false)?,
        _ => return Ok(()),
    };

    let wanted = ItemPositions::of(order, merge_key);

    if let Some(key) = merge_key {
        find_in_order(&merged, order, &wanted, key)?;
    }

    if let (true, Some(key)) = (are_objects?, merge_key) {
        require_keys(order, key)?;
    }

    let server = ItemPositions::of(live.into_iter().flatten(), merge_key);
    let arranged = arrange(merged, &wanted, &server);
    drop(server);
    set_member(original, &name.into(), Some(Tree::Array(arranged)));
    Ok(())
}

/// Checks that each item has its key, and that upstream's search for it in the order meets only objects.
fn find_in_order(items: &[Tree], order: &[Tree], wanted: &ItemPositions<'_>, key: &str) -> MergeResult<()> {
    let stray = order.iter().position(|item| !item.is_object());

    for item in items {
        key_of(item, key)?;

        if let Some(stray) = stray.filter(|stray| wanted.at(item).is_none_or(|at| at > *stray)) {
            return Err(PatchError::Broken(format!("value for key {stray} is not a map")));
        }
    }

    Ok(())
}

fn list_of(tree: &Tree) -> MergeResult<&Vec<Tree>> {
    tree.as_array().ok_or_else(|| bad_argument(LIST, Some(tree)))
}

/// Checks that the items of the patch are in the order list, in the same order. Deletions are ignored.
fn same_order(patch: &[Tree], order: &[Tree], merge_key: Option<&str>) -> MergeResult<()> {
    if patch.is_empty() || order.is_empty() {
        return Ok(());
    }

    let mut items = patch.iter().filter(|item| item.get(PATCH).is_none()).peekable();

    for wanted in order {
        let Some(item) = items.peek() else { break };

        if same_item(item, wanted, merge_key)? {
            items.next();
        }
    }

    if items.peek().is_none() {
        return Ok(());
    }

    let patch = go_list(patch);
    let order = go_list(order);

    Err(PatchError::Broken(format!(
        "The order in patch list:\n{patch}\n doesn't match {SET_ELEMENT_ORDER} list:\n{order}\n"
    )))
}

fn same_item(a: &Tree, b: &Tree, merge_key: Option<&str>) -> MergeResult<bool> {
    let Some(key) = merge_key else { return Ok(a == b) };
    Ok(key_of(a, key)? == key_of(b, key)?)
}

fn key_of<'a>(item: &'a Tree, key: &str) -> MergeResult<&'a Tree> {
    let Tree::Object(object) = item else {
        return Err(bad_argument(MAP, Some(item)));
    };

    object.get(key).ok_or_else(|| no_merge_key(item, key))
}

fn require_keys(items: &[Tree], key: &str) -> MergeResult<()> {
    items.iter().try_for_each(|item| key_of(item, key).map(drop))
}

fn merge_list(
    list: Option<&Schema>,
    strategy: Option<&PatchStrategy>,
    original: &[Tree],
    patch: &[Tree],
    deletes: bool,
) -> MergeResult<Vec<Tree>> {
    let merges = strategy.is_some_and(|strategy| strategy.merge);

    if !merges && !deletes {
        return Ok(patch.to_vec());
    }

    if original.is_empty() && patch.is_empty() {
        return Ok(Vec::new());
    }

    if !of_objects(original, patch)? {
        return Ok(if deletes {
            let gone = ItemPositions::of(patch, None);

            original
                .iter()
                .filter(|item| gone.at(item).is_none())
                .cloned()
                .collect()
        } else {
            merge_scalars(original, patch)
        });
    }

    let Some(merge_key) = strategy.and_then(|strategy| strategy.merge_key.as_deref()) else {
        return Err(PatchError::Broken(
            "cannot merge lists without merge key for struct".to_owned(),
        ));
    };

    merge_objects(item_schema(list), original, patch, merge_key)
}

/// Returns whether the items are objects. All items must have the same type.
fn of_objects(original: &[Tree], patch: &[Tree]) -> MergeResult<bool> {
    let mut types = original.iter().chain(patch).map(go_kind);
    let first = types.next();

    if first == Some("slice") {
        return Err(PatchError::Unprocessable(
            "lists of lists are not supported".to_owned(),
        ));
    }

    if types.all(|other| Some(other) == first) {
        return Ok(first == Some("map"));
    }

    let text = format!(
        "list element types are not identical: [{} {}]",
        go_list(original),
        go_list(patch)
    );

    Err(PatchError::Broken(text))
}

fn merge_scalars(original: &[Tree], patch: &[Tree]) -> Vec<Tree> {
    let mut known = ItemPositions::of([], None);

    let merged: Vec<Tree> = original
        .iter()
        .chain(patch)
        .filter(|item| known.put(item, 0))
        .cloned()
        .collect();

    arrange(
        merged,
        &ItemPositions::of(patch, None),
        &ItemPositions::of(original, None),
    )
}

fn merge_objects(
    schema: Option<&Schema>,
    original: &[Tree],
    patch: &[Tree],
    merge_key: &str,
) -> MergeResult<Vec<Tree>> {
    let (original, patch) = list_directives(original, patch, merge_key)?;
    let server = ItemPositions::of(original.iter().copied(), Some(merge_key));
    let mut added = ItemPositions::of([], Some(merge_key));
    let mut merged = Vec::with_capacity(original.len() + patch.len());
    merged.extend(original.into_iter().cloned());
    let mut patched = vec![false; merged.len()];
    let mut again = TreeBudget::new(MERGED_AGAIN);

    for &item in &patch {
        key_of(item, merge_key)?;

        match server.at(item).or_else(|| added.at(item)) {
            Some(at) => {
                if std::mem::replace(&mut patched[at], true) {
                    again
                        .tree(&merged[at], 0)
                        .map_err(|_| repeats_too_often(item, merge_key))?;
                }

                let (Tree::Object(current), Tree::Object(patch)) = (merged[at].take(), item) else {
                    unreachable!("all items are objects")
                };

                merged[at] = Tree::Object(merge_object(schema, current, patch)?);
            }
            None => {
                added.put(item, merged.len());
                merged.push(item.clone());
                patched.push(true);
            }
        }
    }

    require_keys(&merged, merge_key)?;

    Ok(arrange(
        merged,
        &ItemPositions::of(patch, Some(merge_key)),
        &server,
    ))
}

/// Applies the items that are directives. Returns the rest of the original list and of the patch.
fn list_directives<'a>(
    original: &'a [Tree],
    patch: &'a [Tree],
    merge_key: &'a str,
) -> MergeResult<(Vec<&'a Tree>, Vec<&'a Tree>)> {
    let mut rest = Vec::with_capacity(patch.len());
    let mut deleted = ItemPositions::of([], Some(merge_key));
    let mut replace = false;

    for item in patch {
        let Some(directive) = item.get(PATCH) else {
            rest.push(item);
            continue;
        };

        match directive.as_str() {
            Some("delete") => {
                key_of(item, merge_key)?;
                deleted.put(item, 0);
            }
            Some("replace") => replace = true,
            Some("merge") => {
                return Err(PatchError::Broken(
                    "merging lists cannot yet be specified in the patch".to_owned(),
                ));
            }
            _ => {
                return Err(unknown_directive(
                    directive,
                    item.as_object().unwrap_or(&JsonObject::new()),
                ));
            }
        }
    }

    if replace {
        return Ok((rest, Vec::new()));
    }

    Ok((
        original
            .iter()
            .filter(|item| deleted.at(item).is_none())
            .collect(),
        rest,
    ))
}

fn repeats_too_often(item: &Tree, merge_key: &str) -> PatchError {
    let key = go_text(&item[merge_key]);

    PatchError::TooLarge(format!(
        "the patch repeats the list item with {merge_key} {key} too often; name it once"
    ))
}

fn malformed(text: &str) -> PatchError {
    PatchError::Malformed(text.to_owned())
}

fn unknown_directive(directive: &Tree, patch: &JsonObject) -> PatchError {
    let map = go_text(&Tree::Object(patch.clone()));

    PatchError::Broken(format!(
        "unknown patch type: {} in map: {map}",
        go_text(directive)
    ))
}

fn no_merge_key(item: &Tree, key: &str) -> PatchError {
    PatchError::Broken(format!(
        "map: {} does not contain declared merge key: {key}",
        go_text(item)
    ))
}

fn bad_argument(expected: &str, found: Option<&Tree>) -> PatchError {
    let found = match found.map(go_kind) {
        None | Some("invalid") => "%!s(<nil>)",
        Some("map") => MAP,
        Some("slice") => LIST,
        Some(other) => other,
    };

    PatchError::Broken(format!("expected a {expected}, but received a {found}"))
}

#[cfg(test)]
mod tests;
