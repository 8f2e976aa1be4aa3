//! Histograms that are counted with atomic operations, and the text format of Prometheus.
//!
//! The bounds of upstream's histograms are here, because several components have histograms with the same ones.
//!
//! The crate prometheus-client is not used. It writes another format, in which the names of counters and the texts of bounds differ
//! from upstream's, and dashboards select series by both.

use std::fmt::{Display, Write as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// From 1 ms, each bound twice the one before: most durations of the scheduler and the proxy.
pub const MILLISECONDS: [f64; 15] = [
    0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096, 8.192, 16.384,
];

/// From 10 ns, each bound ten times the one before: work queues.
pub const NANOSECONDS: [f64; 10] = [1e-8, 1e-7, 1e-6, 1e-5, 1e-4, 1e-3, 1e-2, 1e-1, 1.0, 10.0];

/// The default bounds of Prometheus: most durations of the node agent.
pub const DEFAULT: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// A page in the text format of Prometheus.
#[derive(Debug, Default)]
pub struct MetricsPage(String);

impl MetricsPage {
    /// Begins a metric. `kind` is `counter`, `gauge` or `histogram`.
    pub fn family(&mut self, name: &str, kind: &str, help: &str) {
        self.push(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
    }

    /// Adds a value. `labels` has the form `a="b",c="d"`.
    pub fn sample(&mut self, name: &str, labels: &str, value: impl Display) {
        if labels.is_empty() {
            self.push(format_args!("{name} {value}\n"));
        } else {
            self.push(format_args!("{name}{{{labels}}} {value}\n"));
        }
    }

    /// Adds a gauge with one value and no labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, "gauge", help);
        self.sample(name, "", value);
    }

    /// Adds one series of a histogram, unless nothing was counted. A bucket is an upper bound with the number of values up to it.
    pub fn histogram(
        &mut self,
        name: &str,
        labels: &str,
        buckets: impl IntoIterator<Item = (f64, u64)>,
        sum: f64,
        count: u64,
    ) {
        if count == 0 {
            return;
        }

        let comma = if labels.is_empty() { "" } else { "," };

        for (bound, below) in buckets {
            self.push(format_args!(
                "{name}_bucket{{{labels}{comma}le=\"{}\"}} {below}\n",
                number(bound)
            ));
        }

        self.push(format_args!(
            "{name}_bucket{{{labels}{comma}le=\"+Inf\"}} {count}\n"
        ));

        self.sample(&format!("{name}_sum"), labels, sum);
        self.sample(&format!("{name}_count"), labels, count);
    }

    /// The page.
    pub fn into_string(self) -> String {
        self.0
    }

    fn push(&mut self, text: std::fmt::Arguments<'_>) {
        self.0.write_fmt(text).expect("writing to a string does not fail");
    }
}

/// A label whose value may be any text.
pub fn label(name: &str, value: &str) -> String {
    format!(
        "{name}=\"{}\"",
        value
            .replace('\\', "\\\\")
            .replace('"', "\\\"")
            .replace('\n', "\\n")
    )
}

/// A histogram of durations. An observation costs two atomic additions.
#[derive(Debug)]
pub struct Histogram {
    /// Upper bounds of the buckets in seconds.
    bounds: &'static [f64],
    /// Number of observations per bucket. The last bucket is for those above every bound.
    buckets: Box<[AtomicU64]>,
    nanoseconds: AtomicU64,
}

impl Histogram {
    /// An empty histogram with these upper bounds in seconds.
    pub fn new(bounds: &'static [f64]) -> Self {
        let buckets = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();

        Self {
            bounds,
            buckets,
            nanoseconds: AtomicU64::new(0),
        }
    }

    /// Counts a duration.
    pub fn observe(&self, took: Duration) {
        let seconds = took.as_secs_f64();
        let bucket = self.bounds.partition_point(|bound| *bound < seconds);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        let nanoseconds = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.nanoseconds.fetch_add(nanoseconds, Ordering::Relaxed);
    }

    /// Number of observations.
    pub fn count(&self) -> u64 {
        self.buckets
            .iter()
            .map(|bucket| bucket.load(Ordering::Relaxed))
            .sum()
    }

    /// The upper bound in seconds of the bucket that contains a share of the observations, such as 0.99.
    pub fn quantile(&self, share: f64) -> Option<f64> {
        let wanted = self.count() as f64 * share;
        let mut below = 0;

        let reached = self.buckets.iter().position(|bucket| {
            below += bucket.load(Ordering::Relaxed);
            below > 0 && below as f64 >= wanted
        });

        self.bounds.get(reached?).or(self.bounds.last()).copied()
    }

    /// Adds the values to a page, unless nothing was counted.
    pub fn write(&self, name: &str, labels: &str, out: &mut MetricsPage) {
        let counts: Vec<u64> = self
            .buckets
            .iter()
            .map(|bucket| bucket.load(Ordering::Relaxed))
            .collect();

        let sum = Duration::from_nanos(self.nanoseconds.load(Ordering::Relaxed));
        let buckets = self.bounds.iter().copied().zip(cumulative(&counts));
        out.histogram(name, labels, buckets, sum.as_secs_f64(), counts.iter().sum());
    }
}

/// Turns the number of values in each bucket into the number up to its bound.
pub fn cumulative(counts: &[u64]) -> impl Iterator<Item = u64> {
    counts.iter().scan(0, |below, count| {
        *below += count;
        Some(*below)
    })
}

/// A number as Go prints it, because queries select buckets by the text of their bound.
fn number(value: f64) -> String {
    if !(f64::MIN_POSITIVE..1e-4).contains(&value) {
        return value.to_string();
    }

    let text = format!("{value:e}");

    match text.split_once("e-") {
        Some((digits, exponent)) => format!("{digits}e-{exponent:0>2}"),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative_and_include_their_bound() {
        let histogram = Histogram::new(&NANOSECONDS);
        let mut out = MetricsPage::default();
        histogram.write("h", "", &mut out);
        assert_eq!(out.into_string(), "", "nothing was counted");

        for nanoseconds in [10, 11, 1_000_000_000, 60_000_000_000] {
            histogram.observe(Duration::from_nanos(nanoseconds));
        }

        let mut out = MetricsPage::default();
        histogram.write("h", "a=\"b\"", &mut out);
        let text = out.into_string();

        for line in [
            "h_bucket{a=\"b\",le=\"1e-08\"} 1\n",
            "h_bucket{a=\"b\",le=\"1e-07\"} 2\n",
            "h_bucket{a=\"b\",le=\"0.1\"} 2\n",
            "h_bucket{a=\"b\",le=\"1\"} 3\n",
            "h_bucket{a=\"b\",le=\"+Inf\"} 4\n",
            "h_sum{a=\"b\"} 61.000000021\n",
            "h_count{a=\"b\"} 4\n",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
    }
}
