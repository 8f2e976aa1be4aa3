//! Counts what each client costs this server: its requests, the size of its lists, its writes and its open watches.

use crate::filters::bodies::UnwrittenBytes;
use foldhash::fast::RandomState;
use jiff::Timestamp;
use json_tree::json;
use parking_lot::Mutex;
use schema::Tree;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;
use values::metrics::Scrape;

/// Number of users, and of programs of one user. Those with the fewest requests make room for a new one: a quarter of the users
/// at once, because in a large cluster most requests come from a node that is not among them.
const USERS_MAX: usize = 1024;
const PROGRAMS_MAX: usize = 16;
/// Number of managers in the metric of one resource; further ones are counted as `other`.
const MANAGERS_MAX: usize = 16;
/// Number of clients and of watches in a report.
const REPORTED_MAX: usize = 200;
/// Length of a user agent that is kept.
const AGENT_CHARS_MAX: usize = 80;

#[derive(Default)]
pub(crate) struct ActivityTracker {
    clients: Mutex<HashMap<String, Vec<Arc<ClientActivity>>, RandomState>>,
    writes: Mutex<HashMap<Arc<str>, BTreeMap<String, u64>, RandomState>>,
    watches: Mutex<Vec<Weak<WatchActivity>>>,
    /// The watches that ended because they were too slow, and because their revision was compacted.
    cut: [AtomicU64; 2],
    /// The lists that came over the network, by user, program and resource.
    pub(crate) lists: super::recent::RecentCounts,
    /// The requests that got no seats, by priority level.
    pub(crate) throttled: super::recent::RecentCounts,
}

/// One program of one user.
#[derive(Default)]
pub(crate) struct ClientActivity {
    user: String,
    agent: String,
    requests: AtomicU64,
    errors: AtomicU64,
    micros: AtomicU64,
    lists: AtomicU64,
    pub(crate) list_bytes: AtomicU64,
    watches: AtomicU64,
    cut: AtomicU64,
}

/// An open watch.
pub(crate) struct WatchActivity {
    pub(crate) client: Arc<ClientActivity>,
    /// The path with the selectors.
    pub(crate) target: String,
    pub(crate) began: Timestamp,
    pub(crate) unwritten: Arc<UnwrittenBytes>,
    /// Since when it waits for room, in milliseconds since 1970; 0 while it has room.
    pub(crate) blocked_ms: AtomicI64,
}

/// Why the server has ended a watch.
#[derive(Clone, Copy)]
pub(crate) enum WatchEndReason {
    Slow,
    Compacted,
}

impl ActivityTracker {
    pub(crate) fn client(&self, user: &str, agent: &str) -> Arc<ClientActivity> {
        let agent = &agent[..agent.floor_char_boundary(AGENT_CHARS_MAX)];
        let mut clients = self.clients.lock();

        if let Some(known) = clients
            .get(user)
            .and_then(|own| own.iter().find(|client| client.agent == agent))
        {
            return known.clone();
        }

        let requests = |client: &Arc<ClientActivity>| client.requests.load(Relaxed);

        if clients.len() >= USERS_MAX && !clients.contains_key(user) {
            let mut users: Vec<_> = clients.drain().collect();
            users.sort_by_cached_key(|(_, own)| own.iter().map(requests).sum::<u64>());
            clients.extend(users.into_iter().skip(USERS_MAX / 4));
        }

        let own = clients.entry(user.to_owned()).or_default();
        own.sort_by_cached_key(|client| std::cmp::Reverse(requests(client)));
        own.truncate(PROGRAMS_MAX - 1);

        let client = Arc::new(ClientActivity {
            user: user.to_owned(),
            agent: agent.to_owned(),
            ..ClientActivity::default()
        });

        own.push(client.clone());
        client
    }

    pub(crate) fn written(&self, resource: &Arc<str>, manager: &str) {
        let mut writes = self.writes.lock();
        let managers = writes.entry(resource.clone()).or_default();

        match managers.get_mut(manager) {
            Some(count) => *count += 1,
            None => {
                *managers
                    .entry(
                        if managers.len() < MANAGERS_MAX {
                            manager
                        } else {
                            "other"
                        }
                        .to_owned(),
                    )
                    .or_default() += 1
            }
        }
    }

    /// Forgets the writes of all other resources.
    pub(super) fn retain_resources(&self, served: &HashSet<&str>) {
        self.writes
            .lock()
            .retain(|resource, _| served.contains(&**resource));
    }

    /// Reports a watch until the result is dropped.
    pub(crate) fn watching(&self, watch: WatchActivity) -> Arc<WatchActivity> {
        watch.client.watches.fetch_add(1, Relaxed);
        let watch = Arc::new(watch);
        let mut watches = self.watches.lock();

        // Ended watches are removed when the list would have to grow, which keeps the cost per watch constant.
        if watches.len() == watches.capacity() {
            watches.retain(|watch| watch.strong_count() > 0);
            let living = watches.len();
            watches.reserve(living);
        }

        watches.push(Arc::downgrade(&watch));
        watch
    }

    pub(crate) fn cut(&self, watch: &WatchActivity, reason: WatchEndReason) {
        watch.client.cut.fetch_add(1, Relaxed);
        self.cut[reason as usize].fetch_add(1, Relaxed);
    }

