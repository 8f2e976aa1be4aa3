//! The owners and dependents that the watches have reported. Decides which objects must be checked.
//!
//! Edges refer to an owner by its uid, so that an owner that was never observed needs no placeholder: its
//! dependents are checked when they appear, and again until the owner appears or is known to be absent. The
//! graph does not decide deletions. The server is asked first about each object that the graph names.
//!
//! ```text
//! observe  rs (uid 1), pod (uid 2, owner 1)     -> nothing
//! remove   rs (uid 1)                           -> check 2, remember 1 as absent
//! observe  pod (uid 3, owner 9)                 -> check 3, because 9 was never observed
//! ```

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::sync::Arc;

use controller_runtime::metadata::position;
use controller_runtime::{OwnerReference, ReflectedObject as _};

use super::late::LateDependents;
use super::ownership::OwnershipMetadata;

/// Number of absent owners that are remembered, as in upstream's cache.
const ABSENT_MAX: usize = 500;

/// Identifies an object and its place in the API.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GcObjectId {
    pub(crate) api_version: String,
    pub(crate) kind: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
}

/// A task for the workers. The text is the uid of an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum GcTask {
    /// Check whether the object must be deleted.
    Collect(String),
    /// Remove the references of the object's dependents to it.
    Orphan(String),
}

/// The kind of objects, which all objects of a kind share.
#[derive(Debug)]
pub(crate) struct VersionedKind {
    pub(crate) api_version: String,
    pub(crate) kind: String,
}

/// An observed object. It shares the copy of the cache, because there is one item for every object of the
/// cluster.
#[derive(Debug, Clone)]
pub(crate) struct GraphNode {
    kind: Arc<VersionedKind>,
    object: Arc<OwnershipMetadata>,
}

impl GraphNode {
    pub(crate) fn new(kind: &Arc<VersionedKind>, object: &Arc<OwnershipMetadata>) -> GraphNode {
        GraphNode {
            kind: Arc::clone(kind),
            object: Arc::clone(object),
        }
    }

    pub(crate) fn identity(&self) -> GcObjectId {
        GcObjectId {
            api_version: self.kind.api_version.clone(),
            kind: self.kind.kind.clone(),
            namespace: self.namespace().to_owned(),
            name: self.object.name().to_owned(),
            uid: self.uid().to_owned(),
        }
    }

    pub(crate) fn uid(&self) -> &str {
        self.object.uid()
    }

    pub(crate) fn namespace(&self) -> &str {
        self.object.namespace()
    }

    fn position(&self) -> u64 {
        position(self.object.resource_version())
    }

    fn owners(&self) -> &[OwnerReference] {
        &self.object.owners
    }

    /// Whether deletion was requested.
    pub(crate) fn deleting(&self) -> bool {
        self.object.deleting()
    }

    /// Whether the object waits for the deletion of its blocking dependents.
    pub(crate) fn foreground(&self) -> bool {
        self.object
            .deletion
            .is_some_and(|deletion| deletion.is_foreground)
    }

    /// Whether the object waits until its dependents no longer refer to it.
    fn orphaning(&self) -> bool {
        self.object.deletion.is_some_and(|deletion| deletion.is_orphaning)
    }

    fn blocks(&self, owner: &str) -> bool {
        let is_blocking = |reference: &OwnerReference| {
            reference.uid == owner && reference.block_owner_deletion == Some(true)
        };

        self.owners().iter().any(is_blocking)
    }

    /// Whether the object has a namespace that differs from that of `other`.
    fn is_in_other_namespace(&self, other: &GraphNode) -> bool {
        !self.namespace().is_empty() && self.namespace() != other.namespace()
    }

    /// Whether a reference matches the object. References have no namespace.
    fn matches(&self, reference: &OwnerReference) -> bool {
        reference.uid == self.uid()
            && reference.name == self.object.name()
            && reference.kind == self.kind.kind
            && reference.api_version == self.kind.api_version
    }
}

impl std::fmt::Display for GraphNode {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} {}", self.kind.kind, self.object.key())
    }
}

/// Items are compared and found by their uid.
impl Borrow<str> for GraphNode {
    fn borrow(&self) -> &str {
        self.uid()
    }
}

impl Ord for GraphNode {
    fn cmp(&self, other: &Self) -> Ordering {
        self.uid().cmp(other.uid())
    }
}

impl PartialOrd for GraphNode {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for GraphNode {
    fn eq(&self, other: &Self) -> bool {
        self.uid() == other.uid()
    }
}

impl Eq for GraphNode {}

impl std::hash::Hash for GraphNode {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.uid().hash(state);
    }
}

/// A reference to an owner in another namespace, which is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CrossNamespaceOwner {
    pub(crate) dependent: GcObjectId,
    pub(crate) reference: OwnerReference,
}

