//! The metrics that a controller has besides those of its queue.
//!
//! A controller declares each as a constant [`MetricDescriptor`]. It adds to counters and histograms when something happens. A
//! gauge is a function that is called for each scrape, so that it cannot drift from the state that it shows.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use values::metrics::{MetricsPage, label};

/// Series of one family. Later ones are not counted, because a label such as a namespace has no bound of its own.
const SERIES_MAX: usize = 1000;

/// The description of a metric.
pub(crate) struct MetricDescriptor {
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    /// Names of the labels, in alphabetical order. Each use gives their values in this order.
    pub(crate) labels: &'static [&'static str],
}

impl MetricDescriptor {
    fn series(&self, values: &[impl AsRef<str>]) -> String {
        debug_assert_eq!(values.len(), self.labels.len(), "labels of {}", self.name);

        let pairs = self
            .labels
            .iter()
            .zip(values)
            .map(|(name, value)| label(name, value.as_ref()));

        pairs.collect::<Vec<String>>().join(",")
    }
}

/// The values of the labels, and the value, of each series of a gauge.
pub(crate) type GaugeSamples = Vec<(Vec<String>, f64)>;

type GaugeSampler = (
    &'static MetricDescriptor,
    Arc<dyn Fn() -> GaugeSamples + Send + Sync>,
);

/// The counters, histograms and gauges of all controllers.
#[derive(Default)]
pub(super) struct MetricFamilies {
    counted: Mutex<BTreeMap<&'static str, CumulativeFamily>>,
    gauges: Mutex<Vec<GaugeSampler>>,
}

/// A counter, or a histogram if it has bounds.
struct CumulativeFamily {
    help: &'static str,
    bounds: &'static [f64],
    series: BTreeMap<String, CumulativeSeries>,
}

#[derive(Default)]
struct CumulativeSeries {
    sum: f64,
    count: u64,
    /// For each bound, the number of values up to it.
    buckets: Vec<u64>,
}

impl MetricFamilies {
    pub(super) fn record(
        &self,
        family: &MetricDescriptor,
        bounds: &'static [f64],
        labels: &[&str],
        value: f64,
    ) {
        let labels = family.series(labels);
        let mut counted = self.counted.lock();

        let new = || CumulativeFamily {
            help: family.help,
            bounds,
            series: BTreeMap::new(),
        };

        let all = &mut counted.entry(family.name).or_insert_with(new).series;

        if all.len() >= SERIES_MAX && !all.contains_key(&labels) {
            return;
        }

        let series = all.entry(labels).or_default();
        series.sum += value;
        series.count += 1;
        series.buckets.resize(bounds.len(), 0);

        for (bucket, bound) in series.buckets.iter_mut().zip(bounds) {
            *bucket += u64::from(value <= *bound);
        }
    }

    pub(super) fn add_gauge(&self, gauge: GaugeSampler) {
        let mut gauges = self.gauges.lock();
        gauges.retain(|(family, _)| family.name != gauge.0.name);
        gauges.push(gauge);
    }

    /// Forgets the gauges, which own the caches of a term.
    pub(super) fn clear_gauges(&self) {
        self.gauges.lock().clear();
    }

    pub(super) fn write(&self, out: &mut MetricsPage) {
        for (name, counted) in self.counted.lock().iter() {
            counted.write(name, out);
        }

        let gauges = self.gauges.lock().clone();

        for (family, read) in gauges {
            out.family(family.name, "gauge", family.help);

            for (labels, value) in read().into_iter().take(SERIES_MAX) {
                out.sample(family.name, &family.series(&labels), value);
            }
        }
    }
}

impl CumulativeFamily {
    fn write(&self, name: &str, out: &mut MetricsPage) {
        if self.bounds.is_empty() {
            out.family(name, "counter", self.help);

            self.series
                .iter()
                .for_each(|(labels, series)| out.sample(name, labels, series.sum));

            return;
        }

        out.family(name, "histogram", self.help);

        for (labels, series) in &self.series {
            let buckets = self.bounds.iter().copied().zip(series.buckets.iter().copied());
            out.histogram(name, labels, buckets, series.sum, series.count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ControllerMetrics;

    const COUNTER: MetricDescriptor = MetricDescriptor {
        name: "c",
        help: "C.",
        labels: &["a", "b"],
    };

    const HISTOGRAM: MetricDescriptor = MetricDescriptor {
        name: "h",
        help: "H.",
        labels: &[],
    };

    const GAUGE: MetricDescriptor = MetricDescriptor {
        name: "g",
        help: "G.",
        labels: &["a"],
    };

    #[test]
    fn counters_are_bounded_and_outlive_the_gauges_of_a_term() {
        let metrics = ControllerMetrics::default();
        (0..=SERIES_MAX).for_each(|number| metrics.count(&COUNTER, &["\"", &number.to_string()], 1));
        metrics.count(&COUNTER, &["\"", "0"], 2);

        [1.0, 3.0]
            .into_iter()
            .for_each(|value| metrics.observe(&HISTOGRAM, &[1.0, 2.5], &[], value));

        metrics.gauge(&GAUGE, || vec![(vec!["x".to_owned()], 0.5)]);
        assert!(metrics.page().contains("# TYPE g gauge\ng{a=\"x\"} 0.5\n"));
        metrics.clear();
        let page = metrics.page();

        assert!(
            page.contains("c{a=\"\\\"\",b=\"0\"} 3\n") && !page.contains("g{"),
            "{page}"
        );

        assert_eq!(page.matches("\nc{").count(), SERIES_MAX);
        let buckets = "h_bucket{le=\"1\"} 1\nh_bucket{le=\"2.5\"} 1\nh_bucket{le=\"+Inf\"} 2\n";
        assert!(page.contains(&format!("{buckets}h_sum 4\nh_count 2\n")), "{page}");
    }
}
