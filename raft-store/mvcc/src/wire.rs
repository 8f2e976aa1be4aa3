//! Converts the types of this crate to and from the protobuf messages of the log, of snapshots and of peers.
//!
//! Encoding copies the bytes of an object only into the final buffer, and decoding takes slices of the buffer it reads.
//! A message without a required field is refused with [`MalformedMessage`].

use std::sync::Arc;

use bytes::Bytes;
use proto::store as wire;
use proto::store::{command, interest, operation, precondition};

use crate::entry::{ChangeKind, Entry};
use crate::state::{Command, ProposalId};
use crate::types::{
    CommandBody, Interest, Key, Precondition, Revision, StoredObject, Term, Transaction, WriteOperation,
    WriteOrigin,
};

/// A message is not a valid command or record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed record: {what}")]
pub struct MalformedMessage {
    /// The field that is missing or invalid.
    pub what: &'static str,
}

fn need<T>(value: Option<T>, what: &'static str) -> Result<T, MalformedMessage> {
    value.ok_or(MalformedMessage { what })
}

/// As `to_string`, which takes the slower way through a formatter.
fn text(shared: &Arc<str>) -> String {
    String::from(&**shared)
}

/// Converts a command to its message.
pub fn command(command: &Command) -> wire::Command {
    let body = match &command.body {
        CommandBody::Transact(transaction) => command::Body::Transact(transact(transaction)),
        CommandBody::Compact(at) => command::Body::Compact(wire::Compact { at: at.0 }),
        CommandBody::RaiseFeatureLevel { level, membership } => {
            let level = *level;
            let membership = *membership;
            command::Body::RaiseFeatureLevel(wire::RaiseFeatureLevel { level, membership })
        }
    };

    wire::Command {
        proposal: Bytes::copy_from_slice(&command.proposal.0.to_be_bytes()),
        feature_level: command.feature_level,
        body: Some(body),
    }
}

/// Reads a command from its message.
pub fn read_command(message: wire::Command) -> Result<Command, MalformedMessage> {
    let proposal: [u8; 16] = message.proposal[..].try_into().map_err(|_| MalformedMessage {
        what: "the proposal id has not 16 bytes",
    })?;

    let body = match need(message.body, "the command is of an unknown kind")? {
        command::Body::Transact(transact) => CommandBody::Transact(read_transaction(transact)?),
        command::Body::Compact(compact) => CommandBody::Compact(Revision(compact.at)),
        command::Body::RaiseFeatureLevel(raise) => CommandBody::RaiseFeatureLevel {
            level: raise.level,
            membership: raise.membership,
        },
    };

    let proposal = ProposalId(u128::from_be_bytes(proposal));

    Ok(Command {
        proposal,
        feature_level: message.feature_level,
        body,
    })
}

fn transact(transaction: &Transaction) -> wire::Transact {
    wire::Transact {
        preconditions: transaction.preconditions.iter().map(precondition).collect(),
        operations: transaction.operations.iter().map(operation).collect(),
        fence: transaction.fence.map(|term| term.0),
        origin: transaction.origin.as_deref().map(origin),
    }
}

fn read_transaction(message: wire::Transact) -> Result<Transaction, MalformedMessage> {
    Ok(Transaction {
        preconditions: message
            .preconditions
            .into_iter()
            .map(read_precondition)
            .collect::<Result<_, _>>()?,
        operations: message
            .operations
            .into_iter()
            .map(read_operation)
            .collect::<Result<_, _>>()?,
        fence: message.fence.map(Term),
        origin: message.origin.map(read_origin),
    })
}

fn operation(operation: &WriteOperation) -> wire::Operation {
    let operation = match operation {
        WriteOperation::Put(put) => operation::Operation::Put(object(put)),
        WriteOperation::Delete(deleted) => operation::Operation::Delete(key(deleted)),
    };

    wire::Operation {
        operation: Some(operation),
    }
}

fn read_operation(message: wire::Operation) -> Result<WriteOperation, MalformedMessage> {
    match need(message.operation, "an operation is of an unknown kind")? {
        operation::Operation::Put(object) => Ok(WriteOperation::Put(read_object(object)?)),
        operation::Operation::Delete(key) => Ok(WriteOperation::Delete(read_key(Some(key))?)),
    }
}

