//! The last hour of this server and of the nodes, for the graphs of the web page. It is kept in memory only.

use super::{BUCKETS_MS, DurationHistogram, RequestMetrics};
use json_tree::json;
use schema::Tree;
use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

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

/// The counters of all requests since the start.
#[derive(Default)]
pub(crate) struct RequestTotals {
    requests: u64,
    /// Failures of the server and refusals for overload.
    errors: u64,
    durations: DurationHistogram,
}

impl UsageTrends {
    pub(crate) fn add_server(&self, sample: ServerSample) {
        push(&mut self.samples().server, sample, SERVER_SECONDS);
    }

    pub(crate) fn add_nodes(&self, time: i64, usage: BTreeMap<String, NodeUsage>) {
        push(&mut self.samples().nodes, (time, usage), NODE_SECONDS);
    }

    /// The samples of this server, and those of one node or, without a name, the sums of all.
    pub(crate) fn report(&self, node: &str) -> Tree {
        let samples = self.samples();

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

    fn samples(&self) -> MutexGuard<'_, TrendSamples> {
        self.0.lock().expect("no panic while the lock is held")
    }
}

fn push<T>(samples: &mut VecDeque<T>, sample: T, every_seconds: u64) {
    if samples.len() as u64 >= KEPT_SECONDS / every_seconds {
        samples.pop_front();
    }

    samples.push_back(sample);
}

impl RequestTotals {
    pub(crate) fn of(metrics: &RequestMetrics) -> Self {
        let mut totals = Self::default();
        let rows = metrics.rows.lock().expect("no panic while the lock is held");
        let retired = metrics.retired.lock().expect("no panic while the lock is held");

        for row in rows.values().chain([&*retired]) {
            totals.durations.add(&row.whole);

            for (code, count) in &row.codes {
                totals.requests += count;
                totals.errors += count * u64::from(*code >= 500 || *code == 429);
            }
        }

        totals
    }

    /// A sample with the requests between two readings.
    pub(crate) fn since(&self, earlier: &Self, elapsed: Duration) -> ServerSample {
        let buckets = self.durations.buckets.iter().zip(earlier.durations.buckets);
        let counts: Vec<u64> = buckets.map(|(now, before)| now.saturating_sub(before)).collect();
        let total = counts.iter().sum::<u64>();
        let mut below = 0;

        let bucket = counts.iter().position(|count| {
            below += count;
            below > 0 && below * 100 >= total * 99
        });

        let spent = self.durations.sum.saturating_sub(earlier.durations.sum);

        ServerSample {
            requests: self.requests.saturating_sub(earlier.requests) as f64 / elapsed.as_secs_f64(),
            errors: self.errors.saturating_sub(earlier.errors) as f64 / elapsed.as_secs_f64(),
            mean_seconds: bucket.map(|_| spent.as_secs_f64() / total as f64),
            p99_seconds: bucket.map(|at| BUCKETS_MS[at.min(BUCKETS_MS.len() - 1)] as f64 / 1000.0),
            ..ServerSample::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_counts_only_its_own_interval() {
        let totals = |milliseconds: &[u64]| {
            let mut totals = RequestTotals {
                requests: milliseconds.len() as u64,
                ..RequestTotals::default()
            };

            milliseconds
                .iter()
                .for_each(|took| totals.durations.measure(Duration::from_millis(*took)));

            totals
        };

        let since = |now: &[u64]| {
            let sample = totals(now).since(&totals(&[9000]), Duration::from_secs(4));
            (sample.requests, sample.mean_seconds, sample.p99_seconds)
        };

        assert_eq!(since(&[9000, 10, 490]), (0.5, Some(0.25), Some(0.6)));
        assert_eq!(since(&[9000]), (0.0, None, None));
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
