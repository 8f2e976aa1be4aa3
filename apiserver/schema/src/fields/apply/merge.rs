//! Merges an applied configuration into an object.
//!
//! Granular maps and structs are merged by key and lists with identities by item. Everything else is replaced. A list
//! has the order of the configuration; items that are only in the object remain between their neighbours.
//!
//! ```text
//! object a b c, configuration d b   ->   a d b c
//! ```
//!
//! Upstream: `sigs.k8s.io/structured-merge-diff/v6/typed`.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::super::element;
use super::super::set::{FieldSet, SetLevel};
use super::super::shape::{self, Granularity};
use crate::node::{ListSchema, Schema};
use crate::{JsonObject, Tree};

/// The result of a merge.
pub(super) struct MergedObject<'a> {
    /// The object. It shares all maps with the live one that the configuration does not change.
    pub(super) object: Cow<'a, Tree>,
    /// Whether the configuration has a hollow field: `null` or `{}` where the object has a list with identities. Pruning can empty
    /// that list, and then removes the field although it was applied.
    pub(super) has_hollows: bool,
}

/// Merges `config`, which has passed the check, into `live`. The fields in `reset` do not count as hollow.
pub(super) fn merge<'a>(
    schema: &Schema,
    live: &'a Tree,
    config: &'a Tree,
    reset: &FieldSet,
) -> MergedObject<'a> {
    let mut merger = Merger { has_hollows: false };

    let object = merger
        .value(schema, Some(live), config, None, reset.level())
        .unwrap_or_default();

    MergedObject {
        object,
        has_hollows: merger.has_hollows,
    }
}

struct Merger {
    has_hollows: bool,
}

impl Merger {
    /// Returns the merged value, or `None` if nothing of it remains.
    fn value<'a>(
        &mut self,
        schema: &Schema,
        live: Option<&'a Tree>,
        config: &'a Tree,
        atomic: Option<bool>,
        reset: SetLevel<'_>,
    ) -> Option<Cow<'a, Tree>> {
        let whole = Some(Cow::Borrowed(config));
        let Some(live) = live else { return whole };

        match shape::form(schema, if config.is_null() { live } else { config }, atomic) {
            Granularity::Leaf => whole,
            Granularity::Map => {
                let [mine, theirs] =
                    [live, config].map(|tree| tree.as_object().filter(|map| !map.is_empty()));

                let Some(mine) = mine else { return whole };

                let Some(theirs) = theirs else {
                    self.has_hollows |= !is_solid(schema, live, atomic);
                    return Some(Cow::Borrowed(live));
                };

                match self.objects(schema, mine, theirs, reset) {
                    None => Some(Cow::Borrowed(live)),
                    Some(merged) => (!merged.is_empty()).then_some(Cow::Owned(Tree::Object(merged))),
                }
            }
            Granularity::List(list) => {
                let [mine, theirs] =
                    [live, config].map(|tree| tree.as_array().map_or(&[][..], Vec::as_slice));

                if mine.is_empty() {
                    return whole;
                }

                self.has_hollows |= config.is_null();
                let merged = self.lists(list, mine, theirs);
                (!merged.is_empty()).then_some(Cow::Owned(Tree::Array(merged)))
            }
        }
    }

    /// Merges two objects. Keys that are only in `live` remain. Returns `None` if `live` does not change.
    fn objects(
        &mut self,
        schema: &Schema,
        live: &JsonObject,
        config: &JsonObject,
        reset: SetLevel<'_>,
    ) -> Option<JsonObject> {
        let mut merged = None;

        for (key, theirs) in config.members() {
            let mine = live.get_key(key);
            let reset = reset.field(key);
            let had_hollows = self.has_hollows;

            if mine == Some(theirs) {
                continue;
            }

            let (child, atomic) = shape::member(schema, key);

            match self.value(child, mine, theirs, atomic, reset.below) {
                Some(value) if mine == Some(&*value) => {}
                Some(value) => drop(
                    merged
                        .get_or_insert_with(|| live.clone())
                        .put(key.clone(), value.into_owned()),
                ),
                None => drop(merged.get_or_insert_with(|| live.clone()).remove(key)),
            }

            if reset.is_member() {
                self.has_hollows = had_hollows;
            }
        }

        merged
    }

    /// Merges two lists. Items without an identity cannot be merged and are left out.
    fn lists(&mut self, list: &ListSchema, live: &[Tree], config: &[Tree]) -> Vec<Tree> {
        let mut live_text = String::new();
        let mut config_text = String::new();
        let live = element::named(list, live, &mut live_text);
        let config = element::named(list, config, &mut config_text);

        let mut both = |live: Option<&Tree>, config: &Tree| {
            self.value(&list.item, live, config, None, SetLevel::NONE)
                .map(Cow::into_owned)
        };

        if live.len() == config.len() && live.iter().zip(&config).all(|(mine, theirs)| mine.0 == theirs.0) {
            return live
                .iter()
                .zip(&config)
                .filter_map(|(mine, theirs)| both(Some(mine.1), theirs.1))
                .collect();
        }

        interleave(&live, &config, &mut both)
    }
}

