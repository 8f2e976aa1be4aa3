//! Writes that depend on each other, and the decision whether they still apply.
//!
//! Other writers go on between two parts. A new status is carried over. After any other change the whole group is left out: the
//! change is later than the restore, and half a group could make the garbage collector delete a claim.

use std::collections::BTreeSet;

use api_objects::tree::{carry_over, remove};
use mvcc::{
    Command, CommandBody, Entry, Interest, Key, Precondition, ProposalId, Revision, StoredObject,
    Transaction, View, WriteOperation,
};
use prost::Message;
use restoration::shown;
use sha2::{Digest as _, Sha256};

use crate::{ObjectCodec, as_in, put_object};

/// The beginning of the attributes with the node ports of a Service.
const HELD_PORT: &str = "held.port.";

/// Writes that are applied together or not at all.
#[derive(Debug, Default)]
pub(crate) struct WriteGroup {
    /// Its preconditions name the uids of other objects that it needs: namespaces, definitions and owners.
    pub(crate) writes: Transaction,
    /// For each operation, the object that the plan has seen under its key.
    pub(crate) seen: Vec<SeenVersion>,
}

/// A version of an object. The default is an absent object.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SeenVersion {
    #[prost(uint64, tag = "1")]
    revision: u64,
    /// The hash of all but its status.
    #[prost(bytes = "vec", tag = "2")]
    content: Vec<u8>,
}

/// A [`WriteGroup`] in the store.
#[derive(Clone, PartialEq, Message)]
struct GroupMessage {
    /// The writes as a command of the log.
    #[prost(bytes = "vec", tag = "1")]
    command: Vec<u8>,
    #[prost(message, repeated, tag = "2")]
    seen: Vec<SeenVersion>,
}

impl SeenVersion {
    pub(crate) fn of(entry: &Entry, codec: &dyn ObjectCodec) -> Self {
        let mut hash = Sha256::new();

        match codec.open(&entry.object) {
            Some(mut object) => {
                remove(&mut object, "status");
                remove(&mut object, "metadata.managedFields");
                hash.update(object.to_string());
            }
            None => hash.update(entry.revision.0.to_be_bytes()),
        }

        Self {
            revision: entry.revision.0,
            content: hash.finalize().to_vec(),
        }
    }
}

impl WriteGroup {
    pub(crate) fn keys(&self) -> BTreeSet<&Key> {
        self.writes.operations.iter().map(WriteOperation::key).collect()
    }

    /// The transaction for the state `now`, or the reason why the group is left out.
    pub(crate) fn rebased(
        &self,
        now: &View,
        planned_at: Revision,
        codec: &dyn ObjectCodec,
    ) -> Result<Transaction, String> {
        let mut transaction = Transaction {
            origin: self.writes.origin.clone(),
            ..Transaction::default()
        };

        for needed in &self.writes.preconditions {
            transaction.preconditions.extend(still_there(now, needed)?);
        }

        let mut deleted = BTreeSet::new();

        for (operation, seen) in self.writes.operations.iter().zip(&self.seen) {
            let key = operation.key();

            // The deletion of a replaced object precedes its successor, and has made the checks for both.
            if deleted.contains(key) {
                transaction.operations.push(operation.clone());
                continue;
            }

            if put_object(operation).is_none() {
                deleted.insert(key);
            }

            transaction.preconditions.push(as_in(now, key));
            transaction
                .operations
                .extend(rebased(operation, seen, now, codec)?);
        }

        for object in self.writes.operations.iter().filter_map(put_object) {
            transaction
                .preconditions
                .extend(free_ports(object, now, planned_at)?);
        }

        Ok(transaction)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let command = Command::new(ProposalId(0), CommandBody::Transact(self.writes.clone()));

        let message = GroupMessage {
            command: mvcc::wire::command(&command).encode_to_vec(),
            seen: self.seen.clone(),
        };

        out.extend(message.encode_length_delimited_to_vec());
    }

