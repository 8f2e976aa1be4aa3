//! Prints a tree in the order of stored bytes (kind and apiVersion, metadata, the rest), and collects what the store indexes.

use crate::resources::catalog::ServedKind;
use crate::resources::storage::exact;
use bytes::Bytes;
use json_tree::{JsonPrinter, TreeOutline};
use mvcc::{Key, StoredObject};
use schema::Tree;
use std::cell::RefCell;
use std::collections::HashSet;
use std::convert::Infallible;
use std::ops::Range;
use std::sync::Arc;

/// Names of attributes that a thread keeps. The built-in kinds have a few dozen.
const NAMES_MAX: usize = 4096;

type Pairs = Vec<(Arc<str>, Arc<str>)>;

/// The JSON of a tree as it is stored: without resourceVersion.
pub(super) struct PrintedObject {
    pub(super) bytes: Bytes,
    /// The place of the metadata object.
    pub(super) metadata: Range<usize>,
    pub(super) outline: TreeOutline,
    /// Whether [`json_tree::parse_printed`] can read the bytes.
    pub(super) is_canonical: bool,
}

impl PrintedObject {
    /// Prints a tree after `prefix`, which ends with the key of the metadata.
    pub(super) fn of(prefix: &str, tree: &Tree) -> Self {
        let mut metadata = 0..0;
        let mut outline = TreeOutline::default();
        let mut is_canonical = false;

        let Ok(bytes) = exact::bytes(|out| {
            out.extend_from_slice(prefix.as_bytes());
            let mut printer = JsonPrinter::new(out);
            print_map(&mut printer, &tree["metadata"], 2, |key| key != "resourceVersion");
            metadata = prefix.len()..printer.out.len();

            for (key, value) in members(tree).filter(|(key, _)| !is_envelope(key)) {
                printer.out.push(b',');
                printer.member(key, value, 1);
            }

            printer.out.push(b'}');
            outline = printer.outline;
            is_canonical = !printer.has_negative_zero;
            Ok::<_, Infallible>(())
        });

        Self {
            bytes,
            metadata,
            outline,
            is_canonical,
        }
    }

    /// The object in plain JSON. `tree` is the one that was printed.
    pub(super) fn into_object(
        self,
        key: Key,
        version: Arc<str>,
        tree: &Tree,
        attributes: Pairs,
    ) -> StoredObject {
        let meta = &tree["metadata"];
        let text = |value: &Tree| Arc::<str>::from(value.as_str().unwrap_or_default());
        let owners = meta["ownerReferences"].as_array().map_or(&[][..], Vec::as_slice);

        // A map has its keys in their order, and knows its length.
        let labels = |labels: &schema::JsonObject| {
            labels
                .iter()
                .map(|(name, value)| (name.as_str().into(), text(value)))
                .collect()
        };

        let [start, end] =
            [self.metadata.start, self.metadata.end].map(|at| u32::try_from(at).expect("bodies are small"));

        StoredObject {
            key,
            uid: text(&meta["uid"]),
            version,
            sealing: None,
            labels: meta["labels"].as_object().map(labels).unwrap_or_default(),
            attributes,
            owners: owners.iter().map(|owner| text(&owner["uid"])).collect(),
            metadata: start..end,
            revision_at: start + 1,
            bytes: self.bytes.into(),
        }
    }
}

/// The indexed attributes of an object, sorted.
pub(super) fn attributes(kind: &ServedKind, tree: &Tree, stored: &Tree) -> Pairs {
    let found = kind.strategy.attributes(stored);

    let held = match &*kind.stored_as {
        "services" => super::node_ports::attributes(tree),
        _ => Vec::new(),
    };

    let mut attributes = Vec::with_capacity(found.len() + held.len());

    attributes.extend(
        found
            .into_iter()
            .map(|(name, value)| (shared(name), value.into())),
    );

    attributes.extend(held);
    attributes.sort_unstable();
    attributes
}

/// The one copy of an attribute's name that this thread's objects share.
fn shared(name: &str) -> Arc<str> {
    thread_local! {
        static NAMES: RefCell<HashSet<Arc<str>, foldhash::fast::RandomState>> = RefCell::default();
    }

    NAMES.with_borrow_mut(|names| {
        if let Some(known) = names.get(name) {
            return known.clone();
        }

        // Names of kinds that were removed at run time are never asked for again.
        if names.len() == NAMES_MAX {
            names.clear();
        }

        let name: Arc<str> = name.into();
        names.insert(name.clone());
        name
    })
}

/// Writes a tree as it is served. An item of a list has neither kind nor apiVersion, and keeps the order of its keys.
pub(super) fn write_tree(tree: &Tree, item: bool, out: &mut Vec<u8>) {
    let mut printer = JsonPrinter::new(out);

    if item {
        return print_map(&mut printer, tree, 1, |key| !matches!(key, "kind" | "apiVersion"));
    }

    let first =
        ["kind", "apiVersion", "metadata"].map(|name| members(tree).find(|(key, _)| key.as_str() == name));

    let rest = members(tree).filter(|(key, _)| !is_envelope(key));
    print_members(&mut printer, first.into_iter().flatten().chain(rest), 1);
}

fn is_envelope(key: &str) -> bool {
    matches!(key, "kind" | "apiVersion" | "metadata")
}

/// The members of a map. Any other value has none.
fn members(tree: &Tree) -> json_tree::MemberIter<'_> {
    static EMPTY: schema::JsonObject = schema::JsonObject::new();
    tree.as_object().unwrap_or(&EMPTY).members()
}

fn print_map(printer: &mut JsonPrinter<'_>, tree: &Tree, level: usize, keeps: impl Fn(&str) -> bool) {
    print_members(printer, members(tree).filter(|(key, _)| keeps(key)), level);
}

fn print_members<'a>(
    printer: &mut JsonPrinter<'_>,
    members: impl Iterator<Item = (&'a json_tree::JsonKey, &'a Tree)>,
    level: usize,
) {
    printer.out.push(b'{');

    for (index, (key, value)) in members.enumerate() {
        if index > 0 {
            printer.out.push(b',');
        }

        printer.member(key, value, level);
    }

    printer.out.push(b'}');
}
