//! Counters and histograms of the requests of one FlowSchema. Counting takes no lock.

use super::queues::RejectReason;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

const REJECTIONS: [RejectReason; 3] = [
    RejectReason::ConcurrencyLimit,
    RejectReason::QueueFull,
    RejectReason::TimeOut,
];

/// Upper bounds of the duration buckets in nanoseconds, as in upstream.
const NANOS: [u64; 13] = [
    0,
    5_000_000,
    20_000_000,
    50_000_000,
    100_000_000,
    200_000_000,
    500_000_000,
    1_000_000_000,
    2_000_000_000,
    5_000_000_000,
    10_000_000_000,
    15_000_000_000,
    30_000_000_000,
];

/// Upper bounds of the buckets for seats per request.
const SEATS: [u64; 8] = [1, 2, 4, 8, 16, 32, 64, 100];
/// Upper bounds of the buckets for watches notified by a write.
const WATCHES: [u64; 6] = [0, 1, 10, 100, 1000, 10_000];
/// Upper bounds of the buckets for queue lengths.
const LENGTHS: [u64; 8] = [0, 10, 25, 50, 100, 250, 500, 1000];

/// Number of observations per bucket. The last bucket is for values above every bound.
pub(crate) struct FlowHistogram {
    bounds: &'static [u64],
    buckets: Box<[AtomicU64]>,
    sum: AtomicU64,
}

impl FlowHistogram {
    fn new(bounds: &'static [u64]) -> Self {
        Self {
            bounds,
            buckets: (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect(),
            sum: AtomicU64::new(0),
        }
    }

    pub(super) fn observe(&self, value: u64) {
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    pub(super) fn observe_time(&self, took: Duration) {
        self.observe(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Each bound with the number of observations up to it.
    pub(crate) fn cumulative(&self) -> impl Iterator<Item = (u64, u64)> {
        let counts = self.buckets.iter().scan(0, |sum, bucket| {
            *sum += bucket.load(Ordering::Relaxed);
            Some(*sum)
        });

        self.bounds.iter().copied().zip(counts)
    }

    pub(crate) fn count(&self) -> u64 {
        self.buckets
            .iter()
            .map(|bucket| bucket.load(Ordering::Relaxed))
            .sum()
    }

    pub(crate) fn sum(&self) -> u64 {
        self.sum.load(Ordering::Relaxed)
    }
}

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
    pub(crate) waited: FlowHistogram,
    pub(crate) waited_rejected: FlowHistogram,
    /// How long seats were held by requests other than watches, and by watches until their initial state was
    /// sent.
    pub(crate) executed: FlowHistogram,
    pub(crate) executed_watches: FlowHistogram,
    pub(crate) seats: FlowHistogram,
    pub(crate) watches: FlowHistogram,
    pub(crate) lengths: FlowHistogram,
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
            waited: FlowHistogram::new(&NANOS),
            waited_rejected: FlowHistogram::new(&NANOS),
            executed: FlowHistogram::new(&NANOS),
            executed_watches: FlowHistogram::new(&NANOS),
            seats: FlowHistogram::new(&SEATS),
            watches: FlowHistogram::new(&WATCHES),
            lengths: FlowHistogram::new(&LENGTHS),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_observation_counts_for_every_bound_that_is_not_smaller() {
        let histogram = FlowHistogram::new(&SEATS);

        [1, 2, 3, 100, 101]
            .into_iter()
            .for_each(|value| histogram.observe(value));

        let counts: Vec<u64> = histogram.cumulative().map(|(_, count)| count).collect();
        assert_eq!(counts, [1, 2, 3, 3, 3, 3, 3, 4]);
        assert_eq!((histogram.count(), histogram.sum()), (5, 207));
    }
}
