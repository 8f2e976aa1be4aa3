//! Completes the journals in a state that has no server. A backup can be taken between two parts, and a cluster that begins
//! with it must not have half of a restore.

use access::seal::Keyring;
use mvcc::Key;
use raft_store::backup::FrozenState;

use crate::{JournalError, JournalRecord, ObjectCodec, append, part_writes};

/// A journal whose remaining parts were applied.
#[derive(Debug)]
pub struct CompletedJournal {
    /// The end of the name of its record.
    pub id: String,
    /// The objects that were not written, each with the reason.
    pub left: Vec<(Key, String)>,
}

/// Applies the remaining parts of all journals that have begun, as a server would.
///
/// # Errors
/// A part cannot be read or applied. The state then still has a part of that journal.
pub fn complete(
    state: &mut FrozenState,
    keyring: &Keyring,
    codec: &dyn ObjectCodec,
) -> Result<Vec<CompletedJournal>, JournalError> {
    let mut begun = JournalRecord::all(state.view(), codec);
    begun.retain(JournalRecord::has_begun);
    let mut completed = Vec::new();

    for JournalRecord { id, .. } in begun {
        let mut left = Vec::new();

        while let Some(record) = JournalRecord::read(state.view(), codec, &id) {
            let now = state.view();
            let part = record.next_part(now, codec, Some(keyring))?;
            let (mut transaction, left_of_part) = part_writes(now, &record, &part, codec);
            append(&mut transaction, record.advance(now, codec)?);

            *state = state.with(transaction).ok_or(JournalError::Contended)?;
            left.extend(left_of_part);
        }

        completed.push(CompletedJournal { id, left });
    }

    Ok(completed)
}
