//! The metrics of the API server, under upstream's names. Counting a request takes one lock and one lookup. [`text`]
//! adds what is read at a scrape, and [`clients`] counts the requests of the other components in this process.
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

use self::trends::{REQUEST_SECONDS, RequestTotals};
use crate::resources::catalog::{Catalog, ServedKind, SubresourceInfo};
use crate::resources::request::info::RequestInfo;
use foldhash::fast::RandomState;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use values::metrics::{
    Histogram, IntCounter, IntGauge, LabeledMetric, LocalHistogram, MetricRegistry, Scrape,
};

/// The labels of all metrics of requests. Some have `code` before them.
const LABELS: [&str; 8] = [
    "component",
    "dry_run",
    "group",
    "resource",
    "scope",
    "subresource",
    "verb",
    "version",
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
#[derive(Clone)]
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

    /// The values of [`LABELS`].
    fn values(&self) -> [&str; LABELS.len()] {
        let kind = self.kind.as_deref();
        let [group, resource, version] = resource_labels(kind);
        let index = usize::from(self.key.subresource).checked_sub(1);

        let subresource = kind
            .and_then(|kind| kind.subresources.get(index?))
            .map_or("", |subresource| subresource.name);

        let scope = match self.key.scope {
            RequestScope::None => "",
            RequestScope::Resource => "resource",
            RequestScope::Namespace => "namespace",
            RequestScope::Cluster => "cluster",
        };

        let (_, verb) = VERBS[usize::from(self.key.verb)];
        let dry_run = if self.key.dry_run { "All" } else { "" };

        [
            "apiserver",
            dry_run,
            group,
            resource,
            scope,
            subresource,
            verb,
            version,
        ]
    }

    fn values_with<'a>(&'a self, code: &'a str) -> Vec<&'a str> {
        [&[code][..], &self.values()].concat()
    }
}

/// The values of the labels `group`, `resource` and `version`.
fn resource_labels(kind: Option<&ServedKind>) -> [&str; 3] {
    kind.map_or([""; 3], |kind| {
        [
            &*kind.resource.group,
            &*kind.resource.plural,
            &*kind.resource.version,
        ]
    })
}

/// What requests change under the lock.
#[derive(Default)]
struct RequestTable {
    rows: HashMap<RequestSeriesKey, RequestSeries, RandomState>,
    totals: RequestTotals,
}

/// The series of the requests with the same labels, so that a request does not search them by the texts of its labels.
struct RequestSeries {
    /// Their kind may not be served any more.
    labels: RequestLabels,
    codes: Vec<(u16, IntCounter)>,
    /// Durations from the arrival to the response. A local histogram needs no atomic operation; a scrape flushes it.
    whole: LocalHistogram,
    /// The same without the time that requests waited for seats.
    served: LocalHistogram,
    /// Number of requests that got no seats.
    refused: IntCounter,
    /// Number of requests that exceeded their time limit.
    late: IntCounter,
    /// Number of requests that ended without a response.
    aborted: IntCounter,
    /// Number of long-running requests in progress.
    running: i64,
}

/// How long a request took.
#[derive(Clone, Copy, Default)]
pub(crate) struct RequestLatency {
    pub(crate) whole: Duration,
    /// The part in which it waited for seats.
    pub(crate) waited: Duration,
}

/// The request metrics of a server.
pub(crate) struct RequestMetrics {
    registry: MetricRegistry,
    table: Mutex<RequestTable>,
    responses: LabeledMetric<IntCounter>,
    terminations: LabeledMetric<IntCounter>,
    aborts: LabeledMetric<IntCounter>,
    durations: LabeledMetric<Histogram>,
    sli_durations: LabeledMetric<Histogram>,
    mutating: IntGauge,
    reading: IntGauge,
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
        // The catalog bounds the series.
        let registry = MetricRegistry::with_series_max(usize::MAX);
        let with_code = [&["code"][..], &LABELS].concat();

        let in_flight = registry.gauges(
            "apiserver_current_inflight_requests",
            "Number of requests in progress, except long-running ones.",
            &["request_kind"],
        );

