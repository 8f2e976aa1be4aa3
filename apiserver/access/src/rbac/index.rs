//! An index of roles and bindings by namespace and subject.
//!
//! The rules of a user are found by the user's name and groups, so that a decision takes time in proportion to the
//! user's own bindings, not to all bindings. The maps are persistent data structures: a clone is a pinned view, which
//! later changes do not affect.

use std::sync::Arc;

use super::{BindingItem, IndexedBinding, PolicyRule, RbacSubject, RuleResolver, text};
use crate::Tree;
use crate::user::{self, UserInfo};

type HashMap<K, V> =
    imbl::GenericHashMap<K, V, foldhash::quality::RandomState, imbl::shared_ptr::DefaultSharedPtr>;

/// The roles and bindings that the server authorizes with.
///
/// Example: `ClusterRoleBinding x → ClusterRole r for Group g` is stored in the scope without a namespace, once by its
/// name and once by the group `g`. It refers to `r` by name, so that the role can be created, changed and deleted
/// independently.
#[derive(Clone, Default)]
pub struct RbacIndex {
    /// The scopes by namespace. Cluster-scoped objects are in the scope with an empty name.
    scopes: HashMap<Arc<str>, NamespaceRoles>,
}

/// The roles and bindings of one namespace.
#[derive(Clone, Default)]
struct NamespaceRoles {
    roles: HashMap<Arc<str>, Arc<[PolicyRule]>>,
    bindings: HashMap<Arc<str>, Arc<IndexedBinding>>,
    /// The bindings by user name. Service accounts are found by their user names, too.
    users: HashMap<Arc<str>, SubjectBindings>,
    groups: HashMap<Arc<str>, SubjectBindings>,
}

/// The bindings of a subject in a namespace, ordered by name. A change copies the list, which is short.
type SubjectBindings = Arc<[Arc<IndexedBinding>]>;

impl RbacIndex {
    /// Creates an index of these objects. Objects of other kinds are ignored.
    pub fn of<'a>(objects: impl IntoIterator<Item = &'a Tree>) -> RbacIndex {
        let mut index = RbacIndex::default();

        for object in objects {
            index.upsert(object);
        }

        index
    }

    /// Adds or updates a Role, ClusterRole, RoleBinding or ClusterRoleBinding. Returns whether the object is one of
    /// these kinds; others are ignored.
    pub fn upsert(&mut self, object: &Tree) -> bool {
        let Some(identity) = RbacObjectName::of(object) else {
            return false;
        };

        let namespace: Arc<str> = identity.namespace.into();
        let scope = self.scopes.entry(namespace.clone()).or_default();

        if identity.is_role {
            scope
                .roles
                .insert(identity.name.into(), PolicyRule::of_role(object).into());
        } else {
            scope.forget_binding(identity.name);
            scope.add_binding(IndexedBinding::read(object, namespace, identity.name.into()));
        }

        true
    }

    /// Removes a deleted object. Only its kind, namespace and name are used. Returns whether the object is one of the
    /// four kinds.
    pub fn remove(&mut self, object: &Tree) -> bool {
        let Some(identity) = RbacObjectName::of(object) else {
            return false;
        };

        let Some(scope) = self.scopes.get_mut(identity.namespace) else {
            return true;
        };

        if identity.is_role {
            scope.roles.remove(identity.name);
        } else {
            scope.forget_binding(identity.name);
        }

        if scope.roles.is_empty() && scope.bindings.is_empty() {
            self.scopes.remove(identity.namespace);
        }

        true
    }

    fn rules(&self, kind: &str, name: &str, namespace: &str) -> Option<&Arc<[PolicyRule]>> {
        let namespace = match kind {
            "Role" if !namespace.is_empty() => namespace,
            "ClusterRole" => "",
            _ => return None,
        };

        self.scopes.get(namespace)?.roles.get(name)
    }

    fn visit_binding(
        &self,
        binding: &Arc<IndexedBinding>,
        user: &UserInfo,
        visit: &mut dyn FnMut(BindingItem<'_>) -> bool,
    ) -> bool {
        let subject = binding
            .subject_of(user)
            .expect("looked up by one of the user's subjects");

        let Some(rules) = self.rules(&binding.role_kind, &binding.role, &binding.namespace) else {
            return visit(BindingItem::Missing {
                kind: &binding.role_kind,
                name: &binding.role,
            });
        };

        rules.iter().all(|rule| {
            visit(BindingItem::Rule {
                rule,
                binding,
                subject,
            })
        })
    }
}

