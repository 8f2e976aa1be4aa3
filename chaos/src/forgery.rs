//! Deliberate bugs in the messages between members and in the contents of disks.
//!
//! Only this module reads the records of the store, in their encoded form.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use prost::Message as _;
use proto::store as wire;
use raft_store::log::LogRecord;
use raft_store::peers::{PeerReply, PeerRequest, SnapshotBody, message};
use sha2::{Digest as _, Sha256};

use crate::bugs::StoreBug;

/// Length of the magic number and the format version before the first record of a snapshot.
const SNAPSHOT_HEAD: usize = 9;
/// Length of the checksum after the last record.
const SNAPSHOT_CHECKSUM: usize = 32;

/// The reply that a buggy network invents for a member that it did not reach.
pub fn append_reply(bug: Option<StoreBug>, request: &PeerRequest) -> Option<PeerReply> {
    let PeerRequest::Append(_) = request else {
        return None;
    };

    (bug == Some(StoreBug::VisibleBeforeCommit)).then(|| {
        let reply = Some(message::append_reply::Reply::Success(true));

        PeerReply::Append(message::AppendReply {
            reply,
            ..message::AppendReply::default()
        })
    })
}

/// The request that arrives.
pub fn request(bug: Option<StoreBug>, request: PeerRequest) -> PeerRequest {
    match request {
        PeerRequest::Snapshot(offer, body) if bug == Some(StoreBug::SnapshotForgets) => {
            let bytes = body.bytes().expect("a snapshot in memory");
            PeerRequest::Snapshot(offer, SnapshotBody::from(without_history(bytes)))
        }
        PeerRequest::Append(request) if bug == Some(StoreBug::StatesNotCompared) => {
            PeerRequest::Append(message::AppendRequest {
                agreed: None,
                ..request
            })
        }
        other => other,
    }
}

/// The request for a vote that arrives, if its sender or its receiver is a witness.
pub fn vote(
    bug: Option<StoreBug>,
    mut request: PeerRequest,
    from_witness: bool,
    to_witness: bool,
) -> PeerRequest {
    if let PeerRequest::Vote(vote) | PeerRequest::PreVote(vote) = &mut request {
        match (bug, &mut vote.last) {
            (Some(StoreBug::WitnessVotesBlindly), Some(last)) if to_witness => last.index += 1 << 20,
            (Some(StoreBug::WitnessVotesBlindly | StoreBug::WitnessNeverLeads), last) if from_witness => {
                *last = None
            }
            _ => {}
        }
    }

    request
}

/// The append that arrives at a member whose log ends at `last_index`. With the bug, it does not tell what the member lacks.
pub fn append(
    bug: Option<StoreBug>,
    mut request: PeerRequest,
    last_index: impl FnOnce() -> u64,
) -> PeerRequest {
    if let PeerRequest::Append(append) = &mut request
        && bug == Some(StoreBug::ReversionUnguarded)
        && append
            .previous
            .is_some_and(|previous| previous.index > last_index())
    {
        append.committed = None;
        append.acknowledged = None;
    }

    request
}

/// The reply that arrives.
pub fn reply(bug: Option<StoreBug>, reply: PeerReply) -> PeerReply {
    match reply {
        PeerReply::Append(reply) if bug == Some(StoreBug::StatesNotCompared) => {
            PeerReply::Append(message::AppendReply {
                marks: Vec::new(),
                ..reply
            })
        }
        PeerReply::Vote(reply) if bug == Some(StoreBug::ReversionUnguarded) => {
            PeerReply::Vote(message::VoteReply {
                last: None,
                committed: None,
                acknowledged: None,
                ..reply
            })
        }
        other => other,
    }
}

/// The part of a snapshot that arrives when its connection breaks in the middle. `None` for other requests.
pub fn cut_short(request: PeerRequest) -> Option<PeerRequest> {
    let PeerRequest::Snapshot(offer, body) = request else {
        return None;
    };

    let bytes = body.bytes().expect("a snapshot in memory");

    Some(PeerRequest::Snapshot(
        offer,
        SnapshotBody::from(bytes.slice(..bytes.len() / 2)),
    ))
}

/// Removes the history from a snapshot. A snapshot that was cut short is returned unchanged.
fn without_history(snapshot: Bytes) -> Bytes {
    let (whole, checksum) = snapshot.split_at(snapshot.len().saturating_sub(SNAPSHOT_CHECKSUM));

    if Sha256::digest(whole)[..] != *checksum {
        return snapshot;
    }

    let mut rest = snapshot.slice(SNAPSHOT_HEAD..whole.len());

    let mut next = || {
        let length = rest.get_u32();
        rest.split_to(usize::try_from(length).expect("32 bits"))
    };

    let mut header = wire::SnapshotHeader::decode(next()).expect("the store wrote it");
    let entries: Vec<Bytes> = (0..header.entries).map(|_| next()).collect();
    header.compacted = header.revision;
    header.changes = 0;
    let mut forged = BytesMut::from(&snapshot[..SNAPSHOT_HEAD]);

    for record in [Bytes::from(header.encode_to_vec())].into_iter().chain(entries) {
        forged.put_u32(u32::try_from(record.len()).expect("a small record"));
        forged.put(record);
    }

    let checksum = Sha256::digest(&forged);
    forged.put(&checksum[..]);
    forged.freeze()
}

/// Removes the preconditions from the command of a log record.
pub fn unguarded(record: LogRecord) -> LogRecord {
    let format = record.bytes[0];
    let mut entry = wire::LogEntry::decode(record.bytes.slice(1..)).expect("the store wrote it");

    if let Some(wire::log_entry::Payload::Command(command)) = &mut entry.payload
        && let Some(wire::command::Body::Transact(transact)) = &mut command.body
    {
        transact.preconditions.clear();
    }

    let mut bytes = BytesMut::from(&[format][..]);
    entry.encode(&mut bytes).expect("the buffer grows");

    LogRecord {
        index: record.index,
        bytes: bytes.freeze(),
    }
}
