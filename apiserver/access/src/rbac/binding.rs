//! Bindings in the index, and the reasons they give for a decision.
//!
//! Every allowed request has a reason, but few are read. A reason is therefore a reference to the binding, and its text
//! is created when it is first read.

use std::sync::{Arc, OnceLock};

use values::go;

use super::{RbacSubject, text};
use crate::Tree;
use crate::user::{self, UserInfo};

/// A RoleBinding or ClusterRoleBinding.
#[derive(Debug)]
pub struct IndexedBinding {
    /// The name of the binding.
    pub(super) name: Arc<str>,
    /// The namespace of the binding, which is empty for a ClusterRoleBinding.
    pub(super) namespace: Arc<str>,
    /// Either `Role` or `ClusterRole`.
    pub(super) role_kind: String,
    /// The name of the role.
    pub(super) role: String,
    pub(super) subjects: Vec<RbacSubject>,
    /// The text of the reason for each subject, created when it is first read. An audit log reads the same reasons many
    /// times.
    reasons: Box<[OnceLock<Box<str>>]>,
}

impl IndexedBinding {
    /// The namespace, which is empty for a ClusterRoleBinding, and the name.
    pub fn location(&self) -> (&str, &str) {
        (&self.namespace, &self.name)
    }

    /// The kind and the name of the role.
    pub fn role(&self) -> (&str, &str) {
        (&self.role_kind, &self.role)
    }

    /// Reads a binding of a namespace, if one of its subjects is the user.
    pub fn of_user(object: &Tree, namespace: &str, user: &UserInfo) -> Option<IndexedBinding> {
        let name = text(&object["metadata"], "name");
        let binding = Self::read(object, namespace.into(), name.into());

        binding.subject_of(user).map(|_| binding)
    }

    /// Reads the binding with this name. Subjects that cannot match a user are left out.
    pub(super) fn read(object: &Tree, namespace: Arc<str>, name: Arc<str>) -> IndexedBinding {
        let reference = &object["roleRef"];

        let subjects = object["subjects"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();

        let subjects: Vec<RbacSubject> = subjects
            .iter()
            .filter_map(|subject| RbacSubject::read(subject, &namespace))
            .collect();

        IndexedBinding {
            role_kind: text(reference, "kind").to_owned(),
            role: text(reference, "name").to_owned(),
            reasons: subjects.iter().map(|_| OnceLock::new()).collect(),
            subjects,
            namespace,
            name,
        }
    }

    /// Returns the index of the first subject that matches the user.
    pub(super) fn subject_of(&self, user: &UserInfo) -> Option<usize> {
        self.subjects.iter().position(|subject| subject.is(user))
    }

    fn reason(&self, subject: usize) -> String {
        let (kind, binding) = match &*self.namespace {
            "" => ("ClusterRoleBinding", self.name.to_string()),
            namespace => ("RoleBinding", format!("{}/{namespace}", self.name)),
        };

        let (subject_kind, subject) = match &self.subjects[subject] {
            RbacSubject::User(name) => ("User", name.clone()),
            RbacSubject::Group(name) => ("Group", name.clone()),
            RbacSubject::ServiceAccount { namespace, name } => {
                ("ServiceAccount", format!("{name}/{namespace}"))
            }
        };

        let [binding, role, subject] = [&binding, &self.role, &subject].map(|text| go::quote(text));
        let role_kind = &self.role_kind;
        format!("RBAC: allowed by {kind} {binding} of {role_kind} {role} to {subject_kind} {subject}")
    }
}

impl RbacSubject {
    fn read(subject: &Tree, binding_namespace: &str) -> Option<RbacSubject> {
        let name = text(subject, "name").to_owned();

        match text(subject, "kind") {
            "User" => Some(RbacSubject::User(name)),
            "Group" => Some(RbacSubject::Group(name)),
            "ServiceAccount" => {
                let namespace = match text(subject, "namespace") {
                    "" => binding_namespace,
                    namespace => namespace,
                };

                (!namespace.is_empty()).then(|| RbacSubject::ServiceAccount {
                    namespace: namespace.to_owned(),
                    name,
                })
            }
            _ => None,
        }
    }

    fn is(&self, user: &UserInfo) -> bool {
        match self {
            RbacSubject::User(name) => *name == user.name,
            RbacSubject::Group(name) => user.in_group(name),
            RbacSubject::ServiceAccount { namespace, name } => {
                user::is_service_account(&user.name, namespace, name)
            }
        }
    }
}

/// The binding that a user's rule comes from.
#[derive(Clone, Debug)]
pub struct RuleSource {
    binding: Arc<IndexedBinding>,
    /// The index of the first subject that matches the user.
    subject: usize,
}

impl RuleSource {
    pub(super) fn new(binding: &Arc<IndexedBinding>, subject: usize) -> RuleSource {
        RuleSource {
            binding: binding.clone(),
            subject,
        }
    }

    /// Returns the reason of a decision with upstream's text.
    pub(super) fn reason(&self) -> &str {
        self.binding.reasons[self.subject].get_or_init(|| self.binding.reason(self.subject).into())
    }
}
