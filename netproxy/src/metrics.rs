//! The metrics of the service proxy, with upstream's names.
//!
//! Upstream: `pkg/proxy/metrics`.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use values::metrics::{Histogram, MILLISECONDS, MetricsPage};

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
    syncs: Histogram,
    changes: Histogram,
    counts: ProxyCounts,
    progress: Mutex<UpdateProgress>,
    dns: Arc<DnsMetrics>,
    further: OnceLock<MetricsSource>,
}

#[derive(Default)]
struct ProxyCounts {
    services: AtomicU64,
    services_pending: AtomicU64,
    slices: AtomicU64,
    slices_pending: AtomicU64,
    failures: AtomicU64,
    deleted_flows: AtomicU64,
    without_local_internal: AtomicU64,
    without_local_external: AtomicU64,
    /// Seconds since 1970.
    queued_at: AtomicU64,
    synced_at: AtomicU64,
    /// By [`HealthPath`]: the checks that have failed, and those that have passed.
    checks: [[AtomicU64; 2]; 2],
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

/// Adds metrics to a page.
type MetricsSource = Box<dyn Fn(&mut MetricsPage) + Send + Sync>;

impl Default for ProxyMetrics {
    fn default() -> Self {
        Self(Arc::new(ProxyMetricsInner {
            syncs: Histogram::new(&MILLISECONDS),
            changes: Histogram::new(&CHANGE_SECONDS),
            counts: ProxyCounts::default(),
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

        counts.slices.fetch_add(slices, Relaxed);
        counts.slices_pending.fetch_add(slices, Relaxed);
        counts.services_pending.store(services as u64, Relaxed);
        counts.queued_at.store(seconds_now(), Relaxed);
    }

    /// Records what an update has left: Services whose rules must change, and whether further steps follow.
    pub(crate) fn set_backlog(&self, services: usize, has_steps: bool) {
        self.0.counts.services_pending.store(services as u64, Relaxed);

        if !has_steps {
            self.0.counts.slices_pending.store(0, Relaxed);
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
        self.0.syncs.observe(took);
        self.0.counts.services.fetch_add(services as u64, Relaxed);
        self.0.counts.synced_at.store(seconds_now(), Relaxed);
        self.end_update();
    }

    /// Counts a change that the kernel rejected.
    pub(crate) fn failed(&self) {
        self.0.counts.failures.fetch_add(1, Relaxed);
        self.begin_update();
    }

    pub(crate) fn count_deleted_flows(&self, flows: u64) {
        self.0.counts.deleted_flows.fetch_add(flows, Relaxed);
    }

    pub(crate) fn set_without_local_backends(&self, frontends: WithoutLocalBackends) {
        self.0
            .counts
            .without_local_internal
            .store(frontends.internal, Relaxed);
        self.0
            .counts
            .without_local_external
            .store(frontends.external, Relaxed);
    }

    pub(crate) fn count_check(&self, path: HealthPath, has_passed: bool) {
        self.0.counts.checks[path as usize][usize::from(has_passed)].fetch_add(1, Relaxed);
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
        self.0.counts.synced_at.load(Relaxed)
    }

    fn progress(&self) -> MutexGuard<'_, UpdateProgress> {
        self.0.progress.lock()
    }

    pub(crate) fn dns(&self) -> Arc<DnsMetrics> {
        self.0.dns.clone()
    }

    /// Shows the metrics of the ingress proxy on the same page.
    pub fn include(&self, writer: MetricsSource) {
        self.0.further.get_or_init(|| writer);
    }

    /// Counts a change of endpoints that took effect `took` after its cause.
    pub(crate) fn changed(&self, took: Duration) {
        self.0.changes.observe(took);
    }

    /// Writes the metrics. Each sync applies the rules of both address families, so the label `ip_family` is missing.
    pub fn write(&self, out: &mut MetricsPage) {
        let name = "kubeproxy_sync_proxy_rules_duration_seconds";
        out.family(name, "histogram", "Time to apply changes to the kernel.");
        self.0.syncs.write(name, "", out);
        let name = "kubeproxy_network_programming_duration_seconds";

        out.family(
            name,
            "histogram",
            "Time from the change of a pod or Service until its rules apply.",
        );

        self.0.changes.write(name, "", out);

        self.0.counts.write(out);
        self.0.dns.write(out);

        if let Some(further) = self.0.further.get() {
            further(out);
        }
    }
}

impl ProxyCounts {
    fn write(&self, out: &mut MetricsPage) {
        for (name, kind, help, value) in [
            (
                "last_timestamp_seconds",
                "gauge",
                "When changes were last applied.",
                &self.synced_at,
            ),
            (
                "last_queued_timestamp_seconds",
                "gauge",
                "When changes were last collected.",
                &self.queued_at,
            ),
            (
                "service_changes_total",
                "counter",
                "Changes of the rules of a Service.",
                &self.services,
            ),
            (
                "service_changes_pending",
                "gauge",
                "Services whose changes the kernel does not have yet.",
                &self.services_pending,
            ),
            (
                "endpoint_changes_total",
                "counter",
                "Changes of EndpointSlices.",
                &self.slices,
            ),
            (
                "endpoint_changes_pending",
                "gauge",
                "Changes of EndpointSlices that wait for an update.",
                &self.slices_pending,
            ),
            (
                "nftables_sync_failures_total",
                "counter",
                "Changes that the kernel rejected.",
                &self.failures,
            ),
        ] {
            let name = format!("kubeproxy_sync_proxy_rules_{name}");
            out.family(&name, kind, help);
            out.sample(&name, "", value.load(Relaxed));
        }

        let name = "kubeproxy_sync_proxy_rules_no_local_endpoints_total";
        out.family(
            name,
            "gauge",
            "Ports of Services with the policy Local and endpoints only on other nodes.",
        );
        out.sample(
            name,
            r#"traffic_policy="internal""#,
            self.without_local_internal.load(Relaxed),
        );
        out.sample(
            name,
            r#"traffic_policy="external""#,
            self.without_local_external.load(Relaxed),
        );

        let name = "kubeproxy_conntrack_reconciler_deleted_entries_total";
        out.family(
            name,
            "counter",
            "UDP flows that were deleted from connection tracking.",
        );
        out.sample(name, "", self.deleted_flows.load(Relaxed));

        for (name, path) in [
            ("kubeproxy_proxy_healthz_total", HealthPath::Healthz),
            ("kubeproxy_proxy_livez_total", HealthPath::Livez),
        ] {
            let [failed, passed] = &self.checks[path as usize];

            out.family(name, "counter", "Health checks by their status code.");
            out.sample(name, r#"code="200""#, passed.load(Relaxed));
            out.sample(name, r#"code="503""#, failed.load(Relaxed));
        }
    }
}

fn seconds_now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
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
