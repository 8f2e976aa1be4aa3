//! Writes the records of [`crate::credentials`].
//!
//! - [`consequences`] adds records to the writes of users: a signed certificate, a deleted Node.
//! - [`recording`] writes what a server has noted in memory: uses of certificates, and the grants of their users.
//! - [`revoking`] writes a revocation, and waits until all servers enforce it.

pub(crate) mod consequences;
pub(crate) mod recording;
pub(crate) mod revoking;

use crate::resources::status::{ApiError, ApiResult};
use crate::state::ApiServerState;
use mvcc::{CommandOutcome, Key, Precondition, Revision, Transaction, View, WriteOperation};

/// Whether every server of the cluster enforces the records.
pub(crate) fn is_enabled(server: &ApiServerState) -> bool {
    server.store.identity().is_none() || server.store.has(mvcc::Feature::Revocations)
}

/// The condition that the object of a key stays as it is in a view.
pub(crate) fn unchanged(view: &View, key: Key) -> Precondition {
    match view.entry(&key) {
        Some(entry) => Precondition::AtRevision(key, entry.revision),
        None => Precondition::Absent(key),
    }
}

/// Writes records, also when the memory limit is reached. Returns the last revision.
pub(crate) async fn write(
    server: &ApiServerState,
    preconditions: Vec<Precondition>,
    operations: Vec<WriteOperation>,
) -> ApiResult<Revision> {
    let transaction = Transaction {
        preconditions,
        operations,
        fence: None,
        origin: server.origin("record"),
    };

    match server.store.propose(transaction).await {
        Ok(CommandOutcome::Applied { last, .. }) => Ok(last),
        Ok(CommandOutcome::Refused { .. }) => Err(ApiError::Unavailable(
            "the record was changed by another server".into(),
        )),
        Err(error) => Err(ApiError::Unavailable(error.to_string())),
    }
}
