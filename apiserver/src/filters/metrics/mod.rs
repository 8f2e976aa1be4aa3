//! The metrics of the API server, under upstream's names. Counting a request takes one lock and one lookup. [`text`]
//! writes the metrics, and [`clients`] counts the requests of the other components in this process.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints/metrics`.

pub(crate) mod activity;
pub(crate) mod admission;
pub(crate) mod aggregated;
mod clients;
mod flow;
mod health;
pub(crate) mod memory;
pub(crate) mod recent;
pub(crate) mod store;
pub(crate) mod text;
pub(crate) mod trends;

pub(crate) use clients::{ClientMetrics, ComponentRequests, CountedRequest};

use crate::resources::catalog::{Catalog, ServedKind, SubresourceInfo};
use crate::resources::request::info::RequestInfo;
use foldhash::fast::RandomState;
use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use values::metrics::Histogram;

/// Upper bounds of the duration buckets in milliseconds, as in upstream.
const BUCKETS_MS: [u64; 23] = [
    5, 25, 50, 100, 200, 400, 600, 800, 1000, 1250, 1500, 2000, 3000, 4000, 5000, 6000, 8000, 10_000, 15_000,
    20_000, 30_000, 45_000, 60_000,
];

/// Index of the first bound of `apiserver_request_sli_duration_seconds`, which has the same ones from there.
const SLI_FROM: usize = 2;

/// Upper bounds for the remaining lifetime of client certificates: from half an hour to a year.
const LIFETIMES: [f64; 14] = [
    0.0,
    1800.0,
    3600.0,
    7200.0,
    21_600.0,
    43_200.0,
    86_400.0,
    172_800.0,
    345_600.0,
    604_800.0,
    2_592_000.0,
    7_776_000.0,
    15_552_000.0,
    31_104_000.0,
];

/// The labels of a request, also the key of its counters. Each field has few values, so the number of keys is
/// bounded. The key is small, so that hashing is cheap.
pub(crate) struct RequestLabels {
    key: RequestSeriesKey,
    kind: Option<Arc<ServedKind>>,
}

/// The labels as the key of a row. Everything in it is one of few values, so the table is bounded, and it is small enough to
/// be hashed at once.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct RequestSeriesKey {
    /// Index in [`VERBS`].
    verb: u8,
    /// Index of the subresource among those of the kind, starting at one; zero for none.
    subresource: u8,
    scope: RequestScope,
    dry_run: bool,
    kind: Option<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum RequestScope {
    None,
    Resource,
    Namespace,
    Cluster,
}

/// Index in [`VERBS`] for subresources that are forwarded to a node.
const CONNECT_VERB: usize = VERBS.len() - 1;
/// Index in [`VERBS`] for the verbs that have no entry of their own.
const OTHER_VERB: usize = VERBS.len() - 2;

/// Verbs of requests and their labels.
const VERBS: [(&str, &str); 14] = [
    ("get", "GET"),
    ("list", "LIST"),
    ("watch", "WATCH"),
    ("create", "POST"),
    ("post", "POST"),
    ("update", "PUT"),
    ("put", "PUT"),
    ("patch", "PATCH"),
    ("delete", "DELETE"),
    ("deletecollection", "DELETECOLLECTION"),
    ("head", "HEAD"),
    ("options", "OPTIONS"),
    ("", "other"),
    ("", "CONNECT"),
];

impl RequestLabels {
    /// The labels of a request for a kind or for another path.
    pub(crate) fn of(info: &RequestInfo, kind: Option<&Arc<ServedKind>>, dry_run: bool) -> Self {
        let subresources: &[SubresourceInfo] = match kind {
            Some(kind) => &kind.subresources,
            None => &[],
        };

        let subresource = subresources.iter().position(|sub| sub.name == info.subresource);
        let is_forwarded = subresource.is_some()
            && matches!(&*info.subresource, "attach" | "exec" | "portforward" | "proxy");

        let verb = if is_forwarded {
            CONNECT_VERB
        } else {
            VERBS
                .iter()
                .position(|(verb, _)| *verb == info.verb)
                .unwrap_or(OTHER_VERB)
        };

        let scope = if !info.is_resource {
            RequestScope::None
        } else if !info.name.is_empty() || info.verb == "create" {
            RequestScope::Resource
        } else if !info.namespace.is_empty() {
            RequestScope::Namespace
        } else {
            RequestScope::Cluster
        };

        let narrow =
            |index: usize| u8::try_from(index).expect("there are fewer than 256 verbs and subresources");
        let subresource = narrow(subresource.map_or(0, |index| index + 1));

        let key = RequestSeriesKey {
            verb: narrow(verb),
            kind: kind.map(|kind| kind.id),
            subresource,
            scope,
            dry_run,
        };

        Self {
            key,
            kind: kind.cloned(),
        }
    }
}

