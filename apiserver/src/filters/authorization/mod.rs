//! The current roles, bindings and node relations, for the authorizers. A
//! request that needs them first drains watches of the store, so it sees every
//! write that was applied before it came. If no relevant object was written, the
//! watches are empty and the last snapshot is reused.
//!
//! Upstream: `pkg/kubeapiserver/authorizer`.

mod nodes;
mod webhooks;

pub use webhooks::AuthorizationWebhooks;

use crate::resources::catalog::{Catalog, ServedKind};
use crate::resources::storage::codec::StorageCodec;
use access::rbac::RbacIndex;
use access::{AuthorizationMode, AuthorizerChain};
use arc_swap::ArcSwap;
use json_tree::json;
use mvcc::{ChangeKind, Interest, Revision};
use nodes::NodeGraph;
use raft_store::{Store, StoreWatcher};
use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use webhooks::AuthorizationPass;

/// The permissions of one moment.
#[derive(Clone)]
pub(crate) struct PermissionSnapshot {
    modes: Arc<[AuthorizationMode]>,
    webhooks: Arc<AuthorizationWebhooks>,
    roles: RbacIndex,
    nodes: NodeGraph,
}

impl PermissionSnapshot {
    fn empty(
        modes: Arc<[AuthorizationMode]>,
        webhooks: Arc<AuthorizationWebhooks>,
        nodes: NodeGraph,
    ) -> Self {
        Self {
            modes,
            webhooks,
            roles: RbacIndex::default(),
            nodes,
        }
    }

    /// The chain of authorizers over this snapshot. It blocks the thread while a webhook is asked.
    pub(crate) fn authorizer(&self) -> AuthorizerChain<'_> {
        AuthorizerChain::new(&self.roles, &self.nodes)
            .with_modes(&self.modes)
            .with_webhooks(&*self.webhooks)
    }

    /// Runs a check without blocking the thread. The check is repeated after each answer of a webhook.
    pub(crate) async fn decide<T>(&self, check: impl Fn(&AuthorizerChain<'_>) -> T) -> T {
        let mut answered = Vec::new();

        loop {
            let question = {
                let round = AuthorizationPass {
                    webhooks: &self.webhooks,
                    answered: &answered,
                    open: RefCell::default(),
                };

                let result = check(&self.authorizer().with_webhooks(&round));

                let Some(question) = round.open.take() else {
                    return result;
                };

                question
            };

            // Boxed, so that this rare case does not enlarge the future of every request.
            let verdict = Box::pin(self.webhooks.send(&question)).await;
            answered.push((question, verdict));
        }
    }

    /// The roles and bindings.
    pub(crate) fn roles(&self) -> &RbacIndex {
        &self.roles
    }
}

/// Provides current [`PermissionSnapshot`]s.
pub(crate) struct PermissionCache {
    current: ArcSwap<PermissionSnapshot>,
    /// `current` contains all changes up to this revision. Stored after `current`.
    known: AtomicU64,
    feeds: Mutex<Vec<KindWatcher>>,
}

struct KindWatcher {
    kind: Arc<ServedKind>,
    watcher: Option<StoreWatcher>,
}

/// The resources that the authorizers read. Those that are not served are skipped.
const FOLLOWED: [(&str, &str); 7] = [
    ("rbac.authorization.k8s.io", "clusterroles"),
    ("rbac.authorization.k8s.io", "roles"),
    ("rbac.authorization.k8s.io", "clusterrolebindings"),
    ("rbac.authorization.k8s.io", "rolebindings"),
    ("", "persistentvolumes"),
    ("storage.k8s.io", "volumeattachments"),
    ("resource.k8s.io", "resourceslices"),
];

impl PermissionCache {
    /// An empty snapshot; the first request reads everything.
    pub(crate) fn new(
        store: &Store,
        codec: &StorageCodec,
        catalog: &Catalog,
        modes: Vec<AuthorizationMode>,
        webhooks: Arc<AuthorizationWebhooks>,
    ) -> Self {
        let kinds = FOLLOWED
            .iter()
            .filter_map(|(group, plural)| catalog.find(group, "v1", plural));

        let feeds = kinds
            .map(|kind| KindWatcher {
                kind: kind.clone(),
                watcher: None,
            })
            .collect();

        let pods = catalog.find("", "v1", "pods").expect("pods are always served");
        let nodes = NodeGraph::new(store.clone(), codec.clone(), pods.clone());

        Self {
            current: ArcSwap::from_pointee(PermissionSnapshot::empty(modes.into(), webhooks, nodes)),
            known: AtomicU64::new(0),
            feeds: Mutex::new(feeds),
        }
    }

