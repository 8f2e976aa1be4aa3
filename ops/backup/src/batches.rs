//! Writes the transaction of a restore, in several parts if it is too large for one.
//!
//! Controllers act between the parts. So objects that depend on each other stay together: owners and their dependents, a claim
//! and its volume, a Service and its addresses. Objects that workloads use come before the workloads.

use std::collections::{BTreeMap, BTreeSet};

use raft_store::{
    CommandOutcome, Key, Precondition, ProposeError, Store, StoredObject, Transaction, WriteOperation,
};

use crate::selection::RestoreStates;

/// A part gets no further group beyond this size, so that other writes do not wait long behind it.
const PART_BYTES: usize = 4 << 20;
/// A group of objects up to this size stays together. The store accepts 17 MiB.
const GROUP_BYTES_MAX: usize = 16 << 20;
/// What the store counts for a precondition and for a deletion.
const SMALL_BYTES: usize = 128;
/// The number of owners that is followed upwards. It ends circles.
const DEPTH_MAX: usize = 16;
const NAMESPACES: &str = "namespaces";
const CLAIMS: &str = "persistentvolumeclaims";
const VOLUMES: &str = "persistentvolumes";

/// The resources that come first, in this order. A controller would create the account `default` and missing claims anew.
const FIRST: [&str; 7] = [
    NAMESPACES,
    "serviceaccounts",
    CLAIMS,
    VOLUMES,
    "secrets",
    "configmaps",
    "services",
];

/// The objects that a restore has written so far.
pub(crate) type WrittenKeys = BTreeSet<Key>;

/// The operations on one object, with their conditions.
struct ObjectOperations {
    /// The restored version, or the one that goes.
    object: StoredObject,
    part: Transaction,
}

/// Returns false if an object has changed since the plan was made. Objects in `written` are left as they are. `last` is committed
/// together with the last part, so the objects are never complete without it.
pub(crate) async fn write(
    store: &Store,
    whole: Transaction,
    last: Transaction,
    states: RestoreStates<'_>,
    written: &mut WrittenKeys,
) -> Result<bool, ProposeError> {
    if whole.operations.is_empty() && last.operations.is_empty() {
        return Ok(true);
    }

    if written.is_empty() {
        match propose(store, joined(whole.clone(), last.clone()), written).await {
            Err(ProposeError::TooLarge { .. }) => {}
            result => return result,
        }
    }

    let mut parts = split(whole, states, written);
    let final_part = joined(parts.pop().unwrap_or_default(), last);
    parts.extend((!final_part.operations.is_empty()).then_some(final_part));

    for part in parts {
        if !propose(store, part, written).await? {
            return Ok(false);
        }
    }

    Ok(true)
}

fn joined(mut part: Transaction, last: Transaction) -> Transaction {
    part.preconditions.extend(last.preconditions);
    part.operations.extend(last.operations);
    part.origin = part.origin.or(last.origin);
    part
}

async fn propose(store: &Store, part: Transaction, written: &mut WrittenKeys) -> Result<bool, ProposeError> {
    let keys: Vec<Key> = part
        .operations
        .iter()
        .map(|operation| operation.key().clone())
        .collect();

    let is_applied = matches!(store.propose(part).await?, CommandOutcome::Applied { .. });

    if is_applied {
        written.extend(keys);
    }

    Ok(is_applied)
}

fn split(whole: Transaction, states: RestoreStates<'_>, written: &WrittenKeys) -> Vec<Transaction> {
    let origin = whole.origin.clone();
    let (mut items, shared) = itemized(whole, states);
    items.retain(|item| !written.contains(&item.object.key));

    let created = items
        .iter()
        .map(|item| &item.object.key)
        .find(|key| &*key.resource == NAMESPACES)
        .cloned();

    let room = GROUP_BYTES_MAX.saturating_sub(shared.len() * SMALL_BYTES);
    let mut parts = Vec::<Transaction>::new();
    let mut used = 0;

    for group in grouped(items, states) {
        let mut is_new =
            parts.is_empty() || used + group.iter().map(ObjectOperations::bytes).sum::<usize>() > PART_BYTES;

        for item in group {
            if std::mem::take(&mut is_new) || used + item.bytes() > room {
                // The namespace may be deleted again between two parts.
                let active = |key| Precondition::Attribute {
                    key,
                    name: "status.phase".into(),
                    value: "Active".into(),
                };

                let guard = created.clone().filter(|_| !parts.is_empty()).map(active);
                let preconditions = shared.iter().cloned().chain(guard).collect();

                parts.push(Transaction {
                    preconditions,
                    origin: origin.clone(),
                    ..Transaction::default()
                });

                used = 0;
            }

            used += item.bytes();
            let part = parts.last_mut().expect("pushed above");
            part.preconditions.extend(item.part.preconditions);
            part.operations.extend(item.part.operations);
        }
    }

    parts
}