        Self {
            table: Mutex::default(),
            responses: registry.counters(
                "apiserver_request_total",
                "Number of answered requests.",
                &with_code,
            ),
            terminations: registry.counters(
                "apiserver_request_terminations_total",
                "Number of requests that were refused or ended because of too much load.",
                &with_code,
            ),
            aborts: registry.counters(
                "apiserver_request_aborts_total",
                "Number of requests that ended without an answer.",
                &LABELS,
            ),
            durations: registry.histograms(
                "apiserver_request_duration_seconds",
                "Response time of requests.",
                &LABELS,
                &REQUEST_SECONDS,
            ),
            sli_durations: registry.histograms(
                "apiserver_request_sli_duration_seconds",
                "Response time of requests without the time that they waited for seats.",
                &LABELS,
                &REQUEST_SECONDS[SLI_FROM..],
            ),
            mutating: in_flight.with(&["mutating"]),
            reading: in_flight.with(&["readOnly"]),
            certificates: registry.histogram(
                "apiserver_client_certificate_expiration_seconds",
                "Remaining lifetime of client certificates, for each request.",
                &LIFETIMES,
            ),
            registry,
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
    fn row<'a>(&self, table: &'a mut RequestTable, labels: &RequestLabels) -> &'a mut RequestSeries {
        // All series exist from the first request, so that the first termination is seen as an increase.
        table.rows.entry(labels.key).or_insert_with(|| RequestSeries {
            labels: labels.clone(),
            codes: Vec::new(),
            whole: self.durations.with(&labels.values()).local(),
            served: self.sli_durations.with(&labels.values()).local(),
            refused: self.terminations.with(&labels.values_with("429")),
            late: self.terminations.with(&labels.values_with("504")),
            aborted: self.aborts.with(&labels.values()),
            running: 0,
        })
    }

    /// Removes the rows of changed and deleted definitions, each of which keeps a whole schema in memory, and the series of
    /// deleted ones. A row with running requests stays until the next call.
    pub(crate) fn retire(&self, catalog: &Catalog) {
        let resources = catalog.kinds().iter().map(|kind| &*kind.stored_as).collect();
        self.activity.retain_resources(&resources);

        let is_served = |kind: &ServedKind| {
            let [group, resource, version] = resource_labels(Some(kind));
            catalog
                .find(group, version, resource)
                .is_some_and(|served| served.id == kind.id)
        };

        let rows = &mut self.table.lock().rows;
        rows.retain(|_, row| row.running != 0 || row.labels.kind.as_deref().is_none_or(is_served));

        let of_rows = rows.values().map(|row| row.labels.kind.as_deref());
        let of_catalog = catalog.kinds().iter().map(|kind| Some(&**kind));
        let used: HashSet<[&str; 3], RandomState> = of_rows.chain(of_catalog).map(resource_labels).collect();

        let is_used = |values: &[String]| match values {
            [.., group, resource, _, _, _, version] => used.contains(&[group.as_str(), resource, version]),
            _ => unreachable!("each of these metrics has `LABELS`"),
        };

        self.responses.retain(is_used);
        self.terminations.retain(is_used);
        self.aborts.retain(is_used);
        self.durations.retain(is_used);
        self.sli_durations.retain(is_used);
    }

    /// Counts a response. `took` is `None` for long-running requests, whose duration is not measured.
    pub(crate) fn answered(&self, labels: &RequestLabels, code: u16, took: Option<RequestLatency>) {
        let mut table = self.table.lock();
        table.totals.count(code, took.map(|took| took.whole));
        let row = self.row(&mut table, labels);

        if let Some((_, counter)) = row.codes.iter().find(|(known, _)| *known == code) {
            counter.inc();
        } else {
            let counter = self.responses.with(&labels.values_with(&code.to_string()));
            counter.inc();
            row.codes.push((code, counter));
        }

        if let Some(took) = took {
            row.whole.observe(took.whole.as_secs_f64());
            row.served
                .observe(took.whole.saturating_sub(took.waited).as_secs_f64());
        }

        if code == 504 {
            row.late.inc();
        }
    }

    /// Counts a request that got no seats.
    pub(crate) fn refused(&self, labels: &RequestLabels) {
        self.row(&mut self.table.lock(), labels).refused.inc();
    }

    /// Counts a request that ended without a response, because its client closed the connection.
    pub(crate) fn aborted(&self, labels: &RequestLabels) {
        self.row(&mut self.table.lock(), labels).aborted.inc();
    }

    /// Counts a request with a client certificate that is valid for another `left`.
    pub(crate) fn certificate(&self, left: Duration) {
        self.certificates.observe(left.as_secs_f64());
    }

    /// Changes the number of long-running requests in progress.
    pub(crate) fn streams(&self, labels: &RequestLabels, by: i64) {
        self.row(&mut self.table.lock(), labels).running += by;
    }

    /// Changes the number of other requests in progress.
    pub(crate) fn in_flight(&self, mutating: bool, by: i64) {
        let gauge = if mutating { &self.mutating } else { &self.reading };
        gauge.add(by);
    }

    /// The totals of the requests since the last call.
    pub(crate) fn take_totals(&self) -> RequestTotals {
        std::mem::take(&mut self.table.lock().totals)
    }

    fn write(&self, scrape: &mut Scrape) {
        let family = scrape.gauges(
            "apiserver_longrunning_requests",
            "Number of long-running requests in progress.",
        );
        let table = self.table.lock();

        // The rows of a changed definition and of its predecessor have the same labels.
        let mut running = BTreeMap::<_, i64>::new();

        for row in table.rows.values() {
            row.whole.flush();
            row.served.flush();

            if row.running > 0 {
                *running.entry(row.labels.values()).or_default() += row.running;
            }
        }

        for (values, count) in running {
            let labels: Vec<_> = LABELS.into_iter().zip(values).collect();
            family.add(&labels, count);
        }

        drop(table);
        self.registry.write(scrape);
    }
}
