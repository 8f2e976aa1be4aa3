//! Writes all metrics in the Prometheus text format.

use super::{
    BUCKETS_MS, DurationHistogram, RequestMetrics, RequestScope, RequestSeries, RequestSeriesKey, SLI_FROM,
    VERBS,
};
use crate::filters::audit::Auditor;
use crate::filters::flow_control::FlowControl;
use crate::resources::catalog::{Catalog, ServedKind};
use raft_store::Store;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;
use values::metrics::{MetricsPage, cumulative};

/// The parts of an API server that have metrics.
pub(crate) struct MetricSources<'a> {
    pub(crate) requests: &'a RequestMetrics,
    pub(crate) flow: &'a FlowControl,
    pub(crate) store: &'a Store,
    pub(crate) catalog: &'a Catalog,
    pub(crate) audit: Option<&'a Auditor>,
}

/// Writes all metrics of the API server.
pub(crate) fn write(server: &MetricSources<'_>, out: &mut MetricsPage) {
    requests(server.requests, out);
    let name = "apiserver_client_certificate_expiration_seconds";

    out.family(
        name,
        "histogram",
        "Remaining lifetime of client certificates, for each request.",
    );

    server.requests.certificates.write(name, "", out);
    server.requests.admission.write(out);
    panics::write(out);
    store(server.store, server.catalog, out);
    super::flow::write(server.flow, out);

    if let Some(log) = server.audit {
        audit(log, out);
    }
}

impl RequestSeriesKey {
    /// Formats the labels that all request metrics have.
    fn text(&self, kind: Option<&ServedKind>) -> String {
        let (group, version, resource) = kind.map_or(("", "", ""), |kind| {
            (
                &*kind.resource.group,
                &*kind.resource.version,
                &*kind.resource.plural,
            )
        });

        let sub = usize::from(self.subresource).checked_sub(1);

        let subresource = kind
            .and_then(|kind| kind.subresources.get(sub?))
            .map_or("", |subresource| subresource.name);

        let (_, verb) = VERBS[usize::from(self.verb)];

        let scope = match self.scope {
            RequestScope::None => "",
            RequestScope::Resource => "resource",
            RequestScope::Namespace => "namespace",
            RequestScope::Cluster => "cluster",
        };

        let dry_run = if self.dry_run { "All" } else { "" };

        format!(
            "component=\"apiserver\",dry_run=\"{dry_run}\",group=\"{group}\",resource=\"{resource}\",scope=\"{scope}\",subresource=\"{subresource}\",verb=\"{verb}\",version=\"{version}\""
        )
    }
}

fn requests(metrics: &RequestMetrics, out: &mut MetricsPage) {
    let mut rows: BTreeMap<String, RequestSeries> = BTreeMap::new();

    for (key, row) in &*metrics.rows.lock().expect("no panic while the lock is held") {
        rows.entry(key.text(row.kind.as_deref())).or_default().add(row);
    }

    out.family(
        "apiserver_request_total",
        "counter",
        "Number of answered requests.",
    );

    for (labels, row) in &rows {
        for (code, count) in &row.codes {
            out.sample(
                "apiserver_request_total",
                &format!("code=\"{code}\",{labels}"),
                count,
            );
        }
    }

    let name = "apiserver_request_duration_seconds";
    out.family(name, "histogram", "Response time of requests.");

    for (labels, row) in &rows {
        histogram(name, labels, &row.whole, &BUCKETS_MS, out);
    }

    let name = "apiserver_request_sli_duration_seconds";

    out.family(
        name,
        "histogram",
        "Response time of requests without the time that they waited for seats.",
    );

    for (labels, row) in &rows {
        histogram(name, labels, &row.served, &BUCKETS_MS[SLI_FROM..], out);
    }

    ended_early(&rows, out);

    out.family(
        "apiserver_longrunning_requests",
        "gauge",
        "Number of long-running requests in progress.",
    );

    for (labels, row) in rows.iter().filter(|(_, row)| row.running > 0) {
        out.sample("apiserver_longrunning_requests", labels, row.running);
    }

    out.family(
        "apiserver_current_inflight_requests",
        "gauge",
        "Number of requests in progress, except long-running ones.",
    );

    for (kind, gauge) in [("mutating", &metrics.mutating), ("readOnly", &metrics.reading)] {
        let labels = format!("request_kind=\"{kind}\"");

        out.sample(
            "apiserver_current_inflight_requests",
            &labels,
            gauge.load(Ordering::Relaxed),
        );
    }
}

