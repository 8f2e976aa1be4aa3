//! The chain of authorizers: members of `system:masters` are always allowed; then Node and RBAC decide, or the
//! authorizers that are configured.
//!
//! Upstream: `pkg/kubeapiserver/authorizer`, `k8s.io/apiserver/pkg/authorization/union`.

use crate::node::{self, Graph, Relations};
use crate::rbac::{self, Attributes, Decision, Forbidden, Roles, Verdict};
use crate::user::UserInfo;

/// An authorizer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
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
pub trait Webhooks {
    /// Returns the answer of the webhook at this position.
    fn ask(&self, at: usize, user: &UserInfo, attributes: &Attributes) -> Verdict;
}

impl Mode {
    /// The authorizers that are used if none are configured.
    pub const DEFAULT: &'static [Mode] = &[Mode::Node, Mode::Rbac];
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
pub struct Authorizer<'a> {
    /// The roles and bindings.
    pub roles: &'a dyn Roles,
    /// The relations between nodes and objects.
    pub graph: &'a dyn Graph,
    /// The authorizers, in the order in which they are asked.
    modes: &'a [Mode],
    webhooks: Option<&'a dyn Webhooks>,
}

impl<'a> Authorizer<'a> {
    /// Returns the default chain for a view.
    pub fn new(roles: &'a dyn Roles, graph: &'a dyn Graph) -> Authorizer<'a> {
        Authorizer { roles, graph, modes: Mode::DEFAULT, webhooks: None }
    }

    /// Replaces the authorizers of the chain.
    pub fn with_modes(self, modes: &'a [Mode]) -> Authorizer<'a> {
        Authorizer { modes, ..self }
    }

    /// Sets the source of the answers of webhooks. Without one, they deny every request.
    pub fn with_webhooks(self, webhooks: &'a dyn Webhooks) -> Authorizer<'a> {
        Authorizer { webhooks: Some(webhooks), ..self }
    }

    /// Returns the decision of the first authorizer that allows or denies the request. If none does, the reason contains
    /// the reasons of all authorizers, one per line.
    pub fn authorize(&self, user: &UserInfo, attributes: &Attributes) -> Decision {
        if user.is_privileged() {
            return Decision::Allow(None);
        }
        self.first(user, attributes, |_| true)
    }

    fn first(&self, user: &UserInfo, attributes: &Attributes, is_asked: impl Fn(Mode) -> bool) -> Decision {
        let (mut reasons, mut errors) = (Vec::new(), Vec::new());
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
            true => Decision::NoOpinion(reason),
            false => Decision::Reviewed(Verdict {
                reason,
                error: values::go::aggregate(&errors),
                ..Verdict::default()
            }),
        }
    }

    /// Returns the widest reason for which the request is allowed; `None` if it is not.
    pub fn basis(&self, user: &UserInfo, attributes: &Attributes) -> Option<GrantScope> {
        let is_webhook = |mode: Mode| matches!(mode, Mode::Webhook(_));
        // A webhook may deny in one namespace what a role grants in all.
        let has_webhooks = self.modes.iter().any(|mode| is_webhook(*mode));
        if has_webhooks && !self.authorize(user, attributes).is_allowed() {
            return None;
        }
        let is_granted = |attributes: &Attributes| {
            self.first(user, attributes, |mode| mode != Mode::Node && !is_webhook(mode)).is_allowed()
                || (has_webhooks && self.first(user, attributes, |mode| mode != Mode::Node).is_allowed())
        };
        if user.is_privileged() || is_granted(&attributes.clone().in_namespace("")) {
            Some(GrantScope::Cluster)
        } else if is_granted(attributes) {
            Some(GrantScope::Namespace)
        } else if !self.authorize(user, attributes).is_allowed() {
            None
        } else if node::authorize(&Relations::default(), user, attributes).is_allowed() {
            Some(GrantScope::Node)
        } else {
            Some(GrantScope::Relation)
        }
    }

    fn ask(&self, mode: Mode, user: &UserInfo, attributes: &Attributes) -> Decision {
        match mode {
            Mode::Node => node::authorize(self.graph, user, attributes),
            Mode::Rbac => rbac::authorize(self.roles, user, attributes),
            Mode::AlwaysAllow => Decision::Allow(None),
            Mode::AlwaysDeny => Decision::NoOpinion("Everything is forbidden.".to_owned()),
            Mode::Webhook(at) => Decision::Reviewed(match self.webhooks {
                Some(webhooks) => webhooks.ask(at, user, attributes),
                None => Verdict::failed("the authorization webhook is not available"),
            }),
        }
    }

    /// Returns an error with the message of the 403 response if the request is not allowed.
    pub fn check(&self, user: &UserInfo, attributes: &Attributes) -> Result<(), Forbidden> {
        self.authorize(user, attributes).demand(user, attributes)
    }
}
