//! Shares the buffer of a backend among parties. A party may hold as much of it as stays free. One party therefore gets half,
//! and a party loses events only after those that hold more.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;

/// Stands for the name of a party, so that an event needs no copy of it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct PartyId(u64);

/// The amounts that parties hold in a buffer.
#[derive(Default)]
pub(super) struct BufferShares {
    by_party: HashMap<PartyId, usize, foldhash::fast::RandomState>,
    total: usize,
}

impl PartyId {
    pub(super) fn of(party: &str) -> Self {
        // Users cannot choose a name with the id of another party.
        static KEYS: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Self(KEYS.hash_one(party))
    }
}

impl BufferShares {
    pub(super) fn total(&self) -> usize {
        self.total
    }

    pub(super) fn has_room(&self, party: PartyId, amount: usize, total_max: usize) -> bool {
        let held = self.by_party.get(&party).copied().unwrap_or(0);
        held + amount <= total_max.saturating_sub(self.total + amount)
    }

    pub(super) fn add(&mut self, party: PartyId, amount: usize) {
        *self.by_party.entry(party).or_default() += amount;
        self.total += amount;
    }

    pub(super) fn remove(&mut self, party: PartyId, amount: usize) {
        self.total -= amount;

        match self.by_party.remove(&party).unwrap_or(0) - amount {
            0 => {}
            rest => drop(self.by_party.insert(party, rest)),
        }
    }

    pub(super) fn clear(&mut self) {
        self.by_party.clear();
        self.total = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_party_leaves_room_for_the_next() {
        let mut holdings = BufferShares::default();

        let taken = ["eve", "mallory", "ann"].map(PartyId::of).map(|party| {
            let before = holdings.total();

            while holdings.has_room(party, 1, 64) {
                holdings.add(party, 1);
            }

            holdings.total() - before
        });

        assert_eq!(taken, [32, 16, 8]);
        holdings.remove(PartyId::of("eve"), 32);
        assert_eq!((holdings.total(), holdings.by_party.len()), (24, 2));
        assert!(holdings.has_room(PartyId::of("eve"), 20, 64));
    }
}
