//! The node authorizer: a node's agent may read the objects that its pods need, and write its own objects.
//!
//! [`authorize`] decides before the object is known. [`restriction`] decides later, with the object. Both are pure
//! functions over a pinned view ([`RelationGraph`], [`restriction::Objects`]). They have no opinion about requests of other
//! users.
//!
//! Upstream: `plugin/pkg/auth/authorizer/node`.

mod references;
mod relations;
pub mod restriction;

pub use crate::user::node_identity as identity;
pub use relations::{NodeRelations, PodFilter, PodLookup};

use crate::bootstrap;
use crate::rbac::{AuthorizationDecision, RequestAttributes};
use crate::user::UserInfo;

/// The namespace of the Leases with which node agents report that they are alive.
pub const LEASE_NAMESPACE: &str = "kube-node-lease";

/// The ConfigMap in kube-system with the settings of the cluster, which say how long a node keeps deleted volumes.
const SETTINGS: &str = "kontiki-settings";

/// The namespace whose Secrets have the keys and password hashes of all Ingresses. A role lets nodes read them.
const INGRESS_NAMESPACE: &str = "kontiki-ingress";

/// The label of a node that serves no Ingress.
pub const EXCLUDED_FROM_BALANCERS: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// The kinds of objects that can be related to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RelatedKind {
    /// A pod that is bound to the node.
    Pod,
    /// A Secret that a pod refers to, directly or through the volume of its claim.
    Secret,
    /// A ConfigMap that a pod refers to.
    ConfigMap,
    /// The service account of a pod.
    ServiceAccount,
    /// A claim that a pod mounts.
    VolumeClaim,
    /// The volume of such a claim, or one of which the node may have a copy.
    Volume,
    /// An attachment of a volume to the node.
    VolumeAttachment,
    /// A device claim of a pod.
    ResourceClaim,
    /// A ResourceSlice that the node publishes.
    ResourceSlice,
    /// A PodCertificateRequest that names the node.
    CertificateRequest,
}

/// A pinned view of the relations between nodes and objects.
pub trait RelationGraph {
    /// Returns whether the object is related to `node`. The namespace is empty for cluster-scoped kinds.
    fn relates(&self, node: &str, kind: RelatedKind, namespace: &str, name: &str) -> bool;

    /// Returns whether the Node exists, and lacks the label [`EXCLUDED_FROM_BALANCERS`].
    fn serves_ingresses(&self, node: &str) -> bool;
}

/// Returns why a request of a node is refused whatever its roles allow.
pub fn refusal(graph: &dyn RelationGraph, user: &UserInfo, request: &RequestAttributes) -> Option<String> {
    let is_for_keys = request.namespace == INGRESS_NAMESPACE && request.resource == "secrets";

    if !is_for_keys {
        return None;
    }

    let node = identity(user)?;

    if graph.serves_ingresses(node) {
        return None;
    }

    Some(format!(
        "node '{node}' serves no Ingress, because it is not registered or has the label {EXCLUDED_FROM_BALANCERS}"
    ))
}