impl RequestSeriesKey {
    /// The labels of the same request after its definition has changed; `None` if that has lost the subresource.
    fn moved(self, from: &ServedKind, to: &Arc<ServedKind>) -> Option<RequestLabels> {
        let subresource = match usize::from(self.subresource).checked_sub(1) {
            Some(index) => {
                let name = from.subresources[index].name;
                let new_index = to.subresources.iter().position(|sub| sub.name == name)?;
                new_index + 1
            }
            None => 0,
        };

        let key = Self {
            kind: Some(to.id),
            subresource: u8::try_from(subresource).ok()?,
            ..self
        };

        Some(RequestLabels {
            key,
            kind: Some(to.clone()),
        })
    }
}

/// Counters of requests with the same labels.
#[derive(Default)]
struct RequestSeries {
    /// The kind that the requests were about, which may not be served any more.
    kind: Option<Arc<ServedKind>>,
    codes: Vec<(u16, u64)>,
    /// Durations from the arrival to the answer.
    whole: DurationHistogram,
    /// The same without the time that requests waited for seats.
    served: DurationHistogram,
    /// Number of requests that got no seats.
    refused: u64,
    /// Number of requests that exceeded their time limit.
    late: u64,
    /// Number of requests that ended without an answer.
    aborted: u64,
    /// Number of long-running requests in progress.
    running: i64,
}

/// A histogram of durations.
#[derive(Default)]
struct DurationHistogram {
    /// Number of requests per bucket. The last bucket is for durations above every bound.
    buckets: [u64; BUCKETS_MS.len() + 1],
    sum: Duration,
}

/// How long a request took.
#[derive(Clone, Copy, Default)]
pub(crate) struct RequestLatency {
    pub(crate) whole: Duration,
    /// The part in which it waited for seats.
    pub(crate) waited: Duration,
}

impl DurationHistogram {
    fn measure(&mut self, took: Duration) {
        let bucket = BUCKETS_MS
            .iter()
            .position(|bound| took <= Duration::from_millis(*bound));

        self.buckets[bucket.unwrap_or(BUCKETS_MS.len())] += 1;
        self.sum += took;
    }

    fn add(&mut self, other: &Self) {
        for (sum, count) in self.buckets.iter_mut().zip(other.buckets) {
            *sum += count;
        }

        self.sum += other.sum;
    }
}

impl RequestSeries {
    fn count(&mut self, code: u16) {
        match self.codes.iter_mut().find(|(known, _)| *known == code) {
            Some((_, count)) => *count += 1,
            None => self.codes.push((code, 1)),
        }
    }

    /// Adds the counts of another row.
    fn add(&mut self, other: &Self) {
        for (code, count) in &other.codes {
            match self.codes.iter_mut().find(|(known, _)| known == code) {
                Some((_, sum)) => *sum += count,
                None => self.codes.push((*code, *count)),
            }
        }

        self.whole.add(&other.whole);
        self.served.add(&other.served);
        self.refused += other.refused;
        self.late += other.late;
        self.aborted += other.aborted;
        self.running += other.running;
    }
}

/// The request metrics of a server.
pub(crate) struct RequestMetrics {
    rows: Mutex<HashMap<RequestSeriesKey, RequestSeries, RandomState>>,
    /// The sum of the rows of kinds that are no longer served.
    retired: Mutex<RequestSeries>,
    mutating: AtomicI64,
    reading: AtomicI64,
    /// Remaining lifetime of client certificates.
    certificates: Histogram,
    /// The clients in this process.
    pub(crate) clients: ClientMetrics,
    pub(crate) admission: admission::AdmissionMetrics,
    pub(crate) activity: activity::ActivityTracker,
    pub(crate) outages: aggregated::ApiServiceOutages,
    pub(crate) health: health::HealthMetrics,
    pub(crate) trends: trends::UsageTrends,
}

