//! The last hour of this server and of the nodes, for the graphs of the web page. It is kept in memory only.

use json_tree::json;
use parking_lot::Mutex;
use schema::Tree;
use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use values::metrics::{Histogram, LocalHistogram, new_histogram, quantile};

/// Upper bounds of the durations of requests, as in upstream.
pub(super) const REQUEST_SECONDS: [f64; 23] = [
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0,
    20.0, 30.0, 45.0, 60.0,
];

pub(crate) const SERVER_SECONDS: u64 = 10;
pub(crate) const NODE_SECONDS: u64 = 60;
/// Number of nodes with a graph. Each costs every server one connection per minute.
pub(crate) const NODES_MAX: usize = 250;
const KEPT_SECONDS: u64 = 3600;

#[derive(Default)]
pub(crate) struct UsageTrends(Mutex<TrendSamples>);

#[derive(Default)]
struct TrendSamples {
    server: VecDeque<ServerSample>,
    nodes: VecDeque<(i64, BTreeMap<String, NodeUsage>)>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ServerSample {
    /// Seconds since 1970.
    pub(crate) time: i64,
    /// Per second, as are the next two.
    pub(crate) requests: f64,
    pub(crate) errors: f64,
    pub(crate) writes: f64,
    pub(crate) mean_seconds: Option<f64>,
    /// The upper bound of a bucket.
    pub(crate) p99_seconds: Option<f64>,
    pub(crate) store_bytes: usize,
    pub(crate) objects: usize,
}

pub(crate) struct NodeUsage {
    pub(crate) cores: f64,
    pub(crate) memory_bytes: u64,
}

/// All requests since the last sample.
pub(crate) struct RequestTotals {
    requests: u64,
    /// Failures of the server and refusals for overload.
    errors: u64,
    durations: Histogram,
    /// Is flushed into `durations`.
    unflushed: LocalHistogram,
}

impl UsageTrends {
    pub(crate) fn add_server(&self, sample: ServerSample) {
        push(&mut self.0.lock().server, sample, SERVER_SECONDS);
    }

    pub(crate) fn add_nodes(&self, time: i64, usage: BTreeMap<String, NodeUsage>) {
        push(&mut self.0.lock().nodes, (time, usage), NODE_SECONDS);
    }

    /// The samples of this server, and those of one node or, without a name, the sums of all.
    pub(crate) fn report(&self, node: &str) -> Tree {
        let samples = self.0.lock();

        let sums = samples.nodes.iter().filter_map(|(time, all)| {
            let chosen = || {
                all.iter()
                    .filter(|(name, _)| node.is_empty() || *name == node)
                    .map(|(_, usage)| usage)
            };

            let cores: f64 = chosen().map(|usage| usage.cores).sum();

            let bytes = chosen()
                .map(|usage| usage.memory_bytes)
                .reduce(u64::saturating_add)?;

            Some(json!({"time": time, "count": chosen().count(), "cores": cores, "memoryBytes": bytes}))
        });

        json!({"server": samples.server, "nodes": sums.collect::<Tree>()})
    }
}

fn push<T>(samples: &mut VecDeque<T>, sample: T, every_seconds: u64) {
    if samples.len() as u64 >= KEPT_SECONDS / every_seconds {
        samples.pop_front();
    }

    samples.push_back(sample);
}

impl Default for RequestTotals {
    fn default() -> Self {
        let durations = new_histogram(&REQUEST_SECONDS);

        Self {
            requests: 0,
            errors: 0,
            unflushed: durations.local(),
            durations,
        }
    }
}

impl RequestTotals {
    pub(super) fn count(&mut self, code: u16, took: Option<Duration>) {
        self.requests += 1;
        self.errors += u64::from(code >= 500 || code == 429);

        if let Some(took) = took {
            self.unflushed.observe(took.as_secs_f64());
        }
    }

    /// The sample for the time in which the requests came.
    pub(crate) fn into_sample(self, elapsed: Duration) -> ServerSample {
        self.unflushed.flush();
        let count = self.durations.get_sample_count();

        ServerSample {
            requests: self.requests as f64 / elapsed.as_secs_f64(),
            errors: self.errors as f64 / elapsed.as_secs_f64(),
            mean_seconds: (count > 0).then(|| self.durations.get_sample_sum() / count as f64),
            p99_seconds: quantile(&self.durations, 0.99),
            ..ServerSample::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filters::metrics::RequestMetrics;

    #[test]
    fn a_sample_counts_only_its_own_interval() {
        let metrics = RequestMetrics::default();

        let sample_of = |milliseconds: &[u64]| {
            for took in milliseconds {
                metrics
                    .table
                    .lock()
                    .totals
                    .count(200, Some(Duration::from_millis(*took)));
            }

            let sample = metrics.take_totals().into_sample(Duration::from_secs(4));
            (sample.requests, sample.mean_seconds, sample.p99_seconds)
        };

        assert_eq!(sample_of(&[90_000]), (0.25, Some(90.0), Some(60.0)));
        assert_eq!(sample_of(&[10, 490]), (0.5, Some(0.25), Some(0.6)));
        assert_eq!(sample_of(&[]), (0.0, None, None));
    }

    #[test]
    fn one_hour_is_kept() {
        let trends = UsageTrends::default();

        for time in 0..1000 {
            trends.add_server(ServerSample {
                time,
                ..ServerSample::default()
            });

            let usage = |name: &str| {
                (
                    name.to_owned(),
                    NodeUsage {
                        cores: 0.5,
                        memory_bytes: 3,
                    },
                )
            };

            trends.add_nodes(time, [usage("a"), usage("b")].into());
        }

        assert_eq!(trends.report("")["server"][0]["time"], 640);
        assert_eq!(trends.report("")["nodes"][0]["memoryBytes"], 6);

        assert_eq!(
            trends.report("a")["nodes"][0],
            json!({"time": 940, "count": 1, "cores": 0.5, "memoryBytes": 3})
        );

        assert_eq!(trends.report("c")["nodes"], json!([]));
    }
}
