//! Sets in the form of `fieldsV1`.
//!
//! A set is written as the text of a map, and read from the text that a stored map still has. No tree is built in between. Only
//! what a client or a webhook has spelled in another way is read member by member.

use super::{FieldSet, FieldSetBuilder, GAINED, IndexRange, MEMBER, SetLevel};
use crate::fields::element::{self, FieldsError};
use crate::{JsonObject, Tree};

/// The member that says that a path with paths below it is in the set, too. It sorts before all elements.
const OWN: &[u8; 7] = br#"".":{},"#;

impl FieldSet {
    /// Reads the set from a `fieldsV1` object. Elements of unknown types are left out with everything below them.
    pub fn from_tree(tree: &Tree) -> Result<Self, FieldsError> {
        let mut set = FieldSetBuilder::new();
        set.members(tree)?;
        Ok(set.finish())
    }

    /// Reads the set from the text of a `fieldsV1` object, if it has one and [`Self::to_tree`] would return the same object.
    /// Also returns `None` for rare elements, such as those with a backslash.
    pub(in crate::fields) fn from_canonical(tree: &Tree) -> Option<Self> {
        let text = std::str::from_utf8(tree.as_object()?.text()?).ok()?;

        // Most elements are used where they are in this copy. Those with quotation marks are appended to it.
        let mut copy = String::with_capacity(text.len() + text.len() / 2);
        copy.push_str(text);
        let nodes = text.len() / 12;

        let set = FieldSet {
            text: copy,
            top: Vec::with_capacity(nodes.min(24)),
            nodes: Vec::with_capacity(nodes),
        };

        let mut reader = FieldSetReader {
            text,
            at: 0,
            set: FieldSetBuilder(set),
        };

        let is_read = reader.skip(b"{") && reader.members().is_some();
        is_read.then(|| reader.set.finish())
    }

    /// Returns the set as a `fieldsV1` object.
    pub fn to_tree(&self) -> Tree {
        let none = Self::default();
        Tree::Object(JsonObject::from_printed(self.text_after(&none, &none).into()))
    }

    /// Returns the text of the `fieldsV1` of a writer that had this set: it has lost the changed paths, and has then gained those
    /// that were added or modified, unless they are `unowned`.
    pub(in crate::fields) fn text_after(&self, changes: &Self, unowned: &Self) -> Vec<u8> {
        let room = |set: &Self| set.text.len() + 8 * (set.top.len() + set.nodes.len());
        let mut out = Vec::with_capacity(room(self).max(room(changes)) + 32);
        out.push(b'{');
        write_members(self.level(), changes.level(), unowned.level(), &mut out);
        out.truncate((out.len() - 1).max(1));
        out.push(b'}');
        out
    }

    /// Returns whether the set has a path in common with a `fieldsV1` object in canonical form. It looks into the object only along
    /// the paths of the set.
    pub(in crate::fields) fn meets_encoded(&self, tree: &Tree) -> bool {
        meets(self.level(), tree)
    }
}

/// Writes the members of an object, each with a comma after it.
fn write_members<'a>(
    mut had: SetLevel<'a>,
    mut changes: SetLevel<'a>,
    mut unowned: SetLevel<'_>,
    out: &mut Vec<u8>,
) {
    while let Some((element, before, change)) = had.next_with(&mut changes) {
        let unowned = unowned.seek(element);

        let is_own = if change.is_member() {
            change.marks & GAINED != 0 && !unowned.is_member()
        } else {
            before.is_member()
        };

        if before.below.is_empty() && change.below.is_empty() {
            if is_own {
                json_tree::write_str(element, out);
                out.extend_from_slice(b":{},");
            }

            continue;
        }

        let start = out.len();
        json_tree::write_str(element, out);
        out.extend_from_slice(b":{");
        let inside = out.len();

        if is_own {
            out.extend_from_slice(OWN);
        }

        let first = out.len();
        write_members(before.below, change.below, unowned.below, out);
        let has_members = out.len() > first;

        if has_members || is_own {
            out.truncate(if has_members { out.len() - 1 } else { inside });
            out.extend_from_slice(b"},");
        } else {
            out.truncate(start);
        }
    }
}

