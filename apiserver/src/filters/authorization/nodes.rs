//! What each node may read. A question reads the pods of its node from the store, and decodes only those whose text has the name in
//! question. So neither the start of a server nor a change of a pod costs anything here.

use crate::filters::bodies;
use crate::resources::catalog::ServedKind;
use crate::resources::status::ApiError;
use crate::resources::storage::codec::{ResponseContent, StorageCodec};
use access::node::{
    EXCLUDED_FROM_BALANCERS, NodeRelations, PodFilter, PodLookup, RelatedKind, RelationGraph,
};
use memchr::memmem::Finder;
use mvcc::Entry;
use raft_store::Store;
use schema::Tree;
use std::sync::Arc;

const NODE_NAME: &str = "spec.nodeName";

/// The relations of one moment, and the present pods. Clones are cheap.
#[derive(Clone)]
pub(super) struct NodeGraph {
    pub(super) relations: NodeRelations,
    pods: Arc<StoredPods>,
}

struct StoredPods {
    store: Store,
    codec: StorageCodec,
    kind: Arc<ServedKind>,
}

impl NodeGraph {
    pub(super) fn new(store: Store, codec: StorageCodec, kind: Arc<ServedKind>) -> Self {
        Self {
            relations: NodeRelations::default(),
            pods: Arc::new(StoredPods { store, codec, kind }),
        }
    }

    pub(super) fn emptied(&self) -> Self {
        Self {
            relations: NodeRelations::default(),
            pods: self.pods.clone(),
        }
    }
}

impl RelationGraph for NodeGraph {
    fn relates(&self, node: &str, kind: RelatedKind, namespace: &str, name: &str) -> bool {
        if kind == RelatedKind::CertificateRequest {
            let view = self.pods.store.view();
            let request = view.find("podcertificaterequests.certificates.k8s.io", namespace, name);

            return request
                .and_then(|request| request.object.attribute(NODE_NAME))
                .is_some_and(|own| **own == *node);
        }

        !node.is_empty()
            && self
                .relations
                .relates_with(&*self.pods, node, kind, (namespace, name))
    }

    fn serves_ingresses(&self, node: &str) -> bool {
        let view = self.pods.store.view();

        view.find("nodes", "", node).is_some_and(|node| {
            let mut labels = node.object.labels.iter();
            labels.all(|(name, _)| **name != *EXCLUDED_FROM_BALANCERS)
        })
    }
}

impl PodLookup for StoredPods {
    fn is_bound(&self, node: &str, namespace: &str, name: &str) -> bool {
        let view = self.store.view();
        let pod = view.find(&self.kind.stored_as, namespace, name);

        pod.and_then(|pod| pod.object.attribute(NODE_NAME))
            .is_some_and(|own| **own == *node)
    }

    fn any(&self, node: &str, filter: PodFilter<'_>, test: &dyn Fn(&Tree) -> bool) -> bool {
        let printed: Vec<_> = filter
            .strings
            .iter()
            .map(|string| Tree::from(*string).to_string())
            .collect();

        let finders: Vec<_> = printed.iter().map(Finder::new).collect();
        let view = self.store.view();

        let may_pass = |pod: &Arc<Entry>| {
            self.codec
                .plain(&pod.object)
                .is_ok_and(|text| finders.iter().any(|one| one.find(&text).is_some()))
        };

        let passes = |pod: &Arc<Entry>| {
            let tree = self
                .codec
                .lean_tree(&self.kind, ResponseContent::Entry(pod, pod.revision));

            let failed = |error: &ApiError| {
                tracing::error!(key = %pod.object.key, %error, "cannot read a pod; it grants its node no permissions");
            };

            tree.inspect_err(failed).is_ok_and(|tree| test(&tree))
        };

        let grants = |pod: &Arc<Entry>| may_pass(pod) && passes(pod);
        let mut pods = view.by_attribute_in(&self.kind.stored_as, filter.namespace, NODE_NAME, node);
        let mut bytes = 0;

        // The first pod often decides, because the pods of a namespace share their service account.
        while let Some(pod) = pods.next() {
            bytes += pod.object.bytes.len();

            // A user who creates pods can bind any number of them to one node.
            if bytes > bodies::PASS_BYTES_MAX {
                return bodies::pass(bytes, || grants(pod) || pods.any(grants));
            }

            if grants(pod) {
                return true;
            }
        }

        false
    }
}
