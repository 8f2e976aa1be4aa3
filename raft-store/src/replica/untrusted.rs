//! The decoders for data from disks and other members, exposed one by one for fuzzing. Each decodes bytes and returns
//! them in canonical form.
//!
//! A running member calls the same decoders internally. For any input they must not panic and must not allocate memory
//! because of an unverified length, and decoding the returned bytes must yield the same value.

use std::io;

use bytes::Bytes;
use prost::Message;
use proto::peer as wire;

use super::ledger::StateMark;
use super::transport::PeerRefusal;
use super::{convert, peer_requests, snapshot};
use crate::log::{self, LogOp};

/// Decodes the frames at the beginning of a log into batches.
///
/// # Errors
/// A frame is damaged.
pub fn frames(bytes: &Bytes) -> io::Result<Vec<Vec<LogOp>>> {
    log::frames(bytes)
}

/// Encodes batches as frames.
pub fn framed(batches: &[Vec<LogOp>]) -> Bytes {
    log::framed(batches)
}

/// Decodes a stored log entry. Members exchange the same message.
///
/// # Errors
/// The bytes are not a valid log entry.
pub fn log_entry(stored: Bytes) -> io::Result<Bytes> {
    let direct = convert::read_transaction_record(&stored, &mut mvcc::decode::TransactionDecoder::default());
    let read = convert::read_record(stored).and_then(convert::read_entry);

    assert!(
        direct.is_none() || direct.as_ref() == read.as_ref().ok(),
        "both decoders read the same entry"
    );

    Ok(convert::entry_record(&read?))
}

/// Decodes a stored vote. Members exchange the same message.
///
/// # Errors
/// The bytes are not a valid vote.
pub fn vote(stored: Bytes) -> io::Result<Bytes> {
    Ok(convert::record(&convert::vote(&convert::read_vote(
        convert::read_record(stored)?,
    ))))
}

/// Decodes a stored log position.
///
/// # Errors
/// The bytes are not a valid log position.
pub fn position(stored: Bytes) -> io::Result<Bytes> {
    Ok(convert::record(&convert::position(&convert::read_position(
        convert::read_record(stored)?,
    ))))
}

/// Decodes the membership of a snapshot.
///
/// # Errors
/// The bytes are not a valid membership.
pub fn membership(stored: Bytes) -> io::Result<Bytes> {
    let read = convert::read_stored_membership(convert::read_record(stored)?)?;
    Ok(convert::record(&convert::stored_membership(&read)))
}

/// Decodes a whole snapshot.
///
/// # Errors
/// The bytes are not a snapshot, or it is damaged.
pub fn snapshot(file: &[u8]) -> io::Result<Vec<u8>> {
    snapshot::again(file)
}

/// Decodes a request of another member, up to the point at which it is passed to the engine. `method` selects its type.
///
/// # Errors
/// The bytes are not a valid request.
pub fn peer_request(method: u8, message: Bytes) -> io::Result<Bytes> {
    let again = match method % 5 {
        0 => again(message, append),
        1 => again(message, vote_request),
        2 => again(message, offer),
        3 => again(message, transfer),
        _ => again(message, propose),
    };

    again.map_err(io::Error::other)
}

fn again<M: Message + Default>(
    message: Bytes,
    read: fn(M) -> Result<M, PeerRefusal>,
) -> Result<Bytes, PeerRefusal> {
    let message = M::decode(message).map_err(|error| PeerRefusal::Malformed {
        what: error.to_string(),
    })?;

    Ok(read(message)?.encode_to_vec().into())
}

fn append(request: wire::AppendRequest) -> Result<wire::AppendRequest, PeerRefusal> {
    let envelope = request.envelope.clone();
    let agreed = request.agreed.as_ref().and_then(StateMark::read);
    let acknowledged = request.acknowledged;
    let last = request.last;
    let read = peer_requests::read_append(request)?;

    Ok(wire::AppendRequest {
        envelope,
        acknowledged,
        last,
        agreed: agreed.map(StateMark::to_wire),
        vote: Some(convert::vote(&read.vote)),
        previous: read.prev_log_id.as_ref().map(convert::position),
        committed: read.leader_commit.as_ref().map(convert::position),
        entries: read
            .entries
            .iter()
            .map(|entry| convert::entry(entry).encode_to_vec().into())
            .collect(),
    })
}

fn vote_request(request: wire::VoteRequest) -> Result<wire::VoteRequest, PeerRefusal> {
    let read = peer_requests::read_vote_request(request.clone(), None)?;

    Ok(wire::VoteRequest {
        vote: Some(convert::vote(&read.vote)),
        last: read.last_log_id.as_ref().map(convert::position),
        ..request
    })
}

fn offer(offer: wire::SnapshotOffer) -> Result<wire::SnapshotOffer, PeerRefusal> {
    let (vote, meta) = peer_requests::read_offer(offer.clone())?;

    Ok(wire::SnapshotOffer {
        vote: Some(convert::vote(&vote)),
        last: meta.last_log_id.as_ref().map(convert::position),
        membership: Some(convert::stored_membership(&meta.last_membership)),
        ..offer
    })
}

fn transfer(request: wire::TransferRequest) -> Result<wire::TransferRequest, PeerRefusal> {
    let envelope = request.envelope.clone();
    let read = peer_requests::read_transfer(request)?;

    Ok(wire::TransferRequest {
        envelope,
        from: Some(convert::vote(read.from_leader())),
        to: *read.to_node_id(),
        last: read.last_log_id().map(convert::position),
    })
}

fn propose(request: wire::ProposeRequest) -> Result<wire::ProposeRequest, PeerRefusal> {
    let read = peer_requests::read_commands(request.commands)?;

    Ok(wire::ProposeRequest {
        commands: read.iter().map(mvcc::wire::command).collect(),
        ..request
    })
}
