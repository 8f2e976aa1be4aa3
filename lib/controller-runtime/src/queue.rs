//! A queue of keys. It contains each key at most once and never gives a key to two workers at a time. A key
//! is due now, at a later time, or after a pause that grows with its failures. The namespaces of the due keys take turns.
//!
//! The keys that are added before a worker asks for one are the backlog. They come from the first lists, and most need no work.
//! The backlog gets every second turn, so a later change waits for one of its keys and not for all.
//!
//! Upstream: `k8s.io/client-go/util/workqueue`.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use values::metrics::{Histogram, NANOSECONDS, new_histogram};

use crate::fair_queue::FairQueue;
use crate::metadata::ObjectKey;

/// Pause after the first failure of a key. Each further failure doubles it.
const RETRY_MIN: Duration = Duration::from_millis(5);
/// Longest pause between two attempts for a failing key.
const RETRY_MAX: Duration = Duration::from_secs(1000);
/// Longest time for which a key is postponed. Objects can ask for more time than an `Instant` can hold.
const POSTPONED_MAX: Duration = Duration::from_secs(365 * 86_400);

#[derive(Default)]
struct WorkQueueState {
    ready: FairQueue<ObjectKey>,
    /// A key that has moved to `ready` stays here, and is skipped.
    backlog: FairQueue<ObjectKey>,
    /// The keys in `backlog` that have not moved. Nothing iterates over them.
    in_backlog: HashSet<ObjectKey, foldhash::fast::RandomState>,
    is_turn_of_ready: bool,
    /// Whether a worker has asked for a key.
    has_started: bool,
    /// Due keys and when they were added: those that wait for a worker, and those that were added while a worker has them.
    due: BTreeMap<ObjectKey, Instant>,
    /// The keys that workers have, and since when.
    taken: BTreeMap<ObjectKey, Instant>,
    later: BTreeSet<(Instant, ObjectKey)>,
    later_of: BTreeMap<ObjectKey, Instant>,
    failures: BTreeMap<ObjectKey, u32>,
}

struct WorkQueueInner {
    state: Mutex<WorkQueueState>,
    retry_max: Duration,
    changed: Notify,
    adds: AtomicU64,
    retries: AtomicU64,
    waited: Histogram,
    worked: Histogram,
}

/// What a queue has counted since it was created, and its state now.
pub struct WorkQueueMetrics<'a> {
    /// Number of keys that became due.
    pub adds: u64,
    /// Number of keys that were added to become due later, among them failed ones.
    pub retries: u64,
    /// Number of due keys.
    pub depth: u64,
    /// How long keys were due until a worker took them.
    pub waited: &'a Histogram,
    /// How long workers had a key.
    pub worked: &'a Histogram,
    /// How long workers have had the keys that they have now: the sum and the longest.
    pub working: (Duration, Duration),
}

/// The work queue of a controller. Clones share it.
#[derive(Clone)]
pub struct WorkQueue {
    shared: Arc<WorkQueueInner>,
}

impl Default for WorkQueue {
    fn default() -> Self {
        WorkQueue::new()
    }
}

impl WorkQueue {
    /// An empty queue.
    pub fn new() -> WorkQueue {
        WorkQueue::with_retry_max(RETRY_MAX)
    }

    /// An empty queue that retries failing keys at least every `retry_max`.
    pub fn with_retry_max(retry_max: Duration) -> WorkQueue {
        let shared = WorkQueueInner {
            state: Mutex::default(),
            retry_max,
            changed: Notify::new(),
            adds: AtomicU64::new(0),
            retries: AtomicU64::new(0),
            waited: new_histogram(&NANOSECONDS),
            worked: new_histogram(&NANOSECONDS),
        };

        WorkQueue {
            shared: Arc::new(shared),
        }
    }

    /// Makes a key due now.
    pub fn add(&self, key: ObjectKey) {
        let mut state = self.lock();

        let is_new = if state.has_started {
            state.make_due(key, Instant::now())
        } else {
            state.add_to_backlog(key, Instant::now())
        };

        drop(state);

        if is_new {
            self.announce();
        }
    }

    /// Like [`WorkQueue::add`], for a key that is known to need work. It is never a part of the backlog.
    pub fn add_urgent(&self, key: ObjectKey) {
        if self.lock().make_due(key, Instant::now()) {
            self.announce();
        }
    }

    fn announce(&self) {
        self.shared.adds.fetch_add(1, Ordering::Relaxed);
        self.shared.changed.notify_one();
    }

    /// Makes a key due after a time, unless it is due earlier already.
    pub fn add_after(&self, key: ObjectKey, after: Duration) {
        if after.is_zero() {
            return self.add(key);
        }

        self.shared.retries.fetch_add(1, Ordering::Relaxed);

        self.lock()
            .postpone(key, Instant::now() + after.min(POSTPONED_MAX));

        self.shared.changed.notify_one();
    }

    /// Makes a key due after a pause that doubles with each of its failures.
    pub fn add_failed(&self, key: ObjectKey) {
        let doublings = (self.count_failure(&key) - 1).min(20);
        self.add_after(key, (RETRY_MIN * (1 << doublings)).min(self.shared.retry_max));
    }