/// Decides a request of a node's agent. The result is either permission or no opinion, never a denial.
pub fn authorize(
    graph: &dyn RelationGraph,
    user: &UserInfo,
    request: &RequestAttributes,
) -> AuthorizationDecision {
    let Some(node) = identity(user) else {
        return no_opinion("");
    };

    if node.is_empty() {
        return no_opinion(&format!(
            "unknown node for user {}",
            values::go::quote(&user.name)
        ));
    }

    let asked = NodeRequest { graph, node, request };

    if !request.is_resource {
        return asked.by_fixed_rules();
    }

    match (request.group.as_str(), request.resource.as_str()) {
        ("", "secrets") => asked.read_one(RelatedKind::Secret),
        ("", "configmaps")
            if request.verb == "get" && request.namespace == "kube-system" && request.name == SETTINGS =>
        {
            allow()
        }
        ("", "configmaps") => asked.read_one(RelatedKind::ConfigMap),
        ("", "persistentvolumeclaims") if request.subresource == "status" => {
            asked.write_status(RelatedKind::VolumeClaim)
        }
        ("", "persistentvolumeclaims") => asked.get(RelatedKind::VolumeClaim),
        ("", "persistentvolumes") => asked.get(RelatedKind::Volume),
        ("resource.k8s.io", "resourceclaims") => asked.get(RelatedKind::ResourceClaim),
        ("storage.k8s.io", "volumeattachments") => asked.get(RelatedKind::VolumeAttachment),
        ("", "serviceaccounts") => asked.service_account(),
        ("coordination.k8s.io", "leases") => asked.lease(),
        ("storage.k8s.io", "csinodes") => asked.csi_node(),
        ("resource.k8s.io", "resourceslices") => asked.resource_slice(),
        ("", "nodes") => asked.node_object(),
        ("", "pods") => asked.pod(),
        ("certificates.k8s.io", "podcertificaterequests") => asked.certificate_request(),
        ("certificates.k8s.io", "clustertrustbundles") if asked.verb_in(&["get", "list", "watch"]) => allow(),
        _ => asked.by_fixed_rules(),
    }
}

fn no_opinion(reason: &str) -> AuthorizationDecision {
    AuthorizationDecision::NoOpinion(reason.to_owned())
}

fn allow() -> AuthorizationDecision {
    AuthorizationDecision::Allow(None)
}

/// A request of a node's agent.
struct NodeRequest<'a> {
    graph: &'a dyn RelationGraph,
    node: &'a str,
    request: &'a RequestAttributes,
}

