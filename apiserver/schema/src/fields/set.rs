//! Sets of field paths, stored as a tree of path elements in flat arrays.
//!
//! A set is built once, from its leaves to its root, and never changes. An operation builds a new set in the time that it takes to
//! read its first operand, and only searches the second one, so that many small sets can each meet one large set.

mod encoding;

use std::cmp::Ordering;

use super::element::{self, ElementOrder};
use super::shape;
use crate::budget;
use crate::node::Schema;

/// Why a path is in a set, or 0 if only longer paths are. Only the result of a comparison has other marks than [`MEMBER`].
pub(super) type PathMarks = u8;
/// The path is in the set.
pub(super) const MEMBER: PathMarks = 1;
/// The path is only in the new tree.
pub(super) const ADDED: PathMarks = MEMBER;
/// The path is a leaf with different values in both trees.
pub(super) const MODIFIED: PathMarks = 2;
/// The path is only in the old tree.
pub(super) const REMOVED: PathMarks = 4;
/// The marks of the paths that a writer becomes the owner of.
pub(super) const GAINED: PathMarks = ADDED | MODIFIED;
const ANY: PathMarks = GAINED | REMOVED;

/// A set of paths. A path can be in the set independently of the paths below it.
#[derive(Clone, Default)]
pub struct FieldSet {
    /// The elements of all nodes.
    text: String,
    /// The first elements of the paths. While the set is built, the nodes whose parent is not added yet.
    top: Vec<SetNode>,
    /// All other nodes. Those with the same parent follow each other in the order of their elements.
    nodes: Vec<SetNode>,
}

static EMPTY: FieldSet = FieldSet {
    text: String::new(),
    top: Vec::new(),
    nodes: Vec::new(),
};

/// The start and the end of a part of an array.
type IndexRange = (usize, usize);

/// An element of a path. It has marks, or nodes below it.
#[derive(Clone, Copy)]
struct SetNode {
    element: IndexRange,
    below: IndexRange,
    marks: PathMarks,
}

/// The part of a set below one path. It iterates over its entries in the order of their elements.
#[derive(Clone, Copy)]
pub(super) struct SetLevel<'a> {
    set: &'a FieldSet,
    nodes: &'a [SetNode],
}

/// The part of a level that begins with one element.
#[derive(Clone, Copy)]
pub(super) struct SetEntry<'a> {
    pub(super) marks: PathMarks,
    pub(super) below: SetLevel<'a>,
}

/// Builds a set: [`FieldSetBuilder::open`] begins an entry, the entries below it follow in their order, and [`FieldSetBuilder::close`] ends it.
pub(super) struct FieldSetBuilder(FieldSet);

/// Which paths of a set remain in view of another set.
#[derive(Clone, Copy)]
enum KeptPaths {
    /// Those that have one of these marks in the other set.
    Common(PathMarks),
    /// Those that are not in the other set.
    Others,
}

impl FieldSet {
    /// Creates a set of paths that consist of field names: `&[&["status"]]`.
    pub fn of_fields(paths: &[&[&str]]) -> Self {
        let single = |path: &&[&str]| {
            let mut set = FieldSetBuilder::new();

            for (height, name) in path.iter().rev().enumerate() {
                set.close_field(0, if height == 0 { MEMBER } else { 0 }, name);
            }

            set.finish()
        };

        Self::union_of(paths.iter().map(single).collect())
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.top.is_empty()
    }

    /// Returns whether the path with these elements is in the set.
    pub fn contains(&self, path: &[Box<str>]) -> bool {
        path.iter()
            .fold(self.root(), |entry, element| entry.below.get(element))
            .is_member()
    }

    /// Returns whether the path with these field names is in the set.
    pub(super) fn contains_field(&self, path: &[&str]) -> bool {
        path.iter()
            .fold(self.root(), |entry, name| entry.below.field(name))
            .is_member()
    }

