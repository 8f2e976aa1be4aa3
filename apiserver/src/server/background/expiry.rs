//! Deletes Events one hour after their last write. The deletion is refused if the
//! Event was written again, so a server with old data cannot delete too much.
//! Close to the memory limit, the oldest Events go at once.

use crate::resources::catalog::Kind;
use crate::resources::clock;
use crate::state::State;
use jiff::Timestamp;
use kinds::tree;
use mvcc::{Change, ChangeKind, Interest, Key, Operation, Precondition, Revision, Transaction, View};
use raft_store::{WatchEnd, Watcher};
use schema::Tree;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::MissedTickBehavior;

/// Seconds after its last write when an Event expires.
const LIFETIME_SECONDS: i64 = 3600;
/// Seconds between two checks for expired Events.
const LOOK_SECONDS: u64 = 15;
/// Maximum number of deletions per interval.
const BATCH_MAX: usize = 256;

/// When each Event expires. `due` is ordered by time; `known` finds the entry of an Event in it.
#[derive(Default)]
struct Schedule {
    due: BTreeMap<(i64, Key), Revision>,
    known: HashMap<Key, i64>,
}

impl Schedule {
    fn put(&mut self, key: &Key, revision: Revision, at: i64) {
        self.forget(key);
        self.known.insert(key.clone(), at);
        self.due.insert((at, key.clone()), revision);
    }

    fn forget(&mut self, key: &Key) {
        if let Some(at) = self.known.remove(key) {
            self.due.remove(&(at, key.clone()));
        }
    }

    /// The Events that have expired at `now`, oldest first.
    fn due(&self, now: i64) -> Vec<(Key, Revision)> {
        let expired = self.due.iter().take_while(|((at, _), _)| *at <= now);
        expired.take(BATCH_MAX).map(|((_, key), revision)| (key.clone(), *revision)).collect()
    }

    fn on_change(&mut self, change: &Change, now: i64) {
        match change.kind {
            ChangeKind::Deleted => self.forget(change.key()),
            _ => self.put(change.key(), change.revision, now + LIFETIME_SECONDS),
        }
    }
}

/// Runs until the server stops. All servers keep the schedule, but only the leader deletes.
pub(crate) async fn run(server: Arc<State>) {
    let catalog = server.catalog();
    let Some(kind) = catalog.find("", "v1", "events") else { return };
    while !server.stopping.is_cancelled() {
        let view = server.store.view();
        let mut schedule = from_view(&server, kind, &view);
        let Ok(watcher) = server.store.watch(Interest::Resource(kind.stored_as.clone()), view.revision())
        else {
            continue;
        };
        if follow(&server, &mut schedule, watcher).await.is_err() {
            return;
        }
    }
}

/// The schedule of Events that were written before the server started, by the times in them.
fn from_view(server: &State, kind: &Kind, view: &View) -> Schedule {
    let mut schedule = Schedule::default();
    for entry in view.list(&kind.stored_as, None, None) {
        let written = server.codec.tree(kind, entry, entry.revision).ok().and_then(|tree| last_write(&tree));
        schedule.put(
            &entry.object.key,
            entry.revision,
            written.unwrap_or_else(|| now(server)) + LIFETIME_SECONDS,
        );
    }
    schedule
}

/// The latest time in an Event.
fn last_write(event: &Tree) -> Option<i64> {
    let managed =
        tree::list_at(event, "metadata.managedFields").iter().map(|entry| tree::str_at(entry, "time"));
    let own = ["metadata.creationTimestamp", "lastTimestamp", "eventTime", "series.lastObservedTime"]
        .into_iter()
        .map(|path| tree::str_at(event, path));
    managed.chain(own).filter_map(|text| text.parse::<Timestamp>().ok()).map(Timestamp::as_second).max()
}

fn now(server: &State) -> i64 {
    clock::now(&server.seams).as_second()
}

/// The server is stopping.
struct Stopped;

/// Updates the schedule and deletes expired Events until the watch is closed.
async fn follow(server: &State, schedule: &mut Schedule, mut watcher: Watcher) -> Result<(), Stopped> {
    let mut look = tokio::time::interval(Duration::from_secs(LOOK_SECONDS));
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            changes = watcher.next() => match changes {
                Ok(changes) => changes.iter().for_each(|change| schedule.on_change(change, now(server))),
                Err(WatchEnd::Stopped) => return Err(Stopped),
                Err(_) => return Ok(()),
            },
            _ = look.tick(), if !schedule.due.is_empty() => delete_due(server, schedule).await,
            () = server.crowded.notified() => delete_due(server, schedule).await,
            () = server.stopping.cancelled() => return Err(Stopped),
        }
    }
}

async fn delete_due(server: &State, schedule: &mut Schedule) {
    let Some(term) = server.store.term() else { return };
    let is_crowded = || server.is_crowded(server.store.view().bytes());
    let (expired, early) = (schedule.due(now(server)), is_crowded().then(|| schedule.due(i64::MAX)));
    let count = expired.len();
    for (at, (key, revision)) in early.unwrap_or(expired).into_iter().enumerate() {
        if at >= count && !is_crowded() {
            return;
        }
        let transaction = Transaction {
            preconditions: vec![Precondition::AtRevision(key.clone(), revision)],
            operations: vec![Operation::Delete(key.clone())],
            fence: Some(term),
            origin: server.origin("expire"),
        };
        if let Err(error) = server.store.propose(transaction).await {
            tracing::debug!(%error, %key, "failed to delete an expired event, retrying");
            return;
        }
        // A refused deletion means that the Event was written again; its change adds it to the schedule.
        schedule.forget(&key);
    }
    if is_crowded() && !schedule.due.is_empty() {
        server.crowded.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_expire_in_order_and_a_write_renews_them() {
        let key = |name: &str| Key::new("events", "default", name);
        let mut schedule = Schedule::default();
        schedule.put(&key("a"), Revision(1), 100);
        schedule.put(&key("b"), Revision(2), 50);
        assert_eq!(schedule.due(99), [(key("b"), Revision(2))]);
        schedule.put(&key("b"), Revision(3), 200);
        assert_eq!(schedule.due(150), [(key("a"), Revision(1))]);
        schedule.forget(&key("a"));
        assert_eq!(schedule.due(300), [(key("b"), Revision(3))]);
    }
}
