//! Prevention of privilege escalation: users cannot grant permissions that they do not have.
//!
//! To write a role, a user needs all permissions of its rules, or the verb `escalate` on the role. To write a binding,
//! a user needs all permissions of the role, or the verb `bind` on the role. Members of `system:masters` are not
//! checked.
//!
//! Upstream: `pkg/registry/rbac`, `pkg/registry/rbac/validation`.

use std::collections::BTreeSet;

use values::go;

use crate::Tree;
use crate::chain::AuthorizerChain;
use crate::rbac::{
    BindingItem, CoverageTooLarge, Forbidden, GROUP, PolicyRule, RequestAttributes, RuleResolver,
    first_missing, missing_role,
};
use crate::user::UserInfo;

/// The role that a binding refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleRef {
    /// Either `Role` or `ClusterRole`.
    pub kind: String,
    /// The name of the role.
    pub name: String,
}

/// The reason why a role or binding may not be written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EscalationError {
    /// The response is 403.
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    /// The role does not exist. The response is 404, and its message has the resource of the *binding* with the name of
    /// the *role*, as in upstream.
    #[error("{resource}.rbac.authorization.k8s.io {name:?} not found")]
    RoleNotFound {
        /// The resource of the request: `rolebindings` or `clusterrolebindings`.
        resource: &'static str,
        /// The name of the missing role.
        name: String,
    },
}

/// Checks whether `user` may write this Role or ClusterRole. `old` is the stored role if it is being updated.
pub fn check_role(
    authorizer: &AuthorizerChain<'_>,
    user: &UserInfo,
    role: &Tree,
    old: Option<&Tree>,
) -> Result<(), EscalationError> {
    let is_cluster_role = role["kind"] == "ClusterRole";
    let resource = if is_cluster_role { "clusterroles" } else { "roles" };
    let name = role["metadata"]["name"].as_str().unwrap_or_default();

    let namespace = match is_cluster_role {
        true => "",
        false => role["metadata"]["namespace"].as_str().unwrap_or_default(),
    };

    if old.is_some_and(|old| changes_only_collection(role, old)) {
        return Ok(());
    }

    // The name is that of the request, which is empty for a create.
    let request_name = if old.is_some() { name } else { "" };

    let escalate = RequestAttributes::resource("escalate", GROUP, resource)
        .in_namespace(namespace)
        .named(request_name);

    if user.is_privileged() || authorizer.authorize(user, &escalate).is_allowed() {
        return Ok(());
    }

    confirm(authorizer.roles, user, namespace, &PolicyRule::of_role(role))
        .map_err(|why| Forbidden::rbac(resource, name, &why))?;

    let aggregates = has_aggregation(role) || old.is_some_and(has_aggregation);

    if is_cluster_role
        && aggregates
        && confirm(authorizer.roles, user, namespace, &PolicyRule::full_authority()).is_err()
    {
        let why = "must have cluster-admin privileges to use the aggregationRule";
        return Err(Forbidden::rbac(resource, name, why).into());
    }

    Ok(())
}

/// Checks whether `user` may write this RoleBinding or ClusterRoleBinding. `old` is the stored binding if it is being updated.
pub fn check_binding(
    authorizer: &AuthorizerChain<'_>,
    user: &UserInfo,
    binding: &Tree,
    old: Option<&Tree>,
) -> Result<(), EscalationError> {
    if old.is_some_and(|old| changes_only_collection(binding, old)) {
        return Ok(());
    }

    let (resource, namespace) = match binding["kind"] == "ClusterRoleBinding" {
        true => ("clusterrolebindings", ""),
        false => (
            "rolebindings",
            binding["metadata"]["namespace"].as_str().unwrap_or_default(),
        ),
    };

    let reference = RoleRef::of_binding(binding);

    let role_resource = if reference.kind == "ClusterRole" {
        "clusterroles"
    } else {
        "roles"
    };

    let bind = RequestAttributes::resource("bind", GROUP, role_resource)
        .in_namespace(namespace)
        .named(&reference.name);

    if user.is_privileged() || authorizer.authorize(user, &bind).is_allowed() {
        return Ok(());
    }

    let rules = authorizer
        .roles
        .role_rules(&reference.kind, &reference.name, namespace);

    let rules = rules.ok_or_else(|| EscalationError::RoleNotFound {
        resource,
        name: reference.name.clone(),
    })?;

    let name = binding["metadata"]["name"].as_str().unwrap_or_default();

    confirm(authorizer.roles, user, namespace, &rules)
        .map_err(|why| Forbidden::rbac(resource, name, &why).into())
}