/// The consequences of an observation.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct GraphEffects {
    pub(crate) work: Vec<GcTask>,
    pub(crate) wrong: Vec<CrossNamespaceOwner>,
}

#[derive(Debug, Default)]
pub(crate) struct OwnerGraph {
    /// Nothing iterates over them.
    items: HashSet<GraphNode>,
    /// The objects that cause panics. They have no edges.
    aside: BTreeSet<GraphNode>,
    dependents: BTreeMap<String, BTreeSet<String>>,
    absent: BTreeSet<GcObjectId>,
    absent_order: VecDeque<GcObjectId>,
    late: LateDependents,
}

impl OwnerGraph {
    pub(crate) fn get(&self, uid: &str) -> Option<&GraphNode> {
        self.items.get(uid)
    }

    /// The observed dependents of an owner.
    pub(crate) fn dependents(&self, owner: &str) -> Vec<&GraphNode> {
        let uids = self.dependents.get(owner).into_iter().flatten();
        uids.filter_map(|uid| self.get(uid)).collect()
    }

    /// The observed dependents of an orphaning owner. Those that are observed later get it in [`OwnerGraph::late_owners`].
    pub(crate) fn start_orphaning(&mut self, owner: &GraphNode) -> Vec<GcObjectId> {
        self.late.orphaning(owner.uid(), owner.position());

        self.dependents(owner.uid())
            .iter()
            .map(|item| item.identity())
            .collect()
    }

    /// The uids of the owners that would have orphaned an object if it had been observed in time.
    pub(crate) fn late_owners(&self, uid: &str) -> Vec<String> {
        self.late.owners_of(uid)
    }

    /// The dependents that must be deleted before the owner in a foreground deletion.
    pub(crate) fn blocking(&self, owner: &str) -> Vec<&GraphNode> {
        self.dependents(owner)
            .into_iter()
            .filter(|item| item.blocks(owner))
            .collect()
    }