    /// Returns the paths that are in at least one of the sets.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        fn unite<'a>(set: &mut FieldSetBuilder, mut mine: SetLevel<'a>, mut theirs: SetLevel<'a>) {
            while let Some((element, one, other)) = mine.next_with(&mut theirs) {
                let first = set.open();
                unite(set, one.below, other.below);
                set.close(first, one.marks | other.marks, element);
            }
        }

        let mut set = FieldSetBuilder::new();
        unite(&mut set, self.level(), other.level());
        set.finish()
    }

    /// Returns the union of any number of sets. They are united by halves, so that no path is copied once for each set.
    pub(super) fn union_of(mut sets: Vec<Self>) -> Self {
        if sets.len() < 2 {
            return sets.pop().unwrap_or_default();
        }

        let half = sets.split_off(sets.len() / 2);
        Self::union_of(sets).union(&Self::union_of(half))
    }

    /// Returns the paths that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.marked_in(other, ANY)
    }

    /// Returns the paths of this set that have one of some marks in the other one.
    pub(super) fn marked_in(&self, other: &Self, marks: PathMarks) -> Self {
        self.kept(other, KeptPaths::Common(marks))
    }

    /// Returns the paths of this set that are not in the other one.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        self.kept(other, KeptPaths::Others)
    }

    fn kept(&self, other: &Self, kept: KeptPaths) -> Self {
        fn keep(set: &mut FieldSetBuilder, mine: SetLevel<'_>, mut theirs: SetLevel<'_>, kept: KeptPaths) {
            for (element, entry) in mine {
                let other = theirs.seek(element);

                let stays = match kept {
                    KeptPaths::Common(_) if !other.is_member() && other.below.is_empty() => continue,
                    KeptPaths::Common(marks) => other.marks & marks != 0,
                    KeptPaths::Others => !other.is_member(),
                };

                let first = set.open();
                keep(set, entry.below, other.below, kept);

                set.close(
                    first,
                    if stays && entry.is_member() { MEMBER } else { 0 },
                    element,
                );
            }
        }

        let mut set = FieldSetBuilder::new();
        keep(&mut set, self.level(), other.level(), kept);
        set.finish()
    }

    /// Returns whether the sets have a path in common.
    pub(super) fn meets(&self, other: &Self) -> bool {
        fn meets(mut mine: SetLevel<'_>, mut theirs: SetLevel<'_>) -> bool {
            !theirs.is_empty()
                && mine.any(|(element, entry)| {
                    let other = theirs.seek(element);
                    (entry.is_member() && other.is_member()) || meets(entry.below, other.below)
                })
        }

        meets(self.level(), other.level())
    }

    /// Returns whether the other set lacks a path that has one of some marks in this set.
    pub(super) fn exceeds(&self, marks: PathMarks, other: &Self) -> bool {
        fn exceeds(mut mine: SetLevel<'_>, marks: PathMarks, mut theirs: SetLevel<'_>) -> bool {
            mine.any(|(element, entry)| {
                let other = theirs.seek(element);
                (entry.marks & marks != 0 && !other.is_member()) || exceeds(entry.below, marks, other.below)
            })
        }

        exceeds(self.level(), marks, other.level())
    }

    /// Returns whether a writer with this set already has the added and modified paths of a comparison, and none of the removed ones.
    pub(super) fn reflects(&self, changes: &Self) -> bool {
        fn reflects(mut mine: SetLevel<'_>, mut changes: SetLevel<'_>) -> bool {
            changes.all(|(element, change)| {
                let entry = mine.seek(element);

                (!change.is_member() || entry.is_member() == (change.marks & GAINED != 0))
                    && (change.below.is_empty() || reflects(entry.below, change.below))
            })
        }

        reflects(self.level(), changes.level())
    }

    /// Adds all structs that contain a path of the set. Otherwise, structs are not part of a set.
    pub(super) fn with_structs(&self, schema: &Schema) -> Self {
        fn add(set: &mut FieldSetBuilder, level: SetLevel<'_>, schema: Option<&Schema>) {
            let is_struct = schema.is_some_and(|schema| shape::resolved(schema).as_struct().is_some());

            for (element, entry) in level {
                let child = schema.filter(|_| !entry.below.is_empty());

                let child = child
                    .and_then(|schema| shape::below(schema, element))
                    .map(|(child, _)| child);

                let first = set.open();
                add(set, entry.below, child);

                set.close(
                    first,
                    if is_struct && child.is_some() {
                        MEMBER
                    } else {
                        entry.marks
                    },
                    element,
                );
            }
        }

        let mut set = FieldSetBuilder::new();
        add(&mut set, self.level(), Some(schema));
        set.finish()
    }

    /// Replaces paths inside of an atomic value by the path of the value. The owner of a part thereby becomes the owner
    /// of the complete value. Returns `None` if there are no such paths.
    pub(super) fn reconciled(&self, schema: &Schema) -> Option<Self> {
        fn is_inside_atom(level: SetLevel<'_>, schema: &Schema) -> bool {
            level
                .filter(|(_, entry)| !entry.below.is_empty())
                .any(|(element, entry)| {
                    shape::below(schema, element).is_some_and(|(child, atomic)| {
                        shape::is_atom(child, atomic) || is_inside_atom(entry.below, child)
                    })
                })
        }

        fn add(set: &mut FieldSetBuilder, level: SetLevel<'_>, schema: Option<&Schema>) {
            for (element, entry) in level {
                let first = set.open();

                match schema.and_then(|schema| shape::below(schema, element)) {
                    Some((child, atomic)) if shape::is_atom(child, atomic) => {
                        set.close(first, MEMBER, element)
                    }
                    child => {
                        add(set, entry.below, child.map(|(child, _)| child));
                        set.close(first, entry.marks, element);
                    }
                }
            }
        }

        is_inside_atom(self.level(), schema).then(|| {
            let mut set = FieldSetBuilder::new();
            add(&mut set, self.level(), Some(schema));
            set.finish()
        })
    }

    /// Returns all paths in order, each as a list of elements.
    pub fn paths(&self) -> Vec<Vec<Box<str>>> {
        fn collect(level: SetLevel<'_>, prefix: &mut Vec<Box<str>>, paths: &mut Vec<Vec<Box<str>>>) {
            for (element, entry) in level {
                prefix.push(element.into());

                if entry.is_member() {
                    paths.push(prefix.clone());
                }

                collect(entry.below, prefix, paths);
                prefix.pop();
            }
        }

        let mut paths = Vec::new();
        collect(self.level(), &mut Vec::new(), &mut paths);
        paths
    }

    /// Returns the number of paths.
    pub(super) fn count(&self) -> usize {
        fn count(level: SetLevel<'_>) -> usize {
            level
                .map(|(_, entry)| usize::from(entry.is_member()) + count(entry.below))
                .sum()
        }

        count(self.level())
    }

    /// Returns the first paths as conflict messages print them, and in their order: at each level, the paths that end there come
    /// before longer ones.
    pub fn described(&self, count: usize) -> Vec<String> {
        fn collect(level: SetLevel<'_>, prefix: &str, count: usize, paths: &mut Vec<String>) {
            let mut entries: Vec<_> = level
                .map(|(element, entry)| (ElementOrder::of(element), element, entry))
                .collect();

            entries.sort_by(|a, b| a.0.order(&b.0));
            let path = |element: &str| budget::path([prefix, &element::describe(element)].concat());
            let own = entries.iter().filter(|(.., entry)| entry.is_member());
            paths.extend(own.take(count - paths.len()).map(|(_, element, _)| path(element)));

            for (_, element, entry) in entries {
                if paths.len() < count && !entry.below.is_empty() {
                    collect(entry.below, &path(element), count, paths);
                }
            }
        }

        let mut paths = Vec::new();
        collect(self.level(), "", count, &mut paths);
        paths
    }

    /// Formats a path for conflict messages: `.spec.containers[name="a"].image`.
    pub fn describe(path: &[Box<str>]) -> String {
        path.iter().map(|element| element::describe(element)).collect()
    }

    /// Returns the first elements of the paths.
    pub(super) fn level(&self) -> SetLevel<'_> {
        SetLevel {
            set: self,
            nodes: &self.top,
        }
    }

    fn root(&self) -> SetEntry<'_> {
        SetEntry {
            marks: 0,
            below: self.level(),
        }
    }

    #[inline]
    fn bytes(&self, node: &SetNode) -> &[u8] {
        &self.text.as_bytes()[node.element.0..node.element.1]
    }
}

