//! The metrics that a controller has besides those of its queue.
//!
//! A controller declares each as a constant [`MetricDescriptor`]. It adds to counters and histograms when something happens. A
//! gauge is a function that is called for each scrape, so that it cannot drift from the state that it shows.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use values::metrics::{Histogram, IntCounter, LabeledMetric, MetricRegistry, Scrape};

/// Series of one metric. Later ones are not counted, because a label such as a namespace has no bound of its own.
const SERIES_MAX: usize = 1000;

/// The description of a metric.
pub(crate) struct MetricDescriptor {
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    /// Names of the labels, in alphabetical order. Each use gives their values in this order.
    pub(crate) labels: &'static [&'static str],
}

/// The values of the labels, and the value, of each series of a gauge.
pub(crate) type GaugeSamples = Vec<(Vec<String>, f64)>;

type GaugeSampler = (
    &'static MetricDescriptor,
    Arc<dyn Fn() -> GaugeSamples + Send + Sync>,
);

/// The counters, histograms and gauges of all controllers.
pub(super) struct MetricFamilies {
    registry: MetricRegistry,
    counters: Mutex<BTreeMap<&'static str, LabeledMetric<IntCounter>>>,
    histograms: Mutex<BTreeMap<&'static str, LabeledMetric<Histogram>>>,
    gauges: Mutex<Vec<GaugeSampler>>,
}

impl Default for MetricFamilies {
    fn default() -> Self {
        Self {
            registry: MetricRegistry::with_series_max(SERIES_MAX),
            counters: Mutex::default(),
            histograms: Mutex::default(),
            gauges: Mutex::default(),
        }
    }
}

impl MetricFamilies {
    pub(super) fn counter(&self, metric: &MetricDescriptor, labels: &[&str]) -> IntCounter {
        let declare = || self.registry.counters(metric.name, metric.help, metric.labels);
        self.counters
            .lock()
            .entry(metric.name)
            .or_insert_with(declare)
            .with(labels)
    }

    pub(super) fn histogram(
        &self,
        metric: &MetricDescriptor,
        bounds: &'static [f64],
        labels: &[&str],
    ) -> Histogram {
        let declare = || {
            self.registry
                .histograms(metric.name, metric.help, metric.labels, bounds)
        };
        self.histograms
            .lock()
            .entry(metric.name)
            .or_insert_with(declare)
            .with(labels)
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

    pub(super) fn write(&self, out: &mut Scrape) {
        self.registry.write(out);
        let gauges = self.gauges.lock().clone();

        for (metric, read) in gauges {
            let family = out.gauges(metric.name, metric.help);

            for (values, value) in read().into_iter().take(SERIES_MAX) {
                let labels = metric
                    .labels
                    .iter()
                    .copied()
                    .zip(values.iter().map(String::as_str));
                family.add(&labels.collect::<Vec<_>>(), value);
            }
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