/// Returns whether an update changes only the fields that garbage collection uses, such as owners and finalizers. The
/// garbage collector must be able to make these changes without the permissions of the role.
pub fn changes_only_collection(new: &Tree, old: &Tree) -> bool {
    let rest = |object: &Tree| {
        let mut object = object.clone();

        if let Some(metadata) = object["metadata"].as_object_mut() {
            for field in [
                "ownerReferences",
                "finalizers",
                "managedFields",
                "selfLink",
                "resourceVersion",
            ] {
                metadata.remove(field);
            }
        }

        object
    };

    rest(new) == rest(old)
}

impl RoleRef {
    /// Returns the role that a binding refers to.
    pub fn of_binding(binding: &Tree) -> RoleRef {
        let field = |name: &str| binding["roleRef"][name].as_str().unwrap_or_default().to_owned();

        RoleRef {
            kind: field("kind"),
            name: field("name"),
        }
    }
}

fn has_aggregation(role: &Tree) -> bool {
    role["aggregationRule"]["clusterRoleSelectors"]
        .as_array()
        .is_some_and(|selectors| !selectors.is_empty())
}

/// Returns an error with the rules that `user` lacks, one per line.
fn confirm(
    roles: &dyn RuleResolver,
    user: &UserInfo,
    namespace: &str,
    wanted: &[PolicyRule],
) -> Result<(), String> {
    let mut held = Vec::new();
    let mut errors = Vec::new();

    roles.visit(user, namespace, &mut |found| {
        match found {
            BindingItem::Rule { rule, .. } => held.push(rule.clone()),
            BindingItem::Missing { kind, name } => errors.push(missing_role(kind, name)),
        }

        true
    });

    let missing = first_missing(&held, wanted).map_err(|CoverageTooLarge| {
        "its rules name too many permissions to compare them with those of the user: split the role, or let a user with the verbs escalate and bind write it"
    })?;

    if missing.is_empty() {
        return Ok(());
    }

    let lines: BTreeSet<String> = join_verbs(missing).iter().map(PolicyRule::compact).collect();
    let lines: Vec<String> = lines.into_iter().collect();

    let mut why = format!(
        "user {} (groups={}) is attempting to grant RBAC permissions not currently held:\n{}",
        go::quote(&user.name),
        go::quote_list(&user.groups),
        lines.join("\n"),
    );

    if !errors.is_empty() {
        why.push_str(&format!("; resolution errors: [{}]", go::aggregate(&errors)));
    }

    Err(why)
}

/// Joins rules that differ only in the verb. Rules for paths are not joined, as in upstream's messages.
fn join_verbs(parts: Vec<PolicyRule>) -> Vec<PolicyRule> {
    let mut joined: Vec<PolicyRule> = Vec::new();

    for part in parts {
        let same = |have: &&mut PolicyRule| {
            part.non_resource_urls.is_empty()
                && have.api_groups == part.api_groups
                && have.resources == part.resources
                && have.resource_names == part.resource_names
                && have.non_resource_urls.is_empty()
        };

        match joined.iter_mut().find(same) {
            Some(rule) => rule.verbs.extend(part.verbs),
            None => joined.push(part),
        }
    }

    joined
}
