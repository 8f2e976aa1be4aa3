//! The variable `authorizer`, and the checks and decisions that expressions derive from it.

use std::fmt;
use std::sync::Arc;

use super::CelValue;

/// Answers the authorization checks of an expression.
pub trait CelAuthorizer: Sync {
    /// Decides about one check.
    fn authorize(&self, check: &AuthzCheck) -> AuthzDecision;
}

impl fmt::Debug for dyn CelAuthorizer + '_ {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authorizer")
    }
}

/// What an expression asks: whether a user may do something.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuthzCheck {
    /// Namespace and name of a service account. Without it, the check is about the user of the request.
    pub service_account: Option<(String, String)>,
    /// The verb of the API, or the HTTP method in lower case if there is a path.
    pub verb: String,
    /// A path that belongs to no resource. If it is present, the following fields are empty.
    pub path: Option<String>,
    /// API group of the resource.
    pub group: String,
    /// Plural name of the resource.
    pub resource: String,
    /// Subresource, or nothing.
    pub subresource: String,
    /// Namespace, or nothing for all namespaces and for resources without one.
    pub namespace: String,
    /// Name of the object, or nothing for all objects.
    pub name: String,
    /// Field selector as the expression contains it. A selector that cannot be parsed does not limit the check.
    pub field_selector: String,
    /// Label selector as the expression contains it. A selector that cannot be parsed does not limit the check.
    pub label_selector: String,
}

/// The answer to a check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuthzDecision {
    /// Whether the user may do it.
    pub allowed: bool,
    /// The reason, which `reason()` returns.
    pub reason: String,
    /// Why there is no reliable answer.
    pub error: Option<String>,
}

/// An authorizer together with the part of a check that the expression has described so far.
#[derive(Debug, Clone)]
pub struct AuthzValue<'a> {
    pub(crate) authorizer: &'a (dyn CelAuthorizer + 'a),
    pub(crate) stage: AuthzStage,
    pub(crate) check: AuthzCheck,
}

/// How much of a check is described, which determines the type of the value.
#[derive(Debug, Clone)]
pub(crate) enum AuthzStage {
    Authorizer,
    Path,
    Group,
    Resource,
    Decision(AuthzDecision),
}

impl<'a> CelValue<'a> {
    /// The variable `authorizer`.
    pub fn authorizer(authorizer: &'a (dyn CelAuthorizer + 'a)) -> Self {
        Self::access(AuthzValue {
            authorizer,
            stage: AuthzStage::Authorizer,
            check: AuthzCheck::default(),
        })
    }

    /// The variable `authorizer.requestResource`: a check of the resource of the request, without a verb.
    pub fn request_resource(authorizer: &'a (dyn CelAuthorizer + 'a), check: AuthzCheck) -> Self {
        Self::access(AuthzValue {
            authorizer,
            stage: AuthzStage::Resource,
            check,
        })
    }

    pub(crate) fn access(access: AuthzValue<'a>) -> Self {
        Self::Access(Arc::new(access))
    }
}

impl AuthzValue<'_> {
    pub(crate) fn type_name(&self) -> &'static str {
        match self.stage {
            AuthzStage::Authorizer => "kubernetes.authorization.Authorizer",
            AuthzStage::Path => "kubernetes.authorization.PathCheck",
            AuthzStage::Group => "kubernetes.authorization.GroupCheck",
            AuthzStage::Resource => "kubernetes.authorization.ResourceCheck",
            AuthzStage::Decision(_) => "kubernetes.authorization.Decision",
        }
    }
}
