//! The current roles, bindings and node relations, for the authorizers. A
//! request that needs them first drains watches of the store, so it sees every
//! write that was applied before it came. If no relevant object was written, the
//! watches are empty and the last snapshot is reused.
//!
//! Upstream: `pkg/kubeapiserver/authorizer`.

mod nodes;
mod webhooks;

pub use webhooks::AuthorizationWebhooks;

use crate::resources::catalog::{CORE_GROUP, Catalog, ServedKind};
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
                let pass = AuthorizationPass {
                    webhooks: &self.webhooks,
                    answered: &answered,
                    open: RefCell::default(),
                };

                let result = check(&self.authorizer().with_webhooks(&pass));

                let Some(question) = pass.open.take() else {
                    return result;
                };

                question
            };

            // Boxed, so that this rare case does not enlarge the future of every request.
            let verdict = Box::pin(self.webhooks.send(&question)).await;
            answered.push((question, verdict));
        }
    }

    pub(crate) fn roles(&self) -> &RbacIndex {
        &self.roles
    }
}

/// Provides current [`PermissionSnapshot`]s.
pub(crate) struct PermissionCache {
    current: ArcSwap<PermissionSnapshot>,
    /// `current` contains all changes up to this revision. Stored after `current`.
    known: AtomicU64,
    watchers: Mutex<Vec<KindWatcher>>,
}

struct KindWatcher {
    kind: Arc<ServedKind>,
    watcher: Option<StoreWatcher>,
}

const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// The resources that the authorizers read. Those that are not served are skipped.
const FOLLOWED: [(&str, &str); 7] = [
    (RBAC_GROUP, "clusterroles"),
    (RBAC_GROUP, "roles"),
    (RBAC_GROUP, "clusterrolebindings"),
    (RBAC_GROUP, "rolebindings"),
    (CORE_GROUP, "persistentvolumes"),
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

        let watchers = kinds
            .map(|kind| KindWatcher {
                kind: kind.clone(),
                watcher: None,
            })
            .collect();

        let pods = catalog
            .find(CORE_GROUP, "v1", "pods")
            .expect("pods are always served");
        let nodes = NodeGraph::new(store.clone(), codec.clone(), pods.clone());

        Self {
            current: ArcSwap::from_pointee(PermissionSnapshot::empty(modes.into(), webhooks, nodes)),
            known: AtomicU64::new(0),
            watchers: Mutex::new(watchers),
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
        let mut watchers = self.watchers.lock().expect("no panic while the lock is held");

        // Another request may have done it while this one waited for the lock.
        if self.known.load(Ordering::Acquire) >= wanted.0 {
            return;
        }

        let current = self.current.load_full();
        let mut next = Cow::Borrowed(&*current);

        let is_complete = watchers
            .iter_mut()
            .all(|kind_watcher| kind_watcher.drain(store, codec, &mut next));

        // A watch that was closed may have missed deletions, so everything is read again.
        if !is_complete {
            next = Cow::Owned(PermissionSnapshot::empty(
                current.modes.clone(),
                current.webhooks.clone(),
                current.nodes.emptied(),
            ));

            for kind_watcher in watchers.iter_mut() {
                kind_watcher.watcher = None;
                kind_watcher.drain(store, codec, &mut next);
            }
        }

        if let Cow::Owned(next) = next {
            self.current.store(Arc::new(next));
        }

        // A write that is readable but has not reached the watchers is not acknowledged yet; the next request includes it.
        let known = watchers
            .iter()
            .map(KindWatcher::progress)
            .min()
            .unwrap_or(Revision::ZERO);

        self.known.store(known.0, Ordering::Release);
    }
}

impl KindWatcher {
    /// Applies the changes since the last call; false if some were missed.
    fn drain(
        &mut self,
        store: &Store,
        codec: &StorageCodec,
        snapshot: &mut Cow<'_, PermissionSnapshot>,
    ) -> bool {
        if self.watcher.is_none() {
            self.start(store, codec, snapshot);
        }

        while let Some(watcher) = &mut self.watcher {
            match watcher.try_next() {
                Ok(changes) if changes.is_empty() => return true,
                Ok(changes) => {
                    for change in changes {
                        if change.kind == ChangeKind::Deleted {
                            self.remove(&change.entry.object.key, snapshot.to_mut());
                        } else {
                            self.upsert(codec, &change.entry, snapshot.to_mut());
                        }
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
    fn start(&mut self, store: &Store, codec: &StorageCodec, snapshot: &mut Cow<'_, PermissionSnapshot>) {
        let view = store.view();
        let stored_as = self.kind.stored_as.clone();

        self.watcher = store
            .watch(Interest::Resource(stored_as.clone()), view.revision())
            .ok();

        for entry in view.list(&stored_as, None, None) {
            self.upsert(codec, entry, snapshot.to_mut());
        }
    }

    fn upsert(&self, codec: &StorageCodec, entry: &mvcc::Entry, snapshot: &mut PermissionSnapshot) {
        let key = &entry.object.key;

        let tree = match codec.tree(&self.kind, entry, entry.revision) {
            Ok(tree) => tree,
            Err(error) => {
                // An earlier version of the object must not stay in force.
                tracing::error!(%key, %error, "cannot read an object that grants permissions; it grants none");
                self.remove(key, snapshot);
                return;
            }
        };

        if self.kind.resource.group == RBAC_GROUP {
            snapshot.roles.upsert(&tree);
        } else {
            snapshot.nodes.relations.upsert(&tree);
        }
    }

    fn remove(&self, key: &mvcc::Key, snapshot: &mut PermissionSnapshot) {
        // The indexes need only the kind and the name, so the stored object is not decoded.
        let tree = json!({
            "apiVersion": self.kind.api_version,
            "kind": self.kind.resource.kind,
            "metadata": {"namespace": *key.namespace, "name": *key.name},
        });

        if self.kind.resource.group == RBAC_GROUP {
            snapshot.roles.remove(&tree);
        } else {
            snapshot.nodes.relations.remove(&tree);
        }
    }
}
