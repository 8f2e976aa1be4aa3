//! Collects the response to one scrape, in the text format of Prometheus.

use prometheus::core::Metric as _;
use prometheus::proto::{self, LabelPair, MetricFamily, MetricType};
use prometheus::{Histogram, TextEncoder};

/// Numbers as the library prints them, and as Go does. Queries select a bucket by the text of its bound.
const GO_NUMBERS: [(&str, &str); 6] = [
    ("le=\"0.00000001\"}", "le=\"1e-08\"}"),
    ("le=\"0.0000001\"}", "le=\"1e-07\"}"),
    ("le=\"0.0000005\"}", "le=\"5e-07\"}"),
    ("le=\"0.000001\"}", "le=\"1e-06\"}"),
    ("le=\"0.00001\"}", "le=\"1e-05\"}"),
    (" inf\n", " +Inf\n"),
];

/// The response to a scrape. Each metric is encoded when the next one begins, because its text needs less memory.
#[derive(Debug, Default)]
pub struct Scrape {
    text: String,
    open: Option<ScrapedFamily>,
}

/// The series of one metric in a scrape.
#[derive(Debug)]
pub struct ScrapedFamily(MetricFamily);

/// A number that can be the value of a series.
pub trait SampleValue {
    /// The number as Prometheus stores it, which is exact up to 2^53.
    fn to_f64(self) -> f64;
}

macro_rules! sample_values {
    ($($number:ty),*) => {$(
        impl SampleValue for $number {
            fn to_f64(self) -> f64 {
                self as f64
            }
        }
    )*};
}

sample_values!(u8, i32, i64, u64, usize, f64);

impl Scrape {
    /// Adds a counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, value: impl SampleValue) {
        self.counters(name, help).add(&[], value);
    }

    /// Adds a gauge without labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl SampleValue) {
        self.gauges(name, help).add(&[], value);
    }

    /// Begins a counter with labels.
    pub fn counters(&mut self, name: &str, help: &str) -> &mut ScrapedFamily {
        self.family(name, MetricType::COUNTER, help)
    }

    /// Begins a gauge with labels.
    pub fn gauges(&mut self, name: &str, help: &str) -> &mut ScrapedFamily {
        self.family(name, MetricType::GAUGE, help)
    }

    /// Begins a histogram with labels.
    pub fn histograms(&mut self, name: &str, help: &str) -> &mut ScrapedFamily {
        self.family(name, MetricType::HISTOGRAM, help)
    }

    /// Begins a metric of any type.
    pub fn family(&mut self, name: &str, kind: MetricType, help: &str) -> &mut ScrapedFamily {
        self.begin(empty_family(name, kind, help))
    }

    /// The body of the response.
    pub fn into_string(mut self) -> String {
        self.encode_open();

        for (printed, go) in GO_NUMBERS {
            if self.text.contains(printed) {
                self.text = self.text.replace(printed, go);
            }
        }

        self.text
    }

    pub(super) fn begin(&mut self, family: MetricFamily) -> &mut ScrapedFamily {
        self.encode_open();
        self.open.insert(ScrapedFamily(family))
    }

    fn encode_open(&mut self) {
        let Some(ScrapedFamily(mut family)) = self.open.take() else {
            return;
        };

        // Many histograms are never used, and each would take a line for each bucket.
        if family.get_field_type() == MetricType::HISTOGRAM {
            family
                .mut_metric()
                .retain(|series| series.get_histogram().get_sample_count() > 0);
        }

        // The encoder refuses a metric without series.
        if family.get_metric().is_empty() {
            let name = family.name();
            let kind = format!("{:?}", family.get_field_type()).to_lowercase();
            self.text += &format!("# HELP {name} {}\n# TYPE {name} {kind}\n", family.help());
            return;
        }

        let encoded = TextEncoder::new().encode_utf8(&[family], &mut self.text);
        encoded.expect("the metric has a name and a series");
    }
}

impl ScrapedFamily {
    /// Adds a series of a counter or gauge.
    pub fn add(&mut self, labels: &[(&str, &str)], value: impl SampleValue) {
        self.add_at(labels, value, 0);
    }

