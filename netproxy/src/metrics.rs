//! The metrics of the service proxy, with upstream's names.
//!
//! Upstream: `pkg/proxy/metrics`.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use values::metrics::{Histogram, IntCounter, IntGauge, MILLISECONDS, MetricRegistry, Scrape};

use crate::diff::WithoutLocalBackends;
use crate::dns::DnsMetrics;

/// How long an update may hang or fail before the proxy is unhealthy: two sync periods of kube-proxy.
const UPDATE_TIME_MAX: Duration = Duration::from_secs(60);

/// Upper bounds for the time from the change of a pod or Service to the rules for it, in seconds: one per second in the
/// first minute, and then fewer.
const CHANGE_SECONDS: [f64; 80] = change_seconds();

const fn change_seconds() -> [f64; 80] {
    let mut bounds = [0.0; 80];
    bounds[0] = 0.25;
    bounds[1] = 0.5;
    let mut at = 2;
    let mut next = 1.0;

    while at < bounds.len() {
        bounds[at] = next;

        next += if next < 60.0 {
            1.0
        } else if next < 120.0 {
            5.0
        } else {
            30.0
        };

        at += 1;
    }

    bounds
}

/// The metrics of a proxy. Clones share them.
#[derive(Clone)]
pub struct ProxyMetrics(Arc<ProxyMetricsInner>);

struct ProxyMetricsInner {
    registry: MetricRegistry,
    syncs: Histogram,
    changes: Histogram,
    counts: ProxyCounts,
    progress: Mutex<UpdateProgress>,
    dns: Arc<DnsMetrics>,
    further: OnceLock<MetricsSource>,
}

struct ProxyCounts {
    services: IntCounter,
    services_pending: IntGauge,
    slices: IntCounter,
    slices_pending: IntGauge,
    failures: IntCounter,
    deleted_flows: IntCounter,
    without_local_internal: IntGauge,
    without_local_external: IntGauge,
    /// Seconds since 1970.
    queued_at: IntGauge,
    synced_at: IntGauge,
    /// By [`HealthPath`]: the checks that have failed, and those that have passed.
    checks: [[IntCounter; 2]; 2],
}

#[derive(Default, Clone, Copy)]
enum UpdateProgress {
    /// The kernel has not accepted the first rules yet.
    #[default]
    Starting,
    Idle,
    /// Since then, an update runs or is being repeated.
    Running(Instant),
}

/// The health checks of the proxy itself.
#[derive(Clone, Copy)]
pub(crate) enum HealthPath {
    Healthz,
    Livez,
}

/// Adds metrics to a scrape.
type MetricsSource = Box<dyn Fn(&mut Scrape) + Send + Sync>;

impl Default for ProxyMetrics {
    fn default() -> Self {
        let registry = MetricRegistry::default();

        Self(Arc::new(ProxyMetricsInner {
            syncs: registry.histogram(
                "kubeproxy_sync_proxy_rules_duration_seconds",
                "Time to apply changes to the kernel.",
                &MILLISECONDS,
            ),
            changes: registry.histogram(
                "kubeproxy_network_programming_duration_seconds",
                "Time from the change of a pod or Service until its rules apply.",
                &CHANGE_SECONDS,
            ),
            counts: ProxyCounts::declare(&registry),
            registry,
            progress: Mutex::default(),
            dns: Arc::default(),
            further: OnceLock::new(),
        }))
    }
}

impl std::fmt::Debug for ProxyMetrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}

impl ProxyMetrics {
    /// Counts the changes of EndpointSlices that have arrived, and records the number of Services whose rules must change.
    pub(crate) fn queued(&self, slices: u64, services: usize) {
        let counts = &self.0.counts;

        counts.slices.inc_by(slices);
        counts.slices_pending.add(slices.cast_signed());
        counts.services_pending.set(services as i64);
        counts.queued_at.set(seconds_now());
    }

    /// Records what an update has left: Services whose rules must change, and whether further steps follow.
    pub(crate) fn set_backlog(&self, services: usize, has_steps: bool) {
        self.0.counts.services_pending.set(services as i64);

        if !has_steps {
            self.0.counts.slices_pending.set(0);
        }
    }

    /// Starts the time after which the proxy is unhealthy, unless it runs already.
    pub(crate) fn begin_update(&self) {
        let mut progress = self.progress();

        if matches!(*progress, UpdateProgress::Idle) {
            *progress = UpdateProgress::Running(Instant::now());
        }
    }

    /// Records that the kernel has accepted an update.
    pub(crate) fn end_update(&self) {
        *self.progress() = UpdateProgress::Idle;
    }

