//! Counts an amount by party. A request may grow while the other requests of its party hold less than half of the total, so a
//! single large one always fits. Once all parties together hold the total, that limit is a sixteenth as high: a party that holds
//! little is never refused.

use foldhash::fast::RandomState;
use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

const CROWDED_DIVISOR: usize = 16;

pub(crate) struct PartyShares {
    total_max: usize,
    state: Mutex<SharesState>,
}

/// The amount of one request. It is free again when this is dropped.
pub(crate) struct ShareGuard {
    shares: Arc<PartyShares>,
    party: Arc<str>,
    amount: usize,
}

#[derive(Default)]
struct SharesState {
    /// The parties that hold something.
    held: HashMap<Arc<str>, usize, RandomState>,
    total: usize,
}

impl PartyShares {
    pub(crate) fn new(total_max: usize) -> Arc<Self> {
        Arc::new(Self {
            total_max,
            state: Mutex::default(),
        })
    }

    /// `None` if the party has no room. The amount 0 always fits.
    pub(crate) fn take(self: &Arc<Self>, party: impl Into<Arc<str>>, amount: usize) -> Option<ShareGuard> {
        let mut share = ShareGuard {
            shares: self.clone(),
            party: party.into(),
            amount: 0,
        };

        share.resize(amount).then_some(share)
    }

    /// Like [`Self::take`], with a lower limit for the party.
    pub(super) fn take_within(
        self: &Arc<Self>,
        party: String,
        amount: usize,
        held_max: usize,
    ) -> Option<ShareGuard> {
        self.take(party, amount).filter(|share| {
            self.state()
                .held
                .get(&share.party)
                .is_none_or(|held| *held <= held_max)
        })
    }

    fn state(&self) -> MutexGuard<'_, SharesState> {
        self.state.lock()
    }
}

impl ShareGuard {
    /// Changes the amount. Returns whether there is room for it.
    pub(crate) fn resize(&mut self, amount: usize) -> bool {
        if amount == self.amount {
            return true;
        }

        let mut state = self.shares.state();
        let total_max = self.shares.total_max;
        let others = state.held.get(&self.party).map_or(0, |held| held - self.amount);

        let divisor = if state.total < total_max {
            2
        } else {
            2 * CROWDED_DIVISOR
        };

        if amount > self.amount && others >= (total_max / divisor).max(1) {
            return false;
        }

        match others + amount {
            0 => state.held.remove(&self.party),
            held => state.held.insert(self.party.clone(), held),
        };

        state.total = state.total - self.amount + amount;
        self.amount = amount;
        true
    }
}

impl Drop for ShareGuard {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_party_gets_half_and_a_small_one_always_gets_some() {
        let shares = PartyShares::new(640);
        let fill = |party| std::iter::from_fn(|| shares.take(party, 10)).collect::<Vec<_>>();
        let [mut eve, bob, ann] = ["eve", "bob", "ann"].map(fill);
        assert_eq!([eve.len(), bob.len(), ann.len()], [32, 32, 2]);
        assert!(!eve[0].resize(11));
        assert!(eve[0].resize(1));
        assert!(shares.take("joe", 10_000).is_some(), "one large request fits");
        drop((eve, bob, ann));
        let state = shares.state();
        assert_eq!((state.total, state.held.len()), (0, 0));
    }
}
