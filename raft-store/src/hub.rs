//! Notifies watchers of changes, through one topic for each interest that is being watched.
//!
//! A change is looked up in each index by which its resource is watched. Its cost therefore depends on the watchers that
//! receive it and not on the number of all watchers. A topic contains only revisions; the changes are in the shared history.
//! The hub never waits for a watcher: it removes the oldest revision of a full topic, and a watcher that has not read
//! it yet is disconnected at its next read.
//!
//! Lock order: the map of topics, then the log of one topic. No lock is held across an await.
//!
//! Upstream: `k8s.io/apiserver/pkg/storage/cacher`, `go.etcd.io/etcd/server/v3/storage/mvcc`.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use mvcc::{Change, Interest, Revision};
use tokio::sync::Notify;

use crate::env::HashSeed;
use crate::error::WatchEnd;

/// Number of changes that a watcher may lag behind before it is disconnected. At 1 KiB per change this is 4 MiB of
/// history per watcher; a client that slow should list again.
pub(crate) const WATCH_BACKLOG_MAX: usize = 4096;

/// Debug builds check all topics at each new or ended watch while there are at most this many. A server has thousands.
const CHECKED_TOPICS_MAX: usize = 32;

/// The topics, and the revision up to which changes have been dispatched to them.
pub(crate) struct WatchHub {
    topics: Mutex<Topics>,
    /// Every change up to this revision is in the topics that it concerns. Written with the lock held, read without it.
    dispatched: AtomicU64,
}

struct Topics {
    by_resource: HashMap<Arc<str>, ResourceTopics, HashSeed>,
    of_any_resource: ResourceTopics,
    stopped: bool,
}

/// The topics of a resource. No index is empty, and a kind has few attributes.
#[derive(Default)]
struct ResourceTopics(Vec<(TopicIndex, TopicsByValue)>);

type TopicsByValue = HashMap<IndexValue, Arc<Topic>, HashSeed>;

/// The property by which a topic selects objects.
#[derive(Clone, PartialEq)]
enum TopicIndex {
    All,
    Namespace,
    Name,
    Object,
    Attribute(Arc<str>),
    Owner,
}

/// A value of such a property. Only that of an object has a second part: its namespace.
type IndexValue = (Arc<str>, Option<Arc<str>>);

/// The changes that a topic contains.
pub(crate) struct TopicKey {
    resource: Option<Arc<str>>,
    index: TopicIndex,
    value: IndexValue,
}

/// The recent changes of one interest.
pub(crate) struct Topic {
    log: Mutex<TopicLog>,
    /// The position after the last revision, or `u64::MAX` after the end. A watcher without news reads only this.
    next_position: AtomicU64,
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

impl TopicKey {
    /// A `name` narrows the interest in a whole resource to the objects that have it, in any namespace.
    pub(crate) fn new(interest: &Interest, name: Option<Arc<str>>) -> Self {
        let (resource, index, value) = match (interest.clone(), name) {
            (Interest::Resource(resource), Some(name)) => (Some(resource), TopicIndex::Name, (name, None)),
            (Interest::Resource(resource), None) => {
                (Some(resource.clone()), TopicIndex::All, (resource, None))
            }
            (Interest::Namespace { resource, namespace }, _) => {
                (Some(resource), TopicIndex::Namespace, (namespace, None))
            }
            (Interest::Object(key), _) => (
                Some(key.resource),
                TopicIndex::Object,
                (key.name, Some(key.namespace)),
            ),
            (
                Interest::Attribute {
                    resource,
                    name,
                    value,
                },
                _,
            ) => (Some(resource), TopicIndex::Attribute(name), (value, None)),
            (Interest::Owner(uid), _) => (None, TopicIndex::Owner, (uid, None)),
        };

        Self {
            resource,
            index,
            value,
        }
    }

    /// Whether a change that concerns the interest has the name, if there is one.
    pub(crate) fn admits(&self, change: &Change) -> bool {
        self.index != TopicIndex::Name || self.value.0 == change.key().name
    }
}

impl WatchHub {
    pub(crate) fn new(seed: HashSeed, revision: Revision) -> Self {
        let topics = Topics {
            by_resource: HashMap::with_hasher(seed),
            of_any_resource: ResourceTopics::default(),
            stopped: false,
        };

        Self {
            topics: Mutex::new(topics),
            dispatched: AtomicU64::new(revision.0),
        }
    }

    /// The revision up to which all changes have been dispatched.
    pub(crate) fn dispatched(&self) -> Revision {
        Revision(self.dispatched.load(Ordering::Acquire))
    }

