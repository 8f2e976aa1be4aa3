//! Converts between trees and stored bytes. Stored bytes are JSON that starts
//! with kind and apiVersion, followed by metadata without resourceVersion. So
//! the revision can be inserted, and a list item can omit the first two,
//! without parsing the rest. Decides that layout and encryption; never
//! validates.

use crate::resources::catalog::Kind;
use crate::resources::status::{ApiError, ApiResult, Cause};
use crate::resources::storage::depth;
use crate::resources::storage::empties;
use crate::resources::storage::exact;
use access::seal::{AssociatedData, Keyring, SystemRandom};
use arc_swap::ArcSwap;
use bytes::Bytes;
use jiff::Timestamp;
use json_tree::json;
use mvcc::{Entry, Key, Object, Revision};
use schema::Tree;
use schema::budget::{Excess, OBJECT};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeSet, HashSet};
use std::convert::Infallible;
use std::io::Write as _;
use std::sync::Arc;

/// Length of `"metadata":`, which precedes the metadata object.
const METADATA_KEY: usize = "\"metadata\":".len();

/// Longest inserted resourceVersion in bytes.
const REVISION_MAX: usize = "\"resourceVersion\":\"18446744073709551615\",".len();

/// Encodes, decodes, encrypts and decrypts stored bytes.
#[derive(Clone)]
pub struct Codec {
    keyring: Option<Arc<Keyring>>,
    /// The resources that are encrypted besides Secrets.
    encrypted: Arc<ArcSwap<BTreeSet<String>>>,
    /// Whether objects that cannot be decrypted are listed by their metadata and can be deleted.
    accepts_lost: bool,
    /// Number of trees that were made of stored bytes, for tests of what a read costs.
    #[cfg(test)]
    pub(crate) decodes: Arc<std::sync::atomic::AtomicUsize>,
    /// The same for trees without managed fields.
    #[cfg(test)]
    pub(crate) lean_decodes: Arc<std::sync::atomic::AtomicUsize>,
}

/// The part of metadata that says whether an object is being deleted.
#[derive(Default, Deserialize)]
struct DeletionMark {
    #[serde(default, rename = "deletionTimestamp")]
    deleted: Option<Timestamp>,
}

/// An object of which only that part is read.
#[derive(Deserialize)]
struct WithDeletionMark {
    #[serde(default)]
    metadata: DeletionMark,
}