    /// The references of an object, if each matches an observed owner that is not being deleted. The removal of one of them
    /// queues the object again.
    pub(crate) fn solid_owners<'a>(&self, item: &'a GraphNode) -> Option<&'a [OwnerReference]> {
        let is_solid = |reference: &OwnerReference| {
            let owner = self.get(&reference.uid).filter(|owner| owner.matches(reference));

            owner.is_some_and(|owner| !owner.deleting() && !owner.is_in_other_namespace(item))
                && !self.is_absent(reference, item.namespace())
        };

        Some(item.owners())
            .filter(|owners| !item.deleting() && !owners.is_empty() && owners.iter().all(is_solid))
    }

    /// Records an object only to keep its owners.
    pub(crate) fn set_aside(&mut self, item: GraphNode) {
        self.aside.replace(item);
    }

    /// Whether a dependent of this owner was set aside.
    pub(crate) fn has_set_aside(&self, owner: &str) -> bool {
        self.aside
            .iter()
            .flat_map(GraphNode::owners)
            .any(|reference| reference.uid == owner)
    }

    /// Records an object that was created or changed.
    pub(crate) fn observe(&mut self, item: GraphNode) -> GraphEffects {
        let mut found = GraphEffects::default();
        let uid = item.uid();
        self.aside.remove(uid);
        let old = self.items.replace(item.clone());

        if old.as_ref().is_some_and(|old| {
            old.object.owners == item.object.owners && old.object.deletion == item.object.deletion
        }) {
            return found;
        }

        let old_owners: &[OwnerReference] = old.as_ref().map_or(&[], GraphNode::owners);
        self.unblock(old_owners, &item, &mut found);

        for reference in old_owners {
            self.unlink(&reference.uid, uid);
        }

        for reference in item.owners() {
            self.dependents
                .entry(reference.uid.clone())
                .or_default()
                .insert(uid.to_owned());
        }

        let added = item
            .owners()
            .iter()
            .filter(|reference| !old_owners.contains(reference));

        let mut is_doubtful = self.late.observe(uid, item.position(), item.owners());

        for reference in added {
            is_doubtful |= self.is_doubtful(&item, reference, &mut found);
        }

        if is_doubtful {
            found.work.push(GcTask::Collect(uid.to_owned()));
        }

        if old.is_none() {
            self.check_dependents(&item, &mut found);
        }

        self.transitions(old.as_ref(), &item, &mut found);
        found
    }

    /// Removes an object after its deletion was observed, or after the server did not find it.
    pub(crate) fn remove(&mut self, uid: &str) -> GraphEffects {
        let mut found = GraphEffects::default();
        self.aside.remove(uid);
        self.late.remove(uid);

        let Some(item) = self.items.take(uid) else {
            return found;
        };

        for reference in item.owners() {
            self.unlink(&reference.uid, uid);

            if self.get(&reference.uid).is_some_and(GraphNode::foreground) {
                found.work.push(GcTask::Collect(reference.uid.clone()));
            }
        }

        if let Some(dependents) = self.dependents.get(uid) {
            found.work.extend(dependents.iter().cloned().map(GcTask::Collect));
            self.remember_absent(item.identity());
        }

        found
    }

    /// Whether the owner in a reference is known not to exist, neither in this namespace nor as a
    /// cluster-scoped object.
    pub(crate) fn is_absent(&self, reference: &OwnerReference, namespace: &str) -> bool {
        self.absent.contains(&referenced(reference, ""))
            || self.absent.contains(&referenced(reference, namespace))
    }

    /// Remembers that the owner in a reference does not exist.
    pub(crate) fn add_absent(&mut self, reference: &OwnerReference, namespace: &str) {
        self.remember_absent(referenced(reference, namespace));
    }

    fn remember_absent(&mut self, identity: GcObjectId) {
        if self.absent.insert(identity.clone()) {
            self.absent_order.push_back(identity);
        }

        while self.absent_order.len() > ABSENT_MAX {
            if let Some(oldest) = self.absent_order.pop_front() {
                self.absent.remove(&oldest);
            }
        }
    }

    /// Whether an owner reference may be invalid, so that the server must be asked.
    fn is_doubtful(
        &self,
        dependent: &GraphNode,
        reference: &OwnerReference,
        found: &mut GraphEffects,
    ) -> bool {
        let Some(owner) = self.get(&reference.uid).filter(|owner| *owner != dependent) else {
            return true;
        };

        if owner.is_in_other_namespace(dependent) {
            let dependent = dependent.identity();
            let reference = reference.clone();
            found.wrong.push(CrossNamespaceOwner { dependent, reference });
            return true;
        }

        // A dependent that arrives during a foreground deletion would block it for ever.
        !owner.matches(reference) || (owner.foreground() && dependent.blocks(&reference.uid))
    }

    /// Checks the references to an owner that was observed after its dependents.
    fn check_dependents(&self, owner: &GraphNode, found: &mut GraphEffects) {
        for dependent in self
            .dependents(owner.uid())
            .into_iter()
            .filter(|dependent| *dependent != owner)
        {
            let references = dependent
                .owners()
                .iter()
                .filter(|reference| reference.uid == owner.uid());

            for reference in references {
                let is_invalid = owner.is_in_other_namespace(dependent);

                if is_invalid {
                    let dependent = dependent.identity();
                    let reference = reference.clone();
                    found.wrong.push(CrossNamespaceOwner { dependent, reference });
                }

                if is_invalid || !owner.matches(reference) {
                    found.work.push(GcTask::Collect(dependent.uid().to_owned()));
                }
            }
        }
    }

    /// Adds the owners that no longer have to wait for this dependent.
    fn unblock(&self, old_owners: &[OwnerReference], item: &GraphNode, found: &mut GraphEffects) {
        for reference in old_owners
            .iter()
            .filter(|reference| reference.block_owner_deletion == Some(true))
        {
            let known = reference.uid != item.uid() && self.items.contains(reference.uid.as_str());

            if known && !item.blocks(&reference.uid) {
                found.work.push(GcTask::Collect(reference.uid.clone()));
            }
        }
    }

    fn transitions(&self, old: Option<&GraphNode>, item: &GraphNode, found: &mut GraphEffects) {
        let uid = item.uid();

        if item.orphaning() && !old.is_some_and(GraphNode::orphaning) {
            found.work.push(GcTask::Orphan(uid.to_owned()));
            return;
        }

        if item.foreground() && !old.is_some_and(GraphNode::foreground) {
            let dependents = self.dependents.get(uid).into_iter().flatten();
            found.work.extend(dependents.cloned().map(GcTask::Collect));
            found.work.push(GcTask::Collect(uid.to_owned()));
        }
    }

    fn unlink(&mut self, owner: &str, dependent: &str) {
        if let Some(dependents) = self.dependents.get_mut(owner) {
            dependents.remove(dependent);

            if dependents.is_empty() {
                self.dependents.remove(owner);
            }
        }
    }
}

