//! Keeps half of the seats of a priority level from any one party. Upstream's flows are users, so an editor with many service
//! accounts fills all queues, and requests that wait for a slow client or for memory hold all seats.

use super::level::PriorityLevel;
use foldhash::quality::RandomState;
use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use parking_lot::Mutex;

/// A level with fewer seats is not divided: half of it could be too little for one list.
const NOMINAL_MIN: u32 = 16;

/// The seats that parties may still take, by the hash of level and party.
#[derive(Default)]
pub(super) struct PartySeats {
    left: Mutex<HashMap<u64, Weak<Semaphore>, RandomState>>,
    hasher: RandomState,
}

impl PartySeats {
    /// What the party has left in a level, and how much of it these seats take. `None` if the level is not divided.
    pub(super) fn of(&self, level: &PriorityLevel, party: &str, seats: u32) -> Option<(Arc<Semaphore>, u32)> {
        let limited = level.limited.as_ref().filter(|limited| limited.has_queues())?;
        let half = Some(limited.share.nominal).filter(|nominal| *nominal >= NOMINAL_MIN)? / 2;
        let left = self.left(self.hasher.hash_one((&level.name, half, party)), half);
        Some((left, seats.min(half)))
    }

    /// The one seat that a node has beside those of the levels. `None` while it is taken.
    pub(super) fn spare(&self, node: &str) -> Option<OwnedSemaphorePermit> {
        self.left(self.hasher.hash_one(node), 1).try_acquire_owned().ok()
    }

    fn left(&self, key: u64, seats: u32) -> Arc<Semaphore> {
        let mut all = self.left.lock();

        if let Some(left) = all.get(&key).and_then(Weak::upgrade) {
            return left;
        }

        // Parties without a request are removed when the table would have to grow, which keeps the cost per request constant.
        if all.len() == all.capacity() {
            all.retain(|_, left| left.strong_count() > 0);
            let living = all.len();
            all.reserve(living);
        }

        let left = Arc::new(Semaphore::new(seats as usize));
        all.insert(key, Arc::downgrade(&left));
        left
    }
}
