//! Calls, answers and changes in the types of the simulator. The checks use these and no type of the store.
//!
//! Every written version has an [`WriteId`], so that a version that is read or watched can be traced to the write that
//! created it.

use std::fmt;

/// The resources of a run. The objects of the first one are the namespaces of the others.
pub const RESOURCES: [&str; 3] = ["namespaces", "configmaps", "pods"];
/// The namespaces, which are also the names of the objects of the first resource.
pub const NAMESPACES: [&str; 2] = ["blue", "green"];
/// The names of other objects. There are few, so that clients conflict.
pub const NAMES: [&str; 4] = ["a", "b", "c", "d"];
/// Values of the indexed attribute.
pub const TAGS: [&str; 3] = ["n1", "n2", "n3"];
/// Values of the indexed attribute of a namespace. New objects are only created in a namespace with the first value.
pub const PHASES: [&str; 2] = ["Active", "Terminating"];
pub const OWNERS: [&str; 2] = ["o1", "o2"];

/// The key of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SimKey {
    /// One of [`RESOURCES`].
    pub resource: &'static str,
    /// One of [`NAMESPACES`], or empty.
    pub namespace: &'static str,
    /// One of [`NAMES`], or of [`NAMESPACES`].
    pub name: &'static str,
}

impl SimKey {
    /// The key of a namespace.
    pub fn of_namespace(name: &'static str) -> Self {
        Self {
            resource: RESOURCES[0],
            namespace: "",
            name,
        }
    }

    /// All keys, ordered by resource as in [`RESOURCES`], namespace and name.
    pub fn all() -> Vec<Self> {
        let mut keys: Vec<Self> = NAMESPACES.map(Self::of_namespace).to_vec();

        for resource in &RESOURCES[1..] {
            for namespace in NAMESPACES {
                keys.extend(NAMES.map(|name| Self {
                    resource,
                    namespace,
                    name,
                }));
            }
        }

        keys
    }
}

/// Identifies one step of one write, and so one version of one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId {
    pub call: u32,
    pub step: u8,
}

/// A version of an object as a client sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SimVersion {
    /// The revision that wrote it.
    pub revision: u64,
    /// The step that wrote it.
    pub id: WriteId,
    pub content: SimContent,
}

/// The part of an object that its writer chooses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SimContent {
    /// The indexed attribute.
    pub tag: &'static str,
    /// The step that created the object with this identity.
    pub uid: WriteId,
    pub owner: &'static str,
}

/// A set of objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SimScope {
    /// The objects of a resource.
    Resource(&'static str),
    /// The objects of a resource in a namespace.
    Namespace(&'static str, &'static str),
    Object(SimKey),
    /// The objects of a resource with a tag.
    Tag(&'static str, &'static str),
    /// The objects of any resource with an owner.
    Owner(&'static str),
}

impl SimScope {
    /// Whether the set contains an object with this key and content.
    pub fn covers(&self, key: &SimKey, content: &SimContent) -> bool {
        match self {
            Self::Resource(resource) => key.resource == *resource,
            Self::Namespace(resource, namespace) => key.resource == *resource && key.namespace == *namespace,
            Self::Object(object) => key == object,
            Self::Tag(resource, tag) => key.resource == *resource && content.tag == *tag,
            Self::Owner(owner) => content.owner == *owner,
        }
    }
}

/// A precondition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SimPrecondition {
    /// The object does not exist.
    Absent(SimKey),
    /// The object exists.
    Exists(SimKey),
    /// The object was last written at this revision.
    At(SimKey, u64),
    /// The object has this identity.
    Uid(SimKey, WriteId),
    /// The object has this tag.
    Tag(SimKey, &'static str),
    /// The namespace contains no object of any resource.
    NamespaceEmpty(&'static str),
    /// The namespace contains no object of the resource.
    RangeEmpty(&'static str, &'static str),
    /// No object of the set has changed since this revision.
    Unchanged(SimScope, u64),
}

/// One step of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteStep {
    /// Creates or replaces.
    Put(SimKey, SimContent),
    /// Deletes an object, which must exist.
    Delete(SimKey),
}

impl WriteStep {
    pub fn key(&self) -> &SimKey {
        match self {
            Self::Put(key, _) | Self::Delete(key) => key,
        }
    }
}

/// A transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimTransaction {
    /// All of them must hold.
    pub guards: Vec<SimPrecondition>,
    /// Applied in order, all or none.
    pub steps: Vec<WriteStep>,
    /// The term in which the write is valid.
    pub fence: Option<u64>,
}

/// A request of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SimRequest {
    Write(SimTransaction),
    /// Reads one object at the newest revision.
    Read(SimKey),
    /// Lists a resource at the newest revision.
    List(&'static str),
    /// Lists a resource at an earlier revision.
    ListAt(&'static str, u64),
    /// Compacts the history up to a revision.
    Compact(u64),
    /// Takes a snapshot and shortens the log.
    Snapshot,
}

/// The response to an [`SimRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SimResponse {
    /// All steps took effect.
    Applied {
        first: u64,
        last: u64,
        /// One version per step; for a deletion, the deleted one.
        versions: Vec<SimVersion>,
    },
    /// No step took effect because a precondition did not hold. The store defines the numbering.
    Refused { guard: usize },
    /// The write has not taken effect and never will.
    NotAppended(&'static str),
    /// The write may have taken effect, or may still take effect.
    Unknown,
    /// One object.
    Found {
        /// The revision of the view.
        at: u64,
        /// The object, if there is one.
        version: Option<SimVersion>,
    },
    /// Every object of a resource.
    Listed {
        /// The revision of the view.
        at: u64,
        /// In the order of the store.
        items: Vec<(SimKey, SimVersion)>,
    },
    /// The revision is compacted.
    Compacted {
        /// The oldest available revision.
        oldest: u64,
    },
    /// The operation succeeded and has no result.
    Done,
    /// A read, a compaction or a snapshot failed.
    Failed(SimCallError),
}

/// The reason why a read, a compaction or a snapshot failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SimCallError {
    #[error("power")]
    PowerLost,
    #[error("deadline")]
    Deadline,
    #[error("stopped")]
    Stopped,
    #[error("no leader")]
    NoLeader,
    /// The state of the member differs from that of the majority.
    #[error("wrong")]
    WrongState,
    #[error("the disk has failed")]
    DiskFailed,
    #[error("compaction")]
    Compaction,
    #[error("snapshot")]
    Snapshot,
}

