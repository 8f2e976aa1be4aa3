//! Merges an applied configuration into an object.

use std::collections::{BTreeMap, BTreeSet};

use super::super::element;
use super::super::shape::{self, Form};
use schema::{List, Schema};
use schema::{Object, Tree};

pub(super) fn merge(schema: &Schema, live: &Tree, config: &Tree) -> Tree {
    value(schema, Some(live), Some(config), None).unwrap_or_default()
}

fn value(schema: &Schema, live: Option<&Tree>, config: Option<&Tree>, atomic: Option<bool>) -> Option<Tree> {
    let shown = config.filter(|tree| !tree.is_null()).or(live).or(config)?;
    let whole = || config.or(live).cloned();
    match shape::form(schema, shown, atomic) {
        Form::Leaf => whole(),
        Form::Map => {
            let object =
                |tree: Option<&'_ Tree>| tree.and_then(Tree::as_object).is_some_and(|map| !map.is_empty());
            if !object(live) && !object(config) {
                return whole();
            }
            let none = Object::new();
            let [live, config] = [live, config].map(|tree| tree.and_then(Tree::as_object).unwrap_or(&none));
            let merged = objects(schema, live, config);
            (!merged.is_empty()).then_some(Tree::Object(merged))
        }
        Form::List(list) => {
            let [live_items, config_items] =
                [live, config].map(|tree| tree.and_then(Tree::as_array).map_or(&[][..], Vec::as_slice));
            if live_items.is_empty() && config_items.is_empty() {
                return whole();
            }
            let merged = lists(list, live_items, config_items);
            (!merged.is_empty()).then_some(Tree::Array(merged))
        }
    }
}

fn objects(schema: &Schema, live: &Object, config: &Object) -> Object {
    let kept = live.iter().filter(|(key, _)| !config.contains_key(key));
    let mut merged = values::object(kept.map(|(key, value)| (key.clone(), value.clone())));
    for (key, theirs) in config {
        let (child, atomic) = shape::member(schema, key);
        if let Some(value) = value(child, live.get(key), Some(theirs), atomic) {
            merged.insert(key.clone(), value);
        }
    }
    merged
}

fn named<'a>(list: &List, items: &'a [Tree]) -> Vec<(Box<str>, &'a Tree)> {
    items.iter().filter_map(|item| Some((element::item(list, item)?, item))).collect()
}

fn by_name<'a>(items: &'a [(Box<str>, &'a Tree)]) -> BTreeMap<&'a str, &'a Tree> {
    static SEVERAL: Tree = Tree::Null;
    let mut names = BTreeMap::new();
    for (name, item) in items {
        names.entry(&**name).and_modify(|item| *item = &SEVERAL).or_insert(*item);
    }
    names
}

fn lists(list: &List, live: &[Tree], config: &[Tree]) -> Vec<Tree> {
    let (live, config) = (named(list, live), named(list, config));
    let (live_by_name, config_by_name) = (by_name(&live), by_name(&config));
    let mut shared = config.iter().map(|(name, _)| &**name).filter(|name| live_by_name.contains_key(name));
    let mut next_shared = shared.next();
    let mut taken: BTreeSet<&str> = BTreeSet::new();
    let mut merged = Vec::with_capacity(live.len().max(config.len()));
    let both = |name: &str| {
        value(&list.item, live_by_name.get(name).copied(), config_by_name.get(name).copied(), None)
    };
    let (mut left, mut right) = (live.iter().peekable(), config.iter().peekable());
    loop {
        let (mine, theirs) = (left.peek().map(|(name, _)| &**name), right.peek().map(|(name, _)| &**name));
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