    /// Like [`WorkQueue::add_failed`] with longer pauses, because each panic is logged.
    pub(crate) fn add_panicked(&self, key: ObjectKey) {
        let pause = panics::pause(self.count_failure(&key));
        self.add_after(key, pause);
    }

    fn count_failure(&self, key: &ObjectKey) -> u32 {
        let mut state = self.lock();
        let failures = state.failures.entry(key.clone()).or_default();
        *failures = failures.saturating_add(1);
        *failures
    }

    /// Resets the failures of a key.
    pub fn forget(&self, key: &ObjectKey) {
        self.lock().failures.remove(key);
    }

    /// Whether keys of the backlog are left.
    pub(crate) fn has_backlog(&self) -> bool {
        !self.lock().in_backlog.is_empty()
    }

    /// Waits for the next due key and takes it. The caller must call [`WorkQueue::done`] afterwards.
    pub async fn next(&self) -> ObjectKey {
        loop {
            let wait_until = {
                let mut state = self.lock();
                state.has_started = true;

                let now = Instant::now();
                let woken = state.wake(now);
                self.shared.adds.fetch_add(woken, Ordering::Relaxed);

                if let Some((key, added)) = state.take(now) {
                    let more = state.waiting() > 0;
                    drop(state);
                    self.shared
                        .waited
                        .observe(now.saturating_duration_since(added).as_secs_f64());

                    // One notification may have been stored for several keys.
                    if more {
                        self.shared.changed.notify_one();
                    }

                    return key;
                }

                state.later.first().map(|(at, _)| *at)
            };

            match wait_until {
                Some(at) => tokio::select! {
                    () = self.shared.changed.notified() => {}
                    () = tokio::time::sleep_until(at) => {}
                },
                None => self.shared.changed.notified().await,
            }
        }
    }

    /// Returns a taken key. It is due again if it was added in the meantime.
    pub fn done(&self, key: &ObjectKey) {
        let (taken, again) = {
            let mut state = self.lock();
            let taken = state.taken.remove(key);
            let again = state.due.contains_key(key);

            if again {
                state.ready.push(&key.namespace, key.clone());
            }

            (taken, again)
        };

        if let Some(taken) = taken {
            self.shared.worked.observe(taken.elapsed().as_secs_f64());
        }

        if again {
            self.shared.changed.notify_one();
        }
    }

    /// Number of keys that are due now and not taken.
    pub fn depth(&self) -> usize {
        self.lock().waiting()
    }

    /// What the queue has counted.
    pub fn counts(&self) -> WorkQueueMetrics<'_> {
        let (depth, working) = {
            let state = self.lock();
            let running = || state.taken.values().map(Instant::elapsed);
            let depth = u64::try_from(state.due.len()).unwrap_or(u64::MAX);
            (depth, (running().sum(), running().max().unwrap_or_default()))
        };

        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);

        let WorkQueueInner {
            adds,
            retries,
            waited,
            worked,
            ..
        } = &*self.shared;

        WorkQueueMetrics {
            adds: count(adds),
            retries: count(retries),
            depth,
            waited,
            worked,
            working,
        }
    }

    fn lock(&self) -> MutexGuard<'_, WorkQueueState> {
        self.shared.state.lock().expect("no holder panics")
    }
}

impl WorkQueueState {
    /// Returns whether the key was not due already.
    fn make_due(&mut self, key: ObjectKey, now: Instant) -> bool {
        self.cancel_later(&key);

        if self.in_backlog.remove(&key) {
            self.ready.push(&key.namespace.clone(), key);
            return false;
        }

        if self.due.contains_key(&key) {
            return false;
        }

        self.due.insert(key.clone(), now);

        if !self.taken.contains_key(&key) {
            self.ready.push(&key.namespace.clone(), key);
        }

        true
    }

    /// Returns whether the key was not due already.
    fn add_to_backlog(&mut self, key: ObjectKey, now: Instant) -> bool {
        self.cancel_later(&key);

        if self.due.contains_key(&key) {
            return false;
        }

        self.due.insert(key.clone(), now);
        self.backlog.push(&key.namespace, key.clone());
        self.in_backlog.insert(key);
        true
    }

    /// Number of due keys that no worker has.
    fn waiting(&self) -> usize {
        self.ready.count() + self.in_backlog.len()
    }

    fn postpone(&mut self, key: ObjectKey, at: Instant) {
        if self.later_of.get(&key).is_some_and(|earlier| *earlier <= at) {
            return;
        }

        self.cancel_later(&key);
        self.later.insert((at, key.clone()));
        self.later_of.insert(key, at);
    }

    fn cancel_later(&mut self, key: &ObjectKey) {
        if let Some(at) = self.later_of.remove(key) {
            self.later.remove(&(at, key.clone()));
        }
    }

    /// Makes the keys due whose time has come, and returns their number.
    fn wake(&mut self, now: Instant) -> u64 {
        let mut woken = 0;

        while let Some((at, key)) = self.later.pop_first() {
            if at > now {
                self.later.insert((at, key));
                break;
            }

            self.later_of.remove(&key);
            woken += u64::from(self.make_due(key, now));
        }

        woken
    }

