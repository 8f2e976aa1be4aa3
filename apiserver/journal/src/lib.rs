//! Writes a restore or an undelete that is too large for one transaction. It happens not at all, or any server completes it.
//!
//! 1. The writes are divided into parts. All but the first are stored as ConfigMaps, beside a record of the progress.
//! 2. One transaction writes the first part, and marks the record as begun. Until then no object has changed.
//! 3. Each further transaction writes a part, deletes its ConfigMaps, and advances the record. It requires the version of the
//!    record that it has read, so no part is written twice, however many servers try.
//!
//! The journal holds the results and not the request. Another server may lack the history, the backups or the keys that the
//! request has read, and could not repeat the admission as its user.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `parts` | divides the writes |
//! | `group` | decides whether the writes of a group still apply |
//! | `records` | the ConfigMaps |
//! | `frozen` | completes the journals in the state of a backup |

mod frozen;
mod group;
mod parts;
mod records;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use access::seal::Keyring;
use json_tree::Value;
use mvcc::{CommandOutcome, Entry, Key, Precondition, StoredObject, Transaction, View, WriteOperation};
use raft_store::{ProposeError, SpaceShortage, Store, StoreReadError};

pub use frozen::{CompletedJournal, complete};
use group::WriteGroup;
pub use records::{JournalRecord, LABEL, record_name};

/// How often a part is tried while other writers change its objects. The window for that is one round of the log.
const ATTEMPTS_MAX: usize = 50;

/// Reads and writes objects as the API server stores them.
pub trait ObjectCodec: Sync {
    /// Decodes an object, also an encrypted one.
    fn open(&self, object: &StoredObject) -> Option<Value>;

    /// Encodes an object for a store with the state `now`.
    fn encode(&self, now: &View, key: &Key, object: Value) -> Option<StoredObject>;
}

/// The journals in a store.
#[derive(Clone, Copy)]
pub struct Journal<'a> {
    /// The store that has the journals and gets the writes.
    pub store: &'a Store,
    /// Encrypts the parts, which have objects that a reader of kube-system may not see.
    pub keyring: Option<&'a Keyring>,
    /// The format of the objects.
    pub codec: &'a dyn ObjectCodec,
}

/// The writes of one restore or undelete.
pub struct LargeWrite<'a> {
    /// Lowercase letters, digits and dashes that no other unfinished write has.
    pub id: &'a str,
    /// The state from which the writes were computed.
    pub planned_on: &'a View,
    /// The writes of the objects.
    pub objects: Transaction,
    /// The writes that follow all objects. Their conditions must hold when the first part is written.
    pub last: Transaction,
}

/// What this server has written of a journal.
#[derive(Debug, Default)]
pub struct WrittenParts {
    /// The new versions of the objects.
    pub entries: Vec<Arc<Entry>>,
    /// The objects that were not written, each with the reason.
    pub left: Vec<(Key, String)>,
}

/// Why a journal was not completed by this server.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The store has not answered a read.
    #[error(transparent)]
    Read(#[from] StoreReadError),
    /// The store has not confirmed a write.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The store takes no writes that can wait.
    #[error("{0}")]
    NoRoom(Arc<SpaceShortage>),
    /// A part was refused in every attempt.
    #[error("other writers keep changing the objects")]
    Contended,
    /// A ConfigMap of the journal cannot be encoded.
    #[error("cannot encode the ConfigMap {0}")]
    Unencodable(String),
    /// A part is missing or damaged, or its key is.
    #[error("cannot read the stored part {0}")]
    Unreadable(String),
}

/// The failure of a write. Each variant tells the caller what becomes of the objects.
#[derive(Debug, thiserror::Error)]
pub enum LargeWriteError {
    /// No object was changed, and none will be.
    #[error("nothing was changed: {0}")]
    NotBegun(JournalError),
    /// The first part may be written.
    #[error("{0}; if any object was written, the servers write the others too")]
    Unconfirmed(JournalError),
}

