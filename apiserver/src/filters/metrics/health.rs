//! The results of health checks, for the endpoint `/metrics/slis`.
//!
//! Upstream: `k8s.io/component-base/metrics/prometheus/slis`.

use values::metrics::{IntCounter, IntGauge, LabeledMetric, MetricRegistry};

/// The results by check and endpoint.
pub(crate) struct HealthMetrics {
    pub(crate) registry: MetricRegistry,
    last: LabeledMetric<IntGauge>,
    runs: LabeledMetric<IntCounter>,
}

impl Default for HealthMetrics {
    fn default() -> Self {
        let registry = MetricRegistry::default();

        Self {
            last: registry.gauges(
                "kubernetes_healthcheck",
                "Whether a health check passed when it last ran.",
                &["name", "type"],
            ),
            runs: registry.counters(
                "kubernetes_healthchecks_total",
                "Number of runs of a health check by result.",
                &["name", "status", "type"],
            ),
            registry,
        }
    }
}

impl HealthMetrics {
    /// Counts a check of an endpoint such as `readyz`.
    pub(crate) fn record(&self, endpoint: &str, check: &str, passed: bool) {
        let status = if passed { "success" } else { "error" };
        self.last.with(&[check, endpoint]).set(i64::from(passed));
        self.runs.with(&[check, status, endpoint]).inc();
    }
}
