//! Divides the changes that the kernel does not have yet into steps. Time is an argument.
//!
//! A step has a limited size, and namespaces take turns, so a large Service delays another namespace by one step. If the kernel
//! rejects a step, its Services are tried in halves until those are found that it rejects alone. They keep their rules.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use controller_runtime::fair_queue::FairQueue;
use controller_runtime::panics;
use tokio::time::Instant;

use crate::diff::{FrontendChange, FrontendKey};
use crate::model::{Frontend, FrontendBackends, ServiceId};

/// Size at which a step takes no further change. It is about the number of elements, each of which takes `nft` 20 µs.
pub(super) const STEP_SIZE: usize = 5000;
/// What a backend counts that has its own chain or set.
const CHAIN_SIZE: usize = 10;
/// Time after which a rejected Service is tried again without a change. Each failure costs a rewrite of all rules.
const REJECTED_PAUSE: Duration = Duration::from_secs(600);

/// An address with a port, or a node port. It can pass from one frontend to another.
type FrontendSocket = (Option<IpAddr>, FrontendKey);

#[derive(Default)]
pub(super) struct SyncBacklog {
    waiting: BTreeMap<ServiceId, PendingChanges>,
    /// The Services in `queued`, in their order. Some may have no changes any more.
    order: FairQueue<ServiceId>,
    queued: BTreeSet<ServiceId>,
    /// The sockets that waiting changes give up. No other change may take one first.
    released: BTreeMap<FrontendSocket, (ServiceId, FrontendKey)>,
    /// Groups of Services from a rejected step, each of which gets a step of its own.
    trials: VecDeque<Vec<ServiceId>>,
    rejected: BTreeMap<ServiceId, RejectionBackoff>,
}

/// The changes of one Service. There is at least one.
#[derive(Default)]
struct PendingChanges {
    changes: BTreeMap<FrontendKey, FrontendChange>,
    /// The next step continues here, so that a Service that changes all the time reaches its last ports.
    next: Option<FrontendKey>,
}

struct RejectionBackoff {
    count: u32,
    at: Instant,
    due: Instant,
}

/// Changes that are applied together.
#[derive(Default)]
pub(super) struct SyncBatch {
    pub(super) changes: Vec<FrontendChange>,
    /// The Services that are tried, if this is a trial.
    tried: Option<Vec<ServiceId>>,
    size: usize,
}

impl SyncBacklog {
    /// Replaces the changes of a Service.
    pub(super) fn set(&mut self, id: &ServiceId, changes: Vec<FrontendChange>) {
        let before = self.waiting.remove(id).unwrap_or_default();

        for socket in before.changes.values().flat_map(released) {
            self.released.remove(&socket);
        }

        if changes.iter().all(|change| change.new.is_none()) {
            self.rejected.remove(id);
        } else if let Some(rejection) = self.rejected.get_mut(id) {
            rejection.due = rejection.at + panics::pause(rejection.count);
        }

        changes.into_iter().for_each(|change| self.put(change));

        self.waiting
            .entry(id.clone())
            .and_modify(|waiting| waiting.next = before.next);
    }

    pub(super) fn has(&self, id: &ServiceId) -> bool {
        self.waiting.contains_key(id)
    }

    /// The number of Services with changes, also those that the kernel rejects.
    pub(super) fn services(&self) -> usize {
        self.waiting.len()
    }

    /// Whether a step waits, apart from the rejected Services.
    pub(super) fn has_steps(&self) -> bool {
        !self.trials.is_empty() || !self.queued.is_empty()
    }

    /// One of the Services whose rules the kernel rejects.
    pub(super) fn first_rejected(&self) -> Option<&ServiceId> {
        self.rejected.keys().next()
    }

    /// When [`SyncBacklog::next`] has work.
    pub(super) fn due(&self, now: Instant) -> Option<Instant> {
        if self.has_steps() {
            return Some(now);
        }

        self.rejected.values().map(|rejection| rejection.due).min()
    }

    /// Takes the next step, which may be empty. The caller passes it to [`SyncBacklog::accept`] or [`SyncBacklog::reject`].
    pub(super) fn next(&mut self, now: Instant) -> SyncBatch {
        if self.trials.is_empty()
            && let Some((id, rejection)) = self
                .rejected
                .iter_mut()
                .find(|(_, rejection)| rejection.due <= now)
        {
            rejection.due = now + REJECTED_PAUSE;
            self.trials.push_back(vec![id.clone()]);
        }

        let mut step = SyncBatch {
            tried: self.trials.pop_front(),
            ..SyncBatch::default()
        };

        if let Some(tried) = step.tried.clone() {
            tried.iter().for_each(|id| self.take_of(id, &mut step));
            return step;
        }

        let mut unfinished = Vec::new();

        while step.size < STEP_SIZE
            && let Some(id) = self.order.pop()
        {
            self.queued.remove(&id);

            if !self.rejected.contains_key(&id) {
                self.take_of(&id, &mut step);
                unfinished.push(id);
            }
        }

        unfinished.iter().for_each(|id| self.queue(id));
        step
    }

    pub(super) fn accept(&mut self, step: &SyncBatch) {
        for id in step.tried.iter().flatten() {
            self.rejected.remove(id);
            self.queue(id);
        }
    }

