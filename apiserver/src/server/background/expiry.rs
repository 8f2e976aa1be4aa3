//! Deletes Events one hour after their last write. The deletion is refused if the
//! Event was written again, so a server with old data cannot delete too much.
//! Close to the memory limit, the oldest Events go at once.

use crate::resources::catalog::ServedKind;
use crate::resources::clock;
use crate::state::ApiServerState;
use jiff::Timestamp;
use kinds::tree;
use mvcc::{Change, ChangeKind, Entry, Interest, Precondition, Revision, Transaction, WriteOperation};
use raft_store::{StoreWatcher, WatchEnd};
use schema::Tree;
use std::collections::BTreeMap;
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

/// The Events by the revision of their last write, which is the order in which they expire.
struct ExpirySchedule(BTreeMap<Revision, ScheduledEvent>);

struct ScheduledEvent {
    entry: Arc<Entry>,
    /// `None` for an Event from before the start, until it is the next to expire. Reading all would take seconds in a large cluster.
    expires_at: Option<i64>,
}

impl ExpirySchedule {
    /// The schedule of Events that were written before the server started.
    fn of<'a>(entries: impl Iterator<Item = &'a Arc<Entry>>) -> Self {
        let scheduled = entries.map(|entry| {
            let event = ScheduledEvent {
                entry: entry.clone(),
                expires_at: None,
            };

            (entry.revision, event)
        });

        Self(scheduled.collect())
    }

    /// The oldest Events, as far as they have expired at `now`. `written_at` reads the time of an Event from before the start.
    fn due(&mut self, now: i64, written_at: impl Fn(&Entry) -> i64) -> Vec<Arc<Entry>> {
        let mut expired = Vec::new();

        for event in self.0.values_mut().take(BATCH_MAX) {
            let expires_at = event
                .expires_at
                .get_or_insert_with(|| written_at(&event.entry) + LIFETIME_SECONDS);

            if *expires_at > now {
                break;
            }

            expired.push(event.entry.clone());
        }

        expired
    }

    /// The oldest Events, whether they have expired or not.
    fn oldest(&self) -> Vec<Arc<Entry>> {
        let events = self.0.values().take(BATCH_MAX);
        events.map(|event| event.entry.clone()).collect()
    }

    fn on_change(&mut self, change: &Change, now: i64) {
        if let Some(previous) = &change.previous {
            self.0.remove(&previous.revision);
        }

        if change.kind != ChangeKind::Deleted {
            let event = ScheduledEvent {
                entry: change.entry.clone(),
                expires_at: Some(now + LIFETIME_SECONDS),
            };

            self.0.insert(change.revision, event);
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

        let Ok(watcher) = server
            .store
            .watch(Interest::Resource(kind.stored_as.clone()), view.revision())
        else {
            continue;
        };

        let mut schedule = ExpirySchedule::of(view.list(&kind.stored_as, None, None));
        drop(view);

        if follow(&server, kind, &mut schedule, watcher).await.is_err() {
            return;
        }
    }
}

/// The latest time in an Event, up to `now`. A client can write a later one, which would delay all Events behind this one.
fn last_write(event: &Tree, now: i64) -> Option<i64> {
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
        .filter(|time| *time <= now)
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
    kind: &ServedKind,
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
            _ = look.tick(), if !schedule.0.is_empty() => if delete_due(server, kind, schedule).await {
                look.reset_after(BATCH_PAUSE);
            },
            () = server.crowded.notified() => {
                delete_due(server, kind, schedule).await;
            }
            () = server.stopping.cancelled() => return Err(ServerStopping),
        }
    }
}

/// Deletes a batch of expired Events, and younger ones while the memory is short. Returns whether more may have expired.
async fn delete_due(server: &ApiServerState, kind: &ServedKind, schedule: &mut ExpirySchedule) -> bool {
    let is_crowded = || server.is_crowded(server.store.view().bytes());
    let now = now(server);

    let expired = schedule.due(now, |entry| {
        let tree = server.codec.tree(kind, entry, entry.revision).ok();
        tree.and_then(|tree| last_write(&tree, now)).unwrap_or(now)
    });

    if !delete(server, schedule, &expired).await {
        return false;
    }

    let early = if is_crowded() {
        schedule.oldest()
    } else {
        Vec::new()
    };

    for event in early.chunks(1) {
        if is_crowded() && !delete(server, schedule, event).await {
            return false;
        }
    }

    if is_crowded() && !schedule.0.is_empty() {
        server.crowded.notify_one();
    }

    expired.len() == BATCH_MAX
}

