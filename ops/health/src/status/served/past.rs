//! Reads the history within a budget, so that no tenant's writes make a status costly or take the place of another tenant's.
//!
//! A read beyond the budget fails like one of a damaged history. The caller then reports what it knows without it.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use jiff::Timestamp;
use json_tree::Value;
use raft_store::history::{HistoryReader, HistoryRecord, HistoryScope};
use raft_store::{Entry, Key, Revision, View};

use super::budget::{ObjectReader, cost};
use super::sources::{CheckError, CheckSources};

/// The bytes that one pass over the history decodes, and the most of them for one namespace.
const PASS_BYTES_MAX: usize = 32 << 20;
const NAMESPACE_BYTES_MAX: usize = 8 << 20;
/// What an item gets while its namespace has that much left. It is enough for 50 versions of an ordinary workload.
const ITEM_BYTES_MIN: usize = 512 << 10;
/// The cost of a search in the indexes of the history, and that of reading one change from its chunk.
const SEARCH_BYTES: usize = 16 << 10;
const RECORD_BYTES: usize = 4 << 10;

/// The history, and the state to which it leads.
pub(super) struct BudgetedHistory {
    reader: HistoryReader,
    objects: ObjectReader,
    budget: ByteBudget,
}

/// The bytes that are left for the present item. Clones share them.
#[derive(Clone, Default)]
struct ByteBudget(Arc<AtomicUsize>);

/// Gets a change with the version that it has replaced, which is null for a creation.
type VersionVisitor<'a> = &'a mut dyn FnMut(&HistoryRecord, Value) -> ControlFlow<()>;

/// Calls `read` for each item, on a thread that may block. The namespaces get equal shares of the budget.
pub(super) async fn read_each<T: Send + 'static, U: Send + 'static>(
    sources: &CheckSources,
    items: Vec<T>,
    namespace: fn(&T) -> &str,
    read: fn(&mut BudgetedHistory, &T) -> U,
) -> Result<Vec<(T, U)>, CheckError> {
    if items.is_empty() {
        return Ok(Vec::new());
    }

    let store = sources.store.clone();
    let objects = sources.objects.with_own_budget();

    let reading = tasks::spawn_blocking(move || {
        let budget = ByteBudget::default();
        let meter = budget.clone();
        let reader = store.history().reader();

        let mut history = BudgetedHistory {
            reader: reader.metered(Arc::new(move |bytes| meter.spend(bytes))),
            objects,
            budget: budget.clone(),
        };

        budget.share(items, namespace, |item| read(&mut history, item))
    });

    reading.await.map_err(|_| CheckError::Panicked)
}

/// The newest revision at a time, or the present one if the history cannot be read.
pub(super) async fn revision_at(sources: &CheckSources, time: Timestamp) -> Result<Revision, CheckError> {
    let present = sources.view().await?.revision();
    let read = read_each(
        sources,
        vec![time],
        |_| "",
        |history, time| history.revision_at(*time),
    )
    .await?;

    Ok(read
        .into_iter()
        .find_map(|(_, revision)| revision.ok())
        .unwrap_or(present))
}

pub(super) fn time_of(record: &HistoryRecord) -> Timestamp {
    Timestamp::from_microsecond(record.time_us).unwrap_or_default()
}

fn decode(objects: &ObjectReader, budget: &ByteBudget, entry: &Entry) -> io::Result<Value> {
    budget.spend(cost(entry.object.bytes.len()))?;
    objects
        .decode(&entry.object)
        .ok_or(io::ErrorKind::InvalidData.into())
}

impl BudgetedHistory {
    pub(super) fn now(&self) -> &View {
        self.reader.now()
    }

    /// The time of the oldest state.
    pub(super) fn beginning(&self) -> Timestamp {
        Timestamp::from_microsecond(self.reader.oldest().time_us).unwrap_or_default()
    }

