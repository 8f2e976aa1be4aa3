//! Finds the revisions in which a user has had a permission, from the versions of the bindings that grant it now and of their roles.
//!
//! A version counts from its own revision to the change that has replaced it. So a part of the past that is missing takes
//! revisions away from the user, and never adds any. An authorization webhook has no past, and its permission counts for all time.

use crate::state::context::RequestContext;
use access::rbac::{self, BindingItem, IndexedBinding, PolicyRule, RequestAttributes, RuleResolver as _};
use mvcc::{Entry, Interest, Key, Revision};
use raft_store::history::HistoryReader;
use schema::Tree;
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

const END: Revision = Revision(u64::MAX);
/// Number of versions of one role or binding that are decoded. People and operators write a few in a week.
const VERSIONS_MAX: usize = 256;

type Period = RangeInclusive<Revision>;

/// Some revisions, as periods that may overlap.
#[derive(Clone, Debug, Default)]
pub(super) struct RevisionSet(pub(super) Vec<Period>);

/// When a user has had a permission.
#[derive(Default)]
pub(super) struct PermissionPeriods {
    /// By a ClusterRoleBinding, or by something else than a binding.
    pub(super) in_cluster: RevisionSet,
    /// By a RoleBinding, also in an earlier namespace of the same name.
    pub(super) in_namespace: RevisionSet,
}

/// Where earlier versions are read.
pub(super) enum VersionSource<'a> {
    History(&'a mut HistoryReader),
    /// The changes after a revision that the store has in memory. Reading them does not block.
    Memory(Revision),
}

/// Follows the permissions of one request's user into the past. It decodes each role and binding once.
#[derive(Default)]
pub(super) struct PermissionTracer {
    /// The versions of each binding that name the user, with their roles.
    bindings: HashMap<Key, Vec<(Period, Key)>>,
    roles: HashMap<Key, Vec<(Period, Vec<PolicyRule>)>>,
}

/// Why a user has a permission at present.
enum PresentGrant {
    /// The user may do everything, or an authorizer other than RBAC allows it.
    Timeless,
    /// The keys of the bindings, each with that of its role.
    Bindings(BTreeSet<(Key, Key)>),
}

/// The revision since which the user has had a permission without a pause, as far as that is later than `revision`. It reads no disk.
pub(super) fn held_since(
    context: &RequestContext,
    attributes: &RequestAttributes,
    revision: Revision,
) -> Revision {
    let PresentGrant::Bindings(bindings) = PresentGrant::of(context, attributes) else {
        return revision;
    };

    // Read after the bindings, so that no version is older than the one that has allowed the request.
    let now = context.server.store.view();
    let is_unchanged = |key: &Key| now.entry(key).is_some_and(|entry| entry.revision <= revision);

    if bindings
        .iter()
        .any(|(binding, role)| is_unchanged(binding) && is_unchanged(role))
    {
        return revision;
    }

    let mut source = VersionSource::Memory(revision);
    let periods = PermissionTracer::default().periods(context, &mut source, attributes);
    let periods = periods.unwrap_or_default();
    let all = periods.in_cluster.union(periods.in_namespace);

    all.last_beginning().unwrap_or(END).max(revision)
}

impl PermissionTracer {
    pub(super) fn periods(
        &mut self,
        context: &RequestContext,
        source: &mut VersionSource<'_>,
        attributes: &RequestAttributes,
    ) -> io::Result<PermissionPeriods> {
        let mut periods = PermissionPeriods::default();

        let PresentGrant::Bindings(bindings) = PresentGrant::of(context, attributes) else {
            periods.in_cluster = RevisionSet::all();
            return Ok(periods);
        };

        for (binding, _) in bindings {
            let granted = match &*binding.namespace {
                "" => &mut periods.in_cluster,
                _ => &mut periods.in_namespace,
            };

            for (bound, role) in self.binding(context, source, &binding)?.to_vec() {
                for (defined, rules) in self.role(context, source, &role)? {
                    if rules.iter().any(|rule| rule.allows(attributes)) {
                        granted.0.extend(overlap(&bound, defined));
                    }
                }
            }
        }

        Ok(periods)
    }

    fn binding(
        &mut self,
        context: &RequestContext,
        source: &mut VersionSource<'_>,
        key: &Key,
    ) -> io::Result<&[(Period, Key)]> {
        if !self.bindings.contains_key(key) {
            let mut own = Vec::new();

            for (period, object) in source.versions(context, key)? {
                if let Some(binding) = IndexedBinding::of_user(&object, &key.namespace, &context.user) {
                    own.push((period, role_key(&binding)));
                }
            }

            self.bindings.insert(key.clone(), own);
        }

        Ok(&self.bindings[key])
    }

    fn role(
        &mut self,
        context: &RequestContext,
        source: &mut VersionSource<'_>,
        key: &Key,
    ) -> io::Result<&[(Period, Vec<PolicyRule>)]> {
        if !self.roles.contains_key(key) {
            let versions = source.versions(context, key)?;
            let rules = versions.map(|(period, role)| (period, PolicyRule::of_role(&role)));

            self.roles.insert(key.clone(), rules.collect());
        }

        Ok(&self.roles[key])
    }
}