impl NodeRequest<'_> {
    fn verb_in(&self, verbs: &[&str]) -> bool {
        verbs.contains(&self.request.verb.as_str())
    }

    /// Applies the rules that hold for all nodes.
    fn by_fixed_rules(&self) -> AuthorizationDecision {
        let allowed = bootstrap::node_rules()
            .iter()
            .any(|rule| rule.allows(self.request));

        if allowed { allow() } else { no_opinion("") }
    }

    fn related(&self, kind: RelatedKind) -> AuthorizationDecision {
        let RequestAttributes { namespace, name, .. } = self.request;

        if name.is_empty() {
            return no_opinion("No Object name found");
        }

        if self.graph.relates(self.node, kind, namespace, name) {
            return allow();
        }

        no_opinion(&format!(
            "no relationship found between node '{}' and this object",
            self.node
        ))
    }

    fn get(&self, kind: RelatedKind) -> AuthorizationDecision {
        if self.request.verb != "get" {
            return no_opinion("can only get individual resources of this type");
        }

        if !self.request.subresource.is_empty() {
            return no_opinion("cannot get subresource");
        }

        self.related(kind)
    }

    fn read_one(&self, kind: RelatedKind) -> AuthorizationDecision {
        if !self.verb_in(&["get", "list", "watch"]) {
            return no_opinion("can only read resources of this type");
        }

        if !self.request.subresource.is_empty() {
            return no_opinion("cannot read subresource");
        }

        if self.request.namespace.is_empty() {
            return no_opinion("can only read namespaced object of this type");
        }

        self.related(kind)
    }

    fn write_status(&self, kind: RelatedKind) -> AuthorizationDecision {
        if !self.verb_in(&["update", "patch"]) {
            return no_opinion("can only get/update/patch this type");
        }

        self.related(kind)
    }

    fn service_account(&self) -> AuthorizationDecision {
        let request = self.request;

        if request.verb == "get" && request.subresource.is_empty() {
            return self.read_one(RelatedKind::ServiceAccount);
        }

        if request.verb != "create" || request.name.is_empty() {
            return no_opinion("can only create tokens for individual service accounts");
        }

        if request.subresource != "token" {
            return no_opinion("can only create token subresource of serviceaccount");
        }

        self.related(RelatedKind::ServiceAccount)
    }

    fn lease(&self) -> AuthorizationDecision {
        if !self.verb_in(&["get", "create", "update", "patch", "delete"]) {
            return no_opinion("can only get, create, update, patch, or delete a node lease");
        }

        if self.request.namespace != LEASE_NAMESPACE {
            return no_opinion("can only access leases in the \"kube-node-lease\" system namespace");
        }

        if self.request.verb != "create" && self.request.name != self.node {
            return no_opinion("can only access node lease with the same name as the requesting node");
        }

        allow()
    }

    fn csi_node(&self) -> AuthorizationDecision {
        if !self.verb_in(&["get", "create", "update", "patch", "delete"]) {
            return no_opinion("can only get, create, update, patch, or delete a CSINode");
        }

        if !self.request.subresource.is_empty() {
            return no_opinion("cannot authorize CSINode subresources");
        }

        if self.request.verb != "create" && self.request.name != self.node {
            return no_opinion("can only access CSINode with the same name as the requesting node");
        }

        allow()
    }

    fn certificate_request(&self) -> AuthorizationDecision {
        if !self.request.subresource.is_empty() {
            return no_opinion("nodes may not access the status subresource of PodCertificateRequests");
        }

        match self.request.verb.as_str() {
            "create" => allow(),
            "get" => self.related(RelatedKind::CertificateRequest),
            "list" | "watch" if self.request.requires_field("spec.nodeName", self.node) => allow(),
            "list" | "watch" => {
                no_opinion("can only list/watch podcertificaterequests with nodeName field selector")
            }
            verb => no_opinion(&format!("nodes may not {verb} podcertificaterequests")),
        }
    }

    fn resource_slice(&self) -> AuthorizationDecision {
        if !self.request.subresource.is_empty() {
            return no_opinion("cannot authorize ResourceSlice subresources");
        }

        match self.request.verb.as_str() {
            "create" => allow(),
            "get" | "update" | "patch" | "delete" => self.related(RelatedKind::ResourceSlice),
            "watch" | "list" | "deletecollection"
                if self.request.requires_field("spec.nodeName", self.node) =>
            {
                allow()
            }
            "watch" | "list" | "deletecollection" => {
                no_opinion("can only list/watch/deletecollection resourceslices with nodeName field selector")
            }
            _ => no_opinion(
                "only the following verbs are allowed for a ResourceSlice: \
                 get, watch, list, create, update, patch, delete, deletecollection",
            ),
        }
    }

    /// Compares only the name, so that an agent may read its Node before it exists.
    fn node_object(&self) -> AuthorizationDecision {
        let node = self.node;
        let name = self.request.name.as_str();

        match (self.request.subresource.as_str(), self.request.verb.as_str()) {
            ("", "create" | "update" | "patch") | ("status", "update" | "patch") => allow(),
            ("", "get" | "list" | "watch") if name == node => allow(),
            ("", "get" | "list" | "watch") if name.is_empty() => no_opinion(&format!(
                "node '{node}' cannot read all nodes, only its own Node object"
            )),
            ("", "get" | "list" | "watch") => no_opinion(&format!(
                "node '{node}' cannot read '{name}', only its own Node object"
            )),
            _ => no_opinion(""),
        }
    }

    fn pod(&self) -> AuthorizationDecision {
        match (self.request.subresource.as_str(), self.request.verb.as_str()) {
            ("", "get") => self.related(RelatedKind::Pod),
            ("", "list" | "watch") if self.request.requires_field("spec.nodeName", self.node) => allow(),
            ("", "list" | "watch") if !self.request.name.is_empty() => self.related(RelatedKind::Pod),
            ("", "list" | "watch") => {
                no_opinion("can only list/watch pods with spec.nodeName field selector")
            }
            ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => allow(),
            _ => no_opinion(""),
        }
    }
}

#[cfg(test)]
mod tests;