/// The reason why a store did not open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BootError {
    /// The disk cannot be read or written.
    #[error("medium")]
    Medium,
    #[error("damaged")]
    Damaged,
    #[error("replication")]
    Replication,
}

/// A change as a watcher receives it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SimWatchEvent {
    pub revision: u64,
    pub kind: SimChangeKind,
    pub key: SimKey,
    /// The new version; for a deletion, the deleted one.
    pub version: SimVersion,
    /// The version before the change.
    pub previous: Option<SimVersion>,
}

/// The kind of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SimChangeKind {
    Created,
    Updated,
    Deleted,
}

impl fmt::Display for SimKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}/{}", self.resource, self.namespace, self.name)
    }
}

impl fmt::Display for WriteId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "#{}.{}", self.call, self.step)
    }
}

impl fmt::Display for SimVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}@{}", self.id, self.revision)
    }
}

impl fmt::Display for SimScope {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Resource(resource) => write!(formatter, "{resource}"),
            Self::Namespace(resource, namespace) => write!(formatter, "{resource}/{namespace}"),
            Self::Object(key) => write!(formatter, "{key}"),
            Self::Tag(resource, tag) => write!(formatter, "{resource}[{tag}]"),
            Self::Owner(owner) => write!(formatter, "owner {owner}"),
        }
    }
}

impl fmt::Display for SimPrecondition {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Absent(key) => write!(formatter, "absent {key}"),
            Self::Exists(key) => write!(formatter, "exists {key}"),
            Self::At(key, revision) => write!(formatter, "{key}@{revision}"),
            Self::Uid(key, uid) => write!(formatter, "{key} is {uid}"),
            Self::Tag(key, tag) => write!(formatter, "{key}[{tag}]"),
            Self::NamespaceEmpty(namespace) => write!(formatter, "empty {namespace}"),
            Self::RangeEmpty(resource, namespace) => write!(formatter, "empty {resource}/{namespace}"),
            Self::Unchanged(scope, since) => write!(formatter, "unchanged {scope} since {since}"),
        }
    }
}

impl fmt::Display for SimTransaction {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, step) in self.steps.iter().enumerate() {
            let comma = if index == 0 { "" } else { ", " };

            match step {
                WriteStep::Put(key, content) => {
                    write!(formatter, "{comma}put {key}[{} {}]", content.tag, content.owner)?;
                }
                WriteStep::Delete(key) => write!(formatter, "{comma}delete {key}")?,
            }
        }

        for (index, guard) in self.guards.iter().enumerate() {
            write!(formatter, "{}{guard}", if index == 0 { " if " } else { ", " })?;
        }

        self.fence
            .map_or(Ok(()), |term| write!(formatter, " in term {term}"))
    }
}

impl fmt::Display for SimRequest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Write(write) => write!(formatter, "{write}"),
            Self::Read(key) => write!(formatter, "read {key}"),
            Self::List(resource) => write!(formatter, "list {resource}"),
            Self::ListAt(resource, at) => write!(formatter, "list {resource} at {at}"),
            Self::Compact(at) => write!(formatter, "compact {at}"),
            Self::Snapshot => write!(formatter, "snapshot"),
        }
    }
}

impl fmt::Display for SimResponse {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Applied {
                first,
                last,
                versions,
            } => {
                write!(formatter, "ok {first}..{last}")?;

                versions
                    .iter()
                    .try_for_each(|version| write!(formatter, " {version}"))
            }
            Self::Refused { guard: usize::MAX } => write!(formatter, "fail: fence"),
            Self::Refused { guard } => write!(formatter, "fail: guard {guard}"),
            Self::NotAppended(why) => write!(formatter, "fail: {why}"),
            Self::Unknown => write!(formatter, "unknown"),
            Self::Found {
                at,
                version: Some(version),
            } => write!(formatter, "ok at {at}: {version}"),
            Self::Found { at, version: None } => write!(formatter, "ok at {at}: nothing"),
            Self::Listed { at, items } => {
                write!(formatter, "ok at {at}:")?;

                items.iter().try_for_each(|(key, version)| {
                    write!(formatter, " {}/{} {version}", key.namespace, key.name)
                })
            }
            Self::Compacted { oldest } => write!(formatter, "ok: compacted, oldest is {oldest}"),
            Self::Done => write!(formatter, "ok"),
            Self::Failed(why) => write!(formatter, "fail: {why}"),
        }
    }
}

impl fmt::Display for SimWatchEvent {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} {:?} {} {}",
            self.revision, self.kind, self.key, self.version
        )
    }
}
