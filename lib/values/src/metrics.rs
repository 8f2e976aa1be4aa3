//! Metrics, which the crate `prometheus` counts and encodes.
//!
//! A component declares what it counts in a [`MetricRegistry`] of its own, so that two servers in one process share nothing. What
//! it can read from its state, it adds to each [`Scrape`].
//!
//! The crate prometheus-client is not used: the name of each of its counters ends in `_total`, unlike some of upstream's, and its
//! samples cannot have the time that metrics-server requires.

mod registry;
mod scrape;

use prometheus::core::Metric as _;
pub use prometheus::local::LocalHistogram;
pub use prometheus::proto::MetricType;
pub use prometheus::{DEFAULT_BUCKETS, Histogram, IntCounter, IntGauge};

pub use self::registry::{LabeledMetric, MetricRegistry, new_histogram};
pub use self::scrape::{SampleValue, Scrape, ScrapedFamily};

/// From 1 ms, each bound twice the one before: most durations of the scheduler and the proxy.
pub const MILLISECONDS: [f64; 15] = [
    0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096, 8.192, 16.384,
];

/// From 10 ns, each bound ten times the one before: work queues.
pub const NANOSECONDS: [f64; 10] = [1e-8, 1e-7, 1e-6, 1e-5, 1e-4, 1e-3, 1e-2, 1e-1, 1.0, 10.0];

/// The lowest bound that covers a share of the observations, such as 0.99, or else the highest. `None` without observations.
pub fn quantile(histogram: &Histogram, share: f64) -> Option<f64> {
    let metric = histogram.metric();
    let count = metric.get_histogram().get_sample_count();

    if count == 0 {
        return None;
    }

    let buckets = metric.get_histogram().get_bucket();
    let wanted = count as f64 * share;
    let covering = buckets
        .iter()
        .find(|bucket| bucket.cumulative_count() as f64 >= wanted);
    Some(covering.or(buckets.last())?.upper_bound())
}
