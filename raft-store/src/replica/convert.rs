//! Converts openraft's types to and from protobuf messages. A stored record begins with its format version.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use mvcc::decode::TransactionDecoder;
use mvcc::{Command, CommandBody, WriteOperation, decode, encode};
use openraft::EntryPayload;
use openraft::entry::RaftEntry as _;
use openraft::vote::RaftLeaderId as _;
use prost::Message;
use proto::FORMAT_VERSION;
use proto::store as wire;

use super::types::{LogId, Membership, Proposal, RaftEntry, RaftNode, StoredMembership, TypeConfig, Vote};
use crate::log::LogRecord;

type LeaderId = openraft::type_config::alias::LeaderIdOf<TypeConfig>;

/// The usual size of a record besides its transaction.
const HEAD_BYTES: usize = 128;

/// Encodes a stored record: the format version, then the message.
pub(super) fn record(message: &impl Message) -> Bytes {
    let mut bytes = BytesMut::with_capacity(1 + message.encoded_len());
    bytes.put_u8(FORMAT_VERSION);
    message.encode(&mut bytes).expect("the buffer grows");
    bytes.freeze()
}

/// Decodes a stored record. The bytes of objects are slices of it.
pub(super) fn read_record<M: Message + Default>(mut bytes: Bytes) -> io::Result<M> {
    if bytes.first() != Some(&FORMAT_VERSION) {
        return Err(damaged("a record has an unknown format"));
    }

    let _ = bytes.split_to(1);
    M::decode(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

pub(super) fn damaged(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

pub(super) fn position(log_id: &LogId) -> wire::LogPosition {
    // The term alone identifies the leader. `leader` is not read.
    wire::LogPosition {
        term: log_id.committed_leader_id().term,
        leader: 0,
        index: log_id.index(),
    }
}

pub(super) fn read_position(position: wire::LogPosition) -> LogId {
    LogId::new(
        LeaderId::new(position.term, position.leader).to_committed(),
        position.index,
    )
}

pub(super) fn vote(vote: &Vote) -> wire::Vote {
    wire::Vote {
        term: vote.leader_id.term,
        member: vote.leader_id.voted_for,
        committed: vote.committed,
    }
}

pub(super) fn read_vote(vote: wire::Vote) -> Vote {
    if vote.committed {
        Vote::new_committed(vote.term, vote.member)
    } else {
        Vote::new(vote.term, vote.member)
    }
}

pub(super) fn membership(membership: &Membership) -> wire::Membership {
    let voters = membership.get_joint_config().iter();

    let members = membership.nodes().map(|(id, peer)| wire::Member {
        id: *id,
        address: peer.address.clone(),
        is_witness: peer.is_witness,
    });

    wire::Membership {
        position: None,
        voters: voters
            .map(|ids| wire::VoterSet {
                ids: ids.iter().copied().collect(),
            })
            .collect(),
        members: members.collect(),
    }
}

pub(super) fn read_membership(message: wire::Membership) -> io::Result<Membership> {
    let voters = message
        .voters
        .into_iter()
        .map(|set| set.ids.into_iter().collect::<BTreeSet<u64>>());

    let members = message.members.into_iter().map(
        |wire::Member {
             id,
             address,
             is_witness,
         }| (id, RaftNode { address, is_witness }),
    );

    let members: std::collections::BTreeMap<u64, RaftNode> = members.collect();

    Membership::new(voters.collect(), members)
        .map_err(|_| damaged("a membership has voters that are no members"))
}

pub(super) fn stored_membership(stored: &StoredMembership) -> wire::Membership {
    wire::Membership {
        position: stored.log_id().as_ref().map(position),
        ..membership(stored.membership())
    }
}

pub(super) fn read_stored_membership(message: wire::Membership) -> io::Result<StoredMembership> {
    let log_id = message.position.map(read_position);

    if log_id.is_none() && message.voters.is_empty() {
        return Ok(StoredMembership::default());
    }

    Ok(StoredMembership::new(log_id, read_membership(message)?))
}

pub(super) fn entry(entry: &RaftEntry) -> wire::LogEntry {
    use wire::log_entry::Payload;

    let payload = match &entry.payload {
        EntryPayload::Blank => Payload::Blank(true),
        EntryPayload::Normal(proposal) => Payload::Command(mvcc::wire::command(proposal.command())),
        EntryPayload::Membership(changed) => Payload::Membership(membership(changed)),
    };

    wire::LogEntry {
        position: Some(position(&entry.log_id())),
        payload: Some(payload),
    }
}

/// The stored record of an entry.
pub(super) fn entry_record(of: &RaftEntry) -> Bytes {
    match &of.payload {
        EntryPayload::Normal(proposal) => proposal
            .record(|| command_record(&of.log_id, proposal.command()))
            .clone(),
        EntryPayload::Blank | EntryPayload::Membership(_) => record(&entry(of)),
    }
}

fn command_record(log_id: &LogId, command: &Command) -> Bytes {
    let mut bytes = Vec::with_capacity(crate::proposal::cost(command) + HEAD_BYTES);
    bytes.push(FORMAT_VERSION);
    let mut fields = encode::FieldWriter::after(&mut bytes);
    fields.generated(1, &position(log_id));
    fields.command(3, command);
    bytes.into()
}

/// An entry as it is sent to other members: its record without the format version.
pub(super) fn sent_entry(entry: &RaftEntry) -> Bytes {
    entry_record(entry).slice(1..)
}

/// Decodes an entry that another member has sent. It is copied, so that its objects do not keep the whole message in memory.
pub(super) fn read_sent_entry(sent: &[u8], reader: &mut TransactionDecoder) -> io::Result<RaftEntry> {
    read_entry_record([&[FORMAT_VERSION], sent].concat().into(), reader)
}

/// `None` if the record has no valid transaction in the usual form.
pub(super) fn read_transaction_record(stored: &Bytes, reader: &mut TransactionDecoder) -> Option<RaftEntry> {
    decode::FieldReader::of(stored.strip_prefix(&[FORMAT_VERSION])?, |fields| {
        let log_id = read_position(wire::LogPosition::decode(fields.element(1)?).ok()?);
        let mut command = reader.read(stored, fields.element(3)?)?;
        check_supported(command.feature_level).ok()?;

        // One object of a transaction can outlive all the others.
        if matches!(&command.body, CommandBody::Transact(transaction) if transaction.operations.len() > 1) {
            command = detached(command);
        }

        Some(RaftEntry::new(
            log_id,
            EntryPayload::Normal(Proposal::new(Arc::new(command))),
        ))
    })
}

/// Copies the objects of a command, so that they do not keep the whole message in memory.
pub(super) fn detached(mut command: Command) -> Command {
    if let CommandBody::Transact(transaction) = &mut command.body {
        for operation in &mut transaction.operations {
            if let WriteOperation::Put(object) = operation {
                object.bytes = Bytes::copy_from_slice(&object.bytes.read()).into();
            }
        }
    }

    command
}

fn read_entry_record(stored: Bytes, reader: &mut TransactionDecoder) -> io::Result<RaftEntry> {
    let entry = match read_transaction_record(&stored, reader) {
        Some(entry) => entry,
        None => read_entry(read_record(stored.clone())?)?,
    };

    if let EntryPayload::Normal(proposal) = &entry.payload {
        proposal.record(|| stored);
    }

    Ok(entry)
}

/// Decodes a log entry and checks that it is stored at its own index.
pub(super) fn read_log_record(stored: LogRecord, reader: &mut TransactionDecoder) -> io::Result<RaftEntry> {
    let entry = read_entry_record(stored.bytes, reader)?;

    if entry.log_id.index() != stored.index {
        return Err(damaged("a log entry is stored at the index of another one"));
    }

    Ok(entry)
}

pub(super) fn read_entry(message: wire::LogEntry) -> io::Result<RaftEntry> {
    use wire::log_entry::Payload;

    let log_id = read_position(
        message
            .position
            .ok_or_else(|| damaged("a log entry has no position"))?,
    );

    let payload = match message
        .payload
        .ok_or_else(|| damaged("a log entry has no payload"))?
    {
        Payload::Blank(_) => EntryPayload::Blank,
        Payload::Command(command) => EntryPayload::Normal(Proposal::new(Arc::new(read_command(command)?))),
        Payload::Membership(changed) => EntryPayload::Membership(read_membership(changed)?),
    };

    Ok(RaftEntry::new(log_id, payload))
}

/// Decodes a command. One that needs a higher feature level than this version supports is an error of the kind
/// [`io::ErrorKind::Unsupported`]: this member cannot apply it as the others do.
pub(super) fn read_command(message: wire::Command) -> io::Result<Command> {
    let raised = match &message.body {
        Some(wire::command::Body::RaiseFeatureLevel(raise)) => raise.level,
        _ => 0,
    };

    check_supported(message.feature_level.max(raised))?;
    mvcc::wire::read_command(message).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Checks that this version supports a feature level.
pub(super) fn check_supported(level: u32) -> io::Result<()> {
    mvcc::feature::check_supported(level).map_err(|error| io::Error::new(io::ErrorKind::Unsupported, error))
}

#[cfg(test)]
mod tests {
    use mvcc::{Key, ProposalId, StoredObject, Transaction};

    use super::*;

    fn put(name: &str) -> WriteOperation {
        WriteOperation::Put(StoredObject {
            key: Key::new("configmaps", "default", name),
            uid: name.into(),
            version: "v1".into(),
            sealing: None,
            labels: Vec::new(),
            attributes: Vec::new(),
            owners: Vec::new(),
            metadata: 0..2,
            revision_at: 1,
            bytes: "{}".into(),
        })
    }

    #[test]
    fn the_objects_of_a_larger_transaction_do_not_keep_its_record() {
        for (operations, keeps_record) in [(vec![put("a")], true), (vec![put("a"), put("b")], false)] {
            let command = Command {
                proposal: ProposalId(1),
                feature_level: mvcc::FEATURE_LEVEL_MAX,
                body: CommandBody::Transact(Transaction {
                    operations,
                    ..Transaction::default()
                }),
            };

            let stored = command_record(&read_position(wire::LogPosition::default()), &command);
            let entry = read_transaction_record(&stored, &mut TransactionDecoder::default()).expect("valid");

            assert!(matches!(&entry.payload, EntryPayload::Normal(read) if *read.command() == command));
            assert_eq!(!stored.is_unique(), keeps_record);
        }
    }
}
