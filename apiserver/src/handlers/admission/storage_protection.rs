//! Adds a finalizer to volumes, claims, attributes classes and pod groups. A controller
//! removes it when they are not in use.
//!
//! Upstream: `plugin/pkg/admission/storage/storageobjectinuseprotection`,
//! `plugin/pkg/admission/scheduling/podgroupprotection`.

use super::{AdmissionOperation, PluginRequest};
use json_tree::json;
use kinds::{Subresource, tree};
use schema::Tree;

pub(super) fn mutate(request: &PluginRequest<'_>, object: &mut Tree) {
    if request.operation != AdmissionOperation::Create || request.sub != Subresource::None {
        return;
    }

    let resource = &request.kind.resource;

    let finalizer = match (resource.group.as_str(), resource.plural.as_str()) {
        ("", "persistentvolumes") => "kubernetes.io/pv-protection",
        ("", "persistentvolumeclaims") => "kubernetes.io/pvc-protection",
        ("storage.k8s.io", "volumeattributesclasses") => "kubernetes.io/vac-protection",
        ("scheduling.k8s.io", "podgroups") => kinds::scheduling::pod_group::FINALIZER,
        _ => return,
    };

    let mut finalizers = tree::list_at(object, "metadata.finalizers").to_vec();

    if !finalizers.iter().any(|have| have == finalizer) {
        finalizers.push(json!(finalizer));
        tree::set(object, "metadata.finalizers", finalizers);
    }
}