/// The content of a response.
#[derive(Clone, Copy)]
pub enum Content<'a> {
    /// A stored version and the revision to show (that of a deletion differs from the entry's).
    Entry(&'a Entry, Revision),
    /// An object that is not stored, such as the result of a dry run, a review or a scale.
    Tree(&'a Tree),
}

impl Codec {
    /// A codec that encrypts with this keyring; without one, everything is stored in plain text.
    pub fn new(keyring: Option<Arc<Keyring>>, accepts_lost: bool) -> Self {
        Self {
            keyring,
            encrypted: Arc::default(),
            accepts_lost,
            #[cfg(test)]
            lean_decodes: Arc::default(),
            #[cfg(test)]
            decodes: Arc::default(),
        }
    }

    /// Encodes a tree for the store, with its indexed attributes. Every write passes here, so nothing is stored that is too deep
    /// for a reader.
    pub fn object(&self, kind: &Kind, key: Key, tree: &Tree) -> ApiResult<Object> {
        if let Some(why) = kind.strategy.unstorable() {
            return Err(ApiError::Internal(why));
        }
        let stored: Cow<'_, Tree> = if kind.converts {
            Cow::Owned(kind.strategy.to_stored(tree.clone()))
        } else {
            empties::settled(&kind.schema, Cow::Borrowed(tree))
        };
        let attributes = attributes(kind, tree, &stored);
        let version = kind.stored.api_version.clone();
        let object = assemble(key, version, &kind.stored.prefix, &stored, attributes);
        if depth::is_excessive(&object.bytes) {
            return Err(ApiError::too_large(Excess::Depth(OBJECT.depth)));
        }
        Ok(self.sealed(object))
    }

    /// Sets the resources that are encrypted besides Secrets.
    pub fn encrypt(&self, resources: BTreeSet<String>) {
        self.encrypted.store(Arc::new(resources));
    }

    /// The keys, if the object is to be encrypted.
    fn keyring_for(&self, key: &Key) -> Option<&Keyring> {
        let is_chosen =
            || self.encrypted.load().contains(&*key.resource) && !crate::resources::settings::is_own(key);
        self.keyring.as_deref().filter(|_| &*key.resource == "secrets" || is_chosen())
    }

    fn sealed(&self, object: Object) -> Object {
        let Some(keyring) = self.keyring_for(&object.key) else { return object };
        let sealed = keyring.seal(bond(&object), &object.bytes, &mut SystemRandom);
        let sealing = Keyring::id_of(&sealed).map(Arc::from);
        Object { sealing, bytes: Bytes::copy_from_slice(&sealed), metadata: 0..0, ..object }
    }

    /// Whether a readable object is encrypted otherwise than a new one would be.
    pub fn is_stale(&self, object: &Object) -> bool {
        let wanted = self.keyring_for(&object.key).map(Keyring::current);
        wanted.as_deref() != object.sealing.as_deref() && !self.is_lost(object)
    }

    /// The same object, encrypted as a new one would be.
    pub fn resealed(&self, object: &Object) -> ApiResult<Object> {
        let (bytes, start) = (Bytes::copy_from_slice(&self.plain(object)?), object.revision_at - 1);
        let mut rest =
            serde_json::Deserializer::from_slice(&bytes[start as usize..]).into_iter::<IgnoredAny>();
        rest.next().transpose().map_err(|error| ApiError::Internal(error.to_string()))?;
        let metadata = start..start + u32::try_from(rest.byte_offset()).expect("bodies are small");
        Ok(self.sealed(Object { sealing: None, bytes, metadata, ..object.clone() }))
    }

    /// The object as a tree in the version in which it is stored, without resourceVersion.
    pub fn stored_tree(&self, object: &Object) -> ApiResult<Tree> {
        let plain = self.plain(object)?;
        let tree =
            if depth::is_excessive(&plain) { depth::truncated(&plain) } else { json_tree::parse(&plain) };
        tree.map_err(|error| ApiError::Internal(corrupt(object, &error.to_string())))
    }

    /// Whether readers get only a part of the object; see [`depth`]. The bytes of a version are looked at once.
    pub fn is_too_deep(&self, entry: &Entry) -> bool {
        let fits = |object: &Object| self.plain(object).is_ok_and(|plain| !depth::is_excessive(&plain));
        !entry.passes(fits) && self.plain(&entry.object).is_ok()
    }

    /// Whether the stored bytes are there, but are no JSON. No release has written such bytes, and checksums protect them.
    pub fn is_malformed(&self, object: &Object) -> bool {
        self.plain(object).is_ok() && self.stored_tree(object).is_err()
    }

    /// Why the object cannot be read as it was written, if that is so.
    pub fn damage(&self, entry: &Entry) -> Option<String> {
        let is_known = |id: &str| self.keyring.as_ref().is_some_and(|keyring| keyring.contains(id));
        match &entry.object.sealing {
            Some(id) if !is_known(id) => Some(format!("its encryption key {id} is missing")),
            _ => self.is_too_deep(entry).then(|| format!("it has {}", Excess::Depth(OBJECT.depth))),
        }
    }

    /// A stored object as a webhook has converted it to the version of `kind`. Its `version` remains that in which it is
    /// stored, which tells it apart from an object that was stored in the version of `kind`.
    pub fn converted(&self, kind: &Kind, entry: &Entry, tree: &Tree) -> Entry {
        let prefix = crate::resources::catalog::prefix(&kind.resource.kind, &kind.api_version);
        let (key, version) = (entry.object.key.clone(), entry.object.version.clone());
        let object = assemble(key, version, &prefix, tree, attributes(kind, tree, tree));
        Entry::new(object, entry.revision, entry.created)
    }

    /// The stored bytes of an object, decrypted if necessary.
    pub fn plain<'a>(&self, object: &'a Object) -> ApiResult<Cow<'a, [u8]>> {
        if object.sealing.is_none() {
            return Ok(Cow::Borrowed(&object.bytes));
        }
        let opened = match &self.keyring {
            Some(keyring) => keyring.open(bond(object), &object.bytes).map_err(|error| error.to_string()),
            None => Err("there is no key to decrypt it".to_owned()),
        };
        opened.map(Cow::Owned).map_err(|why| ApiError::Internal(corrupt(object, &why)))
    }

    /// Whether the object cannot be decrypted, and this server was started to accept that.
    pub fn is_lost(&self, object: &Object) -> bool {
        self.accepts_lost && self.plain(object).is_err()
    }

    /// The error for a list that contains objects whose key is missing.
    pub fn check_readable(&self, kind: &Kind, entries: &[Arc<Entry>]) -> ApiResult<()> {
        let Some(keyring) = &self.keyring else { return Ok(()) };
        let key_of = |entry: &Arc<Entry>| entry.object.sealing.clone().filter(|id| !keyring.contains(id));
        let lost = entries.iter().filter_map(|entry| key_of(entry).map(|id| (entry, id)));
        let cause = |(entry, id): (&Arc<Entry>, Arc<str>)| Cause {
            reason: "UnexpectedServerResponse".into(),
            message: corrupt(&entry.object, &format!("encryption key {id} not found")),
            field: path(&entry.object),
        };
        let mut causes: Vec<Cause> = lost.take(UNREADABLE_MAX).map(cause).collect();
        if causes.is_empty() {
            return Ok(());
        }
        if causes.len() == UNREADABLE_MAX {
            let message = "too many errors, the list is truncated".into();
            causes.push(Cause { reason: "FieldValueTooMany".into(), message, field: String::new() });
        }
        Err(ApiError::Unreadable { resource: kind.group_resource.clone(), causes })
    }

    /// What is known about an object that cannot be decrypted. Its owners are left out, so that it is not collected as
    /// garbage.
    fn remains(&self, kind: &Kind, object: &Object, revision: Revision) -> Tree {
        let labels = object.labels.iter().map(|(name, value)| (name.to_string(), value.to_string().into()));
        let mut tree = json!({
            "kind": kind.resource.kind,
            "apiVersion": kind.api_version,
            "metadata": {
                "name": *object.key.name,
                "namespace": *object.key.namespace,
                "uid": *object.uid,
                "labels": Tree::Object(labels.collect()),
            },
            "type": "<unreadable>",
        });
        set_revision(&mut tree, revision);
        tree
    }

    /// The `deletionTimestamp` of the object. Parses only its metadata.
    pub fn deleted(&self, object: &Object) -> ApiResult<Option<Timestamp>> {
        let plain = self.plain(object)?;
        let metadata: serde_json::Result<DeletionMark> = if object.sealing.is_some() {
            serde_json::from_slice(&plain).map(|whole: WithDeletionMark| whole.metadata)
        } else {
            serde_json::from_slice(&plain[object.metadata.start as usize..object.metadata.end as usize])
        };
        Ok(metadata.map_err(|error| ApiError::Internal(error.to_string()))?.deleted)
    }

    /// The object as a tree in the version of `kind`, with its resourceVersion.
    pub fn tree(&self, kind: &Kind, entry: &Entry, revision: Revision) -> ApiResult<Tree> {
        let stored = if self.is_too_deep(entry) {
            self.stored_tree(&entry.object)?
        } else {
            let parsed = json_tree::parse(&self.plain(&entry.object)?);
            parsed.map_err(|error| ApiError::Internal(corrupt(&entry.object, &error.to_string())))?
        };
        self.served(kind, &entry.object, stored, revision)
    }

    /// A stored tree as `kind` serves it.
    fn served(&self, kind: &Kind, object: &Object, mut tree: Tree, revision: Revision) -> ApiResult<Tree> {
        #[cfg(test)]
        self.decodes.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let stored = tree.get("apiVersion").and_then(Tree::as_str).unwrap_or_default();
        let is_converted = kind.translation.is_some() && *object.version != *stored;
        if kind.converts && !is_converted {
            if let Some(why) = kind.strategy.unreadable(stored) {
                return Err(ApiError::Plain(why));
            }
            tree = kind.strategy.from_stored(tree);
            tree["apiVersion"] = Tree::String(kind.api_version.clone());
            tree["kind"] = Tree::String(kind.resource.kind.clone());
        }
        set_revision(&mut tree, revision);
        Ok(tree)
    }

    /// The tree of any content, without managedFields if it is read from the store.
    pub fn lean_tree(&self, kind: &Kind, content: Content<'_>) -> ApiResult<Tree> {
        match content {
            Content::Entry(entry, revision) if self.is_lost(&entry.object) => {
                Ok(self.remains(kind, &entry.object, revision))
            }
            Content::Entry(entry, revision) if self.is_too_deep(entry) => self.tree(kind, entry, revision),
            Content::Entry(entry, revision) => {
                #[cfg(test)]
                self.lean_decodes.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                let plain = self.plain(&entry.object)?;
                let tree = crate::resources::storage::without_managed_fields::parse(&plain);
                let tree = tree.map_err(|error| ApiError::Internal(error.to_string()))?;
                self.served(kind, &entry.object, tree, revision)
            }
            Content::Tree(tree) => Ok(tree.clone()),
        }
    }

    /// Decodes an object.
    pub fn content_tree<'a>(&self, kind: &Kind, content: Content<'a>) -> ApiResult<Cow<'a, Tree>> {
        match content {
            Content::Entry(entry, revision) => self.tree(kind, entry, revision).map(Cow::Owned),
            Content::Tree(tree) => Ok(Cow::Borrowed(tree)),
        }
    }

    /// Writes the JSON of the object as `kind` serves it; list items omit kind and apiVersion.
    pub fn write(&self, kind: &Kind, content: Content<'_>, item: bool, out: &mut Vec<u8>) -> ApiResult<()> {
        match content {
            Content::Entry(entry, revision) if !kind.converts && !self.is_too_deep(entry) => {
                let plain = self.plain(&entry.object)?;
                splice(&plain, entry.object.revision_at as usize, revision, item, out);
            }
            content => {
                let tree = self.content_tree(kind, content)?;
                write_tree(&tree, item, out);
            }
        }
        Ok(())
    }

    /// The whole JSON of an object of which [`Self::write`] would leave out content, so that its owner can save it.
    pub fn untruncated(&self, kind: &Kind, entry: &Entry, revision: Revision) -> Option<Vec<u8>> {
        let is_as_stored =
            !kind.converts || (kind.custom.is_some() && *entry.object.version == *kind.api_version);
        let plain = (is_as_stored && self.is_too_deep(entry)).then(|| self.plain(&entry.object).ok())??;
        let mut out = Vec::new();
        splice(&plain, entry.object.revision_at as usize, revision, false, &mut out);
        depth::loses_content(&plain).then_some(out)
    }

    /// Writes the JSON of the metadata with the resourceVersion.
    pub fn write_metadata(&self, kind: &Kind, content: Content<'_>, out: &mut Vec<u8>) -> ApiResult<()> {
        match content {
            Content::Entry(entry, revision) if is_plain(kind, entry) && !self.is_too_deep(entry) => {
                let (at, end) = (entry.object.revision_at as usize, entry.object.metadata.end as usize);
                out.push(b'{');
                write_revision(revision, out);
                out.extend_from_slice(&entry.object.bytes[at..end]);
            }
            content => {
                let tree = match content {
                    Content::Entry(entry, revision) if self.is_lost(&entry.object) => {
                        Cow::Owned(self.remains(kind, &entry.object, revision))
                    }
                    _ => self.content_tree(kind, content)?,
                };
                let empty = Tree::Object(json_tree::Map::new());
                serde_json::to_writer(&mut *out, tree.get("metadata").unwrap_or(&empty))
                    .expect("serializing into memory does not fail");
            }
        }
        Ok(())
    }
}