impl PartialEq for FieldSet {
    fn eq(&self, other: &Self) -> bool {
        !self.exceeds(ANY, other) && !other.exceeds(ANY, self)
    }
}

impl Eq for FieldSet {}

impl std::fmt::Debug for FieldSet {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}", self.to_tree())
    }
}

impl<'a> SetLevel<'a> {
    /// The level without entries.
    pub(super) const NONE: SetLevel<'static> = SetLevel {
        set: &EMPTY,
        nodes: &[],
    };

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns the entry of an element. It is empty if no path has the element.
    #[inline]
    pub(super) fn get(mut self, element: &str) -> SetEntry<'a> {
        self.seek(element)
    }

    /// Returns the entry of a field of a struct or a key of a map.
    #[inline]
    pub(super) fn field(self, name: &str) -> SetEntry<'a> {
        if self.is_empty() {
            return SetEntry::NONE;
        }

        let found = self.nodes.binary_search_by(|node| match self.set.bytes(node) {
            [b'f', b':', other @ ..] => other.cmp(name.as_bytes()),
            // The elements of all other types come after those of fields.
            _ => Ordering::Greater,
        });

        found.map_or(SetEntry::NONE, |at| self.entry(&self.nodes[at]))
    }

    /// Like [`Self::get`] for ascending elements: skips the entries up to this element. In similar sets, it is the next one.
    #[inline]
    fn seek(&mut self, element: &str) -> SetEntry<'a> {
        if self.is_empty() {
            SetEntry::NONE
        } else {
            self.search(element)
        }
    }

    fn search(&mut self, element: &str) -> SetEntry<'a> {
        let found = match self.set.bytes(&self.nodes[0]).cmp(element.as_bytes()) {
            Ordering::Equal => Ok(0),
            Ordering::Greater => Err(0),
            Ordering::Less => self
                .nodes
                .binary_search_by(|node| self.set.bytes(node).cmp(element.as_bytes())),
        };

        let (entry, rest) = match found {
            Ok(at) => (self.entry(&self.nodes[at]), at + 1),
            Err(at) => (SetEntry::NONE, at),
        };

        self.nodes = &self.nodes[rest..];
        entry
    }

    /// Takes the next element of two levels, with its entry in each.
    #[inline]
    fn next_with(&mut self, other: &mut Self) -> Option<(&'a str, SetEntry<'a>, SetEntry<'a>)> {
        let order = match (self.nodes.first(), other.nodes.first()) {
            (Some(mine), Some(theirs)) => self.set.bytes(mine).cmp(other.set.bytes(theirs)),
            (Some(_), None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };

        if order.is_gt() {
            return other
                .next()
                .map(|(element, theirs)| (element, SetEntry::NONE, theirs));
        }

        let (element, mine) = self.next()?;

        Some((
            element,
            mine,
            if order.is_eq() {
                other.next()?.1
            } else {
                SetEntry::NONE
            },
        ))
    }

    #[inline]
    fn entry(&self, node: &SetNode) -> SetEntry<'a> {
        let set = self.set;

        SetEntry {
            marks: node.marks,
            below: SetLevel {
                set,
                nodes: &set.nodes[node.below.0..node.below.1],
            },
        }
    }
}

