//! The differences between two trees, as sets of paths.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::element;
use super::extract::is_leaf;
use super::set::Set;
use super::shape;
use schema::ListKind;
use schema::{List, Schema, Shape};
use schema::{Object, Tree};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Comparison {
    pub removed: Set,
    pub modified: Set,
    pub added: Set,
}

impl Comparison {
    pub fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.modified.is_empty() && self.added.is_empty()
    }

    #[must_use]
    pub fn without(mut self, paths: &Set) -> Self {
        for set in [&mut self.removed, &mut self.modified, &mut self.added] {
            set.subtract_recursively(paths);
        }
        self
    }

    pub(super) fn without_in_other_version(self, schema: &Schema, subresource: &str, reset: &Set) -> Self {
        if schema.custom.is_some() && subresource.is_empty() { self } else { self.without(reset) }
    }

    fn attach(&mut self, element: &str, change: Change) {
        self.removed.attach(element, change.removed, change.below.removed);
        self.modified.attach(element, change.modified, change.below.modified);
        self.added.attach(element, change.added, change.below.added);
    }
}

pub fn compare(schema: &Schema, old: &Tree, new: &Tree) -> Comparison {
    if old == new { Comparison::default() } else { differ(schema, Some(old), Some(new), None).below }
}

#[derive(Default)]
struct Change {
    removed: bool,
    modified: bool,
    added: bool,
    below: Comparison,
}

fn differ(schema: &Schema, old: Option<&Tree>, new: Option<&Tree>, atomic: Option<bool>) -> Change {
    let mut change = Change { removed: new.is_none(), added: old.is_none(), ..Change::default() };
    let shown = new.or(old).unwrap_or(&Tree::Null);
    if let (Shape::Either { object, .. }, Tree::Object(_)) = (&schema.shape, shown) {
        return differ(object, old, new, None);
    }
    match contents(schema, old, new, atomic) {
        Contents::Leaf => change.modified = matches!((old, new), (Some(old), Some(new)) if old != new),
        Contents::Objects(old, new) => change.below = objects(schema, old, new),
        Contents::Lists(list, old, new) => change.below = lists(list, old, new),
    }
    change
}

enum Contents<'a> {
    Leaf,
    Objects(&'a Object, &'a Object),
    Lists(&'a List, &'a [Tree], &'a [Tree]),
}

fn contents<'a>(
    schema: &'a Schema,
    old: Option<&'a Tree>,
    new: Option<&'a Tree>,
    atomic: Option<bool>,
) -> Contents<'a> {
    static NOTHING: LazyLock<Object> = LazyLock::new(Object::new);
    let shown = match new {
        None | Some(Tree::Null) => old.or(new),
        some => some,
    };
    if is_leaf(schema, shown.unwrap_or(&Tree::Null), atomic) {
        return Contents::Leaf;
    }
    let object = |tree: Option<&'a Tree>| match tree {
        None | Some(Tree::Null) => Some(&*NOTHING),
        Some(Tree::Object(object)) => Some(object),
        Some(_) => None,
    };
    let items = |tree: Option<&'a Tree>| match tree {
        None | Some(Tree::Null) => Some(&[][..]),
        Some(Tree::Array(items)) => Some(&items[..]),
        Some(_) => None,
    };
    match &schema.shape {
        Shape::List(list) => match (items(old), items(new)) {
            (Some([]), Some([])) | (None, _) | (_, None) => Contents::Leaf,
            (Some(old), Some(new)) => Contents::Lists(list, old, new),
        },
        _ => match (object(old), object(new)) {
            (Some(old), Some(new)) if !(old.is_empty() && new.is_empty()) => Contents::Objects(old, new),
            _ => Contents::Leaf,
        },
    }
}

fn objects(schema: &Schema, old: &Object, new: &Object) -> Comparison {
    let mut comparison = Comparison::default();
    for (key, before) in old {
        let after = new.get(key);
        if after != Some(before) {
            comparison.attach(&element::field(key), member(schema, key, Some(before), after));
        }
    }
    for (key, after) in new {
        if !old.contains_key(key) {
            comparison.attach(&element::field(key), member(schema, key, None, Some(after)));
        }
    }
    comparison
}

fn member(schema: &Schema, key: &str, old: Option<&Tree>, new: Option<&Tree>) -> Change {
    let (child, atomic) = shape::member(schema, key);
    differ(child, old, new, atomic)
}

fn lists(list: &List, old: &[Tree], new: &[Tree]) -> Comparison {
    debug_assert!(list.kind != ListKind::Atomic, "an atomic list is a leaf");
    let mut comparison = Comparison::default();
    let (before, after) = (grouped(list, old), grouped(list, new));
    for (name, olds) in &before {
        comparison.attach(name, item(list, olds, after.get(name).map_or(&[][..], Vec::as_slice)));
    }
    for (name, news) in after.iter().filter(|(name, _)| !before.contains_key(*name)) {
        comparison.attach(name, item(list, &[], news));
    }
    comparison
}

fn grouped<'a>(list: &List, items: &'a [Tree]) -> BTreeMap<Box<str>, Vec<&'a Tree>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for tree in items {
        if let Some(name) = element::item(list, tree) {
            groups.entry(name).or_default().push(tree);
        }
    }
    groups
}

fn item(list: &List, old: &[&Tree], new: &[&Tree]) -> Change {
    match (old, new) {
        ([] | [_], [] | [_]) => {
            let (old, new) = (old.first().copied(), new.first().copied());
            if old == new { Change::default() } else { differ(&list.item, old, new, None) }
        }
        ([_, _, ..], [_, _, ..]) => Change { modified: old != new, ..Change::default() },
        ([_, _, ..], _) => {
            let mut change =
                new.first().map_or_else(Change::default, |new| differ(&list.item, None, Some(new), None));
            change.removed = true;
            change
        }
        (_, _) => {
            let mut change =
                old.first().map_or_else(Change::default, |old| differ(&list.item, Some(old), None, None));
            change.added = true;
            change
        }
    }
}
