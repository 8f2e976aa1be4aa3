//! Data on disks and from members: log frames, entries, commands, snapshots.

use bytes::Bytes;
use mvcc::records::{self, StateRestorer};
use mvcc::{Checksum, Command, FEATURE_LEVEL_MAX, HashForm, Revision, StoreState, Term, wire};
use prost::Message;
use proto::store;
use raft_store::log::{LogOp, LogRecord};
use raft_store::untrusted;

use crate::document::pieces;

/// Frames of the log: the input itself, and valid frames with one changed bit.
pub fn frames(data: &[u8]) {
    if let Ok(batches) = untrusted::frames(&Bytes::copy_from_slice(data)) {
        assert_eq!(
            untrusted::frames(&untrusted::framed(&batches)).expect("own frames"),
            batches
        );
    }

    one_bit_turned(data);
}

fn one_bit_turned(data: &[u8]) {
    let batches: Vec<Vec<LogOp>> = (7..)
        .zip(pieces(data))
        .map(|(index, piece)| vec![append(index, piece)])
        .collect();

    if batches.is_empty() {
        return;
    }

    let mut turned = untrusted::framed(&batches).to_vec();

    let sum = data.iter().fold(0_usize, |sum, byte| {
        sum.wrapping_mul(131).wrapping_add((*byte).into())
    });

    let bit = sum % (turned.len() * 8);
    turned[bit / 8] ^= 1 << (bit % 8);

    match untrusted::frames(&turned.into()) {
        Err(_) => {}
        // Reading ends at an invalid frame, because a crash can damage the last one.
        Ok(read) => {
            assert!(
                read.len() < batches.len() && batches.starts_with(&read),
                "the change of bit {bit} was not detected"
            )
        }
    }
}

fn append(index: u64, piece: &[u8]) -> LogOp {
    LogOp::Append(vec![LogRecord {
        index,
        bytes: Bytes::copy_from_slice(piece),
    }])
}

/// Log entries, votes, positions and memberships.
pub fn log_entry(data: &[u8]) {
    let readers = [
        untrusted::log_entry,
        untrusted::vote,
        untrusted::position,
        untrusted::membership,
    ];

    for read in readers {
        if let Ok(canonical) = read(Bytes::copy_from_slice(data)) {
            assert_eq!(read(canonical.clone()).expect("own record"), canonical);
        }
    }
}

/// A request of another member after the number of its method.
pub fn peer_requests(data: &[u8]) {
    let Some((method, message)) = data.split_first() else {
        return;
    };

    if let Ok(canonical) = untrusted::peer_request(*method, Bytes::copy_from_slice(message)) {
        assert_eq!(
            untrusted::peer_request(*method, canonical.clone()).expect("own message"),
            canonical
        );
    }
}

/// Commands that are applied to an empty state. The records of the resulting state must restore the same state.
pub fn commands(data: &[u8]) {
    let mut state = StoreState::default();

    for (term, piece) in (1..).zip(pieces(data)) {
        let Ok(message) = store::Command::decode(piece) else {
            continue;
        };

        let Ok(command) = wire::read_command(message) else {
            continue;
        };

        let again = wire::read_command(wire::command(&command)).expect("own command");
        assert_eq!(again, command);
        take(&mut state, &command, Term(term));
    }

    let again = restored(&state);
    assert_eq!(again.hash(), state.hash());
    assert_eq!(again.revision(), state.revision());
    every_view(&again);
}

fn take(state: &mut StoreState, command: &Command, term: Term) {
    let before = state.revision();
    let applied = state.apply(command, term);
    assert_eq!(state.revision().0, before.0 + applied.changes.len() as u64);

    for change in &applied.changes {
        assert!(change.revision > before);
        assert!(change.revision <= change.visible);
        assert!(change.visible <= state.revision());
    }
}

fn restored(state: &StoreState) -> StoreState {
    let mut restorer = StateRestorer::new(state.feature_level());
    let mut count = 0;

    let read = records::write(state, |record| {
        let record = Bytes::copy_from_slice(record);
        count += 1;

        if count <= state.view().len() {
            restorer.entry(&record)
        } else {
            restorer.change(record)
        }
    });

    read.expect("own record");
    let compacted = Revision(state.history().oldest().0);
    restorer.finish(state.revision(), compacted).expect("own records")
}

fn every_view(state: &StoreState) {
    let oldest = state.history().oldest();

    for revision in (oldest.0..=state.revision().0).map(Revision) {
        if let Ok(view) = state.view_at(revision) {
            assert!(view.entries().all(|entry| entry.revision <= view.revision()));
        }
    }
}

/// A snapshot, first with its checksum and then with a corrected one.
pub fn snapshot(data: &[u8]) {
    const CHECKSUM: usize = 32;
    let mut file = data.to_vec();
    again(&file);

    let Some(body) = file.len().checked_sub(CHECKSUM) else {
        return;
    };

    for form in [HashForm::Sha256, HashForm::Xxh3] {
        let mut checksum = Checksum::new(form);
        checksum.update(&file[..body]);
        file[body..].copy_from_slice(&checksum.value());
        again(&file);
    }
}

fn again(file: &[u8]) {
    if let Ok(canonical) = untrusted::snapshot(file) {
        assert_eq!(untrusted::snapshot(&canonical).expect("own snapshot"), canonical);
    }
}

/// The records of a snapshot: entries, an empty piece, then changes.
pub fn snapshot_records(data: &[u8]) {
    let mut restorer = StateRestorer::new(FEATURE_LEVEL_MAX);
    let mut pieces = pieces(data);

    for piece in pieces.by_ref().take_while(|piece| !piece.is_empty()) {
        if restorer.entry(&Bytes::copy_from_slice(piece)).is_err() {
            return;
        }
    }

    let mut first = None;
    let mut last = 0;

    for piece in pieces {
        let Ok(change) = store::Change::decode(piece) else {
            return;
        };

        last = change.revision;
        first = first.or(Some(change.revision));

        if restorer.change(Bytes::copy_from_slice(piece)).is_err() {
            return;
        }
    }

    let compacted = first.map_or(last, |first: u64| first.saturating_sub(1));

    if let Ok(state) = restorer.finish(Revision(last), Revision(compacted)) {
        let again = restored(&state);
        assert_eq!(again.hash(), state.hash());
        every_view(&state);
    }
}