/// Whether the stored bytes of the metadata can be served as they are.
fn is_plain(kind: &Kind, entry: &Entry) -> bool {
    entry.object.sealing.is_none() && !kind.strategy.converts_metadata()
}

/// The JSON of an object after its opening brace, kind and apiVersion.
pub fn without_type<'a>(kind: &Kind, json: &'a [u8]) -> &'a [u8] {
    let start =
        crate::resources::catalog::prefix(&kind.resource.kind, &kind.api_version).len() - METADATA_KEY;
    &json[start..]
}

/// Number of unreadable objects that an error names.
const UNREADABLE_MAX: usize = 100;

/// The text with which upstream reports an object that it cannot decrypt.
fn corrupt(object: &Object, why: &str) -> String {
    format!(
        "StorageError: corrupt object, Code: 7, Key: {}, ResourceVersion: 0, AdditionalErrorMsg: data from the storage is not transformable revision=0: {why}",
        path(object)
    )
}

/// The path of an object in upstream's storage.
fn path(object: &Object) -> String {
    let Key { resource, namespace, name } = &object.key;
    format!("/registry/{resource}/{namespace}/{name}")
}

/// The identity that the ciphertext is bound to.
fn bond(object: &Object) -> AssociatedData<'_> {
    AssociatedData {
        resource: &object.key.resource,
        namespace: &object.key.namespace,
        name: &object.key.name,
        uid: &object.uid,
    }
}