/// Returns false if this server is not the leader, or a deletion has to be repeated.
async fn delete(server: &ApiServerState, schedule: &mut ExpirySchedule, events: &[Arc<Entry>]) -> bool {
    let Some(term) = server.store.term() else {
        return false;
    };

    let proposals = events.iter().map(|event| {
        let key = &event.object.key;

        server.store.propose(Transaction {
            preconditions: vec![Precondition::AtRevision(key.clone(), event.revision)],
            operations: vec![WriteOperation::Delete(key.clone())],
            fence: Some(term),
            origin: server.origin("expire"),
        })
    });

    let mut is_done = true;

    for (outcome, event) in futures::future::join_all(proposals).await.into_iter().zip(events) {
        match outcome {
            Err(_)
            | Ok(mvcc::CommandOutcome::Refused {
                precondition: mvcc::REFUSED_BY_FENCE,
                ..
            }) => {
                tracing::debug!(key = %event.object.key, error = ?outcome.err(), "failed to delete an expired event, retrying");
                is_done = false;
            }
            // A refused deletion means that the Event was written again; its change adds it to the schedule.
            Ok(_) => {
                schedule.0.remove(&event.revision);
            }
        }
    }

    is_done
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use mvcc::{Key, StoredObject};

    use super::*;

    fn event(name: &str, revision: u64) -> Arc<Entry> {
        let object = StoredObject {
            key: Key::new("events", "default", name),
            uid: name.into(),
            version: "v1".into(),
            sealing: None,
            labels: Default::default(),
            attributes: Default::default(),
            owners: Default::default(),
            metadata: 0..0,
            revision_at: 0,
            bytes: "".into(),
        };

        Arc::new(Entry::new(object, Revision(revision), Revision(revision)))
    }

    fn change(kind: ChangeKind, previous: &Arc<Entry>, revision: u64) -> Change {
        Change {
            revision: Revision(revision),
            visible: Revision(revision),
            kind,
            entry: event(&previous.object.key.name, revision),
            previous: Some(previous.clone()),
            origin: None,
        }
    }

    #[test]
    fn events_expire_in_order_and_a_write_renews_them() {
        let [a, b, c] = [event("a", 20), event("b", 10), event("c", 30)];
        let mut schedule = ExpirySchedule::of([&a, &b, &c].into_iter());
        let reads = Cell::new(0);

        // Each Event was written at the second of its revision.
        let due = |schedule: &mut ExpirySchedule, seconds: i64| {
            let expired = schedule.due(LIFETIME_SECONDS + seconds, |entry| {
                reads.set(reads.get() + 1);
                entry.revision.0.cast_signed()
            });

            let names = expired.iter().map(|entry| entry.object.key.name.to_string());
            names.collect::<String>()
        };

        assert_eq!(due(&mut schedule, 9), "");
        assert_eq!(due(&mut schedule, 19), "b");
        assert_eq!(reads.get(), 2, "only the Events up to the next one are read");

        schedule.on_change(&change(ChangeKind::Updated, &b, 40), 40);
        assert_eq!(due(&mut schedule, 39), "ac");

        schedule.on_change(&change(ChangeKind::Deleted, &a, 50), 50);
        assert_eq!(due(&mut schedule, 99), "cb");
    }

    #[test]
    fn a_time_in_the_future_is_not_a_write() {
        let event = json_tree::json!({
            "metadata": {"creationTimestamp": "1970-01-01T00:00:10Z"},
            "lastTimestamp": "1970-01-01T00:00:30Z",
        });

        assert_eq!(last_write(&event, 30), Some(30));
        assert_eq!(last_write(&event, 29), Some(10));
    }
}
