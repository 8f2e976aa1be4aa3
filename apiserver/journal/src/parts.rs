//! Divides the writes of a restore into parts.
//!
//! Controllers act between the parts. So objects that depend on each other stay together: owners and their dependents, a claim
//! and its volume, a Service and its addresses. Objects that workloads use come before the workloads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mvcc::{Key, Precondition, StoredObject, Transaction, View, WriteOperation, WriteOrigin};

use crate::group::{SeenVersion, WriteGroup};
use crate::{LargeWrite, ObjectCodec, put_object};

/// A part gets no further group beyond this size, so that other writes do not wait long behind it. Its changes then also fit into
/// the backlog of a watch.
const PART_BYTES: usize = 4 << 20;
/// A group of objects up to this size stays together. The store accepts 17 MiB, and a status may have grown meanwhile.
const GROUP_BYTES_MAX: usize = 14 << 20;
/// What an object counts with at least. This covers its conditions, and limits a part to 2,048 objects.
const OBJECT_BYTES_MIN: usize = 2 << 10;
/// The number of owners that is followed upwards. It ends circles.
const DEPTH_MAX: usize = 16;
const NAMESPACES: &str = "namespaces";
const CLAIMS: &str = "persistentvolumeclaims";
const VOLUMES: &str = "persistentvolumes";
const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";

/// The writes of a restore in their order.
pub(crate) struct DividedWrite {
    /// There is at least one, and only the first one can be empty.
    pub(crate) parts: Vec<Vec<WriteGroup>>,
    /// What must hold when the first part is written.
    pub(crate) conditions: Vec<Precondition>,
}

/// When an object is written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum WriteOrder {
    Namespace,
    /// A controller would create it anew, or another object could take its place. It goes into the first part.
    Contested,
    Other,
    /// It starts pods, which need their settings and their policies.
    Workload,
}

/// The operations on one object.
struct ObjectOperations {
    /// The restored version, or the one that goes.
    object: StoredObject,
    operations: Vec<WriteOperation>,
}

/// Builds the groups of one write.
struct GroupBuilder<'a> {
    now: &'a View,
    codec: &'a dyn ObjectCodec,
    origin: Option<Arc<WriteOrigin>>,
    /// The objects that the write creates or updates, by their uids and by their keys.
    keys: BTreeMap<Arc<str>, Key>,
    uids: BTreeMap<Key, Arc<str>>,
}

/// `latest` is the present state, which may be newer than that of the plan. The last writes were computed from it.
pub(crate) fn divide(write: LargeWrite<'_>, latest: &View, codec: &dyn ObjectCodec) -> DividedWrite {
    let LargeWrite {
        planned_on: now,
        objects,
        last,
        ..
    } = write;

    let written = || objects.operations.iter().filter_map(put_object);

    let builder = GroupBuilder {
        now,
        codec,
        origin: objects.origin.clone(),
        keys: written().map(|one| (one.uid.clone(), one.key.clone())).collect(),
        uids: written().map(|one| (one.key.clone(), one.uid.clone())).collect(),
    };

    let items = itemized(objects.operations, now);

    // The groups check their own objects and node ports. A condition on a range would also fail if the recent history has
    // become shorter, which the stored parts can cause.
    let mut conditions = objects.preconditions;
    conditions.retain(|condition| condition.subject().is_some_and(|key| !items.contains_key(key)));
    conditions.extend(last.preconditions);

    let namespaces: BTreeSet<Key> = items.keys().filter_map(namespace_of).collect();
    let mut parts = builder.parts(grouped(items.into_values().collect(), now, codec));

    if !last.operations.is_empty() {
        let needed = namespaces
            .iter()
            .filter_map(|key| builder.uid_after(key))
            .collect();
        let builder = GroupBuilder {
            now: latest,
            ..builder
        };
        parts.push(vec![builder.group(last.operations, needed)]);
    }

    DividedWrite { parts, conditions }
}

