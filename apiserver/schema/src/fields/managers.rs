//! The managers of an object, with the fields that they have set.
//!
//! This module determines the managers after a plain write. The time of the write is an argument.
//!
//! Upstream: `k8s.io/apimachinery/pkg/util/managedfields/internal`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use json_tree::JsonKey;

use super::compare::{changes, reset_in_other_version};
use super::record::{self, ManagerHeader, ManagerOperation, ManagerRecord};
use super::set::{FieldSet, GAINED};
use crate::decode;
use crate::node::Schema;
use crate::{JsonObject, Tree};

/// Maximum number of managers of plain writes per object. If there are more, the oldest ones are merged.
const UPDATE_MANAGERS_MAX: usize = 10;
/// The name of the manager that the oldest ones are merged into.
const ANCIENT: &str = "ancient-changes";

/// A plain write.
#[derive(Debug, Clone, Copy)]
pub struct ManagedUpdate<'a> {
    /// The name of the writer. An empty name is replaced by `unknown`.
    pub manager: &'a str,
    /// The `group/version` of the request.
    pub api_version: &'a str,
    /// The subresource that is written, or empty. Writes to a subresource cannot set `managedFields`.
    pub subresource: &'a str,
    /// The current time in RFC 3339 with whole seconds.
    pub time: &'a str,
    /// The fields that this endpoint resets, such as `status` for the main resource. The writer does not become their
    /// owner.
    pub reset: &'a FieldSet,
    /// The old and the new object in the other API versions that entries may have.
    pub others: &'a [VersionedUpdate<'a>],
}

/// The old and the new object of a write in another API version.
#[derive(Debug, Clone, Copy)]
pub struct VersionedUpdate<'a> {
    /// The `group/version`.
    pub api_version: &'a str,
    /// The schema of the kind in that version.
    pub schema: &'a Schema,
    /// The object before the write.
    pub old: &'a Tree,
    /// The object after the write.
    pub new: &'a Tree,
}

/// Updates `metadata.managedFields` of `new` after a plain write.
///
/// `old` is the live object, or `None` for a create. Both objects are conformed and have defaults. The writer becomes
/// the only owner of changed fields, and removed fields lose their owners. If `new` has an empty list, or a list with
/// one empty entry, the managers of the object are no longer tracked.
pub fn update_managers(schema: &Schema, old: Option<&Tree>, new: &mut Tree, write: &ManagedUpdate<'_>) {
    let given = take_managers(new);
    let live = old.and_then(|old| old.get("metadata")?.get("managedFields"));
    let sent = given.as_ref().filter(|_| write.subresource.is_empty());
    let untouched = sent.is_none() || sent == live;

    let mut records = if untouched {
        record::stored(live, sent)
    } else {
        given_or_stored(sent, live)
    };

    if records.is_empty() && old.is_some() {
        return;
    }

    let changes = match old {
        Some(old) => changes(schema, old, new, write.reset.level()),
        None => changes(schema, &decode::zero(schema), new, write.reset.level()),
    };

    // Only the schemas of custom resources change under their objects, but a client may send entries for any schema.
    if schema.custom.is_some() || !untouched {
        reconcile(&mut records, schema, write);
    } else if changes.is_empty() {
        if let Some(live) = live {
            put_managers(new, live.clone());
        }

        return;
    }

    let writer = ManagerHeader {
        name: name_or_unknown(write.manager),
        operation: ManagerOperation::Update,
        api_version: write.api_version,
        subresource: write.subresource,
        time: Some(write.time),
    };

    let writer = changes.exceeds(GAINED, never_owned()).then_some(writer);
    take_from_others(&mut records, &changes, writer, write);

    if let Some(writer) = writer {
        give_to_writer(&mut records, &changes, writer);
    }

    cap(&mut records);
    put_managers_if_any(new, record::encode(records));
}

pub(super) fn name_or_unknown(name: &str) -> &str {
    if name.is_empty() { "unknown" } else { name }
}

pub(super) fn take_managers(object: &mut Tree) -> Option<Tree> {
    object
        .get_mut("metadata")?
        .as_object_mut()?
        .remove("managedFields")
}

pub(super) fn put_managers_if_any(object: &mut Tree, managers: Tree) {
    if !managers.is_null() {
        put_managers(object, managers);
    }
}

fn put_managers(object: &mut Tree, managers: Tree) {
    static KEYS: LazyLock<[JsonKey; 2]> = LazyLock::new(|| ["metadata", "managedFields"].map(JsonKey::from));

    let Some(object) = object.as_object_mut() else {
        return;
    };

    if !object.contains_key("metadata") {
        object.put(KEYS[0].clone(), Tree::Object(JsonObject::new()));
    }

    if let Some(Tree::Object(metadata)) = object.get_mut("metadata") {
        metadata.put(KEYS[1].clone(), managers);
    }
}

/// Returns the entries sent by the client, so that clients can edit them. If there are none or they are invalid,
/// returns the stored ones, so that clients that do not support managers do not delete them.
fn given_or_stored<'a>(given: Option<&'a Tree>, live: Option<&'a Tree>) -> Vec<ManagerRecord<'a>> {
    let items = given.and_then(Tree::as_array);

    let reset = items.is_some_and(|items| {
        items.is_empty() || (items.len() == 1 && items[0].as_object().is_some_and(JsonObject::is_empty))
    });

    if reset {
        return Vec::new();
    }

    let given = given
        .and_then(|given| record::decode(given).ok())
        .unwrap_or_default();

    if given.is_empty() {
        record::stored(live, None)
    } else {
        given
    }
}

