//! Declares the metrics of a component, and bounds the number of their series.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use prometheus::core::{Collector, Desc, Metric};
use prometheus::proto::{MetricFamily, MetricType};
use prometheus::{Histogram, HistogramOpts, IntCounter, IntGauge};

use super::scrape::{Scrape, empty_family, label_pairs};

/// Series of one metric by default. Later ones are not counted, because a label such as a namespace has no bound of its own.
const SERIES_MAX: usize = 1000;

/// The library wants a name and a description for each series. A scrape has those of the metric instead.
const UNNAMED: &str = "series";

/// The metrics that one component counts.
#[derive(Debug)]
pub struct MetricRegistry {
    registry: prometheus::Registry,
    /// A scrape also describes the metrics that have no series yet, which the library leaves out.
    descriptions: Mutex<BTreeMap<String, MetricFamily>>,
    series_max: usize,
}

/// A counter, gauge or histogram for each combination of label values. Clones share them.
///
/// The library's `MetricVec` has no bound, and takes the values `a`, `bc` for the same series as `ab`, `c`.
#[derive(Clone, Debug)]
pub struct LabeledMetric<M>(Arc<LabeledSeries<M>>);

#[derive(Debug)]
struct LabeledSeries<M> {
    description: Desc,
    kind: MetricType,
    bounds: &'static [f64],
    create: fn(&[f64]) -> M,
    series_max: usize,
    /// Sorted by the label values, so that a search needs no allocation.
    series: RwLock<Vec<(Vec<String>, M)>>,
}

impl Default for MetricRegistry {
    fn default() -> Self {
        Self::with_series_max(SERIES_MAX)
    }
}

impl MetricRegistry {
    /// A registry in which each metric has at most this many series.
    pub fn with_series_max(series_max: usize) -> Self {
        Self {
            registry: prometheus::Registry::new(),
            descriptions: Mutex::default(),
            series_max,
        }
    }

    /// Declares a counter without labels.
    pub fn counter(&self, name: &str, help: &str) -> IntCounter {
        self.counters(name, help, &[]).with(&[])
    }

    /// Declares a gauge without labels.
    pub fn gauge(&self, name: &str, help: &str) -> IntGauge {
        self.gauges(name, help, &[]).with(&[])
    }

    /// Declares a histogram without labels.
    pub fn histogram(&self, name: &str, help: &str, bounds: &'static [f64]) -> Histogram {
        self.histograms(name, help, &[], bounds).with(&[])
    }

    /// Declares a counter with labels.
    pub fn counters(&self, name: &str, help: &str, labels: &[&str]) -> LabeledMetric<IntCounter> {
        let create = |_: &[f64]| IntCounter::new(UNNAMED, UNNAMED).expect("the name is valid");
        self.declare(describe(name, help, labels), MetricType::COUNTER, &[], create)
    }

    /// Declares a gauge with labels.
    pub fn gauges(&self, name: &str, help: &str, labels: &[&str]) -> LabeledMetric<IntGauge> {
        let create = |_: &[f64]| IntGauge::new(UNNAMED, UNNAMED).expect("the name is valid");
        self.declare(describe(name, help, labels), MetricType::GAUGE, &[], create)
    }

    /// Declares a histogram with labels.
    pub fn histograms(
        &self,
        name: &str,
        help: &str,
        labels: &[&str],
        bounds: &'static [f64],
    ) -> LabeledMetric<Histogram> {
        self.declare(
            describe(name, help, labels),
            MetricType::HISTOGRAM,
            bounds,
            new_histogram,
        )
    }

    /// Adds all metrics to a scrape.
    pub fn write(&self, scrape: &mut Scrape) {
        let mut families = self.descriptions.lock().clone();

        for family in self.registry.gather() {
            families.insert(family.name().to_owned(), family);
        }

        for family in families.into_values() {
            scrape.begin(family);
        }
    }