fn referenced(reference: &OwnerReference, namespace: &str) -> GcObjectId {
    GcObjectId {
        api_version: reference.api_version.clone(),
        kind: reference.kind.clone(),
        namespace: namespace.to_owned(),
        name: reference.name.clone(),
        uid: reference.uid.clone(),
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::super::ownership::{FOREGROUND, ORPHAN};
    use super::*;
    use crate::described::Described;

    /// Each step observes or removes an object, and has the objects that must be checked then. `blocks` names an owner whose
    /// deletion the object blocks.
    fn check(steps: &[(&str, &str)]) {
        let mut graph = OwnerGraph::default();

        for (step, expect) in steps {
            let found = match step.strip_prefix("remove ") {
                Some(uid) => graph.remove(uid),
                None => graph.observe(item(step)),
            };

            let mut words: Vec<String> = found
                .work
                .iter()
                .map(|work| match work {
                    GcTask::Collect(uid) => uid.clone(),
                    GcTask::Orphan(uid) => format!("orphan:{uid}"),
                })
                .collect();

            words.extend(
                found
                    .wrong
                    .iter()
                    .map(|wrong| format!("wrong:{}", wrong.dependent.uid)),
            );

            assert_eq!(words.join(" "), *expect, "after {step}");
        }
    }

    fn item(step: &str) -> GraphNode {
        let given = Described::new(step, &["owner", "blocks", "deleting", "namespace"]);
        let uid = given.name;
        let namespace = given.value("namespace").unwrap_or("a");

        let finalizer = given.value("deleting").map(|policy| match policy {
            "foreground" => FOREGROUND,
            "orphan" => ORPHAN,
            other => panic!("unknown policy {other}"),
        });

        let mut owners: Vec<OwnerReference> = given.values("owner").into_iter().map(reference).collect();

        for name in given.values("blocks") {
            owners.push(OwnerReference {
                block_owner_deletion: Some(true),
                ..reference(name)
            });
        }

        let object = json!({"metadata": {
            "name": uid,
            "namespace": namespace,
            "uid": uid,
            "finalizers": finalizer.into_iter().collect::<Vec<_>>(),
            "deletionTimestamp": finalizer.map(|_| "2026-01-01T00:00:00Z"),
            "ownerReferences": owners,
        }});

        let kind = VersionedKind {
            api_version: "v1".to_owned(),
            kind: "Thing".to_owned(),
        };

        GraphNode::new(
            &Arc::new(kind),
            &Arc::new(json_tree::from_value(object).expect("an object")),
        )
    }

    fn reference(name: &str) -> OwnerReference {
        OwnerReference {
            api_version: "v1".to_owned(),
            kind: "Thing".to_owned(),
            name: name.to_owned(),
            uid: name.to_owned(),
            controller: None,
            block_owner_deletion: Some(false),
        }
    }

    #[test]
    fn only_dependents_of_observed_and_lasting_owners_need_no_request() {
        let mut graph = OwnerGraph::default();

        for owner in ["o", "p", "going deleting=foreground", "far namespace=b", "gone"] {
            graph.observe(item(owner));
        }

        graph.add_absent(&reference("gone"), "a");

        let steps = [
            "d owner=o",
            "d owner=o blocks=p",
            "d owner=o deleting=foreground",
            "d",
            "d owner=o owner=unseen",
            "d owner=going",
            "d owner=far",
            "d owner=gone",
        ];

        let solid = steps
            .into_iter()
            .filter(|step| graph.solid_owners(&item(step)).is_some());

        assert_eq!(
            solid.into_iter().collect::<Vec<_>>(),
            ["d owner=o", "d owner=o blocks=p"]
        );
    }

    #[test]
    fn dependents_are_checked_when_the_owner_is_deleted() {
        check(&[
            ("o", ""),
            ("d owner=o", ""),
            ("e owner=o", ""),
            ("remove o", "d e"),
            ("remove d", ""),
            ("remove e", ""),
        ]);
    }

    #[test]
    fn a_reference_to_an_unobserved_owner_is_checked_once() {
        check(&[
            ("d owner=o", "d"),
            ("d owner=o", ""),
            ("o", ""),
            ("remove o", "d"),
        ]);
    }

    #[test]
    fn foreground_deletion_checks_the_dependents_and_then_the_owner() {
        check(&[
            ("o", ""),
            ("d blocks=o", ""),
            ("o deleting=foreground", "d o"),
            ("o deleting=foreground", ""),
            ("remove d", "o"),
        ]);
        check(&[
            ("o", ""),
            ("d blocks=o", ""),
            ("o deleting=foreground", "d o"),
            ("d owner=o", "o"),
        ]);
        check(&[
            ("o", ""),
            ("d blocks=o", ""),
            ("o deleting=foreground", "d o"),
            ("d", "o"),
            ("remove o", ""),
        ]);
        check(&[
            ("o", ""),
            ("d blocks=o", ""),
            ("o deleting=foreground", "d o"),
            ("late blocks=o", "late"),
        ]);
    }

    #[test]
    fn orphaning_starts_once() {
        check(&[
            ("o", ""),
            ("d owner=o", ""),
            ("o deleting=orphan", "orphan:o"),
            ("o deleting=orphan", ""),
        ]);
    }

    #[test]
    fn an_owner_in_another_namespace_is_reported() {
        check(&[("o namespace=x", ""), ("d owner=o namespace=y", "d wrong:d")]);
        check(&[("d owner=o namespace=y", "d"), ("o namespace=x", "d wrong:d")]);
    }
}
