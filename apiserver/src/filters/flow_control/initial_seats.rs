//! Holds the seats of a watch until its initial state is sent.

use super::SeatGuard;
use std::sync::{Arc, Mutex};

/// The seats of a watch. Clones share them; the first call of [`InitialSeats::release`] gives them back, or the
/// drop of the last clone.
#[derive(Clone)]
pub(crate) struct InitialSeats(Arc<Mutex<Option<SeatGuard>>>);

impl InitialSeats {
    /// Holds the seats in `granted`.
    pub(crate) fn new(granted: SeatGuard) -> Self {
        Self(Arc::new(Mutex::new(Some(granted))))
    }

    /// Gives back the seats: the initial state is sent.
    pub(crate) fn release(&self) {
        let granted = self.0.lock().expect("no panic while the lock is held").take();
        drop(granted);
    }
}