    /// The newest revision at a time, or the oldest one.
    pub(super) fn revision_at(&self, time: Timestamp) -> io::Result<Revision> {
        self.budget.spend(RECORD_BYTES)?;
        let found = self.reader.revision_at("", time.as_microsecond())?;

        Ok(found.unwrap_or(self.reader.oldest().revision))
    }

    /// The last revision that a change is no part of.
    pub(super) fn before(&self, record: &HistoryRecord) -> io::Result<Revision> {
        self.reader.before_transaction(record)
    }

    pub(super) fn decode(&self, entry: &Entry) -> io::Result<Value> {
        decode(&self.objects, &self.budget, entry)
    }

    /// The present version of an object; null if there is none.
    pub(super) fn present(&self, key: &Key) -> io::Result<Value> {
        self.now()
            .entry(key)
            .map_or(Ok(Value::Null), |entry| self.decode(entry))
    }

    /// Visits the changes of an object, the newest first.
    pub(super) fn versions(&mut self, key: &Key, visit: VersionVisitor<'_>) -> io::Result<()> {
        let Self {
            reader,
            objects,
            budget,
        } = self;

        budget.spend(SEARCH_BYTES)?;

        reader.changes_of(key, &mut |record| {
            budget.spend(RECORD_BYTES)?;

            let older = match record.previous()? {
                Some(entry) => decode(objects, budget, &entry)?,
                None => Value::Null,
            };

            Ok(visit(record, older).is_continue())
        })
    }

    /// A view in which the objects of a resource in a namespace are as they were. It is empty if the history begins later.
    pub(super) fn view_at(
        &mut self,
        resource: &str,
        namespace: &str,
        revision: Revision,
    ) -> io::Result<View> {
        self.budget.spend(SEARCH_BYTES)?;

        let scope = HistoryScope {
            resource,
            namespace: Some(namespace),
            name: None,
        };

        Ok(self.reader.view_at(&[scope], revision)?.unwrap_or_default())
    }
}

impl ByteBudget {
    /// A refused amount ends the budget, because finding it out had a cost too.
    fn spend(&self, bytes: usize) -> io::Result<()> {
        let left = self.0.load(Relaxed);
        self.0.store(left.saturating_sub(bytes), Relaxed);

        if bytes <= left {
            Ok(())
        } else {
            Err(io::ErrorKind::QuotaExceeded.into())
        }
    }

    fn share<T, U>(
        &self,
        items: Vec<T>,
        namespace: fn(&T) -> &str,
        mut read: impl FnMut(&T) -> U,
    ) -> Vec<(T, U)> {
        let mut by_namespace = BTreeMap::<String, Vec<T>>::new();

        for item in items {
            by_namespace
                .entry(namespace(&item).to_owned())
                .or_default()
                .push(item);
        }

        let share = (PASS_BYTES_MAX / by_namespace.len().max(1)).min(NAMESPACE_BYTES_MAX);
        let mut results = Vec::new();

        for items in by_namespace.into_values() {
            let mut left = share;
            let count = items.len();

            for (index, item) in items.into_iter().enumerate() {
                let granted = (left / (count - index)).max(ITEM_BYTES_MIN).min(left);
                self.0.store(granted, Relaxed);

                let result = read(&item);
                left -= granted - self.0.load(Relaxed);
                results.push((item, result));
            }
        }

        results
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_spends_only_its_share() {
        let budget = ByteBudget::default();
        let greedy = (0..1000).map(|number| (format!("greedy-{}", number % 10), usize::MAX));
        let items = greedy.chain([("shop".to_owned(), 100)]).collect();

        let records = |(_, wanted): &(String, usize)| {
            (0..*wanted)
                .take_while(|_| budget.spend(RECORD_BYTES).is_ok())
                .count()
        };

        let read = budget.share(items, |(namespace, _)| namespace, records);
        let total: usize = read.iter().map(|(_, count)| count).sum();

        assert!(total * RECORD_BYTES <= PASS_BYTES_MAX);
        assert_eq!(read.last(), Some(&(("shop".to_owned(), 100), 100)));
    }
}
