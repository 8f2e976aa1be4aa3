//! The types that a writer proposes: keys, objects, preconditions and transactions.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use crate::object_bytes::ObjectBytes;

/// A position in the store's history. Each change of an object has its own revision, which becomes the object's
/// resourceVersion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Revision(pub u64);

impl Revision {
    /// The revision of an empty store.
    pub const ZERO: Self = Self(0);

    /// The revision after this one.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// A term of leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Term(pub u64);

impl fmt::Display for Term {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// The key of an object. Ordered by resource, namespace, name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The plural name, followed by the group if there is one: `configmaps`, `deployments.apps`.
    pub resource: Arc<str>,
    /// Empty for cluster-scoped resources.
    pub namespace: Arc<str>,
    /// The name, unique within resource and namespace.
    pub name: Arc<str>,
}

impl Key {
    /// Builds a key from its three parts.
    pub fn new(
        resource: impl Into<Arc<str>>,
        namespace: impl Into<Arc<str>>,
        name: impl Into<Arc<str>>,
    ) -> Self {
        Self {
            resource: resource.into(),
            namespace: namespace.into(),
            name: name.into(),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}/{}", self.resource, self.namespace, self.name)
    }
}

/// An object as its writer proposes it. It contains everything that the store needs to know about the object, so that
/// the store never parses `bytes`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredObject {
    /// The key under which the object is stored.
    pub key: Key,
    /// The uid. An object that is created again under the same key has another one.
    pub uid: Arc<str>,
    /// The group and version in which `bytes` is encoded: `v1`, `apps/v1`.
    pub version: Arc<str>,
    /// Id of the key that encrypted `bytes`; `None` for plain JSON.
    pub sealing: Option<Arc<str>>,
    /// The labels, sorted by name.
    pub labels: Vec<(Arc<str>, Arc<str>)>,
    /// Indexed selectable fields by upstream's name: `spec.nodeName`, `status.phase`.
    pub attributes: Vec<(Arc<str>, Arc<str>)>,
    /// Uids of the owners.
    pub owners: Vec<Arc<str>>,
    /// Byte range of the metadata object within `bytes`; `0..0` for encrypted objects.
    pub metadata: Range<u32>,
    /// Offset at which `"resourceVersion":"N",` is inserted on output: just after the `{` of the metadata.
    pub revision_at: u32,
    /// The content: JSON without metadata.resourceVersion, possibly encrypted.
    pub bytes: ObjectBytes,
}

impl StoredObject {
    /// The value of an indexed attribute.
    pub fn attribute(&self, name: &str) -> Option<&Arc<str>> {
        self.attributes
            .iter()
            .find(|(key, _)| &**key == name)
            .map(|(_, value)| value)
    }

    /// The value of a label.
    pub fn label(&self, name: &str) -> Option<&Arc<str>> {
        let position = self.labels.binary_search_by(|(key, _)| (**key).cmp(name)).ok()?;
        Some(&self.labels[position].1)
    }

    /// A copy with other bytes. It uses the strings of an earlier version or of a similar object where they are equal, so that the
    /// memory has them once.
    pub(crate) fn sharing(&self, other: &Self, bytes: ObjectBytes) -> Self {
        type Pair = (Arc<str>, Arc<str>);

        fn text(own: &Arc<str>, other: &Arc<str>) -> Arc<str> {
            if is_same(own, other) {
                other.clone()
            } else {
                own.clone()
            }
        }

        fn list<T>(own: &[T], other: &[T], share: impl Fn(&T, &T) -> T) -> Vec<T> {
            own.iter()
                .enumerate()
                .map(|(at, own)| share(own, other.get(at).unwrap_or(own)))
                .collect()
        }

        let pair = |own: &Pair, other: &Pair| (text(&own.0, &other.0), text(&own.1, &other.1));

        Self {
            key: Key {
                resource: text(&self.key.resource, &other.key.resource),
                namespace: text(&self.key.namespace, &other.key.namespace),
                name: text(&self.key.name, &other.key.name),
            },
            uid: text(&self.uid, &other.uid),
            version: text(&self.version, &other.version),
            sealing: self
                .sealing
                .as_ref()
                .map(|own| text(own, other.sealing.as_ref().unwrap_or(own))),
            labels: list(&self.labels, &other.labels, pair),
            attributes: list(&self.attributes, &other.attributes, pair),
            owners: list(&self.owners, &other.owners, text),
            metadata: self.metadata.clone(),
            revision_at: self.revision_at,
            bytes,
        }
    }

    /// The memory that this object is counted with, in bytes: its whole content, even if it shares a part, and the
    /// overhead of one entry.
    pub fn cost(&self) -> usize {
        /// Keys, pointers and tree nodes of one entry: measured at about 171 bytes, rounded up.
        const OVERHEAD: usize = 256;
        let pairs = self.labels.iter().chain(&self.attributes);
        self.bytes.len() + pairs.map(|(name, value)| name.len() + value.len()).sum::<usize>() + OVERHEAD
    }
}