/// Returns whether each part of a value has a path, whatever is removed from it.
fn is_solid(schema: &Schema, tree: &Tree, atomic: Option<bool>) -> bool {
    match (shape::form(schema, tree, atomic), tree) {
        (Granularity::Leaf, _) => true,
        (Granularity::Map, Tree::Object(object)) => object.iter().all(|(key, value)| {
            let (child, atomic) = shape::member(schema, key);
            is_solid(child, value, atomic)
        }),
        _ => false,
    }
}

/// Returns the items of a list by identity. An identity that occurs several times is replaced instead of merged,
/// because it is not clear which item would be meant.
fn by_name<'a>(items: &[(&'a str, &'a Tree)]) -> BTreeMap<&'a str, &'a Tree> {
    static SEVERAL: Tree = Tree::Null;
    let mut names = BTreeMap::new();

    for (name, item) in items {
        names
            .entry(*name)
            .and_modify(|item| *item = &SEVERAL)
            .or_insert(*item);
    }

    names
}

/// Merges lists with different items, or with items in a different order.
fn interleave(
    live: &[(&str, &Tree)],
    config: &[(&str, &Tree)],
    merge: &mut dyn FnMut(Option<&Tree>, &Tree) -> Option<Tree>,
) -> Vec<Tree> {
    let live_by_name = by_name(live);
    let config_by_name = by_name(config);

    let mut shared = config
        .iter()
        .map(|(name, _)| &**name)
        .filter(|name| live_by_name.contains_key(name));

    let mut next_shared = shared.next();
    let mut taken: BTreeSet<&str> = BTreeSet::new();
    let mut merged = Vec::with_capacity(live.len().max(config.len()));
    let mut both = |name: &str| merge(live_by_name.get(name).copied(), config_by_name[name]);
    let mut left = live.iter().peekable();
    let mut right = config.iter().peekable();

    loop {
        let mine = left.peek().map(|(name, _)| &**name);
        let theirs = right.peek().map(|(name, _)| &**name);

        if let (Some(name), Some(other)) = (mine, theirs) {
            if name == other {
                merged.extend(both(name));
                taken.insert(name);
                left.next();
                right.next();
                next_shared = shared.next();
                continue;
            }

            // The item is in both lists, but another shared item comes first in the configuration. It is added in the
            // place that it has there.
            if config_by_name.contains_key(name) && next_shared.is_some_and(|next| next != name) {
                left.next();
                continue;
            }
        }

        if let Some((name, item)) = left.peek() {
            if !config_by_name.contains_key(&**name) {
                merged.push((*item).clone());
                left.next();
                continue;
            }

            if taken.contains(&**name) {
                left.next();
            }
        }

        match right.next() {
            Some((name, _)) => {
                taken.insert(name);
                merged.extend(both(name));

                if next_shared == Some(&**name) {
                    next_shared = shared.next();
                }
            }
            None if left.peek().is_none() => return merged,
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    fn merged(schema: &Schema, live: &Tree, config: &Tree) -> Tree {
        merge(schema, live, config, &FieldSet::default())
            .object
            .into_owned()
    }

    /// Finalizers are a set. Each letter is an item.
    fn check(live: &str, config: &str, expected: &str) {
        let schema = crate::kind("", "v1", "ConfigMap").expect("a built-in kind");

        let object = |letters: &str| {
            let items: Vec<&str> = letters.split_whitespace().collect();
            json!({"metadata": {"finalizers": items}})
        };

        assert_eq!(
            merged(schema, &object(live), &object(config)),
            object(expected),
            "{live} | {config}"
        );
    }

    #[test]
    fn merged_lists_have_the_order_of_the_configuration() {
        check("a b c", "", "a b c");
        check("", "a b", "a b");
        check("a b", "c a", "c a b");
        check("a b c", "d b", "a d b c");
        check("a b c", "c a", "b c a");
        check("a b c d", "d x a", "b c d x a");
        check("a b", "b a", "b a");
        check("a b c", "x y", "a b c x y");
        check("a a b", "b", "a a b");
        check("a a b", "a", "a b");
    }

    #[test]
    fn nulls_replace_leaves_and_leave_maps_alone() {
        let check = |live: Tree, config: Tree, expected: Tree| {
            let schema = crate::kind("", "v1", "Pod").expect("a built-in kind");
            assert_eq!(merged(schema, &live, &config), expected);
        };

        let labels = |value: Tree| json!({"metadata": {"labels": value}});

        check(
            labels(json!({"a": "1"})),
            labels(json!(null)),
            labels(json!({"a": "1"})),
        );

        check(
            labels(json!({"a": "1"})),
            labels(json!({"a": null})),
            labels(json!({"a": null})),
        );

        check(json!({}), labels(json!(null)), labels(json!(null)));
        let spec = |key: &str, value: Tree| json!({"spec": {key: value}});

        check(
            spec("nodeSelector", json!({"a": "1"})),
            spec("nodeSelector", json!({"b": "2"})),
            spec("nodeSelector", json!({"b": "2"})),
        );

        check(
            spec("containers", json!([{"name": "a", "image": "x"}, {"name": "b"}])),
            spec("containers", json!([{"name": "b", "image": "y"}])),
            spec(
                "containers",
                json!([{"name": "a", "image": "x"}, {"name": "b", "image": "y"}]),
            ),
        );
    }
}
