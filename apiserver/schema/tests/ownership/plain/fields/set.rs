//! Sets of field paths, stored as a tree of path elements.

use std::collections::{BTreeMap, btree_map};

use super::element::{self, FieldsError, Rank};
use super::shape;
use schema::{Object, Tree, budget};
use schema::{Schema, Struct};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Set(BTreeMap<Box<str>, Entry>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Entry {
    own: bool,
    below: Set,
}

impl Set {
    pub fn of(set: &schema::fields::Set) -> Self {
        let mut plain = Self::default();
        set.paths().iter().for_each(|path| plain.insert(path));
        plain
    }

    pub fn of_fields(paths: &[&[&str]]) -> Self {
        let mut set = Self::default();
        for path in paths {
            let elements: Vec<Box<str>> = path.iter().map(|name| element::field(name)).collect();
            set.insert(&elements);
        }
        set
    }

    pub fn from_tree(tree: &Tree) -> Result<Self, FieldsError> {
        let mut set = Self::default();
        for (key, below) in tree.as_object().into_iter().flatten() {
            if key == "." {
                continue;
            }
            let Some(element) = element::canonical(key)? else { continue };
            let is_own = below.get(".").is_some();
            let below = Self::from_tree(below)?;
            set.0.insert(element, Entry { own: is_own || below.is_empty(), below });
        }
        Ok(set)
    }

    pub fn to_tree(&self) -> Tree {
        fn build(set: &Set, own: bool, members: &mut Vec<(json_tree::Key, Tree)>) -> Tree {
            let first = members.len();
            members.extend((own && !set.is_empty()).then(|| (".".into(), Tree::Object(Object::new()))));
            for (element, entry) in &set.0 {
                let below = build(&entry.below, entry.own, members);
                members.push(((&**element).into(), below));
            }
            Tree::Object(Object::split_off(members, first))
        }
        build(self, false, &mut Vec::new())
    }

    pub fn insert(&mut self, path: &[Box<str>]) {
        let Some((first, rest)) = path.split_first() else { return };
        let entry = self.0.entry(first.clone()).or_default();
        if rest.is_empty() {
            entry.own = true;
        } else {
            entry.below.insert(rest);
        }
    }

    pub(super) fn attach(&mut self, element: &str, own: bool, below: Self) {
        if !own && below.is_empty() {
            return;
        }
        let entry = self.0.entry(element.into()).or_default();
        entry.own |= own;
        entry.below.add(below);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, path: &[Box<str>]) -> bool {
        let Some((first, rest)) = path.split_first() else { return false };
        self.0
            .get(first)
            .is_some_and(|entry| if rest.is_empty() { entry.own } else { entry.below.contains(rest) })
    }

    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let mut union = self.clone();
        union.add(other.clone());
        union
    }

    pub(super) fn add(&mut self, other: Self) {
        if self.0.is_empty() {
            *self = other;
            return;
        }
        for (element, theirs) in other.0 {
            match self.0.entry(element) {
                btree_map::Entry::Vacant(place) => {
                    place.insert(theirs);
                }
                btree_map::Entry::Occupied(mut place) => {
                    let entry = place.get_mut();
                    entry.own |= theirs.own;
                    entry.below.add(theirs.below);
                }
            }
        }
    }

    pub(super) fn subtract(&mut self, other: &Self) {
        self.cut(other, |entry, theirs| {
            entry.own &= !theirs.own;
            entry.below.subtract(&theirs.below);
        });
    }

    pub(super) fn subtract_recursively(&mut self, other: &Self) {
        self.cut(other, |entry, theirs| {
            if theirs.own {
                *entry = Entry::default();
            } else {
                entry.below.subtract_recursively(&theirs.below);
            }
        });
    }

    fn cut(&mut self, other: &Self, change: impl Fn(&mut Entry, &Entry)) {
        if self.0.len() < other.0.len() {
            return self.0.retain(|element, entry| {
                other.0.get(element).inspect(|theirs| change(entry, theirs));
                entry.own || !entry.below.is_empty()
            });
        }
        for (element, theirs) in &other.0 {
            let Some(entry) = self.0.get_mut(element) else { continue };
            change(entry, theirs);
            if !entry.own && entry.below.is_empty() {
                self.0.remove(element);
            }
        }
    }

    pub(super) fn meets(&self, tree: &Tree) -> bool {
        let Tree::Object(theirs) = tree else { return false };
        let meet = |entry: &Entry, below: &Tree| (entry.own && is_own(below)) || entry.below.meets(below);
        if theirs.len() < self.0.len() {
            return theirs
                .iter()
                .any(|(element, below)| self.0.get(&**element).is_some_and(|entry| meet(entry, below)));
        }
        self.0.iter().any(|(element, entry)| theirs.get(element).is_some_and(|below| meet(entry, below)))
    }

    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.kept(&|element, entry| match other.0.get(element) {
            Some(theirs) => {
                Entry { own: entry.own && theirs.own, below: entry.below.intersection(&theirs.below) }
            }
            None => Entry::default(),
        })
    }

    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        self.kept(&|element, entry| match other.0.get(element) {
            Some(theirs) => {
                Entry { own: entry.own && !theirs.own, below: entry.below.difference(&theirs.below) }
            }
            None => entry.clone(),
        })
    }

    #[must_use]
    pub fn recursive_difference(&self, other: &Self) -> Self {
        self.kept(&|element, entry| match other.0.get(element) {
            Some(theirs) if theirs.own => Entry::default(),
            Some(theirs) => Entry { own: entry.own, below: entry.below.recursive_difference(&theirs.below) },
            None => entry.clone(),
        })
    }

    fn kept(&self, change: &dyn Fn(&str, &Entry) -> Entry) -> Self {
        let mut kept = BTreeMap::new();
        for (element, entry) in &self.0 {
            let entry = change(element, entry);
            if entry.own || !entry.below.is_empty() {
                kept.insert(element.clone(), entry);
            }
        }
        Self(kept)
    }

    pub(super) fn with_structs(&self, schema: &Schema) -> Self {
        let fields: Option<&Struct> = shape::resolved(schema).as_struct();
        self.kept(&|element, entry| {
            let name = element.strip_prefix("f:");
            let declared = fields.zip(name).is_some_and(|(fields, name)| fields.field(name).is_some());
            let below = match shape::below(schema, element) {
                Some((child, _)) => entry.below.with_structs(child),
                None => entry.below.clone(),
            };
            Entry { own: entry.own || (declared && !entry.below.is_empty()), below }
        })
    }

    pub(super) fn reconciled(&self, schema: &Schema) -> Self {
        self.kept(&|element, entry| match shape::below(schema, element) {
            _ if entry.below.is_empty() => entry.clone(),
            None => entry.clone(),
            Some((child, atomic)) if shape::is_atom(child, atomic) => {
                Entry { own: true, below: Self::default() }
            }
            Some((child, _)) => Entry { own: entry.own, below: entry.below.reconciled(child) },
        })
    }

    pub(super) fn count(&self) -> usize {
        self.0.values().map(|entry| usize::from(entry.own) + entry.below.count()).sum()
    }

    pub fn described(&self, count: usize) -> Vec<String> {
        fn collect(set: &Set, prefix: &str, count: usize, paths: &mut Vec<String>) {
            let mut entries: Vec<_> =
                set.0.iter().map(|(element, entry)| (Rank::of(element), element, entry)).collect();
            entries.sort_by(|a, b| a.0.order(&b.0));
            let path = |element: &str| budget::path([prefix, &element::describe(element)].concat());
            let own = entries.iter().filter(|(.., entry)| entry.own);
            paths.extend(own.take(count - paths.len()).map(|(_, element, _)| path(element)));
            for (_, element, entry) in entries {
                if paths.len() < count && !entry.below.is_empty() {
                    collect(&entry.below, &path(element), count, paths);
                }
            }
        }
        let mut paths = Vec::new();
        collect(self, "", count, &mut paths);
        paths
    }

    pub fn below(&self, element: &str) -> Option<&Self> {
        self.0.get(element).map(|entry| &entry.below)
    }

    pub fn owns(&self, element: &str) -> bool {
        self.0.get(element).is_some_and(|entry| entry.own)
    }
}

fn is_own(below: &Tree) -> bool {
    below.as_object().is_none_or(|below| below.is_empty() || below.contains_key("."))
}
