//! The availability of the servers behind APIServices.
//!
//! Upstream: `k8s.io/kube-aggregator/pkg/controllers/status/metrics`.

use crate::remote::RegisteredApiServices;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use values::metrics::{MetricsPage, label};

/// How often APIServices became unavailable, by name and reason. Only the leader checks them, so only the leader counts.
#[derive(Default)]
pub(crate) struct ApiServiceOutages(Mutex<BTreeMap<(Arc<str>, &'static str), u64>>);

impl ApiServiceOutages {
    /// Counts an outage, and forgets the APIServices that are no longer registered, which bounds the table.
    pub(crate) fn count(&self, registered: &RegisteredApiServices, name: &Arc<str>, reason: &'static str) {
        let mut counts = self.0.lock().expect("no panic while the lock is held");
        counts.retain(|(known, _), _| registered.remotes.iter().any(|service| service.name == *known));
        *counts.entry((Arc::clone(name), reason)).or_default() += 1;
    }

    /// Writes the state of each APIService, and the numbers of outages.
    pub(crate) fn write(&self, registered: &RegisteredApiServices, out: &mut MetricsPage) {
        let name = "aggregator_unavailable_apiservice";

        out.family(
            name,
            "gauge",
            "1 if the server behind an APIService does not answer.",
        );

        for service in &registered.services {
            let is_unavailable = service.remote.as_ref().is_some_and(|remote| !remote.is_available);
            out.sample(name, &label("name", &service.name), u8::from(is_unavailable));
        }

        let name = "aggregator_unavailable_apiservice_total";

        out.family(
            name,
            "counter",
            "Number of times that an available APIService became unavailable.",
        );

        for ((service, reason), count) in self.0.lock().expect("no panic while the lock is held").iter() {
            out.sample(
                name,
                &format!("{},reason=\"{reason}\"", label("name", service)),
                count,
            );
        }
    }
}
