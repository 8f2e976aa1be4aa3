//! Counters and histograms of the requests of one FlowSchema. Counting takes no lock.

use super::queues::RejectReason;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use values::metrics::{Histogram, new_histogram};

const REJECTIONS: [RejectReason; 3] = [
    RejectReason::ConcurrencyLimit,
    RejectReason::QueueFull,
    RejectReason::TimeOut,
];

/// Upper bounds of the duration buckets, as in upstream.
const SECONDS: [f64; 13] = [
    0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0,
];
/// Upper bounds of the buckets for seats per request.
const SEATS: [f64; 8] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 100.0];
/// Upper bounds of the buckets for watches notified by a write.
const WATCHES: [f64; 6] = [0.0, 1.0, 10.0, 100.0, 1000.0, 10_000.0];
/// Upper bounds of the buckets for queue lengths.
const LENGTHS: [f64; 8] = [0.0, 10.0, 25.0, 50.0, 100.0, 250.0, 500.0, 1000.0];

/// The counters and histograms of one FlowSchema.
pub(crate) struct FlowSchemaMetrics {
    pub(crate) dispatched: AtomicU64,
    pub(crate) executing: AtomicI64,
    pub(crate) executing_seats: AtomicI64,
    pub(crate) waiting: AtomicI64,
    pub(crate) waiting_seats: AtomicI64,
    /// Rejected requests, in the order of [`REJECTIONS`].
    rejected: [AtomicU64; 3],
    /// How long requests waited until they got seats, and until they were rejected.
    pub(crate) waited: Histogram,
    pub(crate) waited_rejected: Histogram,
    /// How long seats were held by requests other than watches, and by watches until their initial state was
    /// sent.
    pub(crate) executed: Histogram,
    pub(crate) executed_watches: Histogram,
    pub(crate) seats: Histogram,
    pub(crate) watches: Histogram,
    pub(crate) lengths: Histogram,
}

impl Default for FlowSchemaMetrics {
    fn default() -> Self {
        Self {
            dispatched: AtomicU64::new(0),
            executing: AtomicI64::new(0),
            executing_seats: AtomicI64::new(0),
            waiting: AtomicI64::new(0),
            waiting_seats: AtomicI64::new(0),
            rejected: Default::default(),
            waited: new_histogram(&SECONDS),
            waited_rejected: new_histogram(&SECONDS),
            executed: new_histogram(&SECONDS),
            executed_watches: new_histogram(&SECONDS),
            seats: new_histogram(&SEATS),
            watches: new_histogram(&WATCHES),
            lengths: new_histogram(&LENGTHS),
        }
    }
}

impl FlowSchemaMetrics {
    /// Adds to the numbers of executing requests and of the seats they hold.
    pub(super) fn execute(&self, requests: i64, seats: i64) {
        self.executing.fetch_add(requests, Ordering::Relaxed);
        self.executing_seats.fetch_add(seats, Ordering::Relaxed);
    }

    /// Adds to the numbers of waiting requests and of the seats they need.
    pub(super) fn wait(&self, requests: i64, seats: i64) {
        self.waiting.fetch_add(requests, Ordering::Relaxed);
        self.waiting_seats.fetch_add(seats, Ordering::Relaxed);
    }

    pub(super) fn reject(&self, rejection: RejectReason) {
        self.rejected[rejection as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Number of rejected requests by upstream's name of the reason.
    pub(crate) fn rejections(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counted = REJECTIONS.iter().zip(&self.rejected);
        counted.map(|(rejection, count)| (rejection.reason(), count.load(Ordering::Relaxed)))
    }
}
