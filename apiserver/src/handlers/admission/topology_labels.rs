//! Copies the zone and the region of a node to the labels of its pods, when they are bound or created with a node.
//!
//! Upstream: `plugin/pkg/admission/podtopologylabels`.

use super::{Operation, Review};
use kinds::tree;
use mvcc::View;
use schema::Tree;

const COPIED: [&str; 2] = ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"];

pub(super) fn mutate(review: &Review<'_>, pod: &mut Tree) {
    if review.is_core("pods") && review.operation == Operation::Create {
        copy(review.view, pod);
    }
}

/// The labels of the node replace those that the pod has.
pub(crate) fn copy(view: &View, pod: &mut Tree) {
    let Some(node) = view.find("nodes", "", tree::str_at(pod, "spec.nodeName")) else { return };
    for name in COPIED {
        if let Some(value) = node.object.label(name) {
            pod["metadata"]["labels"][name] = Tree::from(&**value);
        }
    }
}