    /// Adds a series with the time at which its value was read, in milliseconds since 1970.
    pub fn add_at(&mut self, labels: &[(&str, &str)], value: impl SampleValue, time_ms: i64) {
        let mut series = proto::Metric::default();
        series.set_timestamp_ms(time_ms);

        if self.0.get_field_type() == MetricType::COUNTER {
            let mut counter = proto::Counter::default();
            counter.set_value(value.to_f64());
            series.set_counter(counter);
        } else {
            let mut gauge = proto::Gauge::default();
            gauge.set_value(value.to_f64());
            series.set_gauge(gauge);
        }

        self.push(labels, series);
    }

    /// Adds a series of a histogram.
    pub fn add_histogram(&mut self, labels: &[(&str, &str)], histogram: &Histogram) {
        self.push(labels, histogram.metric());
    }

    /// Adds a series of a histogram that is counted elsewhere. `counts` has a last bucket for the values above every bound.
    pub fn add_buckets(&mut self, labels: &[(&str, &str)], bounds: &[f64], counts: &[u64], sum: f64) {
        let mut buckets = Vec::new();
        let mut below = 0;

        for (bound, count) in bounds.iter().zip(counts) {
            below += count;
            let mut bucket = proto::Bucket::default();
            bucket.set_upper_bound(*bound);
            bucket.set_cumulative_count(below);
            buckets.push(bucket);
        }

        let mut histogram = proto::Histogram::default();
        histogram.set_bucket(buckets);
        histogram.set_sample_count(counts.iter().sum());
        histogram.set_sample_sum(sum);

        let mut series = proto::Metric::default();
        series.set_histogram(histogram);
        self.push(labels, series);
    }

    fn push(&mut self, labels: &[(&str, &str)], mut series: proto::Metric) {
        series.set_label(label_pairs(labels.iter().copied()));
        self.0.mut_metric().push(series);
    }
}

pub(super) fn empty_family(name: &str, kind: MetricType, help: &str) -> MetricFamily {
    let mut family = MetricFamily::default();
    family.set_name(name.to_owned());
    family.set_field_type(kind);
    family.set_help(help.to_owned());
    family
}

pub(super) fn label_pairs<'a>(labels: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<LabelPair> {
    let pair = |(name, value): (&str, &str)| {
        let mut pair = LabelPair::default();
        pair.set_name(name.to_owned());
        pair.set_value(value.to_owned());
        pair
    };

    labels.map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{NANOSECONDS, new_histogram};

    #[test]
    fn buckets_include_their_bound_and_numbers_look_as_in_go() {
        let histogram = new_histogram(&NANOSECONDS);

        for seconds in [0.0, 0.5, 1.0, 60.0] {
            histogram.observe(seconds);
        }

        let mut scrape = Scrape::default();
        scrape
            .histograms("h", "H.")
            .add_histogram(&[("a", "b")], &histogram);
        scrape
            .histograms("w", "W.")
            .add_buckets(&[], &[5e-7, 1.0], &[2, 3, 4], 9.5);
        scrape.gauge("g", "G.", f64::INFINITY);
        let text = scrape.into_string();

        for line in [
            "h_bucket{a=\"b\",le=\"1e-08\"} 1\n",
            "h_bucket{a=\"b\",le=\"1e-07\"} 1\n",
            "h_bucket{a=\"b\",le=\"1e-06\"} 1\n",
            "h_bucket{a=\"b\",le=\"1e-05\"} 1\n",
            "h_bucket{a=\"b\",le=\"0.0001\"} 1\n",
            "h_bucket{a=\"b\",le=\"1\"} 3\n",
            "h_bucket{a=\"b\",le=\"+Inf\"} 4\nh_sum{a=\"b\"} 61.5\nh_count{a=\"b\"} 4\n",
            "w_bucket{le=\"5e-07\"} 2\nw_bucket{le=\"1\"} 5\nw_bucket{le=\"+Inf\"} 9\nw_sum 9.5\n",
            "\ng +Inf\n",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
    }
}
