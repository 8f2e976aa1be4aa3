//! What a node sees of the pods of other nodes: the facts that NetworkPolicies depend on.
//!
//! A node may list and watch all pods as soon as the cluster has a policy. Commands, environment variables, images, volumes
//! and annotations are left out for it. A node to which a role also grants `get` for these pods sees them whole.

use crate::resources::catalog::ServedKind;
use crate::resources::encoding::forms::{FormKey, ObjectForm};
use crate::resources::encoding::render::{ListMeta, ObjectRenderer};
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::codec::{ResponseContent, set_revision};
use crate::state::context::RequestContext;
use access::rbac::RequestAttributes;
use bytes::Bytes;
use json_tree::json;
use kinds::tree;
use mvcc::{Entry, Revision};
use schema::Tree;
use std::sync::Arc;

/// The fields of a pod that are shown, besides the ports of its containers.
const FIELDS: [&str; 13] = [
    "kind",
    "apiVersion",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "metadata.labels",
    "metadata.creationTimestamp",
    "metadata.deletionTimestamp",
    "spec.nodeName",
    "spec.hostNetwork",
    "status.phase",
    "status.podIP",
    "status.podIPs",
];

/// A node that sees only its own pods whole.
pub(super) struct NodeReader(String);

impl NodeReader {
    /// Returns the reader of a list or a watch if the request has to be answered by this module.
    pub(super) fn of(
        context: &RequestContext,
        kind: &ServedKind,
        selected_node: Option<&str>,
    ) -> Option<Self> {
        if &*kind.stored_as != "pods" {
            return None;
        }

        let node = access::node::identity(&context.user).filter(|node| selected_node != Some(node))?;
        let get = RequestAttributes::resource("get", "", "pods").in_namespace(context.namespace());
        context.check(&get).is_err().then(|| Self(node.to_owned()))
    }

    /// Whether the node sees only the facts of this pod.
    pub(super) fn hides(&self, pod: &Entry) -> bool {
        pod.object
            .attribute("spec.nodeName")
            .is_none_or(|node| **node != *self.0)
    }

    /// Encodes a list.
    pub(super) fn list(
        &self,
        renderer: ObjectRenderer<'_>,
        pods: &[Arc<Entry>],
        meta: &ListMeta,
    ) -> ApiResult<Bytes> {
        let facts = pods.iter().map(|pod| {
            self.hides(pod)
                .then(|| of(renderer, pod, pod.revision))
                .transpose()
        });

        let facts = facts.collect::<ApiResult<Vec<Option<Tree>>>>()?;

        let contents = pods.iter().zip(&facts).map(|(pod, facts)| match facts {
            Some(facts) => ResponseContent::Tree(facts),
            None => ResponseContent::Entry(pod, pod.revision),
        });

        renderer.contents(&contents.collect::<Vec<_>>(), meta)
    }
}

/// The facts of a pod, with this resourceVersion. They are cached, because every node asks for the same ones.
pub(super) fn of(renderer: ObjectRenderer<'_>, pod: &Entry, revision: Revision) -> ApiResult<Tree> {
    let key = FormKey::new(pod.revision.0, renderer.kind, ObjectForm::PodFacts);

    let json = renderer.forms.get(pod.revision.0, key, || {
        let whole = renderer.codec.tree(renderer.kind, pod, pod.revision)?;
        Ok::<_, ApiError>(Bytes::from(reduced(&whole).to_string()))
    })?;

    let mut facts = serde_json::from_slice(&json).expect("the JSON was encoded here");
    set_revision(&mut facts, revision);
    Ok(facts)
}

fn reduced(pod: &Tree) -> Tree {
    let mut facts = picked(pod, &FIELDS);

    for list in ["spec.containers", "spec.initContainers"] {
        let containers = tree::list_at(pod, list).iter();
        let containers = containers.map(|container| picked(container, &["name", "ports", "restartPolicy"]));
        tree::set(&mut facts, list, containers.collect::<Vec<_>>());
    }

    facts
}

fn picked(from: &Tree, paths: &[&str]) -> Tree {
    let mut picked = json!({});

    for path in paths {
        if let Some(value) = tree::at(from, path) {
            tree::set(&mut picked, path, value.clone());
        }
    }

    picked
}