/// As `==`, but it does not read strings that are shared.
pub(crate) fn is_same(one: &Arc<str>, other: &Arc<str>) -> bool {
    Arc::ptr_eq(one, other) || one == other
}

/// Who proposed a transaction, and when. It is only reported, and the stored data of earlier releases may lack it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WriteOrigin {
    /// The proposer's clock in microseconds since 1970.
    pub time_us: i64,
    /// The name of the user.
    pub user: Arc<str>,
    /// The field manager or the program.
    pub client: Arc<str>,
    /// The verb, followed by the subresource if there is one.
    pub request: Arc<str>,
}

/// One write within a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteOperation {
    /// Creates or replaces an object.
    Put(StoredObject),
    /// Deletes an object. The transaction is refused if there is none.
    Delete(Key),
}

impl WriteOperation {
    /// The key that is written or deleted.
    pub fn key(&self) -> &Key {
        match self {
            Self::Put(object) => &object.key,
            Self::Delete(key) => key,
        }
    }
}

/// A condition on the state before a transaction. The transaction is applied only if all its conditions hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Precondition {
    /// There is no object under the key.
    Absent(Key),
    /// There is an object under the key.
    Exists(Key),
    /// The object was last written at this revision.
    AtRevision(Key, Revision),
    /// The object has this uid.
    Uid(Key, Arc<str>),
    /// The object has an attribute with this value. Used to check that a namespace exists and is Active.
    Attribute {
        /// The key of the object.
        key: Key,
        /// The name of the attribute.
        name: Arc<str>,
        /// The value that the attribute must have.
        value: Arc<str>,
    },
    /// The namespace contains no object of any resource.
    NamespaceEmpty {
        /// The name of the namespace.
        namespace: Arc<str>,
    },
    /// There is no object of the resource, in one namespace or in all.
    RangeEmpty {
        /// The resource, as in [`Key`].
        resource: Arc<str>,
        /// `None` for all namespaces.
        namespace: Option<Arc<str>>,
    },
    /// No object of the range has changed after `since`. Does not hold if history no longer reaches back to `since`.
    Unchanged {
        /// The objects that must not have changed.
        range: Interest,
        /// The revision that the writer has read.
        since: Revision,
    },
}

impl Precondition {
    /// The object that the condition checks, if it is a single one.
    pub fn subject(&self) -> Option<&Key> {
        match self {
            Self::Absent(key)
            | Self::Exists(key)
            | Self::AtRevision(key, _)
            | Self::Uid(key, _)
            | Self::Attribute { key, .. }
            | Self::Unchanged {
                range: Interest::Object(key),
                ..
            } => Some(key),
            Self::NamespaceEmpty { .. } | Self::RangeEmpty { .. } | Self::Unchanged { .. } => None,
        }
    }
}

/// A set of objects that a watcher follows or a precondition depends on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Interest {
    /// Every object of a resource.
    Resource(Arc<str>),
    /// Every object of a resource in one namespace.
    Namespace {
        /// The resource, as in [`Key`].
        resource: Arc<str>,
        /// The name of the namespace.
        namespace: Arc<str>,
    },
    /// One object.
    Object(Key),
    /// Every object of a resource whose attribute has a value.
    Attribute {
        /// The resource, as in [`Key`].
        resource: Arc<str>,
        /// The name of the attribute.
        name: Arc<str>,
        /// The value of the attribute.
        value: Arc<str>,
    },
    /// Every object, of any resource, whose owners include this uid.
    Owner(Arc<str>),
}

impl Interest {
    /// Whether a version of an object belongs to the set.
    pub fn covers(&self, object: &StoredObject) -> bool {
        let key = &object.key;

        match self {
            Self::Resource(resource) => key.resource == *resource,
            Self::Namespace { resource, namespace } => {
                key.resource == *resource && key.namespace == *namespace
            }
            Self::Object(wanted) => key == wanted,
            Self::Attribute {
                resource,
                name,
                value,
            } => key.resource == *resource && object.attribute(name) == Some(value),
            Self::Owner(uid) => object.owners.contains(uid),
        }
    }
}

/// Writes that are applied all together or not at all.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Transaction {
    /// Conditions on the state before the first operation. All must hold.
    pub preconditions: Vec<Precondition>,
    /// The writes, applied in order. Each has its own revision.
    pub operations: Vec<WriteOperation>,
    /// The term in which the writer's member leads. The transaction is refused in any other term.
    pub fence: Option<Term>,
    /// The user and the client that propose the transaction.
    pub origin: Option<Arc<WriteOrigin>>,
}

/// The kinds of command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandBody {
    /// Writes objects.
    Transact(Transaction),
    /// Removes history at or below a revision.
    Compact(Revision),
    /// Raises the replicated feature level. A level that is not higher than the current one changes nothing.
    RaiseFeatureLevel {
        /// The new level.
        level: u32,
        /// Log index of the membership whose members all support the level. The replica refuses the command if the
        /// membership has changed since.
        membership: u64,
    },
}