/// An object in plain JSON that starts with `prefix`.
fn assemble(
    key: Key,
    version: Arc<str>,
    prefix: &str,
    tree: &Tree,
    attributes: Vec<(Arc<str>, Arc<str>)>,
) -> Object {
    let (bytes, metadata) = encode(prefix, tree);
    let meta = tree.get("metadata");
    let owners = meta.and_then(|meta| meta.get("ownerReferences")).and_then(Tree::as_array);
    let owners = owners.map_or(&[][..], Vec::as_slice).iter();
    Object {
        key,
        uid: text(meta, "uid").into(),
        version,
        sealing: None,
        labels: pairs(meta.and_then(|meta| meta.get("labels"))),
        attributes,
        owners: owners.map(|owner| Arc::<str>::from(text(Some(owner), "uid"))).collect(),
        metadata: u32::try_from(metadata.start).expect("bodies are small")
            ..u32::try_from(metadata.end).expect("bodies are small"),
        revision_at: u32::try_from(prefix.len() + 1).expect("prefixes are short"),
        bytes,
    }
}

/// The JSON of a tree in stored order (prefix, metadata without resourceVersion,
/// the rest), and the range of the metadata object in it.
fn encode(prefix: &str, tree: &Tree) -> (Bytes, std::ops::Range<usize>) {
    let start = prefix.len();
    let mut end = start;
    let Ok(bytes) = exact::bytes(|out| {
        out.extend_from_slice(prefix.as_bytes());
        write_members(tree.get("metadata"), &["resourceVersion"], out);
        end = out.len();
        for (key, value) in tree.as_object().into_iter().flatten().filter(|(key, _)| !is_envelope(key)) {
            out.push(b',');
            write_member(key, value, out);
        }
        out.push(b'}');
        Ok::<_, Infallible>(())
    });
    (bytes, start..end)
}

