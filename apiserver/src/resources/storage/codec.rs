//! Converts between trees and stored bytes. Stored bytes are JSON that starts
//! with kind and apiVersion, followed by metadata without resourceVersion. So
//! the revision can be inserted, and a list item can omit the first two,
//! without parsing the rest. Decides that layout and encryption; never
//! validates.

use crate::resources::catalog::ServedKind;
use crate::resources::status::{ApiError, ApiResult, StatusCause};
use crate::resources::storage::depth;
use crate::resources::storage::empties;
use crate::resources::storage::layout::{PrintedObject, attributes, write_tree};
use crate::resources::storage::recent::RecentTexts;
use crate::stored;
use access::seal::{Keyring, OsRandom};
use arc_swap::ArcSwap;
use bytes::Bytes;
use jiff::Timestamp;
use json_tree::json;
use memchr::memmem::Finder;
use mvcc::{Entry, Key, ObjectBytes, Revision, StoredObject};
use raft_store::history::EVIDENCE;
use schema::Tree;
use schema::budget::{OBJECT, TreeLimitError};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

/// Length of `"metadata":`, which precedes the metadata object.
const METADATA_KEY: usize = "\"metadata\":".len();

/// Longest inserted resourceVersion in bytes.
const REVISION_MAX: usize = "\"resourceVersion\":\"18446744073709551615\",".len();

