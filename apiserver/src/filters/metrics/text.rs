//! Adds the metrics of the API server to a scrape.

use super::RequestMetrics;
use crate::filters::audit::Auditor;
use crate::filters::flow_control::FlowControl;
use crate::resources::catalog::Catalog;
use raft_store::Store;
use values::metrics::Scrape;

/// The parts of an API server that have metrics.
pub(crate) struct MetricSources<'a> {
    pub(crate) requests: &'a RequestMetrics,
    pub(crate) flow: &'a FlowControl,
    pub(crate) store: &'a Store,
    pub(crate) catalog: &'a Catalog,
    pub(crate) audit: Option<&'a Auditor>,
}

/// Writes all metrics of the API server.
pub(crate) fn write(server: &MetricSources<'_>, scrape: &mut Scrape) {
    server.requests.write(scrape);
    server.requests.admission.registry.write(scrape);
    panics::write(scrape);
    store(server.store, server.catalog, scrape);
    super::flow::write(server.flow, scrape);

    if let Some(log) = server.audit {
        audit(log, scrape);
    }
}

fn store(store: &Store, catalog: &Catalog, scrape: &mut Scrape) {
    let view = store.view();
    let family = scrape.gauges("apiserver_storage_objects", "Number of stored objects.");

    for kind in catalog.kinds() {
        if kind.is_stored() && kind.represents_storage() {
            family.add(
                &[("resource", &kind.stored_as)],
                view.count(&kind.stored_as, None),
            );
        }
    }
}

fn audit(audit: &Auditor, scrape: &mut Scrape) {
    scrape.counter(
        "apiserver_audit_event_total",
        "Number of audit events, including dropped ones.",
        audit.made(),
    );

    let errors = scrape.counters(
        "apiserver_audit_error_total",
        "Number of audit events dropped because the disk or the webhook was too slow or has failed.",
    );

    errors.add(&[("plugin", "log")], audit.lost());

    if let Some(webhook) = &audit.webhook {
        errors.add(&[("plugin", "webhook")], webhook.lost());
        errors.add(&[("plugin", "truncate")], webhook.oversized());

        scrape.counter(
            "apiserver_audit_requests_rejected_total",
            "Number of requests refused because the webhook did not get their event.",
            webhook.refused_requests(),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filters::metrics::{RequestLabels, RequestLatency};
    use crate::resources::request::info::RequestInfo;
    use std::time::Duration;

    #[test]
    fn buckets_are_cumulative() {
        let metrics = RequestMetrics::default();
        let info = RequestInfo::from(access::rbac::RequestAttributes::path("get", "/version"));
        let labels = RequestLabels::of(&info, None, false);

        // Sums of these numbers of seconds are exact.
        for took in [0.0, 0.03125, 90.0] {
            metrics.answered(
                &labels,
                200,
                Some(RequestLatency {
                    whole: Duration::from_secs_f64(took),
                    ..RequestLatency::default()
                }),
            );
        }

        let waited = Duration::from_secs(2);

        metrics.answered(
            &labels,
            200,
            Some(RequestLatency {
                whole: Duration::from_secs_f64(2.015625),
                waited,
            }),
        );

        metrics.answered(&labels, 403, None);
        metrics.refused(&labels);
        metrics.aborted(&labels);
        let mut out = Scrape::default();
        metrics.write(&mut out);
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
        has("duration_seconds_sum", "", "92.046875");
        has("sli_duration_seconds_bucket", "le=\"0.05\"", "3");
        has("sli_duration_seconds_sum", "", "90.046875");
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
