//! Sets of field paths, stored as a tree of path elements.

use std::collections::{BTreeMap, btree_map};

use super::element::{self, FieldsError, Rank};
use super::shape;
use crate::node::{Schema, Struct};
use crate::{Object, Tree, budget};

/// A set of paths. A path can be in the set independently of the paths below it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Set(BTreeMap<Box<str>, Entry>);

/// The part of the set that begins with one element.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Entry {
    /// Whether the path that ends here is in the set.
    own: bool,
    below: Set,
}

impl Set {
    /// Creates a set of paths that consist of field names: `&[&["status"]]`.
    pub fn of_fields(paths: &[&[&str]]) -> Self {
        let mut set = Self::default();
        for path in paths {
            let elements: Vec<Box<str>> = path.iter().map(|name| element::field(name)).collect();
            set.insert(&elements);
        }
        set
    }

    /// Reads the set from a `fieldsV1` object. Elements of unknown types are left out with everything below them.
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

    /// Returns the set as a `fieldsV1` object.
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

    /// Adds a path.
    pub fn insert(&mut self, path: &[Box<str>]) {
        let Some((first, rest)) = path.split_first() else { return };
        let entry = self.0.entry(first.clone()).or_default();
        if rest.is_empty() {
            entry.own = true;
        } else {
            entry.below.insert(rest);
        }
    }

    /// Adds the paths in `below` below an element, and the element itself if `own` is set.
    pub(super) fn attach(&mut self, element: &str, own: bool, below: Self) {
        if !own && below.is_empty() {
            return;
        }
        let entry = self.0.entry(element.into()).or_default();
        entry.own |= own;
        entry.below.add(below);
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the path with these elements is in the set.
    pub fn contains(&self, path: &[Box<str>]) -> bool {
        let Some((first, rest)) = path.split_first() else { return false };
        self.0
            .get(first)
            .is_some_and(|entry| if rest.is_empty() { entry.own } else { entry.below.contains(rest) })
    }

    /// Returns the paths that are in at least one of the sets.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let mut union = self.clone();
        union.add(other.clone());
        union
    }

    /// Adds the paths of another set. The cost depends on the size of the other set.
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

    /// Removes the paths of another set. The cost depends on the size of the smaller set.
    pub(super) fn subtract(&mut self, other: &Self) {
        self.cut(other, |entry, theirs| {
            entry.own &= !theirs.own;
            entry.below.subtract(&theirs.below);
        });
    }

    /// Removes the paths of another set and everything below them. The cost depends on the size of the smaller set.
    pub(super) fn subtract_recursively(&mut self, other: &Self) {
        self.cut(other, |entry, theirs| {
            if theirs.own {
                *entry = Entry::default();
            } else {
                entry.below.subtract_recursively(&theirs.below);
            }
        });
    }

    /// Changes the entries that are also in another set, and removes those that become empty.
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

    /// Returns whether the set has a path in common with a `fieldsV1` object in canonical form.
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

    /// Returns the paths that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.kept(&|element, entry| match other.0.get(element) {
            Some(theirs) => {
                Entry { own: entry.own && theirs.own, below: entry.below.intersection(&theirs.below) }
            }
            None => Entry::default(),
        })
    }

    /// Returns the paths of this set that are not in the other one.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        self.kept(&|element, entry| match other.0.get(element) {
            Some(theirs) => {
                Entry { own: entry.own && !theirs.own, below: entry.below.difference(&theirs.below) }
            }
            None => entry.clone(),
        })
    }

    /// Returns the paths of this set that are neither in the other one nor below one of its paths.
    #[must_use]
    pub fn recursive_difference(&self, other: &Self) -> Self {
        self.kept(&|element, entry| match other.0.get(element) {
            Some(theirs) if theirs.own => Entry::default(),
            Some(theirs) => Entry { own: entry.own, below: entry.below.recursive_difference(&theirs.below) },
            None => entry.clone(),
        })
    }

    /// Returns the changed entries without those that have become empty.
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

    /// Adds all structs that contain a path of the set. Otherwise, structs are not part of a set.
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

    /// Replaces paths inside of an atomic value by the path of the value. The owner of a part thereby becomes the owner
    /// of the complete value.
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

    /// Returns the paths of the set that have no longer path below them.
    #[must_use]
    pub fn leaves(&self) -> Self {
        self.kept(&|_, entry| Entry { own: entry.own && entry.below.is_empty(), below: entry.below.leaves() })
    }

    /// Returns all paths in order, each as a list of elements.
    pub fn paths(&self) -> Vec<Vec<Box<str>>> {
        fn collect(set: &Set, prefix: &mut Vec<Box<str>>, paths: &mut Vec<Vec<Box<str>>>) {
            for (element, entry) in &set.0 {
                prefix.push(element.clone());
                if entry.own {
                    paths.push(prefix.clone());
                }
                collect(&entry.below, prefix, paths);
                prefix.pop();
            }
        }
        let mut paths = Vec::new();
        collect(self, &mut Vec::new(), &mut paths);
        paths
    }

    /// Returns the number of paths.
    pub(super) fn count(&self) -> usize {
        self.0.values().map(|entry| usize::from(entry.own) + entry.below.count()).sum()
    }

    /// Returns the first paths as conflict messages print them, and in their order: at each level, the paths that end there come
    /// before longer ones.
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

    /// Formats a path for conflict messages: `.spec.containers[name="a"].image`.
    pub fn describe(path: &[Box<str>]) -> String {
        path.iter().map(|element| element::describe(element)).collect()
    }

    /// Returns the part of the set below an element, or `None` if there is none.
    pub fn below(&self, element: &str) -> Option<&Self> {
        self.0.get(element).map(|entry| &entry.below)
    }

    /// Returns whether the path with only this element is in the set.
    pub fn owns(&self, element: &str) -> bool {
        self.0.get(element).is_some_and(|entry| entry.own)
    }
}