/// The indexed attributes of an object, sorted.
fn attributes(kind: &Kind, tree: &Tree, stored: &Tree) -> Vec<(Arc<str>, Arc<str>)> {
    let found = kind.strategy.attributes(stored);
    let held = match &*kind.stored_as {
        "services" => super::node_ports::attributes(tree),
        _ => Vec::new(),
    };
    let mut attributes = Vec::with_capacity(found.len() + held.len());
    attributes.extend(found.into_iter().map(|(name, value)| (shared(name), value.into())));
    attributes.extend(held);
    attributes.sort();
    attributes
}

/// Names of attributes that a thread keeps. The built-in kinds have a few dozen.
const NAMES_MAX: usize = 4096;

/// The one copy of an attribute's name that this thread's objects share.
fn shared(name: &str) -> Arc<str> {
    thread_local! {
        static NAMES: RefCell<HashSet<Arc<str>>> = RefCell::default();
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

fn is_envelope(key: &str) -> bool {
    matches!(key, "kind" | "apiVersion" | "metadata")
}

fn write_members(tree: Option<&Tree>, skip: &[&str], out: &mut Vec<u8>) {
    out.push(b'{');
    let members =
        tree.and_then(Tree::as_object).into_iter().flatten().filter(|(key, _)| !skip.contains(&key.as_str()));
    for (index, (key, value)) in members.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write_member(key, value, out);
    }
    out.push(b'}');
}

fn write_member(key: &str, value: &Tree, out: &mut Vec<u8>) {
    serde_json::to_writer(&mut *out, key).expect("serializing into memory does not fail");
    out.push(b':');
    value.write(out);
}

fn write_tree(tree: &Tree, item: bool, out: &mut Vec<u8>) {
    if item {
        return write_members(Some(tree), &["kind", "apiVersion"], out);
    }
    out.push(b'{');
    let first = ["kind", "apiVersion", "metadata"]
        .into_iter()
        .filter_map(|key| tree.get(key).map(|value| (key, value)));
    let rest = tree
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(key, _)| !is_envelope(key))
        .map(|(key, value)| (key.as_str(), value));
    for (index, (key, value)) in first.chain(rest).enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write_member(key, value, out);
    }
    out.push(b'}');
}