impl GroupBuilder<'_> {
    fn parts(&self, groups: Vec<Vec<ObjectOperations>>) -> Vec<Vec<WriteGroup>> {
        let mut parts = Vec::new();
        let mut part = Vec::new();
        let mut part_keys = BTreeSet::new();
        let mut used = 0;

        for group in groups.into_iter().flat_map(cut) {
            let bytes: usize = group.iter().map(ObjectOperations::bytes).sum();
            let is_contested = group.iter().any(|item| item.order() <= WriteOrder::Contested);

            let room = if parts.is_empty() && is_contested {
                GROUP_BYTES_MAX
            } else {
                PART_BYTES
            };

            if !part.is_empty() && used + bytes > room {
                parts.push(std::mem::take(&mut part));
                part_keys.clear();
                used = 0;
            }

            used += bytes;
            part_keys.extend(group.iter().map(|item| item.object.key.clone()));

            let mut needed = self.needed_by(&group);
            needed.retain(|key| !part_keys.contains(key));
            let needed = needed.iter().filter_map(|key| self.uid_after(key)).collect();

            let operations = group.into_iter().flat_map(|item| item.operations).collect();
            part.push(self.group(operations, needed));
        }

        parts.push(part);
        parts
    }

    fn group(&self, operations: Vec<WriteOperation>, preconditions: Vec<Precondition>) -> WriteGroup {
        let seen_version = |operation: &WriteOperation| match self.now.entry(operation.key()) {
            Some(entry) => SeenVersion::of(entry, self.codec),
            None => SeenVersion::default(),
        };

        WriteGroup {
            seen: operations.iter().map(seen_version).collect(),
            writes: Transaction {
                preconditions,
                operations,
                fence: None,
                origin: self.origin.clone(),
            },
        }
    }

    /// The namespaces, the definitions and the restored owners of some objects.
    fn needed_by(&self, group: &[ObjectOperations]) -> BTreeSet<Key> {
        let mut needed = BTreeSet::new();

        for ObjectOperations { object, .. } in group {
            needed.extend(namespace_of(&object.key));
            needed.insert(Key::new(DEFINITIONS, "", object.key.resource.clone()));
            needed.extend(object.owners.iter().filter_map(|uid| self.keys.get(uid)).cloned());
        }

        needed
    }

    /// The condition that an object has the uid that it has after the write; `None` if it does not exist then.
    fn uid_after(&self, key: &Key) -> Option<Precondition> {
        let present = self.now.entry(key).map(|entry| &entry.object.uid);
        let uid = self.uids.get(key).or(present)?;
        Some(Precondition::Uid(key.clone(), uid.clone()))
    }
}

fn namespace_of(key: &Key) -> Option<Key> {
    (!key.namespace.is_empty()).then(|| Key::new(NAMESPACES, "", key.namespace.clone()))
}

fn itemized(operations: Vec<WriteOperation>, now: &View) -> BTreeMap<Key, ObjectOperations> {
    let mut items = BTreeMap::<Key, ObjectOperations>::new();

    for operation in operations {
        let key = operation.key().clone();

        let object = match &operation {
            WriteOperation::Put(object) => object.clone(),
            WriteOperation::Delete(key) => now
                .entry(key)
                .expect("a plan deletes present objects")
                .object
                .clone(),
        };

        // The deletion of a replaced object precedes its restored version.
        let mut operations = items.remove(&key).map(|item| item.operations).unwrap_or_default();
        operations.push(operation);
        items.insert(key, ObjectOperations { object, operations });
    }

    items
}

/// Divides a group that no transaction can hold.
fn cut(group: Vec<ObjectOperations>) -> Vec<Vec<ObjectOperations>> {
    let mut pieces = Vec::new();
    let mut piece = Vec::new();
    let mut used = 0;

    for item in group {
        if !piece.is_empty() && used + item.bytes() > GROUP_BYTES_MAX {
            pieces.push(std::mem::take(&mut piece));
            used = 0;
        }

        used += item.bytes();
        piece.push(item);
    }

    pieces.push(piece);
    pieces
}

