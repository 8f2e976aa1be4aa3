//! Converts between the types of the simulator and those of the store.
//!
//! The simulator can only read what it has written itself. Anything else in the store is a panic, which the run
//! reports.

use std::sync::Arc;

use raft_store::{
    Change, ChangeKind, Entry, Interest, Key, Precondition, Revision, StoredObject, Term, Transaction,
    WriteOperation,
};

use crate::types::{
    NAMES, NAMESPACES, OWNERS, PHASES, RESOURCES, SimChangeKind, SimContent, SimKey, SimPrecondition,
    SimScope, SimTransaction, SimVersion, SimWatchEvent, TAGS, WriteId, WriteStep,
};

/// The name of the indexed attribute.
fn attribute(resource: &str) -> &'static str {
    if resource == RESOURCES[0] {
        "status.phase"
    } else {
        "spec.nodeName"
    }
}

pub fn transaction(call: u32, write: &SimTransaction, padding: usize) -> Transaction {
    let operations = write.steps.iter().zip(0..).map(|(step, index)| match step {
        WriteStep::Put(key, content) => {
            WriteOperation::Put(object(key, WriteId { call, step: index }, content, padding))
        }
        WriteStep::Delete(key) => WriteOperation::Delete(store_key(key)),
    });

    Transaction {
        preconditions: write.guards.iter().map(precondition).collect(),
        operations: operations.collect(),
        fence: write.fence.map(Term),
        origin: None,
    }
}

/// The key of an object in the store.
pub fn store_key(key: &SimKey) -> Key {
    Key::new(key.resource, key.namespace, key.name)
}

/// The bytes of an object are its id and its uid, and padding that varies the size.
fn object(key: &SimKey, id: WriteId, content: &SimContent, padding: usize) -> StoredObject {
    let padding = padding + usize::try_from(id.call % 7).expect("small") * 40;
    let bytes = format!("{id} {} {:padding$}", content.uid, "");

    StoredObject {
        key: store_key(key),
        uid: content.uid.to_string().into(),
        version: "v1".into(),
        sealing: None,
        labels: Vec::new(),
        attributes: vec![(attribute(key.resource).into(), content.tag.into())],
        owners: vec![content.owner.into()],
        metadata: 0..0,
        revision_at: 0,
        bytes: bytes.into(),
    }
}

fn precondition(guard: &SimPrecondition) -> Precondition {
    match guard {
        SimPrecondition::Absent(key) => Precondition::Absent(store_key(key)),
        SimPrecondition::Exists(key) => Precondition::Exists(store_key(key)),
        SimPrecondition::At(key, revision) => Precondition::AtRevision(store_key(key), Revision(*revision)),
        SimPrecondition::Uid(key, uid) => Precondition::Uid(store_key(key), uid.to_string().into()),
        SimPrecondition::Tag(key, tag) => Precondition::Attribute {
            key: store_key(key),
            name: attribute(key.resource).into(),
            value: (*tag).into(),
        },
        SimPrecondition::NamespaceEmpty(namespace) => Precondition::NamespaceEmpty {
            namespace: (*namespace).into(),
        },
        SimPrecondition::RangeEmpty(resource, namespace) => Precondition::RangeEmpty {
            resource: (*resource).into(),
            namespace: Some(Arc::from(*namespace)),
        },
        SimPrecondition::Unchanged(scope, since) => Precondition::Unchanged {
            range: interest(scope),
            since: Revision(*since),
        },
    }
}

pub fn interest(scope: &SimScope) -> Interest {
    match scope {
        SimScope::Resource(resource) => Interest::Resource((*resource).into()),
        SimScope::Namespace(resource, namespace) => Interest::Namespace {
            resource: (*resource).into(),
            namespace: (*namespace).into(),
        },
        SimScope::Object(key) => Interest::Object(store_key(key)),
        SimScope::Tag(resource, tag) => Interest::Attribute {
            resource: (*resource).into(),
            name: attribute(resource).into(),
            value: (*tag).into(),
        },
        SimScope::Owner(owner) => Interest::Owner((*owner).into()),
    }
}

/// The simulator's key for a key of the store.
pub fn object_key(key: &Key) -> SimKey {
    let names = [&NAMES[..], &NAMESPACES[..]].concat();

    SimKey {
        resource: word(&key.resource, &RESOURCES),
        namespace: if key.namespace.is_empty() {
            ""
        } else {
            word(&key.namespace, &NAMESPACES)
        },
        name: word(&key.name, &names),
    }
}

pub fn version(entry: &Entry) -> SimVersion {
    let object = &entry.object;
    let bytes = object.bytes.read();
    let text = std::str::from_utf8(&bytes).expect("the simulator writes text");
    let mut parts = text.split(' ');
    let mut next_id = || parse(parts.next().expect("an id"));
    let id = next_id();
    let uid = next_id();

    assert_eq!(
        uid.to_string(),
        *object.uid,
        "the uid of the object differs from that in its bytes"
    );

    let tag = object
        .attribute(attribute(&object.key.resource))
        .expect("every object has the attribute");

    let tags = [&TAGS[..], &PHASES[..]].concat();

    let content = SimContent {
        tag: word(tag, &tags),
        uid,
        owner: word(&object.owners[0], &OWNERS),
    };

    SimVersion {
        revision: entry.revision.0,
        id,
        content,
    }
}

pub fn watch_event(change: &Change) -> SimWatchEvent {
    SimWatchEvent {
        revision: change.revision.0,
        kind: match change.kind {
            ChangeKind::Created => SimChangeKind::Created,
            ChangeKind::Updated => SimChangeKind::Updated,
            ChangeKind::Deleted => SimChangeKind::Deleted,
        },
        key: object_key(change.key()),
        version: version(&change.entry),
        previous: change.previous.as_deref().map(version),
    }
}

fn parse(text: &str) -> WriteId {
    let parsed = text
        .strip_prefix('#')
        .and_then(|text| text.split_once('.'))
        .and_then(|(call, step)| {
            Some(WriteId {
                call: call.parse().ok()?,
                step: step.parse().ok()?,
            })
        });

    parsed.expect("the simulator wrote an id")
}

fn word(text: &str, words: &[&'static str]) -> &'static str {
    words
        .iter()
        .find(|word| **word == text)
        .expect("the simulator writes only words of this list")
}
