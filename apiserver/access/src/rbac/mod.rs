//! Role-based access control: decides whether the rules of a user's roles allow a request.
//!
//! The decision uses [`RuleResolver`], a pinned view of roles and bindings; the server's implementation is [`RbacIndex`]. A
//! request is never *denied* here: without a matching rule there is no opinion, and the request is refused if no other
//! authorizer allows it.
//!
//! Upstream: `plugin/pkg/auth/authorizer/rbac`, `pkg/registry/rbac/validation`.

mod aggregation;
mod attributes;
mod binding;
mod coverage;
mod index;
mod review;
mod review_errors;
mod rule;

pub use aggregation::aggregated_rules;
pub use attributes::{Forbidden, RequestAttributes, RequirementOperator, SelectorRequirement, forbidden};
pub use binding::{IndexedBinding, RuleSource};
pub use coverage::covers;
pub(crate) use coverage::{CoverageTooLarge, first_missing};
pub use index::RbacIndex;
pub use review::{
    AccessReviewSpec, UserRules, parse_fields, parse_labels, rules_for, rules_review_status, specification,
    status,
};
pub use review_errors::{ReviewErrorKind, ReviewFieldError, review_faults};
pub use rule::PolicyRule;

use std::sync::Arc;

use values::go;

use crate::Tree;
use crate::user::UserInfo;

/// The API group of roles and bindings.
pub const GROUP: &str = "rbac.authorization.k8s.io";

/// The decision of an authorizer.
#[derive(Clone, Debug)]
pub enum AuthorizationDecision {
    /// The request is allowed. If a binding allows it, the source names that binding.
    Allow(Option<RuleSource>),
    /// The request is not allowed by this authorizer. The reason is added to the error message and may be empty.
    NoOpinion(String),
    /// A webhook has decided, or has failed.
    Reviewed(WebhookVerdict),
}

/// The answer of an authorization webhook.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebhookVerdict {
    /// Whether the request is allowed.
    pub allowed: bool,
    /// Whether the request is refused without asking further authorizers.
    pub denied: bool,
    /// The reason that the webhook gives.
    pub reason: String,
    /// Why the webhook could not be asked; empty if it has answered.
    pub error: String,
}

impl WebhookVerdict {
    /// Refuses a request because no answer is available.
    pub fn failed(error: impl Into<String>) -> WebhookVerdict {
        WebhookVerdict {
            denied: true,
            error: error.into(),
            ..WebhookVerdict::default()
        }
    }
}

impl AuthorizationDecision {
    /// Returns whether the request is allowed.
    pub fn is_allowed(&self) -> bool {
        matches!(
            self,
            AuthorizationDecision::Allow(_)
                | AuthorizationDecision::Reviewed(WebhookVerdict { allowed: true, .. })
        )
    }

    /// Returns whether a webhook refuses the request, whatever later authorizers say.
    pub fn is_denied(&self) -> bool {
        matches!(
            self,
            AuthorizationDecision::Reviewed(WebhookVerdict { denied: true, .. })
        )
    }

    /// Returns why a webhook could not be asked, if that is the case.
    pub fn error(&self) -> Option<&str> {
        match self {
            AuthorizationDecision::Reviewed(verdict) if !verdict.error.is_empty() => Some(&verdict.error),
            _ => None,
        }
    }

    /// Converts the decision into a result for the request that it was made for.
    ///
    /// # Errors
    /// The request is not allowed. The error is the content of the 403 response.
    pub fn demand(&self, user: &UserInfo, attributes: &RequestAttributes) -> Result<(), Forbidden> {
        match self.is_allowed() {
            true => Ok(()),
            false => Err(forbidden(user, attributes, self.error().unwrap_or(self.reason()))),
        }
    }

    /// Returns upstream's text for the reason, which may be empty.
    pub fn reason(&self) -> &str {
        match self {
            AuthorizationDecision::Allow(source) => source.as_ref().map_or("", RuleSource::reason),
            AuthorizationDecision::NoOpinion(reason)
            | AuthorizationDecision::Reviewed(WebhookVerdict { reason, .. }) => reason,
        }
    }
}

/// A rule that the bindings of a user grant, or a role that they lack.
#[derive(Clone, Copy, Debug)]
pub enum BindingItem<'a> {
    /// A rule with the binding that it comes from.
    Rule {
        /// The rule.
        rule: &'a PolicyRule,
        /// The binding.
        binding: &'a Arc<IndexedBinding>,
        /// The index of the first subject in the binding that matches the user.
        subject: usize,
    },
    /// A binding refers to a role that does not exist.
    Missing {
        /// Either `Role` or `ClusterRole`.
        kind: &'a str,
        /// The name of the role.
        name: &'a str,
    },
}

/// A subject of a binding.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RbacSubject {
    /// A user name.
    User(String),
    /// A group name.
    Group(String),
    /// A service account. If the subject has no namespace, it is that of the binding.
    #[allow(missing_docs, reason = "the fields are the parts of the account's name")]
    ServiceAccount { namespace: String, name: String },
}

/// A pinned view of roles and bindings.
pub trait RuleResolver {
    /// Calls `visit` for every rule that applies to `user` in `namespace`, which is empty for cluster-scoped requests,
    /// until `visit` returns false. The ClusterRoleBindings come before the RoleBindings of the namespace, each ordered
    /// by name.
    fn visit(&self, user: &UserInfo, namespace: &str, visit: &mut dyn FnMut(BindingItem<'_>) -> bool);

    /// Returns the rules of a role that a binding in `namespace` refers to. The namespace is empty for a
    /// ClusterRoleBinding.
    fn role_rules(&self, kind: &str, name: &str, namespace: &str) -> Option<Vec<PolicyRule>>;
}

/// Decides with the roles alone. [`crate::Authorizer`] asks all authorizers.
pub fn authorize(
    roles: &dyn RuleResolver,
    user: &UserInfo,
    attributes: &RequestAttributes,
) -> AuthorizationDecision {
    let mut allowed = None;
    let mut errors = Vec::new();

    roles.visit(user, &attributes.namespace, &mut |found| match found {
        BindingItem::Rule {
            rule,
            binding,
            subject,
        } => {
            let allows = rule.allows(attributes);

            if allows {
                allowed = Some(RuleSource::new(binding, subject));
            }

            !allows
        }
        BindingItem::Missing { kind, name } => {
            errors.push(missing_role(kind, name));
            true
        }
    });

    match allowed {
        Some(source) => AuthorizationDecision::Allow(Some(source)),
        None if errors.is_empty() => AuthorizationDecision::NoOpinion(String::new()),
        None => AuthorizationDecision::NoOpinion(format!("RBAC: {}", go::aggregate(&errors))),
    }
}

/// Returns the error for a binding to a role that does not exist.
pub(crate) fn missing_role(kind: &str, name: &str) -> String {
    match kind {
        "Role" | "ClusterRole" => {
            format!(
                "{}.{GROUP} {} not found",
                kind.to_ascii_lowercase(),
                go::quote(name)
            )
        }
        other => format!("unsupported role reference kind: {}", go::quote(other)),
    }
}

fn text<'a>(tree: &'a Tree, field: &str) -> &'a str {
    tree.get(field).and_then(Tree::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests;