/// The items, and the conditions on other objects, which every part needs.
fn itemized(
    whole: Transaction,
    RestoreStates { now, .. }: RestoreStates<'_>,
) -> (Vec<ObjectOperations>, Vec<Precondition>) {
    let mut items = BTreeMap::new();

    for operation in whole.operations {
        let key = operation.key();

        let object = match &operation {
            WriteOperation::Put(object) => object,
            WriteOperation::Delete(key) => &now.entry(key).expect("a plan deletes present objects").object,
        };

        // The deletion of a replaced object precedes its restored version.
        let part = items
            .remove(key)
            .map(|item: ObjectOperations| item.part)
            .unwrap_or_default();

        let item = items.entry(key.clone()).or_insert(ObjectOperations {
            object: object.clone(),
            part,
        });

        item.part.operations.push(operation);
    }

    let mut shared = BTreeMap::<Option<Key>, Vec<Precondition>>::new();
    let services = Key::new("services", "", "");

    for precondition in whole.preconditions {
        let item = match &precondition {
            Precondition::Unchanged { range, .. } if precondition.subject().is_none() => items
                .range_mut(&services..)
                .map(|(_, item)| item)
                .find(|item| range.covers(&item.object)),
            _ => precondition.subject().and_then(|key| items.get_mut(key)),
        };

        let list = match item {
            Some(item) => &mut item.part.preconditions,
            None => shared.entry(precondition.subject().cloned()).or_default(),
        };

        if !list.contains(&precondition) {
            list.push(precondition);
        }
    }

    (
        items.into_values().collect(),
        shared.into_values().flatten().collect(),
    )
}

/// The groups of items that depend on each other, in the order in which they are written.
fn grouped(items: Vec<ObjectOperations>, states: RestoreStates<'_>) -> Vec<Vec<ObjectOperations>> {
    let objects: Vec<StoredObject> = items.iter().map(|item| item.object.clone()).collect();

    let by_uid: BTreeMap<&str, usize> = objects
        .iter()
        .zip(0..)
        .map(|(object, at)| (&*object.uid, at))
        .collect();

    let by_key: BTreeMap<&Key, usize> = objects
        .iter()
        .zip(0..)
        .map(|(object, at)| (&object.key, at))
        .collect();

    let owners = |at: usize| {
        objects[at]
            .owners
            .iter()
            .filter_map(|uid| by_uid.get(&**uid).copied())
    };

    let mut leaders = (0..objects.len()).collect::<Vec<_>>();
    let mut is_owner = vec![false; objects.len()];

    for (at, object) in objects.iter().enumerate() {
        owners(at).for_each(|owner| is_owner[owner] = true);

        for other in owners(at).chain(holder(object, states).and_then(|key| by_key.get(&key).copied())) {
            let one = leader(&mut leaders, at);
            let other = leader(&mut leaders, other);
            leaders[one] = other;
        }
    }

    let mut groups = BTreeMap::<usize, Vec<_>>::new();

    for (at, item) in items.into_iter().enumerate() {
        // If a group is divided after all, owners come before their dependents, and claims with them.
        let depth = std::iter::successors(Some(at), |at| owners(*at).next())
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
            group.iter().map(ObjectOperations::rank).min(),
            group.iter().map(ObjectOperations::rank).max(),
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

/// The claim of a volume, or the Service of an address.
fn holder(object: &StoredObject, RestoreStates { open, .. }: RestoreStates<'_>) -> Option<Key> {
    let (resource, field) = match &*object.key.resource {
        VOLUMES => (CLAIMS, "claimRef"),
        "ipaddresses.networking.k8s.io" => ("services", "parentRef"),
        _ => return None,
    };

    let reference = open(object)?["spec"][field].take();

    Some(Key::new(
        resource,
        reference["namespace"].as_str()?,
        reference["name"].as_str()?,
    ))
}

impl ObjectOperations {
    fn bytes(&self) -> usize {
        let bytes = |operation: &WriteOperation| {
            if let WriteOperation::Put(object) = operation {
                object.cost()
            } else {
                SMALL_BYTES
            }
        };

        self.part.operations.iter().map(bytes).sum::<usize>() + self.part.preconditions.len() * SMALL_BYTES
    }

    fn rank(&self) -> usize {
        FIRST
            .iter()
            .position(|resource| **resource == *self.object.key.resource)
            .unwrap_or(FIRST.len())
    }
}

#[cfg(test)]
mod tests;