/// Encodes, decodes, encrypts and decrypts stored bytes.
#[derive(Clone)]
pub struct StorageCodec {
    keyring: Option<Arc<Keyring>>,
    /// The resources that are encrypted besides Secrets.
    encrypted: Arc<ArcSwap<BTreeSet<String>>>,
    /// Whether objects that cannot be decrypted are listed by their metadata and can be deleted.
    accepts_lost: bool,
    /// Texts that are canonical and not too deep.
    recent: Arc<RecentTexts>,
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
pub enum ResponseContent<'a> {
    /// A stored version and the revision to show (that of a deletion differs from the entry's).
    Entry(&'a Entry, Revision),
    /// An object that is not stored, such as the result of a dry run, a review or a scale.
    Tree(&'a Tree),
}

impl StorageCodec {
    /// A codec that encrypts with this keyring; without one, everything is stored in plain text.
    pub fn new(keyring: Option<Arc<Keyring>>, accepts_lost: bool) -> Self {
        Self {
            keyring,
            encrypted: Arc::default(),
            accepts_lost,
            recent: Arc::default(),
            #[cfg(test)]
            lean_decodes: Arc::default(),
            #[cfg(test)]
            decodes: Arc::default(),
        }
    }

    /// Encodes a tree for the store, with its indexed attributes. Every write passes here, so nothing is stored that is too deep
    /// for a reader.
    pub fn object(&self, kind: &ServedKind, key: Key, tree: &Tree) -> ApiResult<StoredObject> {
        if let Some(why) = kind.strategy.unstorable() {
            return Err(ApiError::Internal(why));
        }

        let mut stored = if kind.converts {
            Cow::Owned(kind.strategy.to_stored(tree.clone()))
        } else {
            Cow::Borrowed(tree)
        };

        let mut printed = PrintedObject::of(&kind.stored.prefix, &stored);

        if printed.outline.has_empty_list && !kind.converts {
            stored = empties::settled(&kind.schema, stored);

            if let Cow::Owned(settled) = &stored {
                printed = PrintedObject::of(&kind.stored.prefix, settled);
            }
        }

        if printed.outline.depth > OBJECT.depth && depth::is_excessive(&printed.bytes) {
            return Err(ApiError::too_large(TreeLimitError::Depth(OBJECT.depth)));
        }

        if printed.is_canonical {
            self.recent.add(&printed.bytes);
        }

        let version = kind.stored.api_version.clone();
        let attributes = attributes(kind, tree, &stored);
        Ok(self.sealed(printed.into_object(key, version, &stored, attributes)))
    }

    /// Encodes a record of evidence, which has no kind.
    pub(crate) fn evidence(&self, key: Key, tree: &Tree) -> StoredObject {
        let printed = PrintedObject::of("{\"metadata\":", tree);
        self.sealed(printed.into_object(key, "v1".into(), tree, Vec::new()))
    }

    /// Sets the resources that are encrypted besides Secrets.
    pub fn encrypt(&self, resources: BTreeSet<String>) {
        self.encrypted.store(Arc::new(resources));
    }

    /// The keys, if the object is to be encrypted.
    fn keyring_for(&self, key: &Key) -> Option<&Keyring> {
        let is_read_without_keys =
            || stored::is_own(key) || api_objects::credentials::is_record(&key.resource);
        let is_chosen = || self.encrypted.load().contains(&*key.resource) && !is_read_without_keys();

        self.keyring
            .as_deref()
            .filter(|_| ["secrets", EVIDENCE].contains(&&*key.resource) || is_chosen())
    }

    fn sealed(&self, object: StoredObject) -> StoredObject {
        let Some(keyring) = self.keyring_for(&object.key) else {
            return object;
        };

        let sealed = keyring.seal(stored::identity(&object), &object.bytes.read(), &mut OsRandom);
        let sealing = Keyring::id_of(&sealed).map(Arc::from);

        StoredObject {
            sealing,
            bytes: Bytes::copy_from_slice(&sealed).into(),
            metadata: 0..0,
            ..object
        }
    }

    /// Whether a readable object is encrypted otherwise than a new one would be.
    pub fn is_stale(&self, object: &StoredObject) -> bool {
        let wanted = self.keyring_for(&object.key).map(Keyring::current);
        wanted.as_deref() != object.sealing.as_deref() && !self.is_lost(object)
    }

    /// The same object, encrypted as a new one would be.
    pub fn resealed(&self, object: &StoredObject) -> ApiResult<StoredObject> {
        let bytes = Bytes::copy_from_slice(&self.plain(object)?);
        let start = object.revision_at - 1;

        let mut rest =
            serde_json::Deserializer::from_slice(&bytes[start as usize..]).into_iter::<IgnoredAny>();

        rest.next()
            .transpose()
            .map_err(|error| ApiError::Internal(error.to_string()))?;

        let metadata = start..start + u32::try_from(rest.byte_offset()).expect("bodies are small");

        Ok(self.sealed(StoredObject {
            sealing: None,
            bytes: bytes.into(),
            metadata,
            ..object.clone()
        }))
    }

    /// The object as a tree in the version in which it is stored, without resourceVersion.
    pub fn stored_tree(&self, object: &StoredObject) -> ApiResult<Tree> {
        let plain = self.plain(object)?;

        let tree = if depth::is_excessive(&plain) {
            depth::truncated(&plain)
        } else {
            json_tree::parse_lazily(plain.into_owned().into())
        };

        tree.map_err(|error| ApiError::Internal(corrupt(object, &error.to_string())))
    }

    /// Whether readers get only a part of the object; see [`depth`]. The bytes of a version are looked at once.
    pub fn is_too_deep(&self, entry: &Entry) -> bool {
        let fits = |object: &StoredObject| {
            let Ok(plain) = self.plain(object) else {
                return false;
            };

            let is_own = self.recent.contains(&plain);

            if is_own {
                entry.note_canonical();
            }

            is_own || !depth::is_excessive(&plain)
        };

        !entry.passes(fits) && self.plain(&entry.object).is_ok()
    }

    /// Whether the stored bytes are there, but are no JSON. No release has written such bytes, and checksums protect them.
    pub fn is_malformed(&self, object: &StoredObject) -> bool {
        self.plain(object).is_ok() && self.stored_tree(object).is_err()
    }

    /// Why the object cannot be read as it was written, if that is so.
    pub fn damage(&self, entry: &Entry) -> Option<String> {
        match self.missing_key(&entry.object) {
            Some(id) => Some(format!("its encryption key {id} is missing")),
            None => self
                .is_too_deep(entry)
                .then(|| format!("it has {}", TreeLimitError::Depth(OBJECT.depth))),
        }
    }

    /// The id of the key that has encrypted the object, if this server lacks it.
    pub fn missing_key<'a>(&self, object: &'a StoredObject) -> Option<&'a str> {
        let is_known = |id: &str| self.keyring.as_ref().is_some_and(|keyring| keyring.contains(id));
        object.sealing.as_deref().filter(|id| !is_known(id))
    }

