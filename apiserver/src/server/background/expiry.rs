//! Deletes Events one hour after their last write. The deletion is refused if the
//! Event was written again, so a server with old data cannot delete too much.
//! Close to the memory limit, the oldest Events go at once.

use crate::resources::catalog::ServedKind;
use crate::resources::clock;
use crate::state::ApiServerState;
use jiff::Timestamp;
use kinds::tree;
use mvcc::{Change, ChangeKind, Interest, Key, Precondition, Revision, Transaction, View, WriteOperation};
use raft_store::{StoreWatcher, WatchEnd};
use schema::Tree;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::MissedTickBehavior;

/// Seconds after its last write when an Event expires.
const LIFETIME_SECONDS: i64 = 3600;
/// Seconds between two checks for expired Events.
const LOOK_SECONDS: u64 = 15;
/// Maximum number of deletions that are under way at once.
const BATCH_MAX: usize = 256;
/// Pause after a full batch, in which the watch is read.
const BATCH_PAUSE: Duration = Duration::from_millis(50);

/// When each Event expires. `due` is ordered by time; `known` finds the entry of an Event in it.
#[derive(Default)]
struct ExpirySchedule {
    due: BTreeMap<(i64, Key), Revision>,
    known: HashMap<Key, i64>,
}

impl ExpirySchedule {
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

        expired
            .take(BATCH_MAX)
            .map(|((_, key), revision)| (key.clone(), *revision))
            .collect()
    }

    fn on_change(&mut self, change: &Change, now: i64) {
        match change.kind {
            ChangeKind::Deleted => self.forget(change.key()),
            _ => self.put(change.key(), change.revision, now + LIFETIME_SECONDS),
        }
    }
}

/// Runs until the server stops. All servers keep the schedule, but only the leader deletes.
pub(crate) async fn run(server: Arc<ApiServerState>) {
    let catalog = server.catalog();

    let Some(kind) = catalog.find("", "v1", "events") else {
        return;
    };

    while !server.stopping.is_cancelled() {
        let view = server.store.view();

        let Ok(mut watcher) = server
            .store
            .watch(Interest::Resource(kind.stored_as.clone()), view.revision())
        else {
            continue;
        };

        let mut schedule = match from_view(&server, kind, view, &mut watcher).await {
            Ok(schedule) => schedule,
            Err(WatchEnd::Stopped) => return,
            Err(_) => continue,
        };

        if follow(&server, &mut schedule, watcher).await.is_err() {
            return;
        }
    }
}

/// The schedule of Events that were written before the server started, by the times in them.
async fn from_view(
    server: &ApiServerState,
    kind: &ServedKind,
    view: View,
    watcher: &mut StoreWatcher,
) -> Result<ExpirySchedule, WatchEnd> {
    let mut schedule = ExpirySchedule::default();

    for (at, entry) in view.list(&kind.stored_as, None, None).enumerate() {
        // A large cluster has events for seconds of work. Meanwhile, requests must be served and the watch must not fall behind.
        if (at + 1).is_multiple_of(BATCH_MAX) {
            tokio::task::yield_now().await;

            watcher
                .try_next()?
                .iter()
                .for_each(|change| schedule.on_change(change, now(server)));
        }

        if !schedule.known.contains_key(&entry.object.key) {
            let written = server
                .codec
                .tree(kind, entry, entry.revision)
                .ok()
                .and_then(|tree| last_write(&tree));

            schedule.put(
                &entry.object.key,
                entry.revision,
                written.unwrap_or_else(|| now(server)) + LIFETIME_SECONDS,
            );
        }
    }

    Ok(schedule)
}

/// The latest time in an Event.
fn last_write(event: &Tree) -> Option<i64> {
    let managed = tree::list_at(event, "metadata.managedFields")
        .iter()
        .map(|entry| tree::str_at(entry, "time"));

    let own = [
        "metadata.creationTimestamp",
        "lastTimestamp",
        "eventTime",
        "series.lastObservedTime",
    ]
    .into_iter()
    .map(|path| tree::str_at(event, path));

    managed
        .chain(own)
        .filter_map(|text| text.parse::<Timestamp>().ok())
        .map(Timestamp::as_second)
        .max()
}

