//! Takes the store of a server for tests back to an earlier content, and refuses the writes that were planned before.
//!
//! The way back consists of ordinary transactions, so revisions keep growing and watchers receive the difference. An epoch is
//! the time between two such rewinds. It belongs to this process, and a store with peers stays in its first one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mvcc::{
    CommandBody, CommandOutcome, Key, REFUSED_BY_FENCE, Revision, StoreState, Transaction, View,
    WriteOperation, WriteOrigin,
};
use tokio::sync::watch;

use super::Store;
use crate::error::ProposeError;
use crate::proposal::{TRANSACTION_BYTES_MAX, transaction_cost};

/// A transaction of a rewind is closed at this size, so that the largest object still fits into it.
const PART_BYTES: usize = TRANSACTION_BYTES_MAX / 4;
/// The same for its operations, of which deletions have no size.
const PART_OPERATIONS: usize = 4096;

tokio::task_local! {
    /// The epoch of the work that [`Store::until_rewind`] runs.
    static PLANNED_IN: RewindEpoch;
}

/// The time between two rewinds. Odd numbers stand for the rewinds themselves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RewindEpoch(u64);

/// The right to rewind a store. No other write is accepted until it is dropped.
pub struct RewindGuard<'a> {
    store: &'a Store,
    epoch: RewindEpoch,
}

/// What a rewind has written.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RewindSummary {
    /// The number of objects that were missing.
    pub created: usize,
    /// The number of objects that had another content.
    pub updated: usize,
    /// The number of objects that did not exist before.
    pub deleted: usize,
    /// The revision of the last write to each resource.
    pub written: BTreeMap<Arc<str>, Revision>,
}

/// The epoch of a store.
#[derive(Default)]
pub(super) struct EpochCounter(watch::Sender<RewindEpoch>);

impl RewindEpoch {
    fn is_open(self) -> bool {
        self.0.is_multiple_of(2)
    }
}

impl EpochCounter {
    /// Returns the outcome of a write that may not be proposed. The caller holds its room in the queue of proposals, for which
    /// a rewind waits.
    pub(super) fn refusal(&self, planned: Option<RewindEpoch>) -> Option<CommandOutcome> {
        let present = *self.0.borrow();

        let is_allowed = planned.map_or(present.is_open(), |planned| planned == present)
            && PLANNED_IN.try_with(|planned| *planned == present).unwrap_or(true);

        (!is_allowed).then_some(CommandOutcome::Refused {
            precondition: REFUSED_BY_FENCE,
            current: None,
        })
    }
}

impl Store {
    /// The present epoch. During a rewind, this waits for the next one.
    pub async fn epoch(&self) -> RewindEpoch {
        let mut epochs = self.inner.epochs.0.subscribe();

        *epochs
            .wait_for(|epoch| epoch.is_open())
            .await
            .expect("the store has the sender")
    }

    /// Whether no rewind has begun since an epoch.
    pub fn is_in(&self, epoch: RewindEpoch) -> bool {
        *self.inner.epochs.0.borrow() == epoch
    }

    /// Returns when a rewind has ended an epoch.
    pub async fn epoch_ended(&self, epoch: RewindEpoch) {
        let mut epochs = self.inner.epochs.0.subscribe();

        epochs
            .wait_for(|present| *present != epoch)
            .await
            .map(drop)
            .expect("the store has the sender");
    }

    /// Runs work that reads the store and then writes to it. A rewind drops the work, and none of its writes follows the rewind.
    pub async fn until_rewind<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let epoch = self.epoch().await;