pub(crate) fn precondition(condition: &Precondition) -> wire::Precondition {
    use precondition::Precondition as Wire;

    let precondition = match condition {
        Precondition::Absent(absent) => Wire::Absent(key(absent)),
        Precondition::Exists(present) => Wire::Exists(key(present)),
        Precondition::AtRevision(at, revision) => Wire::AtRevision(wire::AtRevision {
            key: Some(key(at)),
            revision: revision.0,
        }),
        Precondition::Uid(of, uid) => Wire::Uid(wire::Uid {
            key: Some(key(of)),
            uid: text(uid),
        }),
        Precondition::Attribute { key: of, name, value } => Wire::Attribute(wire::Attribute {
            key: Some(key(of)),
            name: text(name),
            value: text(value),
        }),
        Precondition::NamespaceEmpty { namespace } => Wire::NamespaceEmpty(text(namespace)),
        Precondition::RangeEmpty { resource, namespace } => Wire::RangeEmpty(wire::RangeEmpty {
            resource: text(resource),
            namespace: namespace.as_ref().map(text),
        }),
        Precondition::Unchanged { range, since } => Wire::Unchanged(wire::Unchanged {
            range: Some(interest(range)),
            since: since.0,
        }),
    };

    wire::Precondition {
        precondition: Some(precondition),
    }
}

pub(crate) fn read_precondition(message: wire::Precondition) -> Result<Precondition, MalformedMessage> {
    use precondition::Precondition as Wire;

    Ok(
        match need(message.precondition, "a precondition is of an unknown kind")? {
            Wire::Absent(key) => Precondition::Absent(read_key(Some(key))?),
            Wire::Exists(key) => Precondition::Exists(read_key(Some(key))?),
            Wire::AtRevision(at) => Precondition::AtRevision(read_key(at.key)?, Revision(at.revision)),
            Wire::Uid(uid) => Precondition::Uid(read_key(uid.key)?, uid.uid.into()),
            Wire::Attribute(attribute) => Precondition::Attribute {
                key: read_key(attribute.key)?,
                name: attribute.name.into(),
                value: attribute.value.into(),
            },
            Wire::NamespaceEmpty(namespace) => Precondition::NamespaceEmpty {
                namespace: namespace.into(),
            },
            Wire::RangeEmpty(range) => Precondition::RangeEmpty {
                resource: range.resource.into(),
                namespace: range.namespace.map(Arc::from),
            },
            Wire::Unchanged(unchanged) => Precondition::Unchanged {
                range: read_interest(need(unchanged.range, "an `unchanged` precondition has no range")?)?,
                since: Revision(unchanged.since),
            },
        },
    )
}

fn interest(range: &Interest) -> wire::Interest {
    use interest::Interest as Wire;

    let interest = match range {
        Interest::Resource(resource) => Wire::Resource(text(resource)),
        Interest::Namespace { resource, namespace } => Wire::Namespace(wire::NamespaceRange {
            resource: text(resource),
            namespace: text(namespace),
        }),
        Interest::Object(object) => Wire::Object(key(object)),
        Interest::Attribute {
            resource,
            name,
            value,
        } => Wire::Attribute(wire::AttributeRange {
            resource: text(resource),
            name: text(name),
            value: text(value),
        }),
        Interest::Owner(uid) => Wire::Owner(text(uid)),
    };

    wire::Interest {
        interest: Some(interest),
    }
}

fn read_interest(message: wire::Interest) -> Result<Interest, MalformedMessage> {
    use interest::Interest as Wire;

    Ok(match need(message.interest, "a range is of an unknown kind")? {
        Wire::Resource(resource) => Interest::Resource(resource.into()),
        Wire::Namespace(range) => Interest::Namespace {
            resource: range.resource.into(),
            namespace: range.namespace.into(),
        },
        Wire::Object(key) => Interest::Object(read_key(Some(key))?),
        Wire::Attribute(range) => Interest::Attribute {
            resource: range.resource.into(),
            name: range.name.into(),
            value: range.value.into(),
        },
        Wire::Owner(uid) => Interest::Owner(uid.into()),
    })
}

/// Converts a key to its message.
pub fn key(key: &Key) -> wire::Key {
    wire::Key {
        resource: text(&key.resource),
        namespace: text(&key.namespace),
        name: text(&key.name),
    }
}