    /// The most expensive clients, the watches that are furthest behind, and the writers.
    pub(crate) fn report(&self, now: Timestamp) -> Tree {
        let mut clients: Vec<Arc<ClientActivity>> = self.clients.lock().values().flatten().cloned().collect();
        clients.sort_by_cached_key(|client| std::cmp::Reverse(client.micros.load(Relaxed)));
        let mut watches = self.open_watches();

        watches.sort_by_cached_key(|watch| {
            (
                std::cmp::Reverse((watch.lag(now), watch.queued_bytes())),
                watch.began,
            )
        });

        let mut writes = self.writes();
        writes.sort_by_key(|(_, _, count)| std::cmp::Reverse(*count));

        let write =
            |(resource, manager, count)| json!({"resource": resource, "manager": manager, "writes": count});

        json!({
            "clients": clients.iter().take(REPORTED_MAX).map(|client| client.report()).collect::<Tree>(),
            "watchCount": watches.len(),
            "watches": watches.iter().take(REPORTED_MAX).map(|watch| watch.report(now)).collect::<Tree>(),
            "writes": writes.into_iter().take(REPORTED_MAX).map(write).collect::<Tree>(),
        })
    }

    pub(crate) fn write(&self, now: Timestamp, scrape: &mut Scrape) {
        let help = "Number of writes that this server has proposed for clients.";
        let family = scrape.counters("kontiki_store_writes_total", help);

        for (resource, manager, count) in self.writes() {
            family.add(&[("manager", &manager), ("resource", &resource)], count);
        }

        let watches = self.open_watches();
        scrape.gauge("kontiki_watch_active", "Number of open watches.", watches.len());

        let lag = watches.iter().map(|watch| watch.lag(now)).max();
        let help = "Longest time that a watch has been waiting for its client.";
        scrape.gauge(
            "kontiki_watch_lag_seconds",
            help,
            lag.unwrap_or_default().as_secs_f64(),
        );

        let queued: u64 = watches.iter().map(|watch| watch.queued_bytes()).sum();
        let help = "Size of the events that clients have not read.";
        scrape.gauge("kontiki_watch_queued_bytes", help, queued);

        let help = "Number of watches that the server has ended early.";
        let family = scrape.counters("kontiki_watch_cut_total", help);

        for (reason, count) in ["slow", "compacted"].into_iter().zip(&self.cut) {
            family.add(&[("reason", reason)], count.load(Relaxed));
        }
    }

    fn open_watches(&self) -> Vec<Arc<WatchActivity>> {
        self.watches.lock().iter().filter_map(Weak::upgrade).collect()
    }

    fn writes(&self) -> Vec<(Arc<str>, String, u64)> {
        let mut all = Vec::new();

        for (resource, managers) in &*self.writes.lock() {
            all.extend(
                managers
                    .iter()
                    .map(|(manager, count)| (resource.clone(), manager.clone(), *count)),
            );
        }

        all
    }
}

impl ClientActivity {
    pub(crate) fn answered(&self, code: u16, took: Duration, is_list: bool) {
        self.requests.fetch_add(1, Relaxed);

        self.micros
            .fetch_add(u64::try_from(took.as_micros()).unwrap_or(u64::MAX), Relaxed);

        if code >= 400 {
            self.errors.fetch_add(1, Relaxed);
        }

        if is_list {
            self.lists.fetch_add(1, Relaxed);
        }
    }

    fn report(&self) -> Tree {
        json!({
            "user": self.user, "agent": self.agent, "requests": self.requests, "errors": self.errors,
            "milliseconds": self.micros.load(Relaxed) / 1000, "lists": self.lists, "listBytes": self.list_bytes,
            "watches": self.watches, "cutWatches": self.cut,
        })
    }
}

impl WatchActivity {
    fn lag(&self, now: Timestamp) -> Duration {
        let blocked = Some(self.blocked_ms.load(Relaxed)).filter(|since| *since > 0);

        Duration::from_millis(
            blocked
                .and_then(|since| u64::try_from(now.as_millisecond() - since).ok())
                .unwrap_or(0),
        )
    }

    fn queued_bytes(&self) -> u64 {
        self.unwritten.get() as u64
    }

    fn report(&self, now: Timestamp) -> Tree {
        json!({
            "user": self.client.user, "agent": self.client.agent, "target": self.target, "began": self.began,
            "lagSeconds": self.lag(now).as_secs_f64(), "queuedBytes": self.queued_bytes(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_clients_choose_take_bounded_room() {
        let activity = ActivityTracker::default();
        let resource = Arc::from("pods");

        activity
            .client("busy", "kubectl")
            .answered(200, Duration::from_secs(1), false);

        for number in 0..2 * USERS_MAX - 1 {
            activity.client(&number.to_string(), "a");
            activity.client("busy", &format!("{number}{}", "ä".repeat(200)));
            activity.written(&resource, &format!("\"{number}\n"));
        }

        assert_eq!(activity.clients.lock().len(), USERS_MAX);
        assert_eq!(activity.clients.lock()["busy"].len(), PROGRAMS_MAX);

        assert_eq!(
            activity.report(Timestamp::UNIX_EPOCH)["clients"][0]["agent"],
            "kubectl"
        );

        let mut out = Scrape::default();
        activity.write(Timestamp::UNIX_EPOCH, &mut out);
        let text = out.into_string();
        assert!(text.contains(r#"{manager="\"0\n",resource="pods"} 1"#), "{text}");
        assert_eq!(text.matches("resource=").count(), MANAGERS_MAX + 1);
    }
}
