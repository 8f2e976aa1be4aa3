//! Completes the large restores and undeletes whose server has stopped, and removes those that had not begun.
//!
//! Every server does so, because during an upgrade the leader may not know journals.

use crate::state::ApiServerState;
use journal::{Journal, JournalError, JournalRecord};
use mvcc::Revision;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A server takes over a journal that has not advanced between two looks. If its first server is only slow, both write in turns.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// After this many looks without progress, a journal is removed if it has not begun or cannot be read.
const IDLE_LOOKS_MAX: usize = 12;

/// Runs until the server stops.
pub(super) async fn run(server: Arc<ApiServerState>) {
    let following = async {
        // The number of looks that have found each version of a record, by its revision.
        let mut seen = BTreeMap::<Option<Revision>, usize>::new();

        loop {
            let journal = server.journal();
            let records = JournalRecord::all(&server.store.view(), journal.codec);
            let before = std::mem::take(&mut seen);

            for record in records {
                let idle_looks = before.get(&record.revision).copied().unwrap_or(0);
                seen.insert(record.revision, idle_looks + 1);

                if idle_looks > 0
                    && let Err(error) = take_over(journal, &record, idle_looks).await
                {
                    tracing::warn!(id = record.id, %error, "cannot continue a restore, retrying");
                }
            }

            tokio::time::sleep(LOOK_EVERY).await;
        }
    };

    server.stopping.run_until_cancelled(following).await;
}

async fn take_over(
    journal: Journal<'_>,
    record: &JournalRecord,
    idle_looks: usize,
) -> Result<(), JournalError> {
    let is_overdue = idle_looks >= IDLE_LOOKS_MAX;

    if !record.has_begun() {
        return if is_overdue {
            journal.discard(record).await
        } else {
            Ok(())
        };
    }

    match journal.resume(&record.id).await {
        Ok(written) => {
            let objects = written.entries.len();
            tracing::info!(id = record.id, objects, "completed an interrupted restore");
            Ok(())
        }
        Err(error @ JournalError::Unreadable(_)) if is_overdue => {
            tracing::error!(id = record.id, %error, "gave up an interrupted restore; repeat its command");
            journal.discard(record).await
        }
        Err(error) => Err(error),
    }
}
