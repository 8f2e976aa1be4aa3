//! The chain of authorizers: members of `system:masters` are always allowed; then Node and RBAC decide, or the
//! authorizers that are configured.

use crate::node::{self, Graph, Relations};
use crate::rbac::{self, Attributes, Decision, Forbidden, Roles};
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
}

impl Mode {
    /// The authorizers that are used if none are configured.
    pub const DEFAULT: &'static [Mode] = &[Mode::Node, Mode::Rbac];
}

/// Why a request is allowed, from the widest reason to the narrowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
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
}

impl<'a> Authorizer<'a> {
    /// Returns the default chain for a view.
    pub fn new(roles: &'a dyn Roles, graph: &'a dyn Graph) -> Authorizer<'a> {
        Authorizer { roles, graph, modes: Mode::DEFAULT }
    }

    /// Replaces the authorizers of the chain.
    pub fn with_modes(self, modes: &'a [Mode]) -> Authorizer<'a> {
        Authorizer { modes, ..self }
    }

    /// Returns the decision of the first authorizer that allows the request. If none does, the reason contains the
    /// reasons of all authorizers, one per line.
    pub fn authorize(&self, user: &UserInfo, attributes: &Attributes) -> Decision {
        if user.is_privileged() {
            return Decision::Allow(None);
        }
        let mut reasons = Vec::new();
        for mode in self.modes {
            match self.ask(*mode, user, attributes) {
                allowed @ Decision::Allow(_) => return allowed,
                Decision::NoOpinion(reason) if reason.is_empty() => {}
                Decision::NoOpinion(reason) => reasons.push(reason),
            }
        }
        Decision::NoOpinion(reasons.join("\n"))
    }

    /// Returns the widest reason for which the request is allowed; `None` if it is not.
    pub fn basis(&self, user: &UserInfo, attributes: &Attributes) -> Option<Basis> {
        let is_granted = |attributes: &Attributes| {
            let mut modes = self.modes.iter().filter(|mode| **mode != Mode::Node);
            modes.any(|mode| self.ask(*mode, user, attributes).is_allowed())
        };
        if user.is_privileged() || is_granted(&attributes.clone().in_namespace("")) {
            Some(Basis::Cluster)
        } else if is_granted(attributes) {
            Some(Basis::Namespace)
        } else if !self.authorize(user, attributes).is_allowed() {
            None
        } else if node::authorize(&Relations::default(), user, attributes).is_allowed() {
            Some(Basis::Node)
        } else {
            Some(Basis::Relation)
        }
    }

    fn ask(&self, mode: Mode, user: &UserInfo, attributes: &Attributes) -> Decision {
        match mode {
            Mode::Node => node::authorize(self.graph, user, attributes),
            Mode::Rbac => rbac::authorize(self.roles, user, attributes),
            Mode::AlwaysAllow => Decision::Allow(None),
            Mode::AlwaysDeny => Decision::NoOpinion("Everything is forbidden.".to_owned()),
        }
    }

    /// Returns an error with the message of the 403 response if the request is not allowed.
    pub fn check(&self, user: &UserInfo, attributes: &Attributes) -> Result<(), Forbidden> {
        self.authorize(user, attributes).demand(user, attributes)
    }
}
