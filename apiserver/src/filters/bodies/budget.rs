//! The memory that all requests of clients hold: their state, their bodies, the versions that they keep, and their unread
//! responses.
//!
//! While half of the budget is free, every request may grow, so a single large one fits. After that, a party may hold as much as
//! stays free. The first greedy party thus gets a half and the next a quarter, and there is always room for one that holds less.

use foldhash::fast::RandomState;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// The parts of the budget that a party, and a node with its many watches, may hold even if nothing is free. Without them, a few
/// tenants could stop the leases and lock the administrators out.
const PARTY_DIVISOR: usize = 128;
const NODE_DIVISOR: usize = 32;
/// What is left of the first once the budget is exceeded by half. It is enough for a few small requests.
const PARTY_BYTES_MIN: usize = 128 << 10;

pub(super) struct RequestBudget {
    bytes_max: usize,
    state: Mutex<BudgetState>,
}

/// Bytes of the budget. They are free again when this is dropped.
pub(super) struct BudgetShare {
    budget: Arc<RequestBudget>,
    party: Arc<str>,
    bytes: usize,
}

#[derive(Default)]
struct BudgetState {
    /// The parties that hold something.
    held: HashMap<Arc<str>, usize, RandomState>,
    total: usize,
}

impl RequestBudget {
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            state: Mutex::default(),
        })
    }

    /// A share without bytes.
    pub(super) fn share(self: &Arc<Self>, party: Arc<str>) -> BudgetShare {
        BudgetShare {
            budget: self.clone(),
            party,
            bytes: 0,
        }
    }
}

impl BudgetShare {
    /// Changes the size. Returns whether there is room for that.
    pub(super) fn resize(&mut self, bytes: usize) -> bool {
        if bytes == self.bytes {
            return true;
        }

        let mut state = self.budget.state.lock();

        if bytes > self.bytes && !self.fits(&state, bytes) {
            return false;
        }

        state.replace(&self.party, self.bytes, bytes);
        self.bytes = bytes;
        true
    }

    /// Raises the size to at least `bytes`. Returns whether there is room for that.
    pub(super) fn raise(&mut self, bytes: usize) -> bool {
        self.resize(bytes.max(self.bytes))
    }

    /// Changes the size also without room, for memory that is already in use.
    pub(super) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.budget.state.lock().replace(&self.party, self.bytes, bytes);
            self.bytes = bytes;
        }
    }

    /// Whether the party could begin something else.
    pub(super) fn has_room(&self) -> bool {
        let state = self.budget.state.lock();
        state.total < self.budget.bytes_max / 2 || self.fits_in_crowd(&state, 0)
    }

    fn fits(&self, state: &BudgetState, bytes: usize) -> bool {
        state.total - self.bytes < self.budget.bytes_max / 2 || self.fits_in_crowd(state, bytes - self.bytes)
    }

    fn fits_in_crowd(&self, state: &BudgetState, more: usize) -> bool {
        let bytes_max = self.budget.bytes_max;
        let total = state.total.saturating_add(more);

        let assured = if self.party.starts_with("system:node:") {
            bytes_max / NODE_DIVISOR
        } else if total <= bytes_max + bytes_max / 2 {
            bytes_max / PARTY_DIVISOR
        } else {
            0
        };

        let free = bytes_max.saturating_sub(total);
        state.held(&self.party).saturating_add(more) <= free.max(assured).max(PARTY_BYTES_MIN)
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl BudgetState {
    fn held(&self, party: &str) -> usize {
        self.held.get(party).copied().unwrap_or(0)
    }

    fn replace(&mut self, party: &Arc<str>, old: usize, new: usize) {
        self.total = self.total - old + new;

        match self.held(party) - old + new {
            0 => self.held.remove(party),
            held => self.held.insert(party.clone(), held),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn fill(budget: &Arc<RequestBudget>, party: &str, bytes: usize) -> Vec<BudgetShare> {
        let take = || {
            let mut share = budget.share(party.into());
            share.resize(bytes).then_some(share)
        };

        std::iter::from_fn(take).collect()
    }

    #[test]
    fn each_party_leaves_as_much_as_it_holds() {
        let budget = RequestBudget::new(256 * MIB);
        let [mut eve, bob, ann] = ["eve", "bob", "ann"].map(|party| fill(&budget, party, MIB));
        assert_eq!([eve.len(), bob.len(), ann.len()], [128, 64, 32]);
        assert!(!eve[0].resize(MIB + 1) && !eve[0].has_room());
        assert!(eve[0].resize(1));
        assert!(!budget.share("joe".into()).resize(17 * MIB));

        drop((eve, bob, ann));
        assert!(
            budget.share("joe".into()).resize(1000 * MIB),
            "one large request fits"
        );

        let state = budget.state.lock();
        assert_eq!((state.total, state.held.len()), (0, 0));
    }

    #[test]
    fn many_parties_stay_within_a_bound_and_lock_no_other_out() {
        let budget = RequestBudget::new(256 * MIB);
        let _held: Vec<_> = (0..1000)
            .map(|number| fill(&budget, &format!("tenant-{number}"), MIB))
            .collect();

        assert_eq!(budget.state.lock().total, 384 * MIB);
        assert!(budget.share("admin".into()).resize(PARTY_BYTES_MIN));
        assert_eq!(fill(&budget, "system:node:a", MIB).len(), 8);
    }
}
