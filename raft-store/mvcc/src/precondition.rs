//! Decides whether a transaction may be applied to a state. Never modifies the state.
//!
//! Upstream: `go.etcd.io/etcd/server/v3/etcdserver/txn`.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::entry::{Entry, REFUSED_BY_FENCE};
use crate::history::RecentHistory;
use crate::types::{Interest, Key, Precondition, Revision, Term, Transaction, WriteOperation};
use crate::view::View;

/// The first condition that does not hold. The fields are those of [`crate::Outcome::Refused`].
#[derive(Debug)]
pub(crate) struct FailedPrecondition {
    pub(crate) precondition: usize,
    pub(crate) current: Option<Arc<Entry>>,
}

/// Checks the fence, then the preconditions in order, then that every deletion finds its object.
pub(crate) fn check(
    view: &View,
    history: &RecentHistory,
    transaction: &Transaction,
    term: Term,
) -> Result<(), FailedPrecondition> {
    if transaction.fence.is_some_and(|fence| fence != term) {
        return Err(FailedPrecondition {
            precondition: REFUSED_BY_FENCE,
            current: None,
        });
    }

    for (index, precondition) in transaction.preconditions.iter().enumerate() {
        if !holds(view, history, precondition) {
            let current = precondition.subject().and_then(|key| view.get(key));

            return Err(FailedPrecondition {
                precondition: index,
                current,
            });
        }
    }

    match absent_deletion(view, &transaction.operations) {
        Some(index) => Err(FailedPrecondition {
            precondition: transaction.preconditions.len() + index,
            current: None,
        }),
        None => Ok(()),
    }
}

fn holds(view: &View, history: &RecentHistory, precondition: &Precondition) -> bool {
    match precondition {
        Precondition::Absent(key) => view.entry(key).is_none(),
        Precondition::Exists(key) => view.entry(key).is_some(),
        Precondition::AtRevision(key, revision) => {
            view.entry(key).is_some_and(|entry| entry.revision == *revision)
        }
        Precondition::Uid(key, uid) => view.entry(key).is_some_and(|entry| entry.object.uid == *uid),
        Precondition::Attribute { key, name, value } => view
            .entry(key)
            .is_some_and(|entry| entry.object.attribute(name) == Some(value)),
        Precondition::NamespaceEmpty { namespace } => view.bytes_in(namespace) == 0,
        Precondition::RangeEmpty { resource, namespace } => view.count(resource, namespace.as_deref()) == 0,
        Precondition::Unchanged { range, since } => unchanged(history, range, *since),
    }
}

/// Searches the history backwards from the newest change. Writers have read the state recently, so the search is short;
/// the length of the history is its upper bound.
fn unchanged(history: &RecentHistory, range: &Interest, since: Revision) -> bool {
    match history.after(since) {
        Ok(changes) => !changes.rev().any(|change| range.concerns(change)),
        // The range may have changed in the part of the history that was removed.
        Err(_) => false,
    }
}

/// The first operation that deletes an object which does not exist at that point of the transaction.
fn absent_deletion(view: &View, operations: &[WriteOperation]) -> Option<usize> {
    if operations
        .iter()
        .all(|operation| matches!(operation, WriteOperation::Put(_)))
    {
        return None;
    }

    let mut written: BTreeMap<&Key, bool> = BTreeMap::new();

    operations.iter().position(|operation| {
        let key = operation.key();
        let deletes = matches!(operation, WriteOperation::Delete(_));

        let present = written
            .get(key)
            .copied()
            .unwrap_or_else(|| deletes && view.entry(key).is_some());

        written.insert(key, !deletes);
        deletes && !present
    })
}
