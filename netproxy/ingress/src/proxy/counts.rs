//! The metrics of the proxy, for each Service. Requests that were meant for none have an empty label.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use values::metrics::{Histogram, MILLISECONDS, MetricsPage};

/// Five minutes, which is more than the interval of scrapes.
const UNUSED_SWEEPS_MAX: u16 = 60;

/// A backend can answer with 900 different codes. Beyond this number, a code counts as the first of its hundred.
const CODES_MAX: usize = 32;

#[derive(Default)]
pub struct IngressMetrics(Mutex<MetricsByService>);

/// The requests by status code, their durations, and the number of sweeps since the last one.
type MetricsByService = HashMap<String, (BTreeMap<u16, u64>, Histogram, u16)>;

impl IngressMetrics {
    fn services(&self) -> MutexGuard<'_, MetricsByService> {
        self.0.lock()
    }

    pub fn answered(&self, service: &str, code: u16, took: Duration) {
        let mut services = self.services();

        let (codes, durations, sweeps) = match services.get_mut(service) {
            Some(counts) => counts,
            None => services.entry(service.to_owned()).or_insert((
                BTreeMap::new(),
                Histogram::new(&MILLISECONDS),
                0,
            )),
        };

        let code = if codes.len() < CODES_MAX || codes.contains_key(&code) {
            code
        } else {
            code - code % 100
        };

        *codes.entry(code).or_default() += 1;
        *sweeps = 0;
        durations.observe(took);
    }

    /// Forgets the Services that have had neither endpoints nor requests for a while. An external name never has endpoints.
    pub fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.services().retain(|service, (.., sweeps)| {
            *sweeps = (*sweeps + 1) % UNUSED_SWEEPS_MAX;
            *sweeps > 0 || service.is_empty() || exists(service)
        });
    }

    pub fn write(&self, out: &mut MetricsPage) {
        let services = self.services();
        let name = "kontiki_ingress_requests_total";
        out.family(name, "counter", "Requests to Ingresses and Gateways.");

        for (service, (codes, ..)) in services.iter() {
            codes.iter().for_each(|(code, count)| {
                out.sample(name, &format!("service={service:?},code=\"{code}\""), count)
            });
        }

        let name = "kontiki_ingress_request_duration_seconds";
        out.family(name, "histogram", "Time until the response begins.");

        services.iter().for_each(|(service, (_, durations, _))| {
            durations.write(name, &format!("service={service:?}"), out)
        });
    }
}