    /// A stored object as a webhook has converted it to the version of `kind`. Its `version` remains that in which it is
    /// stored, which tells it apart from an object that was stored in the version of `kind`.
    pub fn converted(&self, kind: &ServedKind, entry: &Entry, tree: &Tree) -> Entry {
        let prefix = crate::resources::catalog::prefix(&kind.resource.kind, &kind.api_version);
        let key = entry.object.key.clone();
        let version = entry.object.version.clone();

        let object =
            PrintedObject::of(&prefix, tree).into_object(key, version, tree, attributes(kind, tree, tree));

        Entry::new(object, entry.revision, entry.created)
    }

    /// The stored bytes of an object, decrypted if necessary.
    pub fn plain<'a>(&self, object: &'a StoredObject) -> ApiResult<Cow<'a, [u8]>> {
        stored::plain(object, self.keyring.as_deref())
            .map_err(|error| ApiError::Internal(corrupt(object, &error.to_string())))
    }

    /// Whether the object cannot be decrypted, and this server was started to accept that.
    pub fn is_lost(&self, object: &StoredObject) -> bool {
        self.accepts_lost && self.plain(object).is_err()
    }

    /// The error for a list that contains objects whose key is missing.
    pub fn check_readable(&self, kind: &ServedKind, entries: &[Arc<Entry>]) -> ApiResult<()> {
        let Some(keyring) = &self.keyring else {
            return Ok(());
        };

        let key_of = |entry: &Arc<Entry>| entry.object.sealing.clone().filter(|id| !keyring.contains(id));

        let lost = entries
            .iter()
            .filter_map(|entry| key_of(entry).map(|id| (entry, id)));

        let cause = |(entry, id): (&Arc<Entry>, Arc<str>)| StatusCause {
            reason: "UnexpectedServerResponse".into(),
            message: corrupt(&entry.object, &format!("encryption key {id} not found")),
            field: path(&entry.object),
        };

        let mut causes: Vec<StatusCause> = lost.take(UNREADABLE_MAX).map(cause).collect();

        if causes.is_empty() {
            return Ok(());
        }

        if causes.len() == UNREADABLE_MAX {
            let message = "too many errors, the list is truncated".into();

            causes.push(StatusCause {
                reason: "FieldValueTooMany".into(),
                message,
                field: String::new(),
            });
        }

        Err(ApiError::Unreadable {
            resource: kind.group_resource.clone(),
            causes,
        })
    }

    /// What is known about an object that cannot be decrypted. Its owners are left out, so that it is not collected as
    /// garbage.
    fn remains(&self, kind: &ServedKind, object: &StoredObject, revision: Revision) -> Tree {
        let labels = object
            .labels
            .iter()
            .map(|(name, value)| (name.to_string(), value.to_string().into()));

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
    pub fn deleted(&self, object: &StoredObject) -> ApiResult<Option<Timestamp>> {
        let metadata: serde_json::Result<DeletionMark> = if object.sealing.is_some() {
            serde_json::from_slice(&self.plain(object)?).map(|whole: WithDeletionMark| whole.metadata)
        } else {
            serde_json::from_slice(
                &object
                    .bytes
                    .read_part(object.metadata.start as usize..object.metadata.end as usize),
            )
        };

        Ok(metadata
            .map_err(|error| ApiError::Internal(error.to_string()))?
            .deleted)
    }

    /// Like [`Self::deleted`], for versions that are asked again and again. Most of them do not contain the name of the field.
    pub fn deleted_version(&self, entry: &Entry) -> ApiResult<Option<Timestamp>> {
        static NAME: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new("\"deletionTimestamp\""));
        let object = &entry.object;

        if object.sealing.is_none() && !self.is_too_deep(entry) {
            let is_json = entry.is_canonical()
                || (lazy_tree(entry, object.bytes.read()).is_ok() && entry.is_canonical());

            let metadata = object.metadata.start as usize..object.metadata.end as usize;

            if is_json && NAME.find(&object.bytes.read_part(metadata)).is_none() {
                return Ok(None);
            }
        }

        self.deleted(object)
    }

    /// The object as a tree in the version of `kind`, with its resourceVersion. Its maps are parsed when they are used, and each
    /// of them keeps a copy of all stored bytes in memory.
    pub fn tree(&self, kind: &ServedKind, entry: &Entry, revision: Revision) -> ApiResult<Tree> {
        let stored = if self.is_too_deep(entry) {
            self.stored_tree(&entry.object)?
        } else {
            let parsed = lazy_tree(entry, self.plain(&entry.object)?);
            parsed.map_err(|error| ApiError::Internal(corrupt(&entry.object, &error.to_string())))?
        };

        self.served(kind, &entry.object, stored, revision)
    }

    /// A stored tree as `kind` serves it.
    fn served(
        &self,
        kind: &ServedKind,
        object: &StoredObject,
        mut tree: Tree,
        revision: Revision,
    ) -> ApiResult<Tree> {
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
    pub fn lean_tree(&self, kind: &ServedKind, content: ResponseContent<'_>) -> ApiResult<Tree> {
        match content {
            ResponseContent::Entry(entry, revision) if self.is_lost(&entry.object) => {
                Ok(self.remains(kind, &entry.object, revision))
            }
            ResponseContent::Entry(entry, revision) if self.is_too_deep(entry) => {
                self.tree(kind, entry, revision)
            }
            ResponseContent::Entry(entry, revision) => {
                #[cfg(test)]
                self.lean_decodes
                    .fetch_add(1, std::sync::atomic::Ordering::Relaxed);

                let tree = lazy_tree(entry, self.plain(&entry.object)?);
                let mut tree = tree.map_err(|error| ApiError::Internal(error.to_string()))?;

                if let Some(Tree::Object(metadata)) = tree.get_mut("metadata") {
                    metadata.remove("managedFields");
                }

                self.served(kind, &entry.object, tree, revision)
            }
            ResponseContent::Tree(tree) => Ok(tree.clone()),
        }
    }

    /// Decodes an object.
    pub fn content_tree<'a>(
        &self,
        kind: &ServedKind,
        content: ResponseContent<'a>,
    ) -> ApiResult<Cow<'a, Tree>> {
        match content {
            ResponseContent::Entry(entry, revision) => self.tree(kind, entry, revision).map(Cow::Owned),
            ResponseContent::Tree(tree) => Ok(Cow::Borrowed(tree)),
        }
    }

    /// Writes the JSON of the object as `kind` serves it; list items omit kind and apiVersion.
    pub fn write(
        &self,
        kind: &ServedKind,
        content: ResponseContent<'_>,
        item: bool,
        out: &mut Vec<u8>,
    ) -> ApiResult<()> {
        match content {
            ResponseContent::Entry(entry, revision) if !kind.converts && !self.is_too_deep(entry) => {
                let object = &entry.object;
                let opened = object.sealing.as_ref().map(|_| self.plain(object)).transpose()?;
                let opened = opened.map(|plain| ObjectBytes::from(plain.into_owned()));

                splice(
                    opened.as_ref().unwrap_or(&object.bytes),
                    object.revision_at as usize,
                    revision,
                    item,
                    out,
                );
            }
            content => {
                let tree = self.content_tree(kind, content)?;
                write_tree(&tree, item, out);
            }
        }

        Ok(())
    }

    /// The whole JSON of an object of which [`Self::write`] would leave out content, so that its owner can save it.
    pub fn untruncated(&self, kind: &ServedKind, entry: &Entry, revision: Revision) -> Option<Vec<u8>> {
        let is_as_stored =
            !kind.converts || (kind.custom.is_some() && *entry.object.version == *kind.api_version);

        let plain = (is_as_stored && self.is_too_deep(entry)).then(|| self.plain(&entry.object).ok())??;

        depth::loses_content(&plain).then(|| {
            let mut out = Vec::new();

            splice(
                &plain.into_owned().into(),
                entry.object.revision_at as usize,
                revision,
                false,
                &mut out,
            );

            out
        })
    }

    /// Writes the JSON of the metadata with the resourceVersion.
    pub fn write_metadata(
        &self,
        kind: &ServedKind,
        content: ResponseContent<'_>,
        out: &mut Vec<u8>,
    ) -> ApiResult<()> {
        match content {
            ResponseContent::Entry(entry, revision) if is_plain(kind, entry) && !self.is_too_deep(entry) => {
                let at = entry.object.revision_at as usize;
                let end = entry.object.metadata.end as usize;
                out.push(b'{');
                write_revision(revision, out);
                entry.object.bytes.append_to(at..end, out);
            }
            content => {
                let tree = match content {
                    ResponseContent::Entry(entry, revision) if self.is_lost(&entry.object) => {
                        Cow::Owned(self.remains(kind, &entry.object, revision))
                    }
                    _ => self.content_tree(kind, content)?,
                };

                let empty = Tree::Object(json_tree::Map::new());
                tree.get("metadata").unwrap_or(&empty).write(out);
            }
        }

        Ok(())
    }
}