impl RequestMetrics {
    /// What has strained this server in the last half minute.
    pub(crate) fn strain(&self) -> schema::Tree {
        json_tree::json!({
            "lists": self.activity.lists.report(), "throttled": self.activity.throttled.report(),
            "slowWebhooks": self.admission.slow.report(), "failedWebhooks": self.admission.failed.report(),
        })
    }
}

impl Default for RequestMetrics {
    fn default() -> Self {
        Self {
            rows: Mutex::default(),
            retired: Mutex::default(),
            mutating: AtomicI64::new(0),
            reading: AtomicI64::new(0),
            certificates: Histogram::new(&LIFETIMES),
            clients: ClientMetrics::default(),
            admission: admission::AdmissionMetrics::default(),
            activity: activity::ActivityTracker::default(),
            outages: aggregated::ApiServiceOutages::default(),
            health: health::HealthMetrics::default(),
            trends: trends::UsageTrends::default(),
        }
    }
}

impl RequestMetrics {
    fn row<T>(&self, labels: &RequestLabels, act: impl FnOnce(&mut RequestSeries) -> T) -> T {
        let mut rows = self.rows.lock().expect("no panic while the lock is held");

        let row = rows.entry(labels.key).or_insert_with(|| RequestSeries {
            kind: labels.kind.clone(),
            ..RequestSeries::default()
        });

        act(row)
    }

    /// Removes the rows of changed and deleted definitions, each of which keeps a whole schema in memory. The counters of a
    /// changed one continue. A row with running requests stays until the next call.
    pub(crate) fn retire(&self, catalog: &Catalog) {
        let served = |kind: &ServedKind| {
            catalog.find(
                &kind.resource.group,
                &kind.resource.version,
                &kind.resource.plural,
            )
        };

        let is_outdated = |kind: &ServedKind| served(kind).is_none_or(|served| served.id != kind.id);
        let mut rows = self.rows.lock().expect("no panic while the lock is held");

        let outdated: Vec<_> = rows
            .extract_if(|_, row| row.running == 0 && row.kind.as_deref().is_some_and(is_outdated))
            .collect();

        for (key, row) in outdated {
            if let Some(old_kind) = row.kind.as_deref()
                && let Some(new_kind) = served(old_kind)
                && let Some(labels) = key.moved(old_kind, new_kind)
            {
                let successor = rows.entry(labels.key).or_insert_with(|| RequestSeries {
                    kind: labels.kind,
                    ..RequestSeries::default()
                });

                successor.add(&row);
            } else {
                let mut retired = self.retired.lock().expect("no panic while the lock is held");
                retired.add(&row);
            }
        }

        drop(rows);

        let resources = catalog.kinds().iter().map(|kind| &*kind.stored_as).collect();
        self.activity.retain_resources(&resources);
    }

    /// Counts a response. `took` is `None` for long-running requests, whose duration is not measured.
    pub(crate) fn answered(&self, labels: &RequestLabels, code: u16, took: Option<RequestLatency>) {
        self.row(labels, |row| {
            row.count(code);

            if let Some(took) = took {
                row.whole.measure(took.whole);
                row.served.measure(took.whole.saturating_sub(took.waited));
            }

            if code == 504 {
                row.late += 1;
            }
        });
    }

    /// Counts a request that got no seats.
    pub(crate) fn refused(&self, labels: &RequestLabels) {
        self.row(labels, |row| row.refused += 1);
    }

    /// Counts a request that ended without an answer, because its client closed the connection.
    pub(crate) fn aborted(&self, labels: &RequestLabels) {
        self.row(labels, |row| row.aborted += 1);
    }

    /// Counts a request with a client certificate that is valid for another `left`.
    pub(crate) fn certificate(&self, left: Duration) {
        self.certificates.observe(left);
    }

    /// Changes the number of long-running requests in progress.
    pub(crate) fn streams(&self, labels: &RequestLabels, by: i64) {
        self.row(labels, |row| row.running += by);
    }

    /// Changes the number of other requests in progress.
    pub(crate) fn in_flight(&self, mutating: bool, by: i64) {
        let gauge = if mutating { &self.mutating } else { &self.reading };
        gauge.fetch_add(by, Ordering::Relaxed);
    }
}