        tokio::select! {
            biased;
            () = self.epoch_ended(epoch) => None,
            done = PLANNED_IN.scope(epoch, work) => Some(done),
        }
    }

    /// Like [`Store::propose`]. The transaction is refused as by its fence if the epoch has ended.
    pub async fn propose_in(
        &self,
        epoch: Option<RewindEpoch>,
        transaction: Transaction,
    ) -> Result<CommandOutcome, ProposeError> {
        let bytes = transaction_cost(&transaction);

        if bytes > TRANSACTION_BYTES_MAX {
            return Err(ProposeError::TooLarge {
                bytes,
                bytes_max: TRANSACTION_BYTES_MAX,
            });
        }

        self.submit_in(epoch, CommandBody::Transact(transaction), bytes)
            .await
    }

    /// Ends the epoch, and waits until its writes are applied. The caller runs one rewind at a time.
    ///
    /// # Errors
    /// The store accepts no write.
    ///
    /// # Panics
    /// The store has peers, whose writes this process could not refuse.
    pub async fn begin_rewind(&self) -> Result<RewindGuard<'_>, ProposeError> {
        assert!(self.identity().is_none(), "only a store without peers is rewound");
        self.inner.epochs.0.send_modify(|epoch| epoch.0 += 1);

        let rewind = RewindGuard {
            store: self,
            epoch: *self.inner.epochs.0.borrow(),
        };

        assert!(!rewind.epoch.is_open(), "one rewind runs at a time");
        self.inner.replica.submitter().drained().await?;

        // The last of these writes may not be published yet.
        self.propose_in(Some(rewind.epoch), Transaction::default())
            .await?;

        Ok(rewind)
    }
}

impl RewindGuard<'_> {
    /// Gives the store the content of an earlier view. If nothing differs, it writes an object again, so that every earlier
    /// revision is lower than those of the next epoch.
    ///
    /// # Errors
    /// The store accepts no write. It may then have a part of the earlier content.
    pub async fn restore(
        &self,
        earlier: &View,
        origin: Arc<WriteOrigin>,
    ) -> Result<RewindSummary, ProposeError> {
        let state = StoreState::clone(&self.store.inner.shared.state());
        let (mut operations, mut rewound) = difference(&state, earlier);

        if operations.is_empty() {
            let any = earlier
                .list("namespaces", None, None)
                .chain(earlier.entries())
                .next();

            operations.extend(any.map(|entry| WriteOperation::Put(entry.object.clone())));
        }

        for operations in parts(operations) {
            let part = Transaction {
                operations,
                origin: Some(origin.clone()),
                ..Transaction::default()
            };

            let outcome = self.store.propose_in(Some(self.epoch), part).await?;

            // Only a write whose outcome was unknown can have come in between.
            let CommandOutcome::Applied { first, entries, .. } = outcome else {
                return Err(ProposeError::Unknown);
            };

            for (revision, entry) in (first.0..).zip(entries) {
                rewound
                    .written
                    .insert(entry.object.key.resource.clone(), Revision(revision));
            }
        }

        Ok(rewound)
    }
}

impl Drop for RewindGuard<'_> {
    fn drop(&mut self) {
        self.store.inner.epochs.0.send_modify(|epoch| epoch.0 += 1);
    }
}

/// The operations that take a state to an earlier view. While the history reaches back to the view, only the objects in it are
/// compared.
fn difference(state: &StoreState, earlier: &View) -> (Vec<WriteOperation>, RewindSummary) {
    let present = state.view();

    let keys: BTreeSet<&Key> = match state.history().after(earlier.revision()) {
        Ok(changes) => changes.map(|change| change.key()).collect(),
        Err(_) => written_keys(present, earlier),
    };

    let mut operations = Vec::new();
    let mut counts = RewindSummary::default();

    for key in keys {
        let (operation, count) = match (present.entry(key), earlier.entry(key)) {
            (Some(present), Some(earlier)) if present.object == earlier.object => continue,
            (None, None) => continue,
            (Some(_), Some(earlier)) => (WriteOperation::Put(earlier.object.clone()), &mut counts.updated),
            (None, Some(earlier)) => (WriteOperation::Put(earlier.object.clone()), &mut counts.created),
            (Some(_), None) => (WriteOperation::Delete(key.clone()), &mut counts.deleted),
        };

        operations.push(operation);
        *count += 1;
    }

    (operations, counts)
}