/// Whether the stored bytes of the metadata can be served as they are.
fn is_plain(kind: &ServedKind, entry: &Entry) -> bool {
    entry.object.sealing.is_none() && !kind.strategy.converts_metadata()
}

/// The JSON of an object after its opening brace, kind and apiVersion.
pub fn without_type<'a>(kind: &ServedKind, json: &'a [u8]) -> &'a [u8] {
    let start =
        crate::resources::catalog::prefix(&kind.resource.kind, &kind.api_version).len() - METADATA_KEY;

    &json[start..]
}

/// Number of unreadable objects that an error names.
const UNREADABLE_MAX: usize = 100;

/// The text with which upstream reports an object that it cannot decrypt.
fn corrupt(object: &StoredObject, why: &str) -> String {
    format!(
        "StorageError: corrupt object, Code: 7, Key: {}, ResourceVersion: 0, AdditionalErrorMsg: data from the storage is not transformable revision=0: {why}",
        path(object)
    )
}

/// The path of an object in upstream's storage.
fn path(object: &StoredObject) -> String {
    let Key {
        resource,
        namespace,
        name,
    } = &object.key;

    format!("/registry/{resource}/{namespace}/{name}")
}

/// The tree of a version that is not too deep. Its bytes are checked unless they are known to be canonical.
fn lazy_tree(entry: &Entry, plain: Cow<'_, [u8]>) -> serde_json::Result<Tree> {
    let text = plain.into_owned().into();

    if entry.is_canonical() {
        return Ok(json_tree::parse_printed(text));
    }

    let (tree, is_canonical) = json_tree::parse_checked(text)?;

    if is_canonical {
        entry.note_canonical();
    }

    Ok(tree)
}

/// Copies stored bytes and inserts the revision, in one pass.
fn splice(plain: &ObjectBytes, at: usize, revision: Revision, item: bool, out: &mut Vec<u8>) {
    out.reserve(plain.len() + REVISION_MAX);
    let mut from = 0;

    if item {
        out.push(b'{');
        from = at - 1 - METADATA_KEY;
    }

    plain.append_to(from..at, out);
    write_revision(revision, out);
    plain.append_to(at..plain.len(), out);
}

fn write_revision(revision: Revision, out: &mut Vec<u8>) {
    out.extend_from_slice(b"\"resourceVersion\":\"");
    serde_json::to_writer(&mut *out, &revision.0).expect("writing to a vector does not fail");
    out.extend_from_slice(b"\",");
}

/// Sets the resourceVersion of a tree.
pub fn set_revision(tree: &mut Tree, revision: Revision) {
    if let Some(Tree::Object(metadata)) = tree.get_mut("metadata") {
        metadata.put("resourceVersion".into(), Tree::String(revision.0.to_string()));
    }
}

#[cfg(test)]
mod tests;
