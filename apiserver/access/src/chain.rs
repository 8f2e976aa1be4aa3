//! The chain of authorizers: members of `system:masters` are always allowed; then Node and RBAC decide, or the
//! authorizers that are configured.
//!
//! Upstream: `pkg/kubeapiserver/authorizer`, `k8s.io/apiserver/pkg/authorization/union`.

use crate::node::{self, NodeRelations, RelationGraph};
use crate::rbac::{self, AuthorizationDecision, Forbidden, RequestAttributes, RuleResolver, WebhookVerdict};
use crate::user::UserInfo;

/// An authorizer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthorizationMode {
    /// Allows node agents to read the objects that the pods of their node need.
    Node,
    /// Role-based access control: roles and bindings.
    Rbac,
    /// Allows every request.
    AlwaysAllow,
    /// Allows no request.
    AlwaysDeny,
    /// Asks another server, given by its position among the webhooks.
    Webhook(usize),
}

/// Provides the answers of authorization webhooks.
pub trait WebhookAuthorizer {
    /// Returns the answer of the webhook at this position.
    fn ask(&self, at: usize, user: &UserInfo, attributes: &RequestAttributes) -> WebhookVerdict;
}

impl AuthorizationMode {
    /// The authorizers that are used if none are configured.
    pub const DEFAULT: &'static [AuthorizationMode] = &[AuthorizationMode::Node, AuthorizationMode::Rbac];
}

/// Why a request is allowed, from the widest reason to the narrowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrantScope {
    /// The user has the permission in the whole cluster.
    Cluster,
    /// A RoleBinding in the namespace of the request grants it.
    Namespace,
    /// The user is a node, and the permission does not depend on any object.
    Node,
    /// The user is a node, and the object is related to it at present.
    Relation,
}

/// The authorizers of a request, with the pinned view of the store that they read.
#[derive(Clone, Copy)]
pub struct AuthorizerChain<'a> {
    /// The roles and bindings.
    pub roles: &'a dyn RuleResolver,
    /// The relations between nodes and objects.
    pub graph: &'a dyn RelationGraph,
    /// The authorizers, in the order in which they are asked.
    modes: &'a [AuthorizationMode],
    webhooks: Option<&'a dyn WebhookAuthorizer>,
}

impl<'a> AuthorizerChain<'a> {
    /// Returns the default chain for a view.
    pub fn new(roles: &'a dyn RuleResolver, graph: &'a dyn RelationGraph) -> AuthorizerChain<'a> {
        AuthorizerChain {
            roles,
            graph,
            modes: AuthorizationMode::DEFAULT,
            webhooks: None,
        }
    }

    /// Replaces the authorizers of the chain.
    pub fn with_modes(self, modes: &'a [AuthorizationMode]) -> AuthorizerChain<'a> {
        AuthorizerChain { modes, ..self }
    }

    /// Sets the source of the answers of webhooks. Without one, they deny every request.
    pub fn with_webhooks(self, webhooks: &'a dyn WebhookAuthorizer) -> AuthorizerChain<'a> {
        AuthorizerChain {
            webhooks: Some(webhooks),
            ..self
        }
    }

    /// Returns the decision of the first authorizer that allows or denies the request. If none does, the reason contains
    /// the reasons of all authorizers, one per line.
    pub fn authorize(&self, user: &UserInfo, attributes: &RequestAttributes) -> AuthorizationDecision {
        if user.is_privileged() {
            return AuthorizationDecision::Allow(None);
        }

        self.first(user, attributes, |_| true)
    }

    fn first(
        &self,
        user: &UserInfo,
        attributes: &RequestAttributes,
        is_asked: impl Fn(AuthorizationMode) -> bool,
    ) -> AuthorizationDecision {
        if let Some(reason) = node::refusal(self.graph, user, attributes) {
            return AuthorizationDecision::NoOpinion(reason);
        }

        let mut reasons = Vec::new();
        let mut errors = Vec::new();

        for mode in self.modes.iter().filter(|mode| is_asked(**mode)) {
            let decision = self.ask(*mode, user, attributes);

            if decision.is_allowed() || decision.is_denied() {
                return decision;
            }

            errors.extend(decision.error().map(str::to_owned));
            reasons.extend(Some(decision.reason().to_owned()).filter(|reason| !reason.is_empty()));
        }

        let reason = reasons.join("\n");

        match errors.is_empty() {
            true => AuthorizationDecision::NoOpinion(reason),
            false => AuthorizationDecision::Reviewed(WebhookVerdict {
                reason,
                error: values::go::aggregate(&errors),
                ..WebhookVerdict::default()
            }),
        }
    }

    /// Returns the widest reason for which the request is allowed; `None` if it is not.
    pub fn basis(&self, user: &UserInfo, attributes: &RequestAttributes) -> Option<GrantScope> {
        let is_webhook = |mode: AuthorizationMode| matches!(mode, AuthorizationMode::Webhook(_));

        // A webhook may deny in one namespace what a role grants in all.
        let has_webhooks = self.modes.iter().any(|mode| is_webhook(*mode));

        if has_webhooks && !self.authorize(user, attributes).is_allowed() {
            return None;
        }

        let is_granted = |attributes: &RequestAttributes| {
            self.first(user, attributes, |mode| {
                mode != AuthorizationMode::Node && !is_webhook(mode)
            })
            .is_allowed()
                || (has_webhooks
                    && self
                        .first(user, attributes, |mode| mode != AuthorizationMode::Node)
                        .is_allowed())
        };

        if user.is_privileged() || is_granted(&attributes.clone().in_namespace("")) {
            Some(GrantScope::Cluster)
        } else if is_granted(attributes) {
            Some(GrantScope::Namespace)
        } else if !self.authorize(user, attributes).is_allowed() {
            None
        } else if node::authorize(&NodeRelations::default(), user, attributes).is_allowed() {
            Some(GrantScope::Node)
        } else {
            Some(GrantScope::Relation)
        }
    }

    fn ask(
        &self,
        mode: AuthorizationMode,
        user: &UserInfo,
        attributes: &RequestAttributes,
    ) -> AuthorizationDecision {
        match mode {
            AuthorizationMode::Node => node::authorize(self.graph, user, attributes),
            AuthorizationMode::Rbac => rbac::authorize(self.roles, user, attributes),
            AuthorizationMode::AlwaysAllow => AuthorizationDecision::Allow(None),
            AuthorizationMode::AlwaysDeny => {
                AuthorizationDecision::NoOpinion("Everything is forbidden.".to_owned())
            }
            AuthorizationMode::Webhook(at) => AuthorizationDecision::Reviewed(match self.webhooks {
                Some(webhooks) => webhooks.ask(at, user, attributes),
                None => WebhookVerdict::failed("the authorization webhook is not available"),
            }),
        }
    }

    /// Returns an error with the message of the 403 response if the request is not allowed.
    pub fn check(&self, user: &UserInfo, attributes: &RequestAttributes) -> Result<(), Forbidden> {
        self.authorize(user, attributes).demand(user, attributes)
    }
}
