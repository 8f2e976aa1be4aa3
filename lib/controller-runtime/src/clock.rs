//! The wall clock of controllers. A simulation replaces it for its thread.

use std::cell::Cell;

use jiff::Timestamp;
use tokio::time::Instant;

thread_local! {
    /// The wall time at an instant of tokio's clock.
    static SIMULATED: Cell<Option<(Timestamp, Instant)>> = const { Cell::new(None) };
}

/// The current time.
pub fn now() -> Timestamp {
    SIMULATED
        .get()
        .map_or_else(Timestamp::now, |(time, instant)| time + instant.elapsed())
}

/// Sets the time of this thread. From now on it advances with tokio's clock, which may be virtual.
pub fn simulate(now: Timestamp) {
    SIMULATED.set(Some((now, Instant::now())));
}
