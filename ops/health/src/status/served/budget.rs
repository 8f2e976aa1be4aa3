//! Decrypts and decodes stored objects for the checks, within a budget for each namespace.
//!
//! The users of a namespace decide how many objects it has, and how large they are. What exceeds the budget is left out, and only
//! that namespace is reported as partly checked. So no tenant makes a status slow, or hides the findings of another.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use access::seal::Keyring;
use json_tree::Value;
use parking_lot::Mutex;
use raft_store::StoredObject;
use serde::de::DeserializeOwned;

use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

/// What one reader decodes for a namespace. It is enough for the 3,000 pods or 5,000 Services that upstream supports in one.
pub(super) const NAMESPACE_BYTES_MAX: usize = 16 << 20;
/// What a smaller object counts, because each has a cost besides its bytes.
const OBJECT_BYTES_MIN: usize = 1 << 10;
/// Stands for the resource if versions from the history are left out.
const CHANGES: &str = "changes";

/// Clones share the budget.
#[derive(Clone)]
pub(super) struct ObjectReader {
    shared: Arc<ReadTotals>,
    /// The bytes so far, by namespace.
    spent: Arc<Mutex<BTreeMap<String, usize>>>,
}

/// What all readers of one status share.
struct ReadTotals {
    keyring: Option<Arc<Keyring>>,
    bytes: AtomicUsize,
    unread: Mutex<UnreadObjects>,
}

/// The resources of which objects were left out, by namespace.
#[derive(Clone, Default)]
pub(super) struct UnreadObjects(BTreeMap<String, BTreeSet<String>>);

impl ObjectReader {
    pub(super) fn new(keyring: Option<Arc<Keyring>>) -> Self {
        let shared = ReadTotals {
            keyring,
            bytes: AtomicUsize::new(0),
            unread: Mutex::default(),
        };

        Self {
            shared: Arc::new(shared),
            spent: Arc::default(),
        }
    }

    /// A reader for another purpose in the same status. Checks run at the same time, and would take a common budget in any order.
    pub(super) fn with_own_budget(&self) -> Self {
        Self {
            shared: self.shared.clone(),
            spent: Arc::default(),
        }
    }

    /// A present or past version of an object. `None` if it is left out. Each map of the result keeps the whole text in memory.
    pub(super) fn decode(&self, object: &StoredObject) -> Option<Value> {
        let namespace = &object.key.namespace;

        if !self.spend_on(CHANGES, namespace, object.bytes.len()) {
            return None;
        }

        self.parse(namespace, object, |json| {
            json_tree::parse_lazily(json.to_vec().into()).ok()
        })
    }

    /// An object as a client of the API would decode it, at the cost of the namespace `payer`. `None` if it is left out.
    pub(super) fn read<T: DeserializeOwned>(&self, payer: &str, object: &StoredObject) -> Option<T> {
        if !self.spend_on(&object.key.resource, payer, object.bytes.len()) {
            return None;
        }

        self.parse(payer, object, |json| {
            controller_runtime::client::decode(std::str::from_utf8(json).ok()?).ok()
        })
    }

    /// Counts work on the objects of a resource as if it decoded so many bytes. Returns whether the caller may do it.
    pub(super) fn spend_on(&self, resource: &str, namespace: &str, bytes: usize) -> bool {
        let mut all = self.spent.lock();
        let spent = all.entry(namespace.to_owned()).or_default();
        *spent = spent.saturating_add(cost(bytes));
        let fits = *spent <= NAMESPACE_BYTES_MAX;
        drop(all);

        if fits {
            self.shared.bytes.fetch_add(cost(bytes), Relaxed);
        } else {
            self.leave_out(resource, namespace);
        }

        fits
    }

    /// Records that objects were not read.
    pub(super) fn leave_out(&self, resource: &str, namespace: &str) {
        let mut unread = self.shared.unread.lock();
        unread
            .0
            .entry(namespace.to_owned())
            .or_default()
            .insert(resource.to_owned());
    }

    /// Whether a reader of this status has left out such objects.
    pub(super) fn has_left_out(&self, resource: &str, namespace: &str) -> bool {
        self.shared
            .unread
            .lock()
            .0
            .get(namespace)
            .is_some_and(|resources| resources.contains(resource))
    }

    /// What the readers of this status have left out so far.
    pub(super) fn unread(&self) -> UnreadObjects {
        self.shared.unread.lock().clone()
    }

    /// What the readers of this status have spent so far.
    pub(super) fn spent_bytes(&self) -> usize {
        self.shared.bytes.load(Relaxed)
    }

    fn parse<T>(
        &self,
        payer: &str,
        object: &StoredObject,
        parse: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Option<T> {
        let json = apiserver::stored::plain(object, self.shared.keyring.as_deref());
        let parsed = json.ok().and_then(|json| parse(&json));

        if parsed.is_none() {
            self.leave_out(&object.key.resource, payer);
        }

        parsed
    }
}

impl UnreadObjects {
    pub(super) fn append(&mut self, other: &Self) {
        for (namespace, resources) in &other.0 {
            self.0
                .entry(namespace.clone())
                .or_default()
                .extend(resources.iter().cloned());
        }
    }

    pub(super) fn findings(&self) -> impl Iterator<Item = HealthFinding> {
        self.0.iter().map(|(namespace, resources)| {
            let resources = resources.iter().map(String::as_str).collect::<Vec<_>>().join(", ");

            HealthFinding::new(
                FindingName::NamespacePartlyChecked,
                format!("namespace/{namespace}"),
                format!("namespace {namespace} is only partly checked, because these are too large, too many or unreadable: {resources}"),
                "ask again; if it lasts, delete objects that are not needed: kontiki top objects",
            )
        })
    }
}

/// What an object of this size counts.
pub(super) fn cost(bytes: usize) -> usize {
    bytes.max(OBJECT_BYTES_MIN)
}