    /// A snapshot that includes every write applied so far.
    pub(crate) fn snapshot(&self, store: &Store, codec: &StorageCodec) -> Arc<PermissionSnapshot> {
        let wanted = store.revision();

        if self.known.load(Ordering::Acquire) < wanted.0 {
            self.catch_up(store, codec, wanted);
        }

        self.current.load_full()
    }

    fn catch_up(&self, store: &Store, codec: &StorageCodec, wanted: Revision) {
        let mut feeds = self.feeds.lock().expect("no panic while the lock is held");

        // Another request may have done it while this one waited for the lock.
        if self.known.load(Ordering::Acquire) >= wanted.0 {
            return;
        }

        let current = self.current.load_full();
        let mut next = Cow::Borrowed(&*current);

        // A feed whose watch was closed may have missed deletions, so everything is read again.
        if feeds.iter_mut().any(|feed| !feed.drain(store, codec, &mut next)) {
            next = Cow::Owned(PermissionSnapshot::empty(
                current.modes.clone(),
                current.webhooks.clone(),
                current.nodes.emptied(),
            ));

            for feed in feeds.iter_mut() {
                feed.watcher = None;
                feed.drain(store, codec, &mut next);
            }
        }

        if let Cow::Owned(next) = next {
            self.current.store(Arc::new(next));
        }

        // A write that is readable but has not reached the watchers is not acknowledged yet; the next request includes it.
        let known = feeds
            .iter()
            .map(KindWatcher::progress)
            .min()
            .unwrap_or(Revision::ZERO);

        self.known.store(known.0, Ordering::Release);
    }
}

impl KindWatcher {
    /// Applies the changes since the last call; false if some were missed.
    fn drain(&mut self, store: &Store, codec: &StorageCodec, into: &mut Cow<'_, PermissionSnapshot>) -> bool {
        if self.watcher.is_none() {
            self.start(store, codec, into);
        }

        while let Some(watcher) = &mut self.watcher {
            match watcher.try_next() {
                Ok(changes) if changes.is_empty() => return true,
                Ok(changes) => {
                    for change in changes {
                        self.kind_change(codec, &change.entry, change.kind != ChangeKind::Deleted, into);
                    }
                }
                Err(_) => return false,
            }
        }

        true
    }

    /// The revision up to which every change has been applied.
    fn progress(&self) -> Revision {
        self.watcher
            .as_ref()
            .map_or(Revision::ZERO, StoreWatcher::progress)
    }

    /// Reads all objects, and starts the watch at their revision.
    fn start(&mut self, store: &Store, codec: &StorageCodec, into: &mut Cow<'_, PermissionSnapshot>) {
        let view = store.view();
        let stored_as = self.kind.stored_as.clone();

        self.watcher = store
            .watch(Interest::Resource(stored_as.clone()), view.revision())
            .ok();

        for entry in view.list(&stored_as, None, None) {
            self.kind_change(codec, entry, true, into);
        }
    }

    fn kind_change(
        &self,
        codec: &StorageCodec,
        entry: &mvcc::Entry,
        present: bool,
        into: &mut Cow<'_, PermissionSnapshot>,
    ) {
        let key = &entry.object.key;
        let read = || codec.tree(&self.kind, entry, entry.revision);

        let tree = present.then(read).and_then(|tree| {
            // An earlier version of the object must not stay in force.
            tree.inspect_err(|error| tracing::error!(%key, %error, "cannot read an object that grants permissions; it grants none")).ok()
        });

        let present = tree.is_some();

        let tree = tree.unwrap_or_else(|| {
            let resource = &self.kind.resource;
            json!({"apiVersion": self.kind.api_version, "kind": resource.kind, "metadata": {"namespace": *key.namespace, "name": *key.name}})
        });

        let into = into.to_mut();

        match (self.kind.resource.group.as_str(), present) {
            ("rbac.authorization.k8s.io", true) => drop(into.roles.upsert(&tree)),
            ("rbac.authorization.k8s.io", false) => drop(into.roles.remove(&tree)),
            (_, true) => into.nodes.relations.upsert(&tree),
            (_, false) => into.nodes.relations.remove(&tree),
        }
    }
}