impl Journal<'_> {
    /// Returns `None` if nothing was written, because the objects have changed since they were planned.
    ///
    /// # Errors
    /// The store is not available.
    pub async fn write(&self, write: LargeWrite<'_>) -> Result<Option<WrittenParts>, LargeWriteError> {
        let id = write.id;

        let Some((record, mut written)) = self.begin(write).await? else {
            return Ok(None);
        };

        tracing::info!(id, parts = record.parts, "began a write in several parts");

        let rest = self.resume(id).await.map_err(LargeWriteError::Unconfirmed)?;
        written.entries.extend(rest.entries);
        written.left.extend(rest.left);
        Ok(Some(written))
    }

    /// Writes the remaining parts of a journal that has begun.
    ///
    /// # Errors
    /// Parts remain.
    pub async fn resume(&self, id: &str) -> Result<WrittenParts, JournalError> {
        let mut written = WrittenParts::default();
        let mut refusals = 0;

        while refusals < ATTEMPTS_MAX {
            let now = self.store.linearizable().await?;

            let Some(record) = JournalRecord::read(&now, self.codec, id).filter(JournalRecord::has_begun)
            else {
                return Ok(written);
            };

            if self.write_next(&now, &record, &mut written).await? {
                refusals = 0;
            } else {
                refusals += 1;
            }
        }

        Err(JournalError::Contended)
    }

    /// Removes a journal with all its parts, unless its record has changed since it was read.
    ///
    /// # Errors
    /// The store is not available.
    pub async fn discard(&self, record: &JournalRecord) -> Result<(), JournalError> {
        let now = self.store.linearizable().await?;
        self.store.propose(record.removal(&now)).await?;
        Ok(())
    }

    /// Steps 1 and 2.
    async fn begin(
        &self,
        write: LargeWrite<'_>,
    ) -> Result<Option<(JournalRecord, WrittenParts)>, LargeWriteError> {
        let mut record = JournalRecord::new(write.id, write.planned_on.revision());

        // The record comes first, because it stops the signs of life that would outdate the last writes.
        let created = self.store_pieces(&mut record, Vec::new()).await;

        if !created.map_err(LargeWriteError::NotBegun)? {
            return Ok(None);
        }

        let divided = parts::divide(write, &self.store.view(), self.codec);
        record.parts = divided.parts.len();

        let begun = match self.store_parts(&mut record, &divided.parts).await {
            Ok(true) => self.write_first(&record, &divided).await,
            Ok(false) => Ok(None),
            Err(error) => Err(LargeWriteError::NotBegun(error)),
        };

        // This has no effect once the first part is written. If it fails, the servers remove the journal later.
        if !matches!(begun, Ok(Some(_)))
            && let Err(error) = self.discard(&record).await
        {
            tracing::debug!(id = record.id, %error, "cannot remove a journal that has not begun");
        }

        Ok(begun?.map(|written| (record, written)))
    }

    /// Returns false if another server has taken this one for lost, and has removed the record.
    async fn store_parts(
        &self,
        record: &mut JournalRecord,
        parts: &[Vec<WriteGroup>],
    ) -> Result<bool, JournalError> {
        for (number, part) in parts.iter().enumerate().skip(1) {
            if !self
                .store_pieces(record, record.pieces(number, part, self.keyring))
                .await?
            {
                return Ok(false);
            }
        }

        Ok(true)
    }

    /// Each transaction also writes the record, which shows the other servers that this one is alive.
    async fn store_pieces(
        &self,
        record: &mut JournalRecord,
        pieces: Vec<Value>,
    ) -> Result<bool, JournalError> {
        /// With the size of a piece, this keeps a transaction below 8 MiB.
        const PIECES_MAX: usize = 8;

        let mut pieces = pieces.into_iter().peekable();

        loop {
            let now = self.store.view();
            let mut transaction = record.update(&now, self.codec)?;

            for piece in pieces.by_ref().take(PIECES_MAX) {
                transaction
                    .operations
                    .push(records::put(&now, self.codec, piece)?);
            }

            let Some(entries) = self.propose(transaction).await? else {
                return Ok(false);
            };

            record.note_version(&entries[0]);

            if pieces.peek().is_none() {
                return Ok(true);
            }
        }
    }

    /// Unlike a later part, the first one leaves no group out. The caller can still plan again.
    async fn write_first(
        &self,
        record: &JournalRecord,
        divided: &parts::DividedWrite,
    ) -> Result<Option<WrittenParts>, LargeWriteError> {
        let now = self.store.linearizable().await;
        let now = now.map_err(|error| LargeWriteError::NotBegun(error.into()))?;
        let (mut transaction, left) = part_writes(&now, record, &divided.parts[0], self.codec);

        if !left.is_empty() {
            return Ok(None);
        }

        let own = transaction.operations.len();
        let progress = record
            .advance(&now, self.codec)
            .map_err(LargeWriteError::NotBegun)?;
        append(&mut transaction, progress);
        transaction
            .preconditions
            .extend(divided.conditions.iter().cloned());

        let proposed = self.propose(transaction).await;

        Ok(proposed
            .map_err(LargeWriteError::Unconfirmed)?
            .map(|mut entries| {
                entries.truncate(own);
                WrittenParts { entries, left }
            }))
    }

    /// Step 3. Returns false if the store has changed since `now`.
    async fn write_next(
        &self,
        now: &View,
        record: &JournalRecord,
        written: &mut WrittenParts,
    ) -> Result<bool, JournalError> {
        let part = record.next_part(now, self.codec, self.keyring)?;
        let (mut transaction, left) = part_writes(now, record, &part, self.codec);
        let own = transaction.operations.len();
        append(&mut transaction, record.advance(now, self.codec)?);

        let Some(entries) = self.propose(transaction).await? else {
            return Ok(false);
        };

        if let Some((key, reason)) = left.first() {
            tracing::warn!(id = record.id, objects = left.len(), first = %key, reason, "left objects out of a restore");
        }

        written.entries.extend(entries.into_iter().take(own));
        written.left.extend(left);
        Ok(true)
    }

    /// Returns `None` if a precondition does not hold.
    async fn propose(&self, transaction: Transaction) -> Result<Option<Vec<Arc<Entry>>>, JournalError> {
        if let Some(shortage) = self.store.refuses_growth() {
            return Err(JournalError::NoRoom(shortage));
        }

        Ok(match self.store.propose(transaction).await? {
            CommandOutcome::Applied { entries, .. } => Some(entries),
            CommandOutcome::Refused { .. } => None,
        })
    }
}