/// Reads a key from its message.
pub fn read_key(message: Option<wire::Key>) -> Result<Key, MalformedMessage> {
    let message = need(message, "a key is missing")?;
    Ok(Key::new(message.resource, message.namespace, message.name))
}

fn pairs(pairs: &[(Arc<str>, Arc<str>)]) -> Vec<wire::Pair> {
    let pair = |(name, value): &(Arc<str>, Arc<str>)| wire::Pair {
        name: text(name),
        value: text(value),
    };

    pairs.iter().map(pair).collect()
}

fn read_pairs(pairs: Vec<wire::Pair>) -> Vec<(Arc<str>, Arc<str>)> {
    pairs
        .into_iter()
        .map(|pair| (pair.name.into(), pair.value.into()))
        .collect()
}

fn object(object: &StoredObject) -> wire::Object {
    wire::Object {
        key: Some(key(&object.key)),
        uid: text(&object.uid),
        version: text(&object.version),
        sealing: object.sealing.as_ref().map(text),
        labels: pairs(&object.labels),
        attributes: pairs(&object.attributes),
        owners: object.owners.iter().map(text).collect(),
        metadata_start: object.metadata.start,
        metadata_end: object.metadata.end,
        revision_at: object.revision_at,
        bytes: object.bytes.to_bytes(),
    }
}

pub(crate) fn read_object(message: wire::Object) -> Result<StoredObject, MalformedMessage> {
    Ok(StoredObject {
        key: read_key(message.key)?,
        uid: message.uid.into(),
        version: message.version.into(),
        sealing: message.sealing.map(Arc::from),
        labels: read_pairs(message.labels),
        attributes: read_pairs(message.attributes),
        owners: message.owners.into_iter().map(Arc::from).collect(),
        metadata: message.metadata_start..message.metadata_end,
        revision_at: message.revision_at,
        bytes: message.bytes.into(),
    })
}

/// Converts a stored version to its message.
pub fn entry(entry: &Entry) -> wire::Entry {
    let revision = entry.revision.0;
    let created = entry.created.0;

    wire::Entry {
        object: Some(object(&entry.object)),
        revision,
        created,
        ..wire::Entry::default()
    }
}

/// Reads a whole stored version from its message.
pub fn read_entry(message: wire::Entry) -> Result<Entry, MalformedMessage> {
    if message.base_distance != 0 {
        return Err(MalformedMessage {
            what: "an entry outside of a snapshot is not whole",
        });
    }

    let object = read_object(need(message.object, "an entry has no object")?)?;

    Ok(Entry::new(
        object,
        Revision(message.revision),
        Revision(message.created),
    ))
}

/// Converts the kind of a change to its message.
pub fn kind(kind: ChangeKind) -> wire::ChangeKind {
    match kind {
        ChangeKind::Created => wire::ChangeKind::Created,
        ChangeKind::Updated => wire::ChangeKind::Updated,
        ChangeKind::Deleted => wire::ChangeKind::Deleted,
    }
}

/// Reads the kind of a change.
pub fn read_kind(kind: wire::ChangeKind) -> Result<ChangeKind, MalformedMessage> {
    match kind {
        wire::ChangeKind::Created => Ok(ChangeKind::Created),
        wire::ChangeKind::Updated => Ok(ChangeKind::Updated),
        wire::ChangeKind::Deleted => Ok(ChangeKind::Deleted),
        wire::ChangeKind::Unspecified => Err(MalformedMessage {
            what: "a change has an unknown kind",
        }),
    }
}

/// Converts an origin to its message.
pub fn origin(origin: &WriteOrigin) -> wire::Origin {
    let WriteOrigin {
        time_us,
        user,
        client,
        request,
    } = origin;

    wire::Origin {
        time_us: *time_us,
        user: text(user),
        client: text(client),
        request: text(request),
    }
}

/// Reads an origin from its message.
pub fn read_origin(
    wire::Origin {
        time_us,
        user,
        client,
        request,
    }: wire::Origin,
) -> Arc<WriteOrigin> {
    Arc::new(WriteOrigin {
        time_us,
        user: user.into(),
        client: client.into(),
        request: request.into(),
    })
}