    /// Subscribes to the topic of a key. No change is lost between `joined` and the first position.
    pub(crate) fn join(&self, key: &TopicKey) -> Subscription {
        let mut topics = lock(&self.topics);
        let stopped = topics.stopped;
        let seed = *topics.by_resource.hasher();

        let indexes = match &key.resource {
            Some(resource) => topics.by_resource.entry(resource.clone()).or_default(),
            None => &mut topics.of_any_resource,
        };

        let topic = indexes.topic(key, seed);

        if stopped {
            topic.end(TopicEnd::Stopped);
        }

        let position = {
            let mut log = lock(&topic.log);
            log.watchers += 1;
            log.next_position()
        };

        topics.debug_check();

        Subscription {
            topic,
            position,
            joined: self.dispatched(),
        }
    }

    /// Ends a subscription. The topic is removed with its last watcher.
    pub(crate) fn leave(&self, key: &TopicKey, topic: &Arc<Topic>) {
        let mut topics = lock(&self.topics);
        topics.debug_check();

        let mut log = lock(&topic.log);
        assert!(log.watchers > 0, "a watcher leaves its topic once");
        log.watchers -= 1;

        if log.watchers > 0 {
            return;
        }

        let Some(resource) = &key.resource else {
            return topics.of_any_resource.remove(key, topic);
        };

        if let Some(indexes) = topics.by_resource.get_mut(resource) {
            indexes.remove(key, topic);

            if indexes.0.is_empty() {
                topics.by_resource.remove(resource);
            }
        }
    }

    /// Notifies the watchers of changes, which must already be readable.
    pub(crate) fn dispatch<'a>(&self, changes: impl Iterator<Item = &'a Arc<Change>>, until: Revision) {
        let mut woken: Vec<Arc<Topic>> = Vec::new();
        let topics = lock(&self.topics);
        let before = self.dispatched();

        for change in changes {
            assert!(
                change.revision <= until,
                "a change is readable before it is dispatched"
            );

            let mut publish = |topic: &Arc<Topic>| {
                if topic.push(change.revision).is_none_or(|last| last <= before) {
                    woken.push(topic.clone());
                }
            };

            topics.of_any_resource.concerned(change, &mut publish);

            if let Some(indexes) = topics.by_resource.get(&change.key().resource) {
                indexes.concerned(change, &mut publish);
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
        topics.by_resource.clear();
        topics.of_any_resource.0.clear();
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
    fn end_all(&self, end: TopicEnd) {
        for topic in self.iter() {
            topic.end(end);
        }
    }

    fn resources(&self) -> impl Iterator<Item = &ResourceTopics> {
        self.by_resource.values().chain([&self.of_any_resource])
    }

    fn iter(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.resources()
            .flat_map(|resource| &resource.0)
            .flat_map(|(_, topics)| topics.values())
    }

    fn debug_check(&self) {
        if cfg!(debug_assertions) && self.iter().nth(CHECKED_TOPICS_MAX).is_none() {
            self.check();
        }
    }

    /// Asserts that nothing remains of ended watches, and that each topic announces its position. The caller must not hold
    /// the lock of a topic.
    fn check(&self) {
        for resource in self.by_resource.values() {
            assert!(!resource.0.is_empty(), "a resource without topics is absent");
        }

        for resource in self.resources() {
            for (at, (index, topics)) in resource.0.iter().enumerate() {
                let is_repeated = resource.0[..at].iter().any(|(earlier, _)| earlier == index);

                assert!(!is_repeated, "a resource has each index once");
                assert!(!topics.is_empty(), "an index without topics is absent");
            }
        }

        for topic in self.iter() {
            let log = lock(&topic.log);
            assert!(log.watchers > 0, "a topic without watchers is absent");

            if self.stopped {
                assert!(log.end.is_some(), "a stopped hub has ended every topic");
            }

            let expected = match log.end {
                Some(_) => u64::MAX,
                None => log.next_position(),
            };

            assert_eq!(
                topic.next_position.load(Ordering::SeqCst),
                expected,
                "a topic announces the position after its last revision"
            );
        }
    }
}

impl ResourceTopics {
    /// The topic of a key, which is created if there is none.
    fn topic(&mut self, key: &TopicKey, seed: HashSeed) -> Arc<Topic> {
        let at = self
            .0
            .iter()
            .position(|(index, _)| *index == key.index)
            .unwrap_or_else(|| {
                self.0.reserve_exact(1);
                self.0.push((key.index.clone(), HashMap::with_hasher(seed)));
                self.0.len() - 1
            });

        self.0[at]
            .1
            .entry(key.value.clone())
            .or_insert_with(Topic::new)
            .clone()
    }

    /// Removes a topic, unless another one has taken its place.
    fn remove(&mut self, key: &TopicKey, topic: &Arc<Topic>) {
        if let Some((_, topics)) = self.0.iter_mut().find(|(index, _)| *index == key.index)
            && topics
                .get(&key.value)
                .is_some_and(|current| Arc::ptr_eq(current, topic))
        {
            topics.remove(&key.value);
            self.0.retain(|(_, topics)| !topics.is_empty());
        }
    }

    /// Visits the topics to which the object belongs after the change, or did before it. One may be visited twice.
    fn concerned(&self, change: &Change, visit: &mut impl FnMut(&Arc<Topic>)) {
        let key = change.key();

        let versions = || {
            [&change.entry]
                .into_iter()
                .chain(&change.previous)
                .map(|entry| &entry.object)
        };

        for (index, topics) in &self.0 {
            let mut find = |value: &Arc<str>, namespace: Option<&Arc<str>>| {
                topics
                    .get(&(value.clone(), namespace.cloned()))
                    .into_iter()
                    .for_each(&mut *visit);
            };

            match index {
                TopicIndex::All => topics.values().for_each(&mut *visit),
                TopicIndex::Namespace => find(&key.namespace, None),
                TopicIndex::Name => find(&key.name, None),
                TopicIndex::Object => find(&key.name, Some(&key.namespace)),
                TopicIndex::Attribute(wanted) => {
                    let mut last = None;

                    for (_, value) in versions()
                        .flat_map(|object| &object.attributes)
                        .filter(|(name, _)| name == wanted)
                    {
                        if last.replace(value) != Some(value) {
                            find(value, None);
                        }
                    }
                }
                TopicIndex::Owner => versions()
                    .flat_map(|object| &object.owners)
                    .for_each(|uid| find(uid, None)),
            }
        }
    }
}

impl Topic {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            log: Mutex::default(),
            next_position: AtomicU64::new(0),
            changed: Notify::new(),
        })
    }