/// Copies stored bytes and inserts the revision, in one pass.
fn splice(plain: &[u8], at: usize, revision: Revision, item: bool, out: &mut Vec<u8>) {
    out.reserve(plain.len() + REVISION_MAX);
    let mut from = 0;
    if item {
        out.push(b'{');
        from = at - 1 - METADATA_KEY;
    }
    out.extend_from_slice(&plain[from..at]);
    write_revision(revision, out);
    out.extend_from_slice(&plain[at..]);
}

fn write_revision(revision: Revision, out: &mut Vec<u8>) {
    write!(out, "\"resourceVersion\":\"{revision}\",").expect("writing to a vector does not fail");
}

/// Sets the resourceVersion of a tree.
pub fn set_revision(tree: &mut Tree, revision: Revision) {
    if let Some(Tree::Object(metadata)) = tree.get_mut("metadata") {
        metadata.insert("resourceVersion".to_owned(), Tree::String(revision.to_string()));
    }
}

fn text<'a>(tree: Option<&'a Tree>, key: &str) -> &'a str {
    tree.and_then(|tree| tree.get(key)).and_then(Tree::as_str).unwrap_or_default()
}

fn pairs(map: Option<&Tree>) -> Vec<(Arc<str>, Arc<str>)> {
    let Some(map) = map.and_then(Tree::as_object) else { return Vec::new() };
    let pair =
        |(key, value): (&String, &Tree)| (key.as_str().into(), value.as_str().unwrap_or_default().into());
    // Allocates exactly once, because the length of a map is known.
    let mut pairs: Vec<(Arc<str>, Arc<str>)> = map.iter().map(pair).collect();
    pairs.sort();
    pairs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_item_omits_kind_and_api_version() {
        let tree = json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": "a", "resourceVersion": "3"}, "data": {"k": "v"}});
        let prefix = crate::resources::catalog::prefix("ConfigMap", "v1");
        let (bytes, metadata) = encode(&prefix, &tree);
        assert_eq!(&bytes[metadata.clone()], br#"{"name":"a"}"#);
        let mut out = Vec::new();
        splice(&bytes, metadata.start + 1, Revision(7), true, &mut out);
        assert_eq!(
            String::from_utf8_lossy(&out),
            r#"{"metadata":{"resourceVersion":"7","name":"a"},"data":{"k":"v"}}"#
        );
        let mut whole = Vec::new();
        splice(&bytes, metadata.start + 1, Revision(7), false, &mut whole);
        let read: Tree = serde_json::from_slice(&whole).expect("JSON");
        assert_eq!(read["metadata"]["resourceVersion"], "7");
        assert_eq!(read["kind"], "ConfigMap");
    }
}
