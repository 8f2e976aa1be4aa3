//! The results of health checks, for the page `/metrics/slis`.
//!
//! Upstream: `k8s.io/component-base/metrics/prometheus/slis`.

use std::collections::BTreeMap;
use values::metrics::MetricsPage;

use parking_lot::{Mutex, MutexGuard};

const LAST: &str = "kubernetes_healthcheck";
const TOTAL: &str = "kubernetes_healthchecks_total";

/// The results by check and endpoint. The routes and the table of checks bound the keys.
#[derive(Debug, Default)]
pub(crate) struct HealthMetrics(Mutex<BTreeMap<(&'static str, String), CheckResults>>);

#[derive(Debug, Default)]
struct CheckResults {
    last_passed: bool,
    passed: u64,
    failed: u64,
}

impl HealthMetrics {
    /// Counts a check of an endpoint such as `readyz`.
    pub(crate) fn record(&self, endpoint: &str, check: &'static str, passed: bool) {
        let mut all = self.results();
        let results = all.entry((check, endpoint.to_owned())).or_default();
        results.last_passed = passed;
        results.passed += u64::from(passed);
        results.failed += u64::from(!passed);
    }

    pub(crate) fn write(&self, out: &mut MetricsPage) {
        let all = self.results();
        out.family(LAST, "gauge", "Whether a health check passed when it last ran.");

        for ((name, endpoint), results) in all.iter() {
            out.sample(
                LAST,
                &format!("name={name:?},type={endpoint:?}"),
                u8::from(results.last_passed),
            );
        }

        out.family(TOTAL, "counter", "Number of runs of a health check by result.");

        for ((name, endpoint), results) in all.iter() {
            let counts = [("error", results.failed), ("success", results.passed)];

            for (status, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
                out.sample(
                    TOTAL,
                    &format!("name={name:?},status={status:?},type={endpoint:?}"),
                    count,
                );
            }
        }
    }

    fn results(&self) -> MutexGuard<'_, BTreeMap<(&'static str, String), CheckResults>> {
        self.0.lock()
    }
}