/// Requests that the server or the client ended.
fn ended_early(rows: &BTreeMap<String, RequestSeries>, out: &mut MetricsPage) {
    let name = "apiserver_request_terminations_total";

    out.family(
        name,
        "counter",
        "Number of requests that were refused or ended because of too much load.",
    );

    for (labels, row) in rows {
        for (code, count) in [(429, row.refused), (504, row.late)] {
            // The rows of all requests have these values, so that the first such request is seen as an increase.
            out.sample(name, &format!("code=\"{code}\",{labels}"), count);
        }
    }

    let name = "apiserver_request_aborts_total";

    out.family(
        name,
        "counter",
        "Number of requests that ended without an answer.",
    );

    for (labels, row) in rows {
        out.sample(name, labels, row.aborted);
    }
}

/// Writes a histogram with the buckets for `bounds`, which are the last ones of [`BUCKETS_MS`].
fn histogram(name: &str, labels: &str, times: &DurationHistogram, bounds: &[u64], out: &mut MetricsPage) {
    let seconds = BUCKETS_MS
        .iter()
        .map(|bound| Duration::from_millis(*bound).as_secs_f64());

    let buckets = seconds
        .zip(cumulative(&times.buckets))
        .skip(BUCKETS_MS.len() - bounds.len());

    out.histogram(
        name,
        labels,
        buckets,
        times.sum.as_secs_f64(),
        times.buckets.iter().sum(),
    );
}

fn store(store: &Store, catalog: &Catalog, out: &mut MetricsPage) {
    let view = store.view();
    out.family("apiserver_storage_objects", "gauge", "Number of stored objects.");

    for kind in catalog
        .kinds()
        .iter()
        .filter(|kind| kind.is_stored() && kind.represents_storage())
    {
        let labels = format!("resource=\"{}\"", kind.stored_as);

        out.sample(
            "apiserver_storage_objects",
            &labels,
            view.count(&kind.stored_as, None),
        );
    }
}

fn audit(audit: &Auditor, out: &mut MetricsPage) {
    out.family(
        "apiserver_audit_event_total",
        "counter",
        "Number of audit events, including dropped ones.",
    );

    out.sample("apiserver_audit_event_total", "", audit.made());

    out.family(
        "apiserver_audit_error_total",
        "counter",
        "Number of audit events dropped because the disk or the webhook was too slow or has failed.",
    );

    out.sample("apiserver_audit_error_total", "plugin=\"log\"", audit.lost());

    if let Some(webhook) = &audit.webhook {
        out.sample(
            "apiserver_audit_error_total",
            "plugin=\"webhook\"",
            webhook.lost(),
        );

        out.sample(
            "apiserver_audit_error_total",
            "plugin=\"truncate\"",
            webhook.oversized(),
        );

        let name = "apiserver_audit_requests_rejected_total";
        out.family(
            name,
            "counter",
            "Number of requests refused because the webhook did not get their event.",
        );
        out.sample(name, "", webhook.refused_requests());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filters::metrics::{RequestLabels, RequestLatency};
    use crate::resources::request::info::RequestInfo;

    #[test]
    fn buckets_are_cumulative() {
        let metrics = RequestMetrics::default();
        let info = RequestInfo::from(access::rbac::RequestAttributes::path("get", "/version"));
        let labels = RequestLabels::of(&info, None, false);

        for took in [1, 30, 90_000] {
            metrics.answered(
                &labels,
                200,
                Some(RequestLatency {
                    whole: Duration::from_millis(took),
                    ..RequestLatency::default()
                }),
            );
        }

        let waited = Duration::from_secs(2);

        metrics.answered(
            &labels,
            200,
            Some(RequestLatency {
                whole: Duration::from_millis(2010),
                waited,
            }),
        );

        metrics.answered(&labels, 403, None);
        metrics.refused(&labels);
        metrics.aborted(&labels);
        let mut out = MetricsPage::default();
        requests(&metrics, &mut out);
        let text = out.into_string();

        let has = |name: &str, more: &str, value: &str| {
            let mut lines = text
                .lines()
                .filter(|line| line.starts_with(&format!("apiserver_request_{name}{{")));

            assert!(
                lines.any(|line| line.contains(more) && line.ends_with(&format!(" {value}"))),
                "{name} {more} {value}: {text}"
            );
        };

        has("duration_seconds_bucket", "le=\"0.005\"", "1");
        has("duration_seconds_bucket", "le=\"0.05\"", "2");
        has("duration_seconds_bucket", "le=\"60\"", "3");
        has("duration_seconds_bucket", "le=\"+Inf\"", "4");
        has("duration_seconds_sum", "", "92.041");
        has("sli_duration_seconds_bucket", "le=\"0.05\"", "3");
        has("sli_duration_seconds_sum", "", "90.041");
        has("total", "code=\"200\"", "4");
        has("total", "code=\"403\"", "1");
        has("terminations_total", "code=\"429\"", "1");
        has("aborts_total", "", "1");

        assert!(
            !text.contains("sli_duration_seconds_bucket{le=\"0.005\""),
            "upstream starts at 50 ms"
        );
    }
}