    /// Counts a change of the kernel's rules.
    pub(crate) fn synced(&self, took: Duration, services: usize) {
        self.0.syncs.observe(took.as_secs_f64());
        self.0.counts.services.inc_by(services as u64);
        self.0.counts.synced_at.set(seconds_now());
        self.end_update();
    }

    /// Counts a change that the kernel rejected.
    pub(crate) fn failed(&self) {
        self.0.counts.failures.inc();
        self.begin_update();
    }

    pub(crate) fn count_deleted_flows(&self, flows: u64) {
        self.0.counts.deleted_flows.inc_by(flows);
    }

    pub(crate) fn set_without_local_backends(&self, frontends: WithoutLocalBackends) {
        self.0
            .counts
            .without_local_internal
            .set(frontends.internal.cast_signed());
        self.0
            .counts
            .without_local_external
            .set(frontends.external.cast_signed());
    }

    pub(crate) fn count_check(&self, path: HealthPath, has_passed: bool) {
        self.0.counts.checks[path as usize][usize::from(has_passed)].inc();
    }

    /// Whether the kernel has rules, and no update has been waiting for long.
    pub(crate) fn is_healthy(&self) -> bool {
        match *self.progress() {
            UpdateProgress::Starting => false,
            UpdateProgress::Idle => true,
            UpdateProgress::Running(since) => since.elapsed() < UPDATE_TIME_MAX,
        }
    }

    /// When the kernel has last accepted rules, in seconds since 1970.
    pub(crate) fn synced_at(&self) -> u64 {
        self.0.counts.synced_at.get().cast_unsigned()
    }

    fn progress(&self) -> MutexGuard<'_, UpdateProgress> {
        self.0.progress.lock()
    }

    pub(crate) fn dns(&self) -> Arc<DnsMetrics> {
        self.0.dns.clone()
    }

    /// Shows the metrics of the ingress proxy at the same endpoint.
    pub fn include(&self, writer: MetricsSource) {
        self.0.further.get_or_init(|| writer);
    }

    /// Counts a change of endpoints that took effect `took` after its cause.
    pub(crate) fn changed(&self, took: Duration) {
        self.0.changes.observe(took.as_secs_f64());
    }

    /// Writes the metrics. Each sync applies the rules of both address families, so the label `ip_family` is missing.
    pub fn write(&self, out: &mut Scrape) {
        self.0.registry.write(out);
        self.0.dns.write(out);

        if let Some(further) = self.0.further.get() {
            further(out);
        }
    }
}

impl ProxyCounts {
    fn declare(registry: &MetricRegistry) -> Self {
        let counter =
            |name: &str, help| registry.counter(&format!("kubeproxy_sync_proxy_rules_{name}"), help);
        let gauge = |name: &str, help| registry.gauge(&format!("kubeproxy_sync_proxy_rules_{name}"), help);

        let without_local = registry.gauges(
            "kubeproxy_sync_proxy_rules_no_local_endpoints_total",
            "Ports of Services with the policy Local and endpoints only on other nodes.",
            &["traffic_policy"],
        );

        let checks = |name| {
            let counters = registry.counters(name, "Health checks by their status code.", &["code"]);
            ["503", "200"].map(|code| counters.with(&[code]))
        };

        Self {
            services: counter("service_changes_total", "Changes of the rules of a Service."),
            services_pending: gauge(
                "service_changes_pending",
                "Services whose changes the kernel does not have yet.",
            ),
            slices: counter("endpoint_changes_total", "Changes of EndpointSlices."),
            slices_pending: gauge(
                "endpoint_changes_pending",
                "Changes of EndpointSlices that wait for an update.",
            ),
            failures: counter(
                "nftables_sync_failures_total",
                "Changes that the kernel rejected.",
            ),
            deleted_flows: registry.counter(
                "kubeproxy_conntrack_reconciler_deleted_entries_total",
                "UDP flows that were deleted from connection tracking.",
            ),
            without_local_internal: without_local.with(&["internal"]),
            without_local_external: without_local.with(&["external"]),
            queued_at: gauge(
                "last_queued_timestamp_seconds",
                "When changes were last collected.",
            ),
            synced_at: gauge("last_timestamp_seconds", "When changes were last applied."),
            checks: ["kubeproxy_proxy_healthz_total", "kubeproxy_proxy_livez_total"].map(checks),
        }
    }
}

fn seconds_now() -> i64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_those_of_upstream() {
        let shown = |range: std::ops::Range<usize>| format!("{:?}", &CHANGE_SECONDS[range]);
        assert_eq!(shown(0..4), "[0.25, 0.5, 1.0, 2.0]");
        assert_eq!(shown(60..64), "[59.0, 60.0, 65.0, 70.0]");

        assert_eq!(
            shown(71..80),
            "[110.0, 115.0, 120.0, 150.0, 180.0, 210.0, 240.0, 270.0, 300.0]"
        );
    }
}
