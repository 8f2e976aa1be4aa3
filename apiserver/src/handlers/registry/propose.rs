//! Reads with consistency guarantees and writes with preconditions, with store errors mapped to API errors.

use super::capacity;
use crate::handlers::credentials::{consequences, recording};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use mvcc::{CommandOutcome, Entry, Precondition, Revision, Transaction, View, WriteOperation};
use raft_store::{ProposeError, StoreReadError};
use std::sync::Arc;
use std::time::Duration;

/// Number of attempts for a write without a resourceVersion.
pub(crate) const ATTEMPTS_MAX: usize = 5;

/// Number of attempts for an update without a resourceVersion; each attempt starts from what another writer
/// has just stored. Upstream retries until the request times out. One writer succeeds in each round, so this
/// is also the number of concurrent writers to an object that can succeed.
pub(super) const RETRIES_MAX: usize = 1000;

/// Index of the precondition for the written object itself. The others are for the objects that admission has read.
pub(super) const OWN_PRECONDITION: usize = 0;

/// How long a read waits for a revision that this server does not have yet.
const WAIT_SECONDS_MAX: u64 = 3;

/// Runs a handler that writes one object. On the leader, its transaction also confirms the views that it has read, which saves a
/// round trip to the other servers. An answer without a write is confirmed before it is sent.
pub(super) async fn confirmed_by_write<T, Answer: Future<Output = ApiResult<T>>>(
    context: &RequestContext,
    handler: impl Fn() -> Answer,
) -> ApiResult<T> {
    if context.staging.is_some() {
        return handler().await;
    }

    context.confirmation.defer();
    let answer = handler().await;
    let owed = context.confirmation.owed();
    context.confirmation.end();

    let Some(term) = owed else { return answer };
    linearizable(context).await?;

    if context.server.store.term() == Some(term) {
        answer
    } else {
        // Another server has led meanwhile, and nothing was written.
        handler().await
    }
}

/// Returns a view that contains all acknowledged writes.
pub(crate) async fn linearizable(context: &RequestContext) -> ApiResult<View> {
    if let Some(staging) = &context.staging {
        return Ok(staging.view());
    }

    if context.confirmation.is_deferred()
        && let Some((view, term)) = context.server.store.unconfirmed_view().await
    {
        context.confirmation.owe(term);
        return Ok(view);
    }

    let _span = context.span("confirm the read");

    context
        .server
        .store
        .linearizable()
        .await
        .map_err(|error| read_error(&error))
}

/// Returns a view that contains at least `revision`, waiting up to [`WAIT_SECONDS_MAX`] seconds for it.
pub(crate) async fn view_at_least(context: &RequestContext, revision: u64) -> ApiResult<View> {
    let view = context.server.store.view();

    if view.revision().0 >= revision {
        return Ok(view);
    }

    let waiting = context.server.store.at_least(Revision(revision));

    match tokio::time::timeout(Duration::from_secs(WAIT_SECONDS_MAX), waiting).await {
        Ok(view) => view.map_err(|error| read_error(&error)),
        Err(_) => Err(ApiError::RevisionTooLarge {
            requested: revision,
            current: context.server.store.view().revision().0,
        }),
    }
}

fn read_error(error: &StoreReadError) -> ApiError {
    ApiError::Unavailable(error.to_string())
}

/// The result of a transaction.
pub(crate) enum ProposalOutcome {
    /// The transaction was applied. Contains the entries of its operations and the last revision.
    Applied(Vec<Arc<Entry>>, Revision),
    /// The precondition with this index failed.
    Refused(usize),
}

/// Proposes a transaction with the fence of the request. A request that is part of a larger transaction only stages its writes.
pub(crate) async fn propose(
    context: &RequestContext,
    mut preconditions: Vec<Precondition>,
    mut operations: Vec<WriteOperation>,
) -> ApiResult<ProposalOutcome> {
    let own_preconditions = preconditions.len();
    let mut records = 0;

    let outcome = match &context.staging {
        Some(staging) => Ok(staging.stage(Transaction {
            preconditions,
            operations,
            ..Transaction::default()
        })),
        None => {
            capacity::check(context, &operations)?;
            let origin = Arc::new(context.origin());

            // The last operation is the one that the client has asked for.
            if let Some(requested) = operations.last() {
                let activity = &context.server.metrics.activity;
                activity.written(&requested.key().resource, &origin.client);
            }

            // The records come last, so that the revision before a requested change is not inside its transaction.
            let added = consequences::of(context, &operations)?;
            records = added.operations.len();
            preconditions.extend(added.preconditions);
            operations.extend(added.operations);

            let _span = context.span("replicate");

            let transaction = Transaction {
                preconditions,
                operations,
                fence: context.fence.or(context.confirmation.owed()),
                origin: Some(origin),
            };

            context.server.store.propose_in(context.epoch, transaction).await
        }
    };

    // A request that has written, or may have, must not run again.
    if !matches!(outcome, Ok(CommandOutcome::Refused { .. })) {
        context.confirmation.end();
    }

    match outcome {
        Ok(CommandOutcome::Applied {
            mut entries, last, ..
        }) => {
            entries.truncate(entries.len() - records);

            if context.staging.is_none() {
                recording::note_writes(context, &entries);
            }

            Ok(ProposalOutcome::Applied(
                entries,
                Revision(last.0 - records as u64),
            ))
        }
        // Only a revocation of the sender fails one of the added preconditions.
        Ok(CommandOutcome::Refused { precondition, .. })
            if (own_preconditions..mvcc::REFUSED_BY_LEVEL).contains(&precondition) =>
        {
            Err(ApiError::Unauthorized)
        }
        Ok(CommandOutcome::Refused { precondition, .. }) => refusal(context, precondition),
        Err(error @ ProposeError::TooLarge { .. }) => {
            Err(ApiError::TooLarge(format!("Request entity too large: {error}")))
        }
        Err(ProposeError::Unknown) => Err(ApiError::timed_out()),
        Err(error) => Err(ApiError::Unavailable(error.to_string())),
    }
}

/// Tells a failed precondition, after which the handler tries again, from the refusals that no further attempt can overcome.
fn refusal(context: &RequestContext, precondition: usize) -> ApiResult<ProposalOutcome> {
    // A server for tests has returned to a saved state since the request began.
    if let Some(epoch) = context.epoch
        && !context.server.store.is_in(epoch)
    {
        return Err(crate::state::saved::abandoned());
    }

    if precondition == mvcc::REFUSED_BY_FENCE {
        return Err(ApiError::Unavailable(
            "the client is no longer the leader in its term".into(),
        ));
    }

    Ok(ProposalOutcome::Refused(precondition))
}