#[allow(clippy::copy_iterator, reason = "a level is a view, like a slice")]
impl<'a> Iterator for SetLevel<'a> {
    type Item = (&'a str, SetEntry<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (node, rest) = self.nodes.split_first()?;
        self.nodes = rest;
        Some((&self.set.text[node.element.0..node.element.1], self.entry(node)))
    }
}

impl SetEntry<'_> {
    const NONE: SetEntry<'static> = SetEntry {
        marks: 0,
        below: SetLevel::NONE,
    };

    /// Returns whether the path that ends here is in the set.
    #[inline]
    pub(super) fn is_member(&self) -> bool {
        self.marks != 0
    }
}

impl FieldSetBuilder {
    /// A builder that allocates as it goes. An object can have thousands of managers with a tiny set each.
    pub(super) fn new() -> Self {
        Self(FieldSet::default())
    }

    /// A builder with room for the set of a usual write.
    pub(super) fn roomy() -> Self {
        Self(FieldSet {
            text: String::with_capacity(1024),
            top: Vec::with_capacity(24),
            nodes: Vec::with_capacity(24),
        })
    }

    /// Begins an entry. The result is the argument of the call that ends it.
    #[inline]
    pub(super) fn open(&self) -> usize {
        self.0.top.len()
    }

    /// Ends an entry. It is left out if it has no marks and nothing below it.
    #[inline]
    pub(super) fn close(&mut self, first: usize, marks: PathMarks, element: &str) {
        if marks != 0 || first < self.open() {
            let start = self.0.text.len();
            self.0.text.push_str(element);
            self.add(first, marks, (start, self.0.text.len()));
        }
    }

