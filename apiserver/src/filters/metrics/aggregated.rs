//! The availability of the servers behind APIServices.
//!
//! Upstream: `k8s.io/kube-aggregator/pkg/controllers/status/metrics`.

use crate::remote::RegisteredApiServices;
use values::metrics::{IntCounter, LabeledMetric, MetricRegistry, Scrape};

/// How often APIServices became unavailable, by name and reason. Only the leader checks them, so only the leader counts.
pub(crate) struct ApiServiceOutages {
    registry: MetricRegistry,
    outages: LabeledMetric<IntCounter>,
}

impl Default for ApiServiceOutages {
    fn default() -> Self {
        let registry = MetricRegistry::default();

        let outages = registry.counters(
            "aggregator_unavailable_apiservice_total",
            "Number of times that an available APIService became unavailable.",
            &["name", "reason"],
        );

        Self { registry, outages }
    }
}

impl ApiServiceOutages {
    /// Counts an outage, and forgets the APIServices that are no longer registered.
    pub(crate) fn count(&self, registered: &RegisteredApiServices, name: &str, reason: &str) {
        self.outages.retain(|labels| {
            registered
                .remotes
                .iter()
                .any(|service| *service.name == *labels[0])
        });
        self.outages.with(&[name, reason]).inc();
    }

    /// Writes the state of each APIService, and the numbers of outages.
    pub(crate) fn write(&self, registered: &RegisteredApiServices, scrape: &mut Scrape) {
        let family = scrape.gauges(
            "aggregator_unavailable_apiservice",
            "1 if the server behind an APIService does not answer.",
        );

        for service in &registered.services {
            let is_unavailable = service.remote.as_ref().is_some_and(|remote| !remote.is_available);
            family.add(&[("name", &service.name)], u8::from(is_unavailable));
        }

        self.registry.write(scrape);
    }
}