    /// Takes the next key, and returns it with the time at which it was added.
    fn take(&mut self, now: Instant) -> Option<(ObjectKey, Instant)> {
        let key = if self.is_turn_of_ready {
            self.pop_ready().or_else(|| self.pop_backlog())?
        } else {
            self.pop_backlog().or_else(|| self.pop_ready())?
        };

        let added = self.due.remove(&key).unwrap_or(now);
        self.taken.insert(key.clone(), now);
        Some((key, added))
    }

    fn pop_ready(&mut self) -> Option<ObjectKey> {
        let key = self.ready.pop()?;
        self.is_turn_of_ready = false;
        Some(key)
    }

    fn pop_backlog(&mut self) -> Option<ObjectKey> {
        self.is_turn_of_ready = true;

        while let Some(key) = self.backlog.pop() {
            if self.in_backlog.remove(&key) {
                return Some(key);
            }
        }

        self.in_backlog.shrink_to_fit();
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn a() -> ObjectKey {
        ObjectKey::new("", "a")
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_is_due_once_and_again_if_it_is_added_while_taken() {
        let queue = WorkQueue::new();
        queue.add(a());
        queue.add(a());
        assert_eq!(queue.next().await, a());
        queue.add(a());
        assert_eq!(queue.depth(), 0);
        queue.done(&a());
        assert_eq!(queue.next().await, a());
        queue.done(&a());
        assert_eq!(queue.depth(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_is_due_at_the_earliest_of_its_times() {
        let queue = WorkQueue::new();
        let begin = Instant::now();
        queue.add_after(a(), Duration::from_secs(9));
        queue.add_after(a(), Duration::from_secs(2));
        queue.add_after(a(), Duration::from_secs(5));
        assert_eq!(queue.next().await, a());
        assert_eq!(begin.elapsed().as_secs(), 2);
        queue.done(&a());
        let nothing = tokio::time::timeout(Duration::from_secs(60), queue.next()).await;
        assert!(nothing.is_err());
    }

    /// The sum of the time and a huge pause overflowed while the queue was locked, which stopped the controller.
    #[tokio::test(start_paused = true)]
    async fn a_key_can_be_postponed_by_any_time() {
        let queue = WorkQueue::new();
        queue.add_after(a(), Duration::MAX);
        assert_eq!(queue.depth(), 0);
        queue.add(a());
        assert_eq!(queue.next().await, a());
    }

    #[tokio::test(start_paused = true)]
    async fn a_queue_counts_keys_and_times() {
        let queue = WorkQueue::new();
        queue.add(a());
        queue.add(a());
        queue.add_after(ObjectKey::new("", "b"), Duration::from_secs(1));
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(queue.next().await, a());
        tokio::time::advance(Duration::from_secs(3)).await;
        let counts = queue.counts();
        assert_eq!((counts.adds, counts.retries, counts.depth), (2, 1, 1));
        assert_eq!(counts.working, (Duration::from_secs(3), Duration::from_secs(3)));
        queue.done(&a());
        assert_eq!(queue.counts().waited.get_sample_sum(), 2.0);
        assert_eq!(queue.counts().worked.get_sample_sum(), 3.0);
        assert_eq!(queue.counts().working.0, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn each_failure_doubles_the_pause_until_the_failures_are_reset() {
        let queue = WorkQueue::new();
        let mut pauses = Vec::new();

        for round in 0..5 {
            if round == 3 {
                queue.forget(&a());
            }

            let begin = Instant::now();
            queue.add_failed(a());
            let key = queue.next().await;
            queue.done(&key);
            pauses.push(begin.elapsed().as_millis());
        }

        assert_eq!(pauses, [5, 10, 20, 5, 10]);
    }

    /// After a start, a new ReplicaSet waited for the first reconcile of all others.
    #[tokio::test(start_paused = true)]
    async fn changes_take_turns_with_the_keys_of_the_first_lists() {
        let queue = WorkQueue::new();
        let key = |name: &str| ObjectKey::new("", name);

        for name in ["old1", "old2", "old3", "changed", "old4", "old1"] {
            queue.add(key(name));
        }

        queue.add_urgent(key("urgent"));
        assert_eq!(queue.next().await, key("old1"));

        queue.add(key("new"));
        queue.add(key("changed"));
        assert_eq!(queue.depth(), 6);

        for name in ["urgent", "old2", "new", "old3", "changed", "old4"] {
            assert_eq!(queue.next().await, key(name));
            queue.done(&key(name));
        }

        assert_eq!(queue.depth(), 0);
        assert_eq!(queue.counts().adds, 7);
    }

    #[tokio::test(start_paused = true)]
    async fn the_keys_of_one_namespace_do_not_delay_another() {
        let queue = WorkQueue::new();
        (0..1000).for_each(|number| queue.add(ObjectKey::new("busy", number.to_string())));
        queue.add(ObjectKey::new("quiet", "a"));

        for expected in ["busy/0", "quiet/a", "busy/1", "busy/2"] {
            assert_eq!(queue.next().await.to_string(), expected);
        }
    }
}
