//! Writes that broken webhooks and policies must not stop, because the cluster needs them to repair itself. A server
//! without controllers repairs nothing, so it has only upstream's exemption of configurations.

use access::{groups, users};

use crate::state::reviewers::{ReviewedWrite, WriteTarget};

/// The API group of webhook configurations, policies and bindings.
const GROUP: &str = "admissionregistration.k8s.io";

/// The namespaces of the leases with which the components of the cluster and its nodes show that they are alive.
const LEASE_NAMESPACES: [&str; 2] = ["kube-system", "kube-node-lease"];

/// Whether a write is a lease of the system, about which no webhook or policy is asked.
pub(super) fn is_system_lease(target: &WriteTarget<'_>) -> bool {
    let resource = &target.kind.resource;

    !target.cluster.server_options.is_standalone()
        && resource.group == "coordination.k8s.io"
        && resource.plural == "leases"
        && LEASE_NAMESPACES.contains(&target.namespace)
}

/// Whether a write changes webhooks, policies or bindings.
pub(super) fn is_configuration(target: &WriteTarget<'_>) -> bool {
    target.kind.resource.group == GROUP
}

/// Whether a write is the review of a token or of a permission, without which other servers accept no request.
pub(super) fn is_review(target: &WriteTarget<'_>) -> bool {
    let resource = &target.kind.resource;

    target.kind.custom.is_none()
        && matches!(
            resource.group.as_str(),
            "authentication.k8s.io" | "authorization.k8s.io"
        )
}

/// Whether the cluster itself reports the state of nodes, pods and endpoints. Such a write is accepted even if a webhook does not
/// answer or an expression fails, because nothing can be repaired without it. For other writers, the failure policy holds.
pub(super) fn reports_state(write: &ReviewedWrite<'_>) -> bool {
    let target = &write.target;
    let resource = &target.kind.resource;

    if target.cluster.server_options.is_standalone() {
        return false;
    }

    match (resource.group.as_str(), resource.plural.as_str(), target.sub) {
        // CNI plugins in any namespace report there. It needs a role for the whole cluster.
        ("", "nodes", "status") => true,
        ("", "nodes" | "endpoints", _)
        | ("discovery.k8s.io", "endpointslices", _)
        | ("", "pods", "status" | "binding") => {
            is_component(write) || [users::APISERVER, users::PROXY].contains(&write.user.name.as_str())
        }
        _ => false,
    }
}

/// Whether the writer is a node, the scheduler or a controller in `kube-system`.
pub(super) fn is_component(write: &ReviewedWrite<'_>) -> bool {
    let user = write.user;

    user.in_group(groups::NODES)
        || [users::CONTROLLER_MANAGER, users::SCHEDULER].contains(&user.name.as_str())
        || user
            .as_service_account()
            .is_some_and(|(namespace, _)| namespace == "kube-system")
}