fn meets(mut level: SetLevel<'_>, tree: &Tree) -> bool {
    let Some(theirs) = tree.as_object().filter(|_| !level.is_empty()) else {
        return false;
    };

    let is_own = |below: &Tree| {
        below
            .as_object()
            .is_none_or(|below| below.is_empty() || below.contains_key("."))
    };

    let meet =
        |entry: super::SetEntry<'_>, below| (entry.is_member() && is_own(below)) || meets(entry.below, below);

    if theirs.len() < level.nodes.len() {
        return theirs
            .iter()
            .any(|(element, below)| meet(level.seek(element), below));
    }

    level.any(|(element, entry)| theirs.get(element).is_some_and(|below| meet(entry, below)))
}

impl FieldSetBuilder {
    /// Adds the members of any `fieldsV1` object.
    fn members(&mut self, tree: &Tree) -> Result<(), FieldsError> {
        let start = self.open();

        for (key, below) in tree
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(key, _)| *key != ".")
        {
            let Some(element) = element::canonical(key)? else {
                continue;
            };

            if !below.is_object() && !below.is_null() {
                return Err(FieldsError(key.clone()));
            }

            let first = self.open();
            self.members(below)?;
            let is_own = first == self.open() || below.get(".").is_some();
            self.close(first, if is_own { MEMBER } else { 0 }, &element);
        }

        if !self.is_ascending(start) {
            // Of two spellings of one element, the last one counts.
            let mut nodes = self.0.top.split_off(start);
            nodes.reverse();
            nodes.sort_by(|a, b| self.0.bytes(a).cmp(self.0.bytes(b)));
            nodes.dedup_by(|a, b| self.0.bytes(a) == self.0.bytes(b));
            self.0.top.append(&mut nodes);
        }

        Ok(())
    }

    fn is_ascending(&self, first: usize) -> bool {
        self.0.top[first..].is_sorted_by(|a, b| self.0.bytes(a) < self.0.bytes(b))
    }
}

/// Reads a canonical text. It recurses no deeper than the map that has the text.
struct FieldSetReader<'a> {
    text: &'a str,
    at: usize,
    set: FieldSetBuilder,
}

impl FieldSetReader<'_> {
    /// Reads the members of an object that has some, and its closing brace.
    fn members(&mut self) -> Option<()> {
        let start = self.set.open();

        loop {
            let element = self.element()?;
            let first = self.set.open();
            let mut marks = MEMBER;

            if !self.skip(b":{}") {
                self.skip(b":{").then_some(())?;
                marks = if self.skip(OWN) { MEMBER } else { 0 };
                self.members()?;
            }

            self.set.add(first, marks, element);

            if !self.skip(b",") {
                return (self.skip(b"}") && self.set.is_ascending(start)).then_some(());
            }
        }
    }

    /// Reads a key, and returns its place in the text of the set.
    #[inline]
    fn element(&mut self) -> Option<IndexRange> {
        let is_field = self.text.as_bytes()[self.at..].starts_with(b"\"f:");
        self.skip(b"\"").then_some(())?;
        let mut part = self.unescaped();

        if is_field && self.skip(b"\"") {
            return Some(part);
        }

        let start = self.set.0.text.len();

        loop {
            self.set.0.text.push_str(&self.text[part.0..part.1]);

            if self.skip(b"\"") {
                let text = &self.set.0.text;
                return (is_field || element::is_plain_item(&text[start..])).then_some((start, text.len()));
            }

            self.skip(b"\\\"").then_some(())?;
            self.set.0.text.push('"');
            part = self.unescaped();
        }
    }

    /// Skips to the next quotation mark or backslash.
    #[inline]
    fn unescaped(&mut self) -> IndexRange {
        let start = self.at;
        self.at += json_tree::plain_len(&self.text.as_bytes()[start..]);
        (start, self.at)
    }

    #[inline]
    fn skip<const N: usize>(&mut self, expected: &[u8; N]) -> bool {
        let is_there = self.text.as_bytes()[self.at..].first_chunk() == Some(expected);
        self.at += if is_there { expected.len() } else { 0 };
        is_there
    }
}
