//! Admits requests while the sum of their weights is within a limit, by weighted fair queuing: each party advances its own
//! virtual time by the weight of its requests, and the request that ends first in virtual time is next. A party with many
//! or heavy requests therefore delays mostly itself, and every request gets its turn.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::sync::oneshot;

use parking_lot::{Mutex, MutexGuard};

pub(crate) struct WeightedQueue {
    weight_max: usize,
    state: Mutex<WeightedQueueState>,
}

/// A request that waits or runs, until this is dropped.
pub(crate) struct QueuePermit {
    queue: Arc<WeightedQueue>,
    party: Arc<str>,
    weight: usize,
    place: QueuePosition,
}

/// The virtual time at which a request ends, and its number.
type QueuePosition = (u64, u64);

/// The memory for open requests bounds the number of waiting ones.
#[derive(Default)]
struct WeightedQueueState {
    waiting: BTreeMap<QueuePosition, QueueWaiter>,
    /// The parties with a request.
    parties: HashMap<Arc<str>, PartyLoad, foldhash::fast::RandomState>,
    running: usize,
    now: u64,
    entered: u64,
}

struct QueueWaiter {
    party: Arc<str>,
    weight: usize,
    admitted: oneshot::Sender<()>,
}

#[derive(Default)]
struct PartyLoad {
    requests: usize,
    running: usize,
    /// The virtual time at which its last request ends.
    ends: u64,
}

impl WeightedQueue {
    pub(crate) fn new(weight_max: usize) -> Arc<Self> {
        Arc::new(Self {
            weight_max,
            state: Mutex::default(),
        })
    }

    /// Waits for a turn. However heavy a request is, it leaves a third to others, in which no second one like it fits.
    pub(crate) async fn enter(self: &Arc<Self>, party: &str, weight: usize) -> QueuePermit {
        let party = Arc::<str>::from(party);
        let weight = weight.min(self.weight_max / 3 * 2);
        let (admitted, admission) = oneshot::channel();

        let place = self.state().push(
            QueueWaiter {
                party: party.clone(),
                weight,
                admitted,
            },
            self.weight_max,
        );

        let turn = QueuePermit {
            queue: self.clone(),
            party,
            weight,
            place,
        };

        admission
            .await
            .expect("a waiting request is removed only with its turn");

        turn
    }

    fn state(&self) -> MutexGuard<'_, WeightedQueueState> {
        self.state.lock()
    }
}

impl Drop for QueuePermit {
    fn drop(&mut self) {
        let mut state = self.queue.state();

        let weight = if state.waiting.remove(&self.place).is_some() {
            0
        } else {
            self.weight
        };

        let party = state
            .parties
            .get_mut(&self.party)
            .expect("a party exists as long as its requests");

        party.running -= weight;
        party.requests -= 1;

        if party.requests == 0 {
            state.parties.remove(&self.party);
        } else if weight == 0 {
            // Otherwise a party that has given up many requests would wait for all of them again.
            party.ends = party.ends.saturating_sub(self.weight as u64);
        }

        state.running -= weight;
        state.admit(self.queue.weight_max);
    }
}

impl WeightedQueueState {
    fn push(&mut self, waiting: QueueWaiter, weight_max: usize) -> QueuePosition {
        let party = self.parties.entry(waiting.party.clone()).or_default();
        party.requests += 1;
        party.ends = party.ends.max(self.now) + waiting.weight as u64;
        self.entered += 1;
        let place = (party.ends, self.entered);
        self.waiting.insert(place, waiting);
        self.admit(weight_max);
        place
    }

    fn admit(&mut self, weight_max: usize) {
        while let Some(next) = self
            .next(weight_max)
            .and_then(|place| self.waiting.remove(&place))
        {
            self.running += next.weight;
            self.now += (next.weight / self.parties.len()) as u64;

            self.parties
                .entry(next.party)
                .and_modify(|party| party.running += next.weight);

            // A request that has given up releases its weight with its turn.
            let _ = next.admitted.send(());
        }
    }

    /// The first request of a party that is within its half, if there is room for it. Requests of one party that wait for a
    /// slow webhook must not stop the others.
    fn next(&self, weight_max: usize) -> Option<QueuePosition> {
        let is_within_half = |waiting: &QueueWaiter| {
            let running = self.parties[&waiting.party].running;
            running == 0 || running + waiting.weight <= weight_max / 2
        };

        let (place, first) = self.waiting.iter().find(|(_, waiting)| is_within_half(waiting))?;
        (self.running + first.weight <= weight_max).then_some(*place)
    }
}
