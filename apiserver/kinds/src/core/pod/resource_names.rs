//! Classifies the names of resources: native, extended, counted in integers, or open to overcommitment.
//!
//! Upstream: `pkg/apis/core/helper`.

use api_objects::pod_resources::is_huge_page;

use crate::names::qualified_name;

/// Resources without a domain that are integers.
const COUNTED: [&str; 9] = [
    "configmaps",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];

/// Whether Kubernetes defines the resource: its name has no domain, or one of Kubernetes.
pub(crate) fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Whether this is an extended resource, whose domain does not belong to Kubernetes, such as
/// `example.com/gpu`.
pub fn is_extended(name: &str) -> bool {
    !is_native(name)
        && !name.starts_with("requests.")
        && qualified_name(&format!("requests.{name}")).is_empty()
}

/// Whether amounts of the resource must be integers: those in the list, and extended resources.
pub(crate) fn is_counted(name: &str) -> bool {
    COUNTED.contains(&name) || is_extended(name)
}

/// Whether a request may be smaller than the limit.
pub(crate) fn may_overcommit(name: &str) -> bool {
    is_native(name) && !is_huge_page(name)
}
