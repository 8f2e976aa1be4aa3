//! One watch: a position in the shared history, with a limit for how far it may lag behind.
//!
//! This module decides which changes a watcher receives next and when it is disconnected. A watcher never delays
//! `apply`.
//!
//! Upstream: `k8s.io/apiserver/pkg/storage/cacher`, `go.etcd.io/etcd/server/v3/storage/mvcc`.

use std::sync::Arc;

use mvcc::{Change, Compacted, Interest, RecentHistory, Revision};

use crate::error::WatchEnd;
use crate::hub::{Subscription, TopicKey};
use crate::machine::PublishedState;

/// Maximum number of changes that are returned at once. Large enough that a slow reader catches up with few locks, and
/// small enough that it can be stopped in between.
const BATCH_MAX: usize = 256;

/// A watch on an interest. It ends when it is dropped.
pub struct StoreWatcher {
    shared: Arc<PublishedState>,
    interest: Interest,
    subject: TopicKey,
    subscription: Subscription,
    /// The history at the start of the watch. It is read before the topic.
    backlog: Option<RecentHistory>,
    /// The revision up to which all changes have been delivered.
    delivered: Revision,
}

impl StoreWatcher {
    pub(crate) fn new(
        shared: Arc<PublishedState>,
        interest: Interest,
        after: Revision,
    ) -> Result<Self, Compacted> {
        Self::start(shared, TopicKey::new(&interest, None), interest, after)
    }

    /// Continues a watch of a whole resource only for the objects with this name, in any namespace. Other changes then wake
    /// no task. A watch of another interest continues as it is.
    pub fn named(self, name: &str) -> Result<Self, Compacted> {
        let subject = TopicKey::new(&self.interest, Some(name.into()));

        Self::start(
            self.shared.clone(),
            subject,
            self.interest.clone(),
            self.delivered,
        )
    }

    fn start(
        shared: Arc<PublishedState>,
        subject: TopicKey,
        interest: Interest,
        after: Revision,
    ) -> Result<Self, Compacted> {
        let subscription = shared.hub.join(&subject);
        let history = shared.state().history().clone();

        let watcher = Self {
            shared,
            interest,
            subject,
            subscription,
            backlog: Some(history),
            delivered: after,
        };

        let history = watcher.backlog.as_ref().expect("set above");

        if after < history.oldest() {
            return Err(Compacted {
                oldest: history.oldest(),
            });
        }

        Ok(watcher)
    }

    /// Waits for the next changes, and returns at least one, in order of revision. No change is lost if the future is
    /// dropped.
    pub async fn next(&mut self) -> Result<Vec<Arc<Change>>, WatchEnd> {
        loop {
            let changes = self.try_next()?;

            if !changes.is_empty() {
                return Ok(changes);
            }

            self.changed().await;
        }
    }

    /// Waits until [`StoreWatcher::try_next`] may have a change or an end.
    pub async fn changed(&self) {
        // Created before the check, so that a change in between wakes this task.
        let changed = self.subscription.topic.changed.notified();

        if self.is_drained() {
            changed.await;
        }
    }

    /// The number of watchers that the next change wakes together with this one, itself included; none while it is behind.
    pub fn woken_together(&self) -> usize {
        if self.is_drained() {
            self.subscription.topic.watchers()
        } else {
            0
        }
    }

    fn is_drained(&self) -> bool {
        self.backlog.is_none() && self.subscription.topic.is_drained(self.subscription.position)
    }

    /// The changes that are available now, possibly none.
    pub fn try_next(&mut self) -> Result<Vec<Arc<Change>>, WatchEnd> {
        if self.is_drained() {
            return Ok(Vec::new());
        }

        let before = self.delivered;
        let mut changes = self.catch_up();

        if changes.is_empty() {
            changes = self.follow()?;
        }

        debug_assert!(
            changes.first().is_none_or(|first| first.revision > before),
            "no change is delivered twice"
        );

        debug_assert!(
            changes.is_sorted_by(|a, b| a.revision < b.revision),
            "changes are delivered in order"
        );

        debug_assert!(
            changes.last().is_none_or(|last| last.revision <= self.delivered),
            "a watch resumes after everything that it has delivered"
        );

        assert!(self.delivered >= before, "a watch never goes back");
        Ok(changes)
    }

    /// The revision up to which every change that concerns this watch has been delivered, and after which it may be
    /// resumed. It also advances when other objects change.
    pub fn progress(&self) -> Revision {
        // Read before the topic, so that changes that are dispatched in between have a higher revision.
        let dispatched = self.shared.hub.dispatched();

        if self.is_drained() {
            return self.delivered.max(dispatched);
        }

        if self.backlog.is_some() || self.subscription.topic.broken(self.subscription.position) {
            return self.delivered;
        }

        match self.subscription.topic.peek(self.subscription.position) {
            Some(next) => self.delivered.max(Revision(next.0 - 1)),
            None => self.delivered.max(dispatched),
        }
    }

    /// Changes whenever a quarter of the history has been replaced. A client that then learns [`StoreWatcher::progress`] can resume
    /// its watch, however long it has had no change.
    pub fn progress_due(&self) -> tokio::sync::watch::Receiver<()> {
        self.shared.progress_due.subscribe()
    }

    /// Reads the changes from before the subscription from history.
    fn catch_up(&mut self) -> Vec<Arc<Change>> {
        let Some(history) = &self.backlog else {
            return Vec::new();
        };

        let until = self.subscription.joined;

        let changes: Vec<Arc<Change>> = history
            .concerning(&self.interest, self.delivered)
            .expect("checked when the watch began")
            .take_while(|change| change.revision <= until)
            .filter(|change| self.subject.admits(change))
            .take(BATCH_MAX)
            .cloned()
            .collect();

        if changes.len() < BATCH_MAX {
            self.backlog = None;
            self.delivered = self.delivered.max(until);
        } else if let Some(last) = changes.last() {
            self.delivered = last.revision;
        }

        changes
    }

    /// Reads the changes since the subscription from the topic.
    fn follow(&mut self) -> Result<Vec<Arc<Change>>, WatchEnd> {
        let revisions =
            self.subscription
                .topic
                .read(self.subscription.position, self.delivered, BATCH_MAX)?;

        let state = self.shared.state();
        let mut changes = Vec::with_capacity(revisions.len());

        for revision in revisions {
            if revision > self.delivered {
                let Some(change) = state.history().at(revision) else {
                    let end = WatchEnd::Lagged {
                        resume: self.delivered,
                    };

                    return if changes.is_empty() { Err(end) } else { Ok(changes) };
                };

                changes.push(change.clone());
                self.delivered = revision;
            }

            self.subscription.position += 1;
        }

        Ok(changes)
    }
}

impl Drop for StoreWatcher {
    fn drop(&mut self) {
        self.shared.hub.leave(&self.subject, &self.subscription.topic);
    }
}

impl std::fmt::Debug for StoreWatcher {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Watcher")
            .field("interest", &self.interest)
            .finish_non_exhaustive()
    }
}