/// Returns whether the path that ends above this part of a `fieldsV1` object is in the set.
fn is_own(below: &Tree) -> bool {
    below.as_object().is_none_or(|below| below.is_empty() || below.contains_key("."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;
    use proptest::prelude::*;

    fn set(tree: Tree) -> Set {
        Set::from_tree(&tree).expect("a set")
    }

    #[test]
    fn sets_are_encoded_as_fields_v1() {
        let check = |tree: Tree| assert_eq!(set(tree.clone()).to_tree(), tree);
        check(json!({}));
        check(json!({"f:data": {".": {}, "f:a": {}}}));
        check(json!({"f:spec": {"f:containers": {"k:{\"name\":\"a\"}": {".": {}, "f:image": {}}}}}));
        check(json!({"f:metadata": {"f:finalizers": {"v:\"example.com/f\"": {}, "i:3": {}}}}));
        assert_eq!(
            set(json!({"k:{ \"b\": 1, \"a\": \"x\" }": {}})).to_tree(),
            json!({"k:{\"a\":\"x\",\"b\":1}": {}})
        );
        for wrong in ["data", "", "fo:o", "v:{", "k:[]", "i:x"] {
            assert_eq!(Set::from_tree(&json!({ wrong: {} })), Err(FieldsError(wrong.to_owned())));
        }
    }

    #[test]
    fn elements_of_unknown_types_are_left_out() {
        let check = |tree: Tree, known: Tree| assert_eq!(set(tree).to_tree(), known);
        check(json!({"q:oops": {}}), json!({}));
        check(json!({"f:data": {"f:a": {}, "q:oops": {"f:b": {}}}}), json!({"f:data": {"f:a": {}}}));
        check(json!({"f:data": {"q:oops": {"nonsense": {}}}}), json!({"f:data": {}}));
    }

    #[test]
    fn paths_are_formatted_for_conflict_messages() {
        let check = |tree: Tree, expected: &[&str]| {
            let described: Vec<String> = set(tree).paths().iter().map(|path| Set::describe(path)).collect();
            assert_eq!(described, expected);
        };
        check(json!({"f:data": {"f:a": {}, "f:b": {}}}), &[".data.a", ".data.b"]);
        check(
            json!({"f:spec": {"k:{\"name\":\"a\",\"port\":80}": {".": {}, "f:image": {}}}}),
            &[".spec[name=\"a\",port=80]", ".spec[name=\"a\",port=80].image"],
        );
        check(json!({"f:finalizers": {"v:\"x\"": {}}}), &[".finalizers[=\"x\"]"]);
    }

    #[test]
    fn differences_remove_paths_with_or_without_those_below() {
        let have = set(json!({"f:status": {".": {}, "f:a": {}, "f:b": {}}, "f:spec": {}}));
        let without = set(json!({"f:status": {}}));
        assert_eq!(
            have.difference(&without).to_tree(),
            json!({"f:status": {"f:a": {}, "f:b": {}}, "f:spec": {}})
        );
        assert_eq!(have.recursive_difference(&without).to_tree(), json!({"f:spec": {}}));
        assert_eq!(have.leaves().to_tree(), json!({"f:status": {"f:a": {}, "f:b": {}}, "f:spec": {}}));
    }

    fn any_set() -> impl Strategy<Value = Set> {
        let path = prop::collection::vec(
            prop_oneof![Just("f:a"), Just("f:b"), Just("k:{\"n\":1}"), Just("v:\"x\"")],
            1..4,
        );
        prop::collection::vec(path, 0..6).prop_map(|paths| {
            let mut set = Set::default();
            for path in paths {
                let path: Vec<Box<str>> = path.into_iter().map(Into::into).collect();
                set.insert(&path);
            }
            set
        })
    }

    proptest! {
        /// Operations on the tree have the same results as on a plain set of paths.
        #[test]
        fn operations_agree_with_sets_of_paths(a in any_set(), b in any_set()) {
            let paths = |set: &Set| set.paths().into_iter().collect::<std::collections::BTreeSet<_>>();
            let (pa, pb) = (paths(&a), paths(&b));
            prop_assert_eq!(paths(&a.union(&b)), pa.union(&pb).cloned().collect());
            prop_assert_eq!(paths(&a.intersection(&b)), pa.intersection(&pb).cloned().collect());
            prop_assert_eq!(paths(&a.difference(&b)), pa.difference(&pb).cloned().collect());
            prop_assert_eq!(a.difference(&b).union(&a.intersection(&b)), a.clone());
            prop_assert_eq!(a.meets(&b.to_tree()), !a.intersection(&b).is_empty());
            let changed = |change: fn(&mut Set, &Set)| {
                let mut set = a.clone();
                change(&mut set, &b);
                set
            };
            prop_assert_eq!(changed(Set::subtract), a.difference(&b));
            prop_assert_eq!(changed(Set::subtract_recursively), a.recursive_difference(&b));
            prop_assert_eq!(Set::from_tree(&a.to_tree()), Ok(a.clone()));
            prop_assert!(a.iter_contains(&pa));
        }
    }

    impl Set {
        fn iter_contains(&self, paths: &std::collections::BTreeSet<Vec<Box<str>>>) -> bool {
            paths.iter().all(|path| self.contains(path))
        }
    }
}
