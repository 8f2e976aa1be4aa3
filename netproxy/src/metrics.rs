//! The metrics of the service proxy, with upstream's names.
//!
//! Upstream: `pkg/proxy/metrics`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use values::metrics::{Histogram, MILLISECONDS, MetricsPage};

use crate::dns::DnsMetrics;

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
    services: AtomicU64,
    failures: AtomicU64,
    /// Seconds since 1970.
    synced_at: AtomicU64,
    is_applied: AtomicBool,
    dns: Arc<DnsMetrics>,
    further: OnceLock<MetricsSource>,
}

/// Adds metrics to a page.
type MetricsSource = Box<dyn Fn(&mut MetricsPage) + Send + Sync>;

impl Default for ProxyMetrics {
    fn default() -> Self {
        Self(Arc::new(ProxyMetricsInner {
            syncs: Histogram::new(&MILLISECONDS),
            changes: Histogram::new(&CHANGE_SECONDS),
            services: 0.into(),
            failures: 0.into(),
            synced_at: 0.into(),
            is_applied: false.into(),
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
    /// Counts a change of the kernel's rules.
    pub(crate) fn synced(&self, took: Duration, services: usize) {
        self.0.syncs.observe(took);
        self.0.services.fetch_add(services as u64, Relaxed);

        self.0
            .synced_at
            .store(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(), Relaxed);

        self.0.is_applied.store(true, Relaxed);
    }

    /// Counts a change that the kernel rejected.
    pub(crate) fn failed(&self) {
        self.0.failures.fetch_add(1, Relaxed);
        self.0.is_applied.store(false, Relaxed);
    }

    /// Whether the kernel has accepted the latest rules, and when it last did, in seconds since 1970.
    pub(crate) fn last_sync(&self) -> (bool, u64) {
        (self.0.is_applied.load(Relaxed), self.0.synced_at.load(Relaxed))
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

        for (name, kind, help, value) in [
            (
                "last_timestamp_seconds",
                "gauge",
                "When changes were last applied.",
                &self.0.synced_at,
            ),
            (
                "service_changes_total",
                "counter",
                "Changes of the rules of a Service.",
                &self.0.services,
            ),
            (
                "nftables_sync_failures_total",
                "counter",
                "Changes that the kernel rejected.",
                &self.0.failures,
            ),
        ] {
            let name = format!("kubeproxy_sync_proxy_rules_{name}");
            out.family(&name, kind, help);
            out.sample(&name, "", value.load(Relaxed));
        }

        self.0.dns.write(out);

        if let Some(further) = self.0.further.get() {
            further(out);
        }
    }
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
