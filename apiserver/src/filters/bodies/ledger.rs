//! The bytes of the bodies in memory, by party. A party gets half of the total at most. When the total is used up, a party
//! that holds less takes bytes from the one that holds the most, from a request that has not begun its work.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

use parking_lot::{Mutex, MutexGuard};

pub(super) struct BodyLedger {
    bytes_max: usize,
    state: Mutex<BodyLedgerState>,
}

/// The bytes of one request.
pub(super) struct BodyReservation {
    ledger: Arc<BodyLedger>,
    number: u64,
    revoked: CancellationToken,
}

/// The seats of the priority levels bound the number of rows.
#[derive(Default)]
struct BodyLedgerState {
    rows: BTreeMap<u64, BodyLedgerRow>,
    /// The bytes of each party that holds some.
    held: HashMap<Arc<str>, usize>,
    total: usize,
    opened: u64,
}

struct BodyLedgerRow {
    party: Arc<str>,
    bytes: usize,
    /// `None` once the request keeps its bytes.
    revoked: Option<CancellationToken>,
}

impl BodyLedger {
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            state: Mutex::default(),
        })
    }

    /// Adds a request without bytes.
    pub(super) fn open(self: &Arc<Self>, party: &str) -> BodyReservation {
        let mut state = self.state();
        let revoked = CancellationToken::new();
        state.opened += 1;
        let number = state.opened;

        state.rows.insert(
            number,
            BodyLedgerRow {
                party: party.into(),
                bytes: 0,
                revoked: Some(revoked.clone()),
            },
        );

        BodyReservation {
            ledger: self.clone(),
            number,
            revoked,
        }
    }

    fn state(&self) -> MutexGuard<'_, BodyLedgerState> {
        self.state.lock()
    }
}

impl BodyReservation {
    /// Raises the bytes of the request to `bytes`. Returns whether there is room.
    pub(super) fn raise(&self, bytes: usize) -> bool {
        let mut state = self.ledger.state();
        let bytes_max = self.ledger.bytes_max;

        let Some(row) = state.rows.get(&self.number) else {
            return false;
        };

        let party = row.party.clone();
        let more = bytes.saturating_sub(row.bytes);
        let own = state.held(&party) + more;

        if more == 0 || own > bytes_max / 2 {
            return more == 0;
        }

        while state.total + more > bytes_max {
            let Some(number) = state.revocable_above(own) else {
                return false;
            };

            state.remove(number).iter().for_each(CancellationToken::cancel);
        }

        state.rows.entry(self.number).and_modify(|row| row.bytes = bytes);
        state.held.insert(party, own);
        state.total += more;
        true
    }

    /// Cancelled when the request has lost its bytes.
    pub(super) fn revoked(&self) -> &CancellationToken {
        &self.revoked
    }

    /// Protects the bytes from now on. Returns whether the request still has them.
    pub(super) fn keep(&self) -> bool {
        self.ledger
            .state()
            .rows
            .get_mut(&self.number)
            .map(|row| row.revoked = None)
            .is_some()
    }
}

impl Drop for BodyReservation {
    fn drop(&mut self) {
        self.ledger.state().remove(self.number);
    }
}

impl BodyLedgerState {
    fn held(&self, party: &str) -> usize {
        self.held.get(party).copied().unwrap_or(0)
    }

    /// The newest revocable request of the party that holds the most, if that is more than `bytes`.
    fn revocable_above(&self, bytes: usize) -> Option<u64> {
        let revocable = self
            .rows
            .iter()
            .filter(|(_, row)| row.revoked.is_some() && row.bytes > 0);

        let (held, number) = revocable
            .map(|(number, row)| (self.held(&row.party), *number))
            .max()?;

        (held > bytes).then_some(number)
    }

    fn remove(&mut self, number: u64) -> Option<CancellationToken> {
        let row = self.rows.remove(&number)?;
        self.total -= row.bytes;

        match self.held(&row.party) - row.bytes {
            0 => self.held.remove(&row.party),
            rest => self.held.insert(row.party, rest),
        };

        row.revoked
    }
}
