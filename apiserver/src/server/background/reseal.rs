//! Writes objects again that are not encrypted as a new object would be. Their content stays, so admission is not asked.

use crate::resources::status::{ApiError, ApiResult};
use crate::state::ApiServerState;
use mvcc::{CommandOutcome, Key, Precondition, Transaction, WriteOperation};

/// The limits of one transaction. Small ones rarely conflict with other writers, and do not delay them.
const OBJECTS_MAX: usize = 32;
const BYTES_MAX: usize = 1 << 20;
/// Number of passes over objects that other writers keep changing. Each of their writes uses the right key, too.
const PASSES_MAX: usize = 50;

/// Returns the number of objects that it has written.
pub(crate) async fn all(server: &ApiServerState) -> ApiResult<usize> {
    let unavailable = |error: &dyn std::fmt::Display| ApiError::Unavailable(error.to_string());
    let mut written = 0;

    for _ in 0..PASSES_MAX {
        let view = server
            .store
            .linearizable()
            .await
            .map_err(|error| unavailable(&error))?;

        server.apply_settings(&view);

        let stale = view
            .entries()
            .filter(|entry| server.codec.is_stale(&entry.object));

        let mut stale: Vec<Key> = stale.map(|entry| entry.object.key.clone()).collect();
        drop(view);

        if stale.is_empty() {
            return Ok(written);
        }

        while let Some(transaction) = next(server, &mut stale)? {
            let outcome = server
                .store
                .propose(transaction)
                .await
                .map_err(|error| unavailable(&error))?;

            if let CommandOutcome::Applied { entries, .. } = outcome {
                written += entries.len();
            }
        }
    }

    Err(ApiError::Timeout(
        "other servers keep writing with another key".into(),
    ))
}

fn next(server: &ApiServerState, stale: &mut Vec<Key>) -> ApiResult<Option<Transaction>> {
    let view = server.store.view();
    let mut bytes = 0;

    let mut transaction = Transaction {
        origin: server.origin("encrypt"),
        ..Transaction::default()
    };

    while transaction.operations.len() < OBJECTS_MAX
        && bytes < BYTES_MAX
        && let Some(key) = stale.pop()
    {
        let Some(entry) = view
            .entry(&key)
            .filter(|entry| server.codec.is_stale(&entry.object))
        else {
            continue;
        };

        bytes += entry.object.cost();

        transaction
            .operations
            .push(WriteOperation::Put(server.codec.resealed(&entry.object)?));

        transaction
            .preconditions
            .push(Precondition::AtRevision(key, entry.revision));
    }

    Ok((bytes > 0).then_some(transaction))
}