    /// Reads the first group of `input`, and removes it there.
    pub(crate) fn decode(input: &mut &[u8]) -> Option<Self> {
        let GroupMessage { command, seen } = GroupMessage::decode_length_delimited(input).ok()?;
        let command = mvcc::wire::read_command(Message::decode(&command[..]).ok()?).ok()?;

        let CommandBody::Transact(writes) = command.body else {
            return None;
        };

        (writes.operations.len() == seen.len()).then_some(Self { writes, seen })
    }
}

/// The operation for the object that `now` has; `None` if nothing is left to do.
fn rebased(
    operation: &WriteOperation,
    seen: &SeenVersion,
    now: &View,
    codec: &dyn ObjectCodec,
) -> Result<Option<WriteOperation>, String> {
    let key = operation.key();
    let changed = || format!("{} was changed meanwhile", shown(key));

    let Some(present) = now.entry(key) else {
        return match operation {
            WriteOperation::Delete(_) => Ok(None),
            WriteOperation::Put(_) if *seen == SeenVersion::default() => Ok(Some(operation.clone())),
            WriteOperation::Put(_) => Err(format!("{} was deleted meanwhile", shown(key))),
        };
    };

    if present.revision.0 == seen.revision {
        return Ok(Some(operation.clone()));
    }

    if SeenVersion::of(present, codec).content != seen.content {
        return Err(changed());
    }

    let WriteOperation::Put(planned) = operation else {
        return Ok(Some(operation.clone()));
    };

    let object = with_status(planned, &present.object, now, codec).ok_or_else(changed)?;
    Ok(Some(WriteOperation::Put(object)))
}

/// With its earlier status, a Job that has finished meanwhile would run again.
fn with_status(
    planned: &StoredObject,
    present: &StoredObject,
    now: &View,
    codec: &dyn ObjectCodec,
) -> Option<StoredObject> {
    let mut object = codec.open(planned)?;
    carry_over(&mut object, &codec.open(present)?, "status");

    codec
        .encode(now, &planned.key, object)
        .filter(|encoded| encoded.version == planned.version && present.version == planned.version)
}

/// The conditions under which an object that the group needs is the planned one. A namespace must not be ending.
fn still_there(now: &View, needed: &Precondition) -> Result<Vec<Precondition>, String> {
    let Precondition::Uid(key, uid) = needed else {
        return Ok(vec![needed.clone()]);
    };

    let gone = || format!("{} is gone", shown(key));
    let entry = now
        .entry(key)
        .filter(|entry| entry.object.uid == *uid)
        .ok_or_else(gone)?;
    let mut conditions = vec![needed.clone()];

    if &*key.resource == "namespaces"
        && let Some(phase) = entry.object.attribute("status.phase")
    {
        if &**phase != "Active" {
            return Err(format!("{} is being deleted", shown(key)));
        }

        conditions.push(Precondition::Attribute {
            key: key.clone(),
            name: "status.phase".into(),
            value: phase.clone(),
        });
    }

    Ok(conditions)
}

/// The conditions under which no other Service has taken a node port since the plan was made.
fn free_ports(object: &StoredObject, now: &View, planned_at: Revision) -> Result<Vec<Precondition>, String> {
    let resource = &object.key.resource;
    let mut conditions = Vec::new();

    for (name, value) in &object.attributes {
        let Some(port) = name.strip_prefix(HELD_PORT) else {
            continue;
        };

        let mut holders = now.by_attribute(resource, name, value);

        if holders.any(|holder| holder.object.key != object.key && holder.revision > planned_at) {
            return Err(format!(
                "another Service has taken the node port {port} meanwhile"
            ));
        }

        let range = Interest::Attribute {
            resource: resource.clone(),
            name: name.clone(),
            value: value.clone(),
        };

        let since = now.revision();
        conditions.push(Precondition::Unchanged { range, since });
    }

    Ok(conditions)
}