    /// Like [`Self::close`], for a field of a struct or a key of a map.
    #[inline]
    pub(super) fn close_field(&mut self, first: usize, marks: PathMarks, name: &str) {
        if marks != 0 || first < self.open() {
            let start = self.0.text.len();
            self.0.text.push_str("f:");
            self.0.text.push_str(name);
            self.add(first, marks, (start, self.0.text.len()));
        }
    }

    pub(super) fn finish(self) -> FieldSet {
        self.0
    }

    #[inline]
    fn add(&mut self, first: usize, marks: PathMarks, element: IndexRange) {
        let FieldSet { top, nodes, .. } = &mut self.0;
        let start = nodes.len();

        if first < top.len() {
            nodes.extend_from_slice(&top[first..]);
            top.truncate(first);
        }

        top.push(SetNode {
            element,
            below: (start, nodes.len()),
            marks,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Tree;
    use crate::fields::FieldsError;
    use json_tree::json;
    use proptest::prelude::*;

    fn set(tree: Tree) -> FieldSet {
        FieldSet::from_tree(&tree).expect("a set")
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
            assert_eq!(
                FieldSet::from_tree(&json!({ wrong: {} })),
                Err(FieldsError(wrong.to_owned()))
            );
        }
    }

    #[test]
    fn elements_of_unknown_types_are_left_out() {
        let check = |tree: Tree, known: Tree| assert_eq!(set(tree).to_tree(), known);
        check(json!({"q:oops": {}}), json!({}));

        check(
            json!({"f:data": {"f:a": {}, "q:oops": {"f:b": {}}}}),
            json!({"f:data": {"f:a": {}}}),
        );

        check(
            json!({"f:data": {"q:oops": {"nonsense": {}}}}),
            json!({"f:data": {}}),
        );
    }

    #[test]
    fn paths_are_formatted_for_conflict_messages() {
        let check = |tree: Tree, expected: &[&str]| {
            let described: Vec<String> = set(tree)
                .paths()
                .iter()
                .map(|path| FieldSet::describe(path))
                .collect();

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
    fn a_difference_keeps_the_paths_below() {
        let have = set(json!({"f:status": {".": {}, "f:a": {}, "f:b": {}}, "f:spec": {}}));

        assert_eq!(
            have.difference(&set(json!({"f:status": {}}))).to_tree(),
            json!({"f:status": {"f:a": {}, "f:b": {}}, "f:spec": {}})
        );
    }

    fn any_set() -> impl Strategy<Value = FieldSet> {
        let path = prop::collection::vec(
            prop_oneof![Just("f:a"), Just("f:b"), Just("k:{\"n\":1}"), Just("v:\"x\"")],
            1..4,
        );

        let single = |path: Vec<&str>| {
            set(path
                .iter()
                .rfold(json!({}), |below, &step| json!({ step: below })))
        };

        prop::collection::vec(path.prop_map(single), 0..6).prop_map(FieldSet::union_of)
    }

    proptest! {
        /// Operations on the tree have the same results as on a plain set of paths.
        #[test]
        fn operations_agree_with_sets_of_paths(a in any_set(), b in any_set()) {
            let paths = |set: &FieldSet| set.paths().into_iter().collect::<std::collections::BTreeSet<_>>();
            let pa = paths(&a);
            let pb = paths(&b);
            prop_assert_eq!(paths(&a.union(&b)), pa.union(&pb).cloned().collect());
            prop_assert_eq!(paths(&a.intersection(&b)), pa.intersection(&pb).cloned().collect());
            prop_assert_eq!(paths(&a.difference(&b)), pa.difference(&pb).cloned().collect());
            prop_assert_eq!(a.difference(&b).union(&a.intersection(&b)), a.clone());
            prop_assert_eq!(a == b, pa == pb);
            prop_assert_eq!(a.meets(&b), !pa.is_disjoint(&pb));
            prop_assert_eq!(a.meets_encoded(&b.to_tree()), !pa.is_disjoint(&pb));
            prop_assert_eq!(a.exceeds(MEMBER, &b), !pa.is_subset(&pb));
            prop_assert_eq!(FieldSet::from_tree(&a.to_tree()), Ok(a.clone()));
            prop_assert_eq!(FieldSet::from_canonical(&a.to_tree()).unwrap_or_default(), a.clone());
            prop_assert!(pb.iter().all(|path| a.contains(path) == pa.contains(path)));
        }
    }
}
