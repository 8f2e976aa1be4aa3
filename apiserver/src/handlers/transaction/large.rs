//! Commits an undelete that is too large for one transaction. All its objects have passed admission by then.

use super::{ResolvedItem, report};
use crate::resources::clock;
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::staging::TransactionStaging;
use crate::state::context::RequestContext;
use journal::{LargeWrite, WrittenParts};
use json_tree::json;
use mvcc::{Key, Precondition, Transaction, WriteOperation};
use schema::Tree;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Returns the report, with a warning for each object that was left out; `None` if the steps must be staged again.
pub(super) async fn commit(
    context: &RequestContext,
    steps: &[ResolvedItem],
    staging: &TransactionStaging,
    (preconditions, operations): (Vec<Precondition>, Vec<WriteOperation>),
) -> ApiResult<Option<Tree>> {
    let objects = Transaction {
        preconditions,
        operations,
        fence: None,
        origin: Some(Arc::new(context.origin())),
    };

    let id = clock::uid(&context.server.env);

    let write = LargeWrite {
        id: &id,
        planned_on: staging.base(),
        objects,
        last: Transaction::default(),
    };

    let written = context.server.journal().write(write).await;
    let written = written.map_err(|error| ApiError::Unavailable(error.to_string()))?;

    let Some(WrittenParts { entries, left }) = written else {
        return Ok(None);
    };

    let ends = entries.first().zip(entries.last());
    let range = ends.map(|(first, last)| first.revision.0..=last.revision.0);
    let mut report = report(steps, staging, &entries, range);
    let unwritten: BTreeSet<&Key> = left.iter().map(|(key, _)| key).collect();

    for (at, step) in steps.iter().enumerate() {
        if unwritten.contains(&step.key) {
            report["items"][at]["result"] = json!("unchanged");
        }
    }

    report["warnings"] = json!(left.iter().map(journal::warning).collect::<Vec<_>>());
    Ok(Some(report))
}