fn reconcile(records: &mut [ManagerRecord<'_>], schema: &Schema, write: &ManagedUpdate<'_>) {
    for record in records {
        let version = record.head().api_version;

        if version == write.api_version {
            record.reconcile(schema);
        } else if let Some(other) = write.others.iter().find(|other| other.api_version == version) {
            record.reconcile(other.schema);
        }
    }
}

/// Removes the changed paths from all managers but `writer`.
fn take_from_others(
    records: &mut Vec<ManagerRecord<'_>>,
    changed: &FieldSet,
    writer: Option<ManagerHeader<'_>>,
    write: &ManagedUpdate<'_>,
) {
    let mut versions: Vec<Option<FieldSet>> = vec![None; write.others.len()];

    records.retain_mut(|record| {
        let head = record.head();

        if writer.is_some_and(|writer| writer.is_same(&head)) {
            return true;
        }

        if head.api_version == write.api_version {
            record.lose(changed);
        } else if let Some(at) = write
            .others
            .iter()
            .position(|other| other.api_version == head.api_version)
        {
            let VersionedUpdate { schema, old, new, .. } = write.others[at];
            let reset = reset_in_other_version(schema, write.subresource, write.reset);
            record.lose(versions[at].get_or_insert_with(|| changes(schema, old, new, reset)));
        } else {
            // A manager for a version that no longer exists loses its fields.
            return false;
        }

        !record.is_empty()
    });
}

fn give_to_writer<'a>(records: &mut Vec<ManagerRecord<'a>>, changes: &FieldSet, writer: ManagerHeader<'a>) {
    let known = records.iter().position(|record| record.head().is_same(&writer));
    let at = known.unwrap_or(records.len());

    records.extend(
        known
            .is_none()
            .then(|| ManagerRecord::new(writer, FieldSet::default())),
    );

    let record = &mut records[at];
    let fields = record.fields();

    // Most writers change fields that they own already, so that only their time changes.
    if fields.is_empty() || !fields.reflects(changes) || fields.meets(never_owned()) {
        let text = fields.text_after(changes, never_owned());
        record.set_text(text);
    }

    record.set_head(writer);
}

/// Returns the fields without an owner, which identify the object or are set by the server.
pub(super) fn never_owned() -> &'static FieldSet {
    static SET: LazyLock<FieldSet> = LazyLock::new(|| FieldSet::of_fields(NEVER_OWNED));
    &SET
}

const NEVER_OWNED: &[&[&str]] = &[
    &["apiVersion"],
    &["kind"],
    &["metadata"],
    &["metadata", "name"],
    &["metadata", "namespace"],
    &["metadata", "creationTimestamp"],
    &["metadata", "selfLink"],
    &["metadata", "uid"],
    &["metadata", "clusterName"],
    &["metadata", "generation"],
    &["metadata", "managedFields"],
    &["metadata", "resourceVersion"],
];

/// Merges the oldest managers of plain writes with the same API version until the number is within the limit.
///
/// The oldest manager of a version remains unchanged until a second one is merged with it. It then becomes the entry
/// for merged managers of this version, unless there is one from an earlier merge.
fn cap(records: &mut Vec<ManagerRecord<'_>>) {
    let count = records
        .iter()
        .filter(|record| record.head().operation == ManagerOperation::Update)
        .count();

    if count <= UPDATE_MANAGERS_MAX {
        return;
    }

    records.sort_by_cached_key(|record| {
        let head = record.head();
        (head.operation, head.time, head.identifier())
    });

    let updates = records.len() - count..records.len();

    // By version: the place of the entry for merged managers, and that of the oldest manager.
    let mut buckets = BTreeMap::new();
    let mut oldest = BTreeMap::new();

    for index in updates.clone().filter(|index| is_bucket(records[*index].head())) {
        buckets.entry(records[index].head().api_version).or_insert(index);
    }

    let mut merged: BTreeMap<usize, Vec<FieldSet>> = BTreeMap::new();
    let mut excess = count - UPDATE_MANAGERS_MAX;

    for index in updates {
        let head = records[index].head();
        let first = *oldest.entry(head.api_version).or_insert(index);
        let bucket = buckets.get(head.api_version).copied().unwrap_or(first);

        if index == first || index == bucket {
            continue;
        }

        // An entry without fields is not encoded.
        let emptied = std::mem::replace(&mut records[index], ManagerRecord::new(head, FieldSet::default()));
        merged.entry(bucket).or_default().push(emptied.into_fields());

        records[bucket].set_head(ManagerHeader {
            name: ANCIENT,
            subresource: "",
            ..head
        });

        excess -= 1;

        if excess == 0 {
            break;
        }
    }

    for (bucket, sets) in merged {
        let fields = records[bucket].fields().union(&FieldSet::union_of(sets));
        records[bucket].set_fields(fields);
    }
}

fn is_bucket(head: ManagerHeader<'_>) -> bool {
    head.name == ANCIENT && head.subresource.is_empty()
}

#[cfg(test)]
mod tests;
