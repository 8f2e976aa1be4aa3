//! Kinds of the rbac.authorization.k8s.io group, one per file. The API server prevents privilege escalation,
//! not this crate.
//!
//! Upstream: `pkg/registry/rbac`, `pkg/apis/rbac`.

mod binding;
mod role;

use crate::Strategy;

/// The name of the group, which references to roles and subjects contain.
pub(crate) const GROUP: &str = "rbac.authorization.k8s.io";

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![
        &role::RoleStrategy,
        &role::ClusterRoleStrategy,
        &binding::RoleBindingStrategy,
        &binding::ClusterRoleBindingStrategy,
    ]
}

/// The names of roles and bindings must be valid path segments. A `generateName` must be one too.
fn name_rule(name: &str, _prefix: bool) -> Vec<String> {
    crate::names::path_segment_rule(name, false)
}