fn now(server: &ApiServerState) -> i64 {
    clock::now(&server.env).as_second()
}

/// The server is stopping.
struct ServerStopping;

/// Updates the schedule and deletes expired Events until the watch is closed.
async fn follow(
    server: &ApiServerState,
    schedule: &mut ExpirySchedule,
    mut watcher: StoreWatcher,
) -> Result<(), ServerStopping> {
    let mut look = tokio::time::interval(Duration::from_secs(LOOK_SECONDS));
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        tokio::select! {
            changes = watcher.next() => match changes {
                Ok(changes) => changes.iter().for_each(|change| schedule.on_change(change, now(server))),
                Err(WatchEnd::Stopped) => return Err(ServerStopping),
                Err(_) => return Ok(()),
            },
            _ = look.tick(), if !schedule.due.is_empty() => if delete_due(server, schedule).await {
                look.reset_after(BATCH_PAUSE);
            },
            () = server.crowded.notified() => {
                delete_due(server, schedule).await;
            }
            () = server.stopping.cancelled() => return Err(ServerStopping),
        }
    }
}

/// Deletes a batch of expired Events, and younger ones while the memory is short. Returns whether more may have expired.
async fn delete_due(server: &ApiServerState, schedule: &mut ExpirySchedule) -> bool {
    let is_crowded = || server.is_crowded(server.store.view().bytes());
    let expired = schedule.due(now(server));

    if !delete(server, schedule, &expired).await {
        return false;
    }

    let early = if is_crowded() {
        schedule.due(i64::MAX)
    } else {
        Vec::new()
    };

    for event in early.chunks(1) {
        if is_crowded() && !delete(server, schedule, event).await {
            return false;
        }
    }

    if is_crowded() && !schedule.due.is_empty() {
        server.crowded.notify_one();
    }

    expired.len() == BATCH_MAX
}

/// Returns false if this server is not the leader, or a deletion has to be repeated.
async fn delete(server: &ApiServerState, schedule: &mut ExpirySchedule, events: &[(Key, Revision)]) -> bool {
    let Some(term) = server.store.term() else {
        return false;
    };

    let proposals = events.iter().map(|(key, revision)| {
        server.store.propose(Transaction {
            preconditions: vec![Precondition::AtRevision(key.clone(), *revision)],
            operations: vec![WriteOperation::Delete(key.clone())],
            fence: Some(term),
            origin: server.origin("expire"),
        })
    });

    let mut is_done = true;

    for (outcome, (key, _)) in futures::future::join_all(proposals).await.into_iter().zip(events) {
        match outcome {
            Err(_)
            | Ok(mvcc::CommandOutcome::Refused {
                precondition: mvcc::REFUSED_BY_FENCE,
                ..
            }) => {
                tracing::debug!(%key, error = ?outcome.err(), "failed to delete an expired event, retrying");
                is_done = false;
            }
            // A refused deletion means that the Event was written again; its change adds it to the schedule.
            Ok(_) => schedule.forget(key),
        }
    }

    is_done
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_expire_in_order_and_a_write_renews_them() {
        let key = |name: &str| Key::new("events", "default", name);
        let mut schedule = ExpirySchedule::default();
        schedule.put(&key("a"), Revision(1), 100);
        schedule.put(&key("b"), Revision(2), 50);
        assert_eq!(schedule.due(99), [(key("b"), Revision(2))]);
        schedule.put(&key("b"), Revision(3), 200);
        assert_eq!(schedule.due(150), [(key("a"), Revision(1))]);
        schedule.forget(&key("a"));
        assert_eq!(schedule.due(300), [(key("b"), Revision(3))]);
    }
}