    /// Takes back a step that has failed. Returns a Service if that is the cause.
    pub(super) fn reject(
        &mut self,
        SyncBatch { changes, tried, .. }: SyncBatch,
        now: Instant,
    ) -> Option<ServiceId> {
        let ids: BTreeSet<ServiceId> = changes.iter().map(|change| change.service.clone()).collect();

        for mut change in changes.into_iter().rev() {
            // A frontend that was only removed for its sockets has the rest of its change still waiting.
            if let Some(rest) = self.take(&change.service, change.key) {
                change.new = rest.new;
            }

            // The next step begins with the same changes.
            let id = change.service.clone();
            let key = change.key;
            self.put(change);

            self.waiting
                .entry(id)
                .and_modify(|waiting| waiting.next = Some(key));
        }

        if let Some([id]) = tried.as_deref() {
            let count = self
                .rejected
                .get(id)
                .map_or(1, |before| before.count.saturating_add(1));

            self.rejected.insert(
                id.clone(),
                RejectionBackoff {
                    count,
                    at: now,
                    due: now + REJECTED_PAUSE,
                },
            );

            return Some(id.clone());
        }

        // A single Service is tried once more, because the cause may have been another program.
        let suspects = tried.unwrap_or_else(|| {
            ids.into_iter()
                .filter(|id| !self.rejected.contains_key(id))
                .collect()
        });

        self.trials.extend(
            suspects
                .chunks(suspects.len().div_ceil(2).max(1))
                .map(<[_]>::to_vec),
        );

        None
    }

    /// Adds changes of a Service to a step: one, and more while the step has room.
    fn take_of(&mut self, id: &ServiceId, step: &mut SyncBatch) {
        while let Some(PendingChanges { changes, next }) = self.waiting.get(id) {
            let after = next.and_then(|next| changes.range(next..).next());

            let key = *after
                .or(changes.first_key_value())
                .expect("a waiting Service has a change")
                .0;

            let mut needed: Vec<_> = self.take(id, key).into_iter().collect();

            self.waiting
                .entry(id.clone())
                .and_modify(|waiting| waiting.next = Some(key));

            while let Some(change) = needed.pop() {
                step.size += size(&change);

                for socket in change.new.iter().flat_map(sockets) {
                    needed.extend(self.take_holder(socket, step));
                }

                step.changes.push(change);
            }

            if step.size >= STEP_SIZE {
                return;
            }
        }
    }

    /// Takes the change that gives up a socket. If it must not be in this step, its frontend is removed until its turn.
    fn take_holder(&mut self, socket: FrontendSocket, step: &SyncBatch) -> Option<FrontendChange> {
        let (id, key) = self.released.get(&socket)?.clone();
        let change = self.take(&id, key)?;

        let is_wanted = step
            .tried
            .as_ref()
            .map_or(!self.rejected.contains_key(&id), |tried| tried.contains(&id));

        if change.new.is_none() || (is_wanted && step.size < 4 * STEP_SIZE) {
            return Some(change);
        }

        let FrontendChange {
            service, old, new, ..
        } = change;

        self.put(FrontendChange {
            service: id,
            key,
            old: None,
            new,
        });

        Some(FrontendChange {
            service,
            key,
            old,
            new: None,
        })
    }

    fn put(&mut self, change: FrontendChange) {
        let id = change.service.clone();

        self.released
            .extend(released(&change).map(|socket| (socket, (id.clone(), change.key))));

        self.waiting
            .entry(id.clone())
            .or_default()
            .changes
            .insert(change.key, change);

        self.queue(&id);
    }

    fn take(&mut self, id: &ServiceId, key: FrontendKey) -> Option<FrontendChange> {
        let changes = &mut self.waiting.get_mut(id)?.changes;
        let change = changes.remove(&key)?;

        if changes.is_empty() {
            self.waiting.remove(id);
        }

        released(&change).for_each(|socket| drop(self.released.remove(&socket)));
        Some(change)
    }

    fn queue(&mut self, id: &ServiceId) {
        if self.has(id) && !self.rejected.contains_key(id) && self.queued.insert(id.clone()) {
            self.order.push(&id.namespace, id.clone());
        }
    }
}

fn sockets(
    Frontend {
        cluster,
        external,
        port,
        family,
        ..
    }: &Frontend,
) -> impl Iterator<Item = FrontendSocket> {
    let addresses = cluster
        .iter()
        .chain(external)
        .map(|address| (Some(*address), port.port));

    let all = addresses.chain(port.node_port.map(|number| (None, number)));
    all.map(|(address, number)| (address, (*family, port.protocol, number)))
}

fn released(change: &FrontendChange) -> impl Iterator<Item = FrontendSocket> {
    let kept: BTreeSet<FrontendSocket> = change
        .old
        .iter()
        .flat_map(|_| &change.new)
        .flat_map(sockets)
        .collect();

    change
        .old
        .iter()
        .flat_map(sockets)
        .filter(move |socket| !kept.contains(socket))
}

/// Estimates the work for a change, in the proxy and in the kernel.
pub(super) fn size(change: &FrontendChange) -> usize {
    let of = |frontend: &Frontend| {
        let backends = if let FrontendBackends::To(backends) = &frontend.anywhere {
            backends.len()
        } else {
            0
        };

        let chains = if frontend.affinity.is_some() || frontend.external_local {
            backends
        } else {
            0
        };

        let sources = frontend.guard.as_ref().map_or(0, |guard| guard.sources.len());
        sockets(frontend).count() * (backends + 2) + chains * CHAIN_SIZE + sources
    };

    change.old.iter().chain(&change.new).map(of).sum()
}
