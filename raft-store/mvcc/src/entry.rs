//! The types that a command produces: stored versions, changes and outcomes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use crate::hash::{self, HashForm};
use crate::types::{Interest, Key, Revision, StoredObject, WriteOrigin};

/// A stored version of an object. All readers share it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The content.
    pub object: StoredObject,
    /// The revision that wrote this version.
    pub revision: Revision,
    /// The revision that created the object.
    pub created: Revision,
    xxh3: [u64; 2],
    cost: usize,
    known: EntryMemo,
}

/// What has been found out about a version. It is no part of the state: it is neither stored nor compared.
#[derive(Debug, Default)]
struct EntryMemo {
    /// Whether the content has passed [`Entry::passes`].
    is_checked: AtomicBool,
    /// See [`Entry::is_canonical`].
    is_canonical: AtomicBool,
    /// Only a state below [`crate::earlier_levels::COMPACT_STATE`] asks for it.
    sha256: OnceLock<Box<[u64; 4]>>,
}

impl Clone for EntryMemo {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for EntryMemo {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for EntryMemo {}

impl Entry {
    /// Creates a stored version and computes its digest for the state hash, which is needed more than once.
    pub fn new(object: StoredObject, revision: Revision, created: Revision) -> Self {
        let xxh3 = hash::xxh3(&object, &object.bytes.read(), revision, created);

        Self {
            cost: object.cost(),
            object,
            revision,
            created,
            xxh3,
            known: EntryMemo::default(),
        }
    }

    /// As [`Entry::new`], for a caller that has the bytes of the object in one piece.
    pub(crate) fn with_text(
        object: StoredObject,
        text: &[u8],
        revision: Revision,
        created: Revision,
    ) -> Self {
        let xxh3 = hash::xxh3(&object, text, revision, created);

        Self {
            cost: object.cost(),
            object,
            revision,
            created,
            xxh3,
            known: EntryMemo::default(),
        }
    }

    /// [`StoredObject::cost`], without computing it again.
    pub fn cost(&self) -> usize {
        self.cost
    }

    /// Runs the check of the content that the reader of the store needs, unless this version has passed it before. All calls must
    /// pass the same check.
    pub fn passes(&self, check: impl FnOnce(&StoredObject) -> bool) -> bool {
        let has_passed = self.known.is_checked.load(Ordering::Relaxed);

        if !has_passed && check(&self.object) {
            self.known.is_checked.store(true, Ordering::Relaxed);
            return true;
        }

        has_passed
    }

    /// Whether a reader has [noted](Entry::note_canonical) that the content has the form in which it would print it.
    pub fn is_canonical(&self) -> bool {
        self.known.is_canonical.load(Ordering::Relaxed)
    }

    /// Makes [`Entry::is_canonical`] true.
    pub fn note_canonical(&self) {
        self.known.is_canonical.store(true, Ordering::Relaxed);
    }

    /// The digest that this version adds to the state hash.
    pub(crate) fn digest(&self, form: HashForm) -> &[u64] {
        let sha256 = || Box::new(hash::sha256(&self.object, self.revision, self.created));

        match form {
            HashForm::Xxh3 => &self.xxh3,
            HashForm::Sha256 => &**self.known.sha256.get_or_init(sha256),
        }
    }
}

/// The kind of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ChangeKind {
    /// The key was absent before the change.
    Created,
    /// The key was present before the change.
    Updated,
    /// The key is absent after the change.
    Deleted,
}

/// One change of one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The revision of this change.
    pub revision: Revision,
    /// The last revision of its transaction. The change became visible there.
    pub visible: Revision,
    /// The kind of the change.
    pub kind: ChangeKind,
    /// The content after the change; for a deletion, the last content.
    pub entry: Arc<Entry>,
    /// The content before the change; `None` for a creation.
    pub previous: Option<Arc<Entry>>,
    /// The origin of its transaction.
    pub origin: Option<Arc<WriteOrigin>>,
}

impl Change {
    /// The key of the object that changed.
    pub fn key(&self) -> &Key {
        &self.entry.object.key
    }

    /// The memory that this change is counted with in the history, in bytes. The previous content is counted with the
    /// change that wrote it.
    pub fn cost(&self) -> usize {
        self.entry.cost
    }
}

impl Interest {
    /// Whether a change concerns the set: the object belongs to the set after the change, or did before it.
    pub fn concerns(&self, change: &Change) -> bool {
        self.covers(&change.entry.object)
            || change
                .previous
                .as_ref()
                .is_some_and(|previous| self.covers(&previous.object))
    }
}

/// The index in [`CommandOutcome::Refused`] that stands for the fence.
pub const REFUSED_BY_FENCE: usize = usize::MAX;

/// The index in [`CommandOutcome::Refused`] that stands for the feature level: the command needs a higher one than the
/// cluster uses.
pub const REFUSED_BY_LEVEL: usize = usize::MAX - 1;

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandOutcome {
    /// All operations were applied.
    Applied {
        /// Revision of the first operation.
        first: Revision,
        /// Revision of the last operation. Without operations it is the current revision, which is below `first`.
        last: Revision,
        /// The written version of each operation; for a deletion, the last content.
        entries: Vec<Arc<Entry>>,
    },
    /// Nothing was applied.
    Refused {
        /// Index of the precondition that did not hold; [`REFUSED_BY_FENCE`] or [`REFUSED_BY_LEVEL`]; for the
        /// deletion of an absent object, the number of preconditions plus the index of the operation.
        precondition: usize,
        /// The object that the precondition checks, as it is now.
        current: Option<Arc<Entry>>,
    },
}