/// The line of a report for an element of [`WrittenParts::left`].
pub fn warning((key, reason): &(Key, String)) -> String {
    format!(
        "{} is left out, because {reason}; repeat the command",
        restoration::shown(key)
    )
}

/// Adds the conditions and the writes of another transaction.
pub fn append(transaction: &mut Transaction, more: Transaction) {
    transaction.preconditions.extend(more.preconditions);
    transaction.operations.extend(more.operations);
    transaction.origin = transaction.origin.take().or(more.origin);
}

/// The writes of the groups that still apply, and the objects of the others.
fn part_writes(
    now: &View,
    record: &JournalRecord,
    part: &[WriteGroup],
    codec: &dyn ObjectCodec,
) -> (Transaction, Vec<(Key, String)>) {
    let mut transaction = Transaction::default();
    let mut left = Vec::new();

    for group in part {
        match group.rebased(now, record.planned_at, codec) {
            Ok(writes) => append(&mut transaction, writes),
            Err(reason) => left.extend(group.keys().into_iter().map(|key| (key.clone(), reason.clone()))),
        }
    }

    (transaction, left)
}

/// The condition that an object is as `now` has it.
fn as_in(now: &View, key: &Key) -> Precondition {
    match now.entry(key) {
        Some(entry) => Precondition::AtRevision(key.clone(), entry.revision),
        None => Precondition::Absent(key.clone()),
    }
}

fn put_object(operation: &WriteOperation) -> Option<&StoredObject> {
    match operation {
        WriteOperation::Put(object) => Some(object),
        WriteOperation::Delete(_) => None,
    }
}
