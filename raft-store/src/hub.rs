//! Notifies watchers of changes, through one topic for each interest that is being watched.
//!
//! A change is looked up under every interest that it concerns. Its cost therefore depends on the watchers that receive
//! it and not on the number of all watchers. A topic contains only revisions; the changes are in the shared history.
//! The hub never waits for a watcher: it removes the oldest revision of a full topic, and a watcher that has not read
//! it yet is disconnected at its next read.
//!
//! Lock order: the map of topics, then the log of one topic. No lock is held across an await.
//!
//! Upstream: `k8s.io/apiserver/pkg/storage/cacher`, `go.etcd.io/etcd/server/v3/storage/mvcc`.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use mvcc::{Change, Interest, Object, Revision};
use tokio::sync::Notify;

use crate::error::WatchEnd;
use crate::seams::HashSeed;

/// Number of changes that a watcher may lag behind before it is disconnected. At 1 KiB per change this is 4 MiB of
/// history per watcher; a client that slow should list again.
pub(crate) const WATCH_BACKLOG_MAX: usize = 4096;

/// The topics, and the revision up to which changes have been dispatched to them.
pub(crate) struct Hub {
    topics: Mutex<Topics>,
    /// Every change up to this revision is in the topics that it concerns. Written with the lock held, read without it.
    dispatched: AtomicU64,
}

struct Topics {
    by_interest: HashMap<Interest, Arc<Topic>, HashSeed>,
    stopped: bool,
}

/// The recent changes of one interest.
pub(crate) struct Topic {
    log: Mutex<TopicLog>,
    /// Wakes the watchers of this topic.
    pub(crate) changed: Notify,
}

#[derive(Default)]
struct TopicLog {
    /// Position of the first revision in `revisions`. Positions count from the creation of the topic.
    start: u64,
    revisions: VecDeque<Revision>,
    end: Option<TopicEnd>,
    watchers: usize,
}

#[derive(Clone, Copy)]
enum TopicEnd {
    Stopped,
    Gone { oldest: Revision },
}

/// A watcher's subscription to a topic.
pub(crate) struct Subscription {
    pub(crate) topic: Arc<Topic>,
    /// Position of the next revision to deliver.
    pub(crate) position: u64,
    /// This watcher reads the changes up to this revision from history, and later ones from the topic.
    pub(crate) joined: Revision,
}

impl Hub {
    pub(crate) fn new(seed: HashSeed, revision: Revision) -> Self {
        let topics = Topics { by_interest: HashMap::with_hasher(seed), stopped: false };
        Self { topics: Mutex::new(topics), dispatched: AtomicU64::new(revision.0) }
    }

    /// The revision up to which all changes have been dispatched.
    pub(crate) fn dispatched(&self) -> Revision {
        Revision(self.dispatched.load(Ordering::Acquire))
    }

    /// Subscribes to an interest. No change is lost between `joined` and the first position.
    pub(crate) fn join(&self, interest: &Interest) -> Subscription {
        let mut topics = lock(&self.topics);
        let stopped = topics.stopped;
        let topic = topics.by_interest.entry(interest.clone()).or_insert_with(Topic::new).clone();
        let position = {
            let mut log = lock(&topic.log);
            log.watchers += 1;
            if stopped {
                log.end = Some(TopicEnd::Stopped);
            }
            log.next_position()
        };
        Subscription { topic, position, joined: self.dispatched() }
    }

    /// Ends a subscription. The topic is removed with its last watcher.
    pub(crate) fn leave(&self, interest: &Interest, topic: &Arc<Topic>) {
        let mut topics = lock(&self.topics);
        let mut log = lock(&topic.log);
        assert!(log.watchers > 0, "a watcher leaves its topic once");
        log.watchers -= 1;
        let current = topics.by_interest.get(interest).is_some_and(|current| Arc::ptr_eq(current, topic));
        if log.watchers == 0 && current {
            topics.by_interest.remove(interest);
        }
    }

    /// Notifies the watchers of changes, which must already be readable.
    pub(crate) fn dispatch<'a>(&self, changes: impl Iterator<Item = &'a Arc<Change>>, until: Revision) {
        let mut woken: Vec<Arc<Topic>> = Vec::new();
        let topics = lock(&self.topics);
        if !topics.by_interest.is_empty() {
            for change in changes {
                assert!(change.revision <= until, "a change is readable before it is dispatched");
                topics.publish(change, &mut woken);
            }
        }
        self.dispatched.store(until.0, Ordering::Release);
        drop(topics);
        for topic in woken {
            topic.changed.notify_waiters();
        }
    }

    /// Ends every watch, because changes between the delivered ones and the next ones are missing.
    pub(crate) fn lose_history(&self, oldest: Revision, until: Revision) {
        let mut topics = lock(&self.topics);
        topics.end_all(TopicEnd::Gone { oldest });
        topics.by_interest.clear();
        self.dispatched.store(until.0, Ordering::Release);
    }

    /// Ends every watch, including those that start later.
    pub(crate) fn stop(&self) {
        let mut topics = lock(&self.topics);
        topics.stopped = true;
        topics.end_all(TopicEnd::Stopped);
    }
}