impl PresentGrant {
    fn of(context: &RequestContext, attributes: &RequestAttributes) -> Self {
        let user = &context.user;

        if user.is_privileged() {
            return Self::Timeless;
        }

        let permissions = context.server.permissions();
        let everything = RequestAttributes::resource("*", "*", "*");

        // An administrator can restore any earlier state.
        if rbac::authorize(permissions.roles(), user, &everything).is_allowed() {
            return Self::Timeless;
        }

        let mut bindings = BTreeSet::new();

        permissions
            .roles()
            .visit(user, &attributes.namespace, &mut |item| {
                if let BindingItem::Rule { rule, binding, .. } = item
                    && rule.allows(attributes)
                {
                    bindings.insert((binding_key(binding), role_key(binding)));
                }

                true
            });

        if bindings.is_empty() && permissions.authorizer().authorize(user, attributes).is_allowed() {
            return Self::Timeless;
        }

        Self::Bindings(bindings)
    }
}

impl VersionSource<'_> {
    /// The versions of an object that are known and can be decoded, each with its period.
    fn versions<'c>(
        &mut self,
        context: &'c RequestContext,
        key: &Key,
    ) -> io::Result<impl Iterator<Item = (Period, Tree)> + use<'c>> {
        let store = &context.server.store;
        let mut versions: Vec<(Arc<Entry>, Revision)> = Vec::new();

        // Read before the changes, so that those include each version that has been replaced.
        let present = match self {
            Self::History(reader) => reader.now().get(key),
            Self::Memory(_) => store.view().get(key),
        };

        versions.extend(present.map(|entry| (entry, END)));

        match self {
            Self::History(reader) => reader.changes_of(key, &mut |record| {
                versions.extend(record.previous()?.map(|entry| (entry, before(record.revision))));
                Ok(versions.len() < VERSIONS_MAX)
            })?,
            Self::Memory(after) => {
                let after = store.oldest().max(*after);

                if let Ok(mut watcher) = store.watch(Interest::Object(key.clone()), after) {
                    while let Ok(changes) = watcher.try_next()
                        && !changes.is_empty()
                        && versions.len() < VERSIONS_MAX
                    {
                        for change in changes {
                            let replaced = change.previous.clone();
                            versions.extend(replaced.map(|entry| (entry, before(change.revision))));
                        }
                    }
                }
            }
        }

        Ok(versions.into_iter().filter_map(|(entry, last)| {
            let object = context.server.codec.stored_tree(&entry.object).ok()?;
            Some((entry.revision..=last, object))
        }))
    }
}

impl RevisionSet {
    pub(super) fn all() -> Self {
        Self(vec![Revision::ZERO..=END])
    }

    pub(super) fn contains(&self, revision: Revision) -> bool {
        self.0.iter().any(|period| period.contains(&revision))
    }

    pub(super) fn union(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }

    pub(super) fn intersection(&self, other: &Self) -> Self {
        let mut common = Vec::new();

        for own in &self.0 {
            common.extend(other.0.iter().filter_map(|theirs| overlap(own, theirs)));
        }

        Self(common)
    }

    /// The first revision of the set after this one.
    pub(super) fn beginning_after(&self, revision: Revision) -> Option<Revision> {
        let beginnings = self.0.iter().map(|period| *period.start());
        beginnings.filter(|beginning| *beginning > revision).min()
    }

    /// The revision from which on the set has all.
    fn last_beginning(mut self) -> Option<Revision> {
        self.0.sort_by_key(|period| std::cmp::Reverse(*period.end()));
        let mut beginning = None;

        for period in self.0 {
            if *period.end() < beginning.map_or(END, before) {
                break;
            }

            beginning = Some(beginning.unwrap_or(END).min(*period.start()));
        }

        beginning
    }
}

fn overlap(one: &Period, other: &Period) -> Option<Period> {
    let common = *one.start().max(other.start())..=*one.end().min(other.end());
    (!common.is_empty()).then_some(common)
}

fn before(revision: Revision) -> Revision {
    Revision(revision.0.saturating_sub(1))
}

fn binding_key(binding: &IndexedBinding) -> Key {
    match binding.location() {
        ("", name) => Key::new("clusterrolebindings.rbac.authorization.k8s.io", "", name),
        (namespace, name) => Key::new("rolebindings.rbac.authorization.k8s.io", namespace, name),
    }
}

fn role_key(binding: &IndexedBinding) -> Key {
    let (namespace, _) = binding.location();

    match binding.role() {
        ("Role", name) => Key::new("roles.rbac.authorization.k8s.io", namespace, name),
        (_, name) => Key::new("clusterroles.rbac.authorization.k8s.io", "", name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_continue_each_other_only_without_a_gap() {
        let beginning = |periods: &[(u64, u64)]| {
            let periods = periods
                .iter()
                .map(|(first, last)| Revision(*first)..=Revision(*last));
            RevisionSet(periods.collect())
                .last_beginning()
                .map(|first| first.0)
        };

        assert_eq!(beginning(&[(3, 8), (9, u64::MAX)]), Some(3));
        assert_eq!(beginning(&[(3, 7), (9, u64::MAX)]), Some(9));
        assert_eq!(beginning(&[(6, 7), (1, 4), (5, u64::MAX)]), Some(1));
        assert_eq!(beginning(&[(3, 8)]), None);
    }
}
