//! What each node may read. The pods of a node are decoded when it first asks, and followed from then on. Decoding all pods at
//! once would stop every request of a large cluster for seconds, at a start and whenever the watch has fallen behind.

use crate::resources::catalog::Kind;
use crate::resources::storage::codec::{Codec, Content};
use access::node::{Graph, RelatedKind, Relations};
use json_tree::json;
use mvcc::{Change, ChangeKind, Entry};
use raft_store::Store;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

const NODE_NAME: &str = "spec.nodeName";

/// The relations of one moment. Clones are cheap.
#[derive(Clone)]
pub(super) struct NodeGraph {
    pub(super) relations: Relations,
    /// The nodes whose pods are in `relations`. Each has at least one.
    followed: imbl::OrdSet<Arc<str>>,
    pods: Arc<StoredPods>,
}

struct StoredPods {
    store: Store,
    codec: Codec,
    kind: Arc<Kind>,
    /// The nodes with pods that have asked and are not followed yet.
    asked: Mutex<BTreeSet<Arc<str>>>,
}

impl NodeGraph {
    pub(super) fn new(store: Store, codec: Codec, kind: Arc<Kind>) -> Self {
        Self::of(Arc::new(StoredPods { store, codec, kind, asked: Mutex::default() }))
    }

    pub(super) fn emptied(&self) -> Self {
        Self::of(self.pods.clone())
    }

    fn of(pods: Arc<StoredPods>) -> Self {
        Self { relations: Relations::default(), followed: imbl::OrdSet::new(), pods }
    }

    pub(super) fn take_asked(&self) -> BTreeSet<Arc<str>> {
        std::mem::take(&mut self.pods.asked())
    }

    /// Reads the present pods of a node. The caller passes on all later changes, and may repeat earlier ones.
    pub(super) fn follow(&mut self, node: Arc<str>) {
        if !self.followed.contains(&node) && self.pods.add_all(&node, &mut self.relations) {
            self.followed.insert(node);
        }
    }

    pub(super) fn apply(&mut self, change: &Change) {
        let node = node_of(&change.entry).filter(|_| change.kind != ChangeKind::Deleted);
        // A restore can put a pod in the place of one on another node.
        if let Some(left) =
            change.previous.as_deref().and_then(node_of).filter(|before| Some(*before) != node)
        {
            remove(&change.entry, &mut self.relations);
            if self
                .pods
                .store
                .view()
                .by_attribute(&self.pods.kind.stored_as, NODE_NAME, left)
                .next()
                .is_none()
            {
                self.followed.remove(left);
            }
        }
        if node.is_some_and(|node| self.followed.contains(node)) {
            self.pods.add(&change.entry, &mut self.relations);
        }
    }
}

impl Graph for NodeGraph {
    fn relates(&self, node: &str, kind: RelatedKind, namespace: &str, name: &str) -> bool {
        if node.is_empty() || self.followed.contains(node) {
            return self.relations.relates(node, kind, namespace, name);
        }
        let mut relations = self.relations.clone();
        if self.pods.add_all(node, &mut relations) {
            self.pods.asked().insert(node.into());
        }
        relations.relates(node, kind, namespace, name)
    }
}

impl StoredPods {
    /// Returns whether the node has pods.
    fn add_all(&self, node: &str, into: &mut Relations) -> bool {
        let (view, mut has_pods) = (self.store.view(), false);
        for pod in view.by_attribute(&self.kind.stored_as, NODE_NAME, node) {
            self.add(pod, into);
            has_pods = true;
        }
        has_pods
    }

    fn add(&self, pod: &Entry, into: &mut Relations) {
        match self.codec.lean_tree(&self.kind, Content::Entry(pod, pod.revision)) {
            Ok(tree) => into.upsert(&tree),
            Err(error) => {
                tracing::error!(key = %pod.object.key, %error, "cannot read a pod; it grants its node no permissions");
                remove(pod, into);
            }
        }
    }

    fn asked(&self) -> MutexGuard<'_, BTreeSet<Arc<str>>> {
        self.asked.lock().expect("no panic while the lock is held")
    }
}

fn node_of(pod: &Entry) -> Option<&Arc<str>> {
    pod.object.attribute(NODE_NAME).filter(|node| !node.is_empty())
}

fn remove(pod: &Entry, from: &mut Relations) {
    let key = &pod.object.key;
    from.remove(&json!({"kind": "Pod", "metadata": {"namespace": *key.namespace, "name": *key.name}}));
}