    /// Adds a revision unless it is the last one already, and returns the one that was the last.
    fn push(&self, revision: Revision) -> Option<Revision> {
        let mut log = lock(&self.log);
        let last = log.revisions.back().copied();

        if last != Some(revision) {
            log.push(revision);

            self.next_position
                .fetch_max(log.next_position(), Ordering::SeqCst);
        }

        last
    }

    fn end(&self, end: TopicEnd) {
        lock(&self.log).end = Some(end);
        self.next_position.store(u64::MAX, Ordering::SeqCst);
        self.changed.notify_waiters();
    }

    /// Whether a watcher at a position has read everything, and the topic goes on.
    pub(crate) fn is_drained(&self, position: u64) -> bool {
        self.next_position.load(Ordering::SeqCst) == position
    }

    /// Returns at most `max` revisions from a position on. The end of the topic is reported after all its revisions.
    pub(crate) fn read(
        &self,
        position: u64,
        resume: Revision,
        max: usize,
    ) -> Result<Vec<Revision>, WatchEnd> {
        let mut log = lock(&self.log);

        assert!(
            position <= log.next_position(),
            "a watcher never reads ahead of its topic"
        );

        if position < log.start {
            return Err(WatchEnd::Lagged { resume });
        }

        let taken = usize::try_from(position - log.start).expect("an index into memory");
        let revisions: Vec<_> = log.revisions.iter().skip(taken).take(max).copied().collect();

        // Each node has topics of its own, which would all grow to the limit.
        if log.watchers == 1 {
            log.revisions.drain(..taken);
            log.start = position;
        }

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

    pub(crate) fn watchers(&self) -> usize {
        lock(&self.log).watchers
    }

    /// Whether a watcher at a position has lost revisions, or the topic has ended.
    pub(crate) fn broken(&self, position: u64) -> bool {
        let log = lock(&self.log);
        position < log.start || log.end.is_some()
    }
}

impl TopicLog {
    fn push(&mut self, revision: Revision) {
        assert!(
            self.revisions.back() < Some(&revision),
            "a topic's revisions are in ascending order"
        );

        self.revisions.push_back(revision);

        if self.revisions.len() > WATCH_BACKLOG_MAX {
            self.revisions.pop_front();
            self.start += 1;
        }

        assert!(
            self.revisions.len() <= WATCH_BACKLOG_MAX,
            "the backlog of a topic is bounded"
        );
    }

    fn next_position(&self) -> u64 {
        self.start + self.revisions.len() as u64
    }
}

/// Locks a mutex. It can only be poisoned by a panic that has already ended the store.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic while the lock is held")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "a topic without watchers is absent")]
    fn the_check_finds_a_topic_that_has_outlived_its_watchers() {
        let hub = WatchHub::new(HashSeed(0), Revision::ZERO);
        let subscription = hub.join(&TopicKey::new(&Interest::Resource("pods".into()), None));

        lock(&subscription.topic.log).watchers = 0;

        lock(&hub.topics).check();
    }
}