    fn declare<M: Metric + 'static>(
        &self,
        description: Desc,
        kind: MetricType,
        bounds: &'static [f64],
        create: fn(&[f64]) -> M,
    ) -> LabeledMetric<M> {
        let family = empty_family(&description.fq_name, kind, &description.help);
        self.descriptions
            .lock()
            .insert(description.fq_name.clone(), family);

        let metric = LabeledMetric(Arc::new(LabeledSeries {
            description,
            kind,
            bounds,
            create,
            series_max: self.series_max,
            series: RwLock::default(),
        }));

        let registered = self.registry.register(Box::new(metric.clone()));
        registered.expect("the code declares each name once");
        metric
    }
}

impl<M: Metric> LabeledMetric<M> {
    /// The series with these values, in the order of the labels. Beyond the bound, it is one that no scrape shows.
    pub fn with(&self, values: &[&str]) -> M {
        let metric = &*self.0;
        debug_assert_eq!(
            values.len(),
            metric.description.variable_labels.len(),
            "labels of {}",
            metric.description.fq_name
        );

        let search = |series: &[(Vec<String>, M)]| {
            series.binary_search_by(|(known, _)| known.iter().map(String::as_str).cmp(values.iter().copied()))
        };

        let series = metric.series.read();

        if let Ok(index) = search(&series) {
            return series[index].1.clone();
        }

        drop(series);
        let mut series = metric.series.write();

        match search(&series) {
            Ok(index) => series[index].1.clone(),
            Err(index) => {
                let created = (metric.create)(metric.bounds);

                if series.len() < metric.series_max {
                    let values = values.iter().map(|value| (*value).to_owned()).collect();
                    series.insert(index, (values, created.clone()));
                }

                created
            }
        }
    }

    /// Removes the series for whose label values `is_wanted` is false.
    pub fn retain(&self, is_wanted: impl Fn(&[String]) -> bool) {
        self.0.series.write().retain(|(values, _)| is_wanted(values));
    }
}

impl<M: Metric> Collector for LabeledMetric<M> {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.0.description]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let description = &self.0.description;
        let mut family = empty_family(&description.fq_name, self.0.kind, &description.help);

        for (values, series) in self.0.series.read().iter() {
            let labels = description.variable_labels.iter().zip(values);
            let mut metric = series.metric();
            metric.set_label(label_pairs(
                labels.map(|(name, value)| (name.as_str(), value.as_str())),
            ));
            family.mut_metric().push(metric);
        }

        vec![family]
    }
}

/// A histogram outside a registry, for an owner such as a work queue that gets its labels only in a scrape.
pub fn new_histogram(bounds: &[f64]) -> Histogram {
    Histogram::with_opts(HistogramOpts::new(UNNAMED, UNNAMED).buckets(bounds.to_vec()))
        .expect("the bounds increase")
}

fn describe(name: &str, help: &str, labels: &[&str]) -> Desc {
    let labels = labels.iter().map(|label| (*label).to_owned()).collect();
    Desc::new(name.to_owned(), help.to_owned(), labels, HashMap::new())
        .expect("the names in the code are valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_are_distinct_escaped_and_bounded() {
        let registry = MetricRegistry::with_series_max(3);
        let counters = registry.counters("c", "C.", &["x", "a"]);
        registry.histogram("h", "H.", &[1.0]);
        registry.gauges("unused", "U.", &["a"]);

        for values in [
            ["a", "bc"],
            ["ab", "c"],
            ["\"\n", ""],
            ["one", "more"],
            ["a", "bc"],
        ] {
            counters.with(&values).inc();
        }

        let mut scrape = Scrape::default();
        registry.write(&mut scrape);

        let expected = r#"# HELP c C.
# TYPE c counter
c{x="\"\n",a=""} 1
c{x="a",a="bc"} 2
c{x="ab",a="c"} 1
# HELP h H.
# TYPE h histogram
# HELP unused U.
# TYPE unused gauge
"#;

        assert_eq!(scrape.into_string(), expected);
    }
}