impl Topics {
    fn publish(&self, change: &Change, woken: &mut Vec<Arc<Topic>>) {
        let key = change.key();
        let resource = &key.resource;
        self.push(&Interest::Resource(resource.clone()), change, woken);
        let namespace = key.namespace.clone();
        self.push(&Interest::Namespace { resource: resource.clone(), namespace }, change, woken);
        self.push(&Interest::Object(key.clone()), change, woken);
        self.publish_indexes(&change.entry.object, change, woken);
        if let Some(previous) = &change.previous {
            self.publish_indexes(&previous.object, change, woken);
        }
    }

    fn publish_indexes(&self, object: &Object, change: &Change, woken: &mut Vec<Arc<Topic>>) {
        let resource = &object.key.resource;
        for (name, value) in &object.attributes {
            let (resource, name, value) = (resource.clone(), name.clone(), value.clone());
            self.push(&Interest::Attribute { resource, name, value }, change, woken);
        }
        for owner in &object.owners {
            self.push(&Interest::Owner(owner.clone()), change, woken);
        }
    }

    fn push(&self, interest: &Interest, change: &Change, woken: &mut Vec<Arc<Topic>>) {
        let Some(topic) = self.by_interest.get(interest) else { return };
        if lock(&topic.log).push(change.revision) {
            woken.push(topic.clone());
        }
    }

    fn end_all(&self, end: TopicEnd) {
        for topic in self.by_interest.values() {
            lock(&topic.log).end = Some(end);
            topic.changed.notify_waiters();
        }
    }
}

impl Topic {
    fn new() -> Arc<Self> {
        Arc::new(Self { log: Mutex::new(TopicLog::default()), changed: Notify::new() })
    }

    /// Returns at most `max` revisions from a position on. The end of the topic is reported after all its revisions.
    pub(crate) fn read(
        &self,
        position: u64,
        resume: Revision,
        max: usize,
    ) -> Result<Vec<Revision>, WatchEnd> {
        let log = lock(&self.log);
        assert!(position <= log.next_position(), "a watcher never reads ahead of its topic");
        if position < log.start {
            return Err(WatchEnd::Lagged { resume });
        }
        let taken = usize::try_from(position - log.start).expect("an index into memory");
        let revisions: Vec<_> = log.revisions.iter().skip(taken).take(max).copied().collect();
        match (revisions.is_empty(), log.end) {
            (true, Some(TopicEnd::Stopped)) => Err(WatchEnd::Stopped),
            (true, Some(TopicEnd::Gone { oldest })) => Err(WatchEnd::Gone { resume, oldest }),
            _ => Ok(revisions),
        }
    }

    /// The revision at a position: the next one that a watcher at this position receives.
    pub(crate) fn peek(&self, position: u64) -> Option<Revision> {
        let log = lock(&self.log);
        let index = usize::try_from(position.checked_sub(log.start)?).expect("an index into memory");
        log.revisions.get(index).copied()
    }

    /// Whether a watcher at a position has lost revisions, or the topic has ended.
    pub(crate) fn broken(&self, position: u64) -> bool {
        let log = lock(&self.log);
        position < log.start || log.end.is_some()
    }
}

impl TopicLog {
    /// Adds a revision. Returns false if it is already there, because both the content and the previous content of the
    /// change belong to the interest.
    fn push(&mut self, revision: Revision) -> bool {
        if self.revisions.back() == Some(&revision) {
            return false;
        }
        assert!(self.revisions.back() < Some(&revision), "a topic's revisions are in ascending order");
        self.revisions.push_back(revision);
        if self.revisions.len() > WATCH_BACKLOG_MAX {
            self.revisions.pop_front();
            self.start += 1;
        }
        assert!(self.revisions.len() <= WATCH_BACKLOG_MAX, "the backlog of a topic is bounded");
        true
    }

    fn next_position(&self) -> u64 {
        self.start + self.revisions.len() as u64
    }
}

/// Locks a mutex. It can only be poisoned by a panic that has already ended the store.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic while the lock is held")
}