/// The keys that were written between two views. The other entries are the same in both, and in the same order.
fn written_keys<'a>(present: &'a View, earlier: &'a View) -> BTreeSet<&'a Key> {
    let is_old = |revision: Revision| revision <= earlier.revision();

    let mut kept = present
        .entries()
        .map(|entry| entry.revision)
        .filter(|at| is_old(*at))
        .peekable();

    let replaced = earlier
        .entries()
        .filter(|entry| kept.next_if_eq(&entry.revision).is_none());

    let new = present.entries().filter(|entry| !is_old(entry.revision));
    replaced.chain(new).map(|entry| &entry.object.key).collect()
}

/// Divides operations into transactions of a size that the store accepts.
fn parts(operations: Vec<WriteOperation>) -> Vec<Vec<WriteOperation>> {
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut bytes = 0;

    for operation in operations {
        if let WriteOperation::Put(object) = &operation {
            bytes += object.cost();
        }

        part.push(operation);

        if bytes >= PART_BYTES || part.len() == PART_OPERATIONS {
            parts.push(std::mem::take(&mut part));
            bytes = 0;
        }
    }

    parts.extend((!part.is_empty()).then_some(part));
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixture::put;
    use crate::{Env, StoreOptions};

    fn content(view: &View) -> Vec<mvcc::StoredObject> {
        view.entries().map(|entry| entry.object.clone()).collect()
    }

    async fn write(store: &Store, pairs: &[(&str, &str)]) {
        for (name, value) in pairs {
            let mut transaction = put(name, value);

            if value.is_empty() {
                transaction.operations =
                    vec![WriteOperation::Delete(transaction.operations[0].key().clone())];
            }

            assert!(matches!(
                store.propose(transaction).await,
                Ok(CommandOutcome::Applied { .. })
            ));
        }
    }

    #[tokio::test]
    async fn a_rewind_writes_only_the_difference_with_and_without_the_history() {
        for is_compacted in [false, true] {
            let store = Store::open(StoreOptions::in_memory(), Env::system())
                .await
                .unwrap();

            write(
                &store,
                &[("a", "1"), ("b", "1"), ("c", "1"), ("d", "1"), ("e", "1")],
            )
            .await;

            let earlier = store.view();

            write(
                &store,
                &[
                    ("a", ""),
                    ("c", "2"),
                    ("d", "2"),
                    ("d", "1"),
                    ("f", "1"),
                    ("g", "1"),
                    ("g", ""),
                ],
            )
            .await;

            let before = store.revision();

            if is_compacted {
                store.compact(before).await.unwrap();
            }

            let rewind = store.begin_rewind().await.unwrap();

            let RewindSummary {
                created,
                updated,
                deleted,
                ..
            } = rewind.restore(&earlier, Arc::default()).await.unwrap();

            assert_eq!([created, updated, deleted], [1, 1, 1]);

            assert_eq!(
                (content(&store.view()), store.revision().0),
                (content(&earlier), before.0 + 3)
            );

            rewind.restore(&earlier, Arc::default()).await.unwrap();

            assert_eq!(
                (content(&store.view()), store.revision().0),
                (content(&earlier), before.0 + 4)
            );
        }
    }

    #[tokio::test]
    async fn no_write_of_an_epoch_follows_its_rewind() {
        let store = Store::open(StoreOptions::in_memory(), Env::system())
            .await
            .unwrap();

        let is_applied = |outcome| matches!(outcome, Ok(CommandOutcome::Applied { .. }));
        let first = store.epoch().await;

        let rewinding = async {
            let _rewind = store.begin_rewind().await.unwrap();
            assert!(!is_applied(store.propose(put("during", "1")).await));
        };

        let (work, ()) = tokio::join!(biased; store.until_rewind(std::future::pending::<()>()), rewinding);
        assert_eq!(work, None);
        assert!(!is_applied(store.propose_in(Some(first), put("late", "1")).await));

        assert!(!is_applied(
            PLANNED_IN.scope(first, store.propose(put("late", "1"))).await
        ));

        assert!(is_applied(
            store.propose_in(Some(store.epoch().await), put("new", "1")).await
        ));

        assert_eq!(store.view().len(), 1);
    }
}