/// The groups of items that depend on each other, in the order in which they are written.
fn grouped(items: Vec<ObjectOperations>, now: &View, codec: &dyn ObjectCodec) -> Vec<Vec<ObjectOperations>> {
    let objects: Vec<StoredObject> = items.iter().map(|item| item.object.clone()).collect();
    let present = |at: usize| now.entry(&objects[at].key).map(|entry| &entry.object);
    let mut by_uid = BTreeMap::<&str, usize>::new();
    let mut by_key = BTreeMap::<&Key, usize>::new();

    for (at, object) in objects.iter().enumerate() {
        by_key.insert(&object.key, at);
        by_uid.insert(&object.uid, at);
        by_uid.extend(present(at).map(|present| (&*present.uid, at)));
    }

    // An object that is taken from its present owner must not outlive that, or the garbage collector deletes it.
    let owners = |at: usize| -> Vec<usize> {
        let present_owners = present(at).into_iter().flat_map(|present| &present.owners);
        let all = objects[at].owners.iter().chain(present_owners);
        all.filter_map(|uid| by_uid.get(&**uid).copied()).collect()
    };

    let mut leaders = (0..objects.len()).collect::<Vec<_>>();
    let mut is_owner = vec![false; objects.len()];

    for (at, item) in items.iter().enumerate() {
        let mut others = owners(at);
        others.iter().for_each(|owner| is_owner[*owner] = true);
        others.extend(
            partners(item, now, codec)
                .iter()
                .filter_map(|key| by_key.get(key)),
        );

        for other in others {
            let one = leader(&mut leaders, at);
            let other = leader(&mut leaders, other);
            leaders[one] = other;
        }
    }

    let mut groups = BTreeMap::<usize, Vec<_>>::new();

    for (at, item) in items.into_iter().enumerate() {
        // If a group is divided after all, owners come before their dependents, and claims with them.
        let depth = std::iter::successors(Some(at), |at| owners(*at).first().copied())
            .take(DEPTH_MAX)
            .count();

        let may_wait = !is_owner[at] && ![CLAIMS, VOLUMES].contains(&&*item.object.key.resource);

        groups
            .entry(leader(&mut leaders, at))
            .or_default()
            .push(((may_wait, depth), item));
    }

    let ordered = |mut group: Vec<((bool, usize), ObjectOperations)>| {
        group.sort_by_key(|(order, _)| *order);
        group.into_iter().map(|(_, item)| item).collect::<Vec<_>>()
    };

    let mut groups: Vec<_> = groups.into_values().map(ordered).collect();

    groups.sort_by_cached_key(|group| {
        (
            group.iter().map(ObjectOperations::order).min(),
            group.iter().map(ObjectOperations::order).max(),
        )
    });

    groups
}

/// The item that stands for the group of another one.
fn leader(leaders: &mut [usize], mut at: usize) -> usize {
    while leaders[at] != at {
        leaders[at] = leaders[leaders[at]];
        at = leaders[at];
    }

    at
}

/// The claim of a volume, the Service of an address, or the claims of a StatefulSet that goes.
fn partners(item: &ObjectOperations, now: &View, codec: &dyn ObjectCodec) -> Vec<Key> {
    let key = &item.object.key;

    let holder = |resource: &str, field: &str| {
        let reference = codec.open(&item.object)?["spec"][field].take();
        let namespace = reference["namespace"].as_str()?;
        Some(Key::new(resource, namespace, reference["name"].as_str()?))
    };

    match (&*key.resource, &item.operations[0]) {
        (VOLUMES, _) => holder(CLAIMS, "claimRef").into_iter().collect(),
        ("ipaddresses.networking.k8s.io", _) => holder("services", "parentRef").into_iter().collect(),
        ("statefulsets.apps", WriteOperation::Delete(_)) => {
            let set = now.entry(key).and_then(|entry| codec.open(&entry.object));
            let set = set.unwrap_or_default();

            now.list(CLAIMS, Some(&key.namespace), None)
                .map(|claim| claim.object.key.clone())
                .filter(|claim| restoration::is_claim_of(&set, &claim.name))
                .collect()
        }
        _ => Vec::new(),
    }
}

impl ObjectOperations {
    fn bytes(&self) -> usize {
        let written = self.operations.iter().filter_map(put_object);
        written
            .map(StoredObject::cost)
            .sum::<usize>()
            .max(OBJECT_BYTES_MIN)
    }

    fn order(&self) -> WriteOrder {
        let key = &self.object.key;

        match &*key.resource {
            NAMESPACES => WriteOrder::Namespace,
            "serviceaccounts" | "services" | CLAIMS | VOLUMES => WriteOrder::Contested,
            // The records of pushed images are in kube-system. Without one, a pod would ask a registry for its image.
            "configmaps" if &*key.name == "kube-root-ca.crt" || &*key.namespace == "kube-system" => {
                WriteOrder::Contested
            }
            "pods" | "replicationcontrollers" | "jobs.batch" | "cronjobs.batch" => WriteOrder::Workload,
            resource if resource.ends_with(".apps") => WriteOrder::Workload,
            _ => WriteOrder::Other,
        }
    }
}