impl RuleResolver for RbacIndex {
    fn visit(&self, user: &UserInfo, namespace: &str, visit: &mut dyn FnMut(BindingItem<'_>) -> bool) {
        let namespaced = Some(namespace).filter(|namespace| !namespace.is_empty());

        for scope in [""]
            .into_iter()
            .chain(namespaced)
            .filter_map(|namespace| self.scopes.get(namespace))
        {
            for binding in scope.bindings_of(user) {
                if !self.visit_binding(binding, user, visit) {
                    return;
                }
            }
        }
    }

    fn role_rules(&self, kind: &str, name: &str, namespace: &str) -> Option<Vec<PolicyRule>> {
        self.rules(kind, name, namespace).map(|rules| rules.to_vec())
    }
}

impl NamespaceRoles {
    fn add_binding(&mut self, binding: IndexedBinding) {
        let binding = Arc::new(binding);

        for subject in &binding.subjects {
            let (map, name) = self.map_of(subject);
            let had = map.get(&name).map(|bindings| &**bindings).unwrap_or_default();
            let before = had.partition_point(|other| other.name < binding.name);

            // A binding may contain the same subject twice.
            if had.get(before).is_none_or(|other| other.name != binding.name) {
                let new = [&had[..before], std::slice::from_ref(&binding), &had[before..]].concat();
                map.insert(name, new.into());
            }
        }

        self.bindings.insert(binding.name.clone(), binding);
    }

    fn forget_binding(&mut self, name: &str) {
        let Some(binding) = self.bindings.remove(name) else {
            return;
        };

        for subject in &binding.subjects {
            let (map, subject) = self.map_of(subject);
            let had = map.get(&subject).map(|bindings| &**bindings).unwrap_or_default();
            let left: SubjectBindings = had.iter().filter(|other| *other.name != *name).cloned().collect();

            if left.is_empty() {
                map.remove(&subject);
            } else {
                map.insert(subject, left);
            }
        }
    }

    /// Returns the map for a subject, and the key in this map.
    fn map_of(&mut self, subject: &RbacSubject) -> (&mut HashMap<Arc<str>, SubjectBindings>, Arc<str>) {
        match subject {
            RbacSubject::User(name) => (&mut self.users, name.as_str().into()),
            RbacSubject::Group(name) => (&mut self.groups, name.as_str().into()),
            RbacSubject::ServiceAccount { namespace, name } => (
                &mut self.users,
                user::service_account_username(namespace, name).into(),
            ),
        }
    }

    /// Returns the bindings of `user` without duplicates, ordered by name.
    fn bindings_of(&self, user: &UserInfo) -> Vec<&Arc<IndexedBinding>> {
        let groups = user
            .groups
            .iter()
            .filter_map(|group| self.groups.get(group.as_str()));

        let own = self.users.get(user.name.as_str());

        // Most users have three bindings through `system:authenticated`, and a few of their own.
        let mut found: Vec<&Arc<IndexedBinding>> = Vec::with_capacity(8);

        own.into_iter()
            .chain(groups)
            .for_each(|list| found.extend(list.iter()));

        found.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        found.dedup_by(|one, other| one.name == other.name);
        found
    }
}

/// The name of an object of the four kinds.
struct RbacObjectName<'a> {
    is_role: bool,
    /// Empty for cluster-scoped objects.
    namespace: &'a str,
    name: &'a str,
}

impl RbacObjectName<'_> {
    fn of(object: &Tree) -> Option<RbacObjectName<'_>> {
        let metadata = &object["metadata"];

        let (is_role, is_namespaced) = match text(object, "kind") {
            "ClusterRole" => (true, false),
            "Role" => (true, true),
            "ClusterRoleBinding" => (false, false),
            "RoleBinding" => (false, true),
            _ => return None,
        };

        let namespace = if is_namespaced {
            text(metadata, "namespace")
        } else {
            ""
        };

        Some(RbacObjectName {
            is_role,
            namespace,
            name: text(metadata, "name"),
        })
    }
}
