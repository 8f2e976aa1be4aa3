//! Copies the zone and the region of a node to the labels of its pods, when they are bound or created with a node.
//!
//! Upstream: `plugin/pkg/admission/podtopologylabels`.

use super::{AdmissionOperation, PluginRequest};
use kinds::tree;
use mvcc::View;
use schema::Tree;

const COPIED: [&str; 2] = ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"];

pub(super) fn mutate(request: &PluginRequest<'_>, pod: &mut Tree) {
    if request.is_core("pods") && request.operation == AdmissionOperation::Create {
        copy(request.view, "spec.nodeName", pod);
    }
}

/// The pod gets the labels of its Binding.
pub(super) fn mutate_binding(view: &View, binding: &mut Tree) {
    copy(view, "target.name", binding);
}

/// The labels of the node that is named at `path` replace those that the object has.
fn copy(view: &View, path: &str, object: &mut Tree) {
    let name = Some(tree::str_at(object, path)).filter(|name| !name.is_empty());

    let Some(node) = name.and_then(|name| view.find("nodes", "", name)) else {
        return;
    };

    for name in COPIED {
        if let Some(value) = node.object.label(name) {
            object["metadata"]["labels"][name] = Tree::from(&**value);
        }
    }
}
