//! How long a fault and its repair last in a run with the workload `outages`.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::check::an_outage_is_sent::{SILENCE_MAX, headline};
use crate::history::{HistoryEntry, HistoryFact, HistoryRecorder, RunMicros, SECOND};

/// An application that answers for this long is not affected. A node needs less to become NotReady, and an alert to be resolved.
const UNAFFECTED: RunMicros = 80 * SECOND;
/// Ends the wait for an application that keeps failing and returning.
const WAIT_MAX: RunMicros = 2 * SILENCE_MAX;

/// Waits until the application is unaffected, or has failed for as long as it may without a notification.
pub fn wait_until_settled(history: &HistoryRecorder, stop: &CancellationToken) {
    wait(history, stop, |_| false);
}

/// The same, but also returns once a client has failed after a notification.
pub fn wait_until_sent(history: &HistoryRecorder, stop: &CancellationToken) {
    wait(history, stop, |new| {
        let mut later = new.iter().skip_while(|entry| headline(entry).is_none());
        later.any(|entry| entry.fact == HistoryFact::Served && !entry.is_ok())
    });
}

fn wait(history: &HistoryRecorder, stop: &CancellationToken, is_done: impl Fn(&[HistoryEntry]) -> bool) {
    let known = history.count();
    let end = history.now() + WAIT_MAX;

    while history.now() < end && !stop.is_cancelled() {
        std::thread::sleep(Duration::from_secs(1));
        let new = history.after(known);
        let mut visits = new.iter().rev().filter(|entry| entry.fact == HistoryFact::Served);
        let Some(last) = visits.next() else { continue };

        let first = visits
            .take_while(|visit| visit.outcome == last.outcome)
            .last()
            .unwrap_or(last);

        if is_done(&new) || last.ended - first.began >= if last.is_ok() { UNAFFECTED } else { SILENCE_MAX } {
            return;
        }
    }
}
