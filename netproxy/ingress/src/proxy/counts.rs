//! The metrics of the proxy, for each Service. Requests that were meant for none have an empty label.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use values::metrics::{Histogram, MILLISECONDS, Scrape, new_histogram};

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
                new_histogram(&MILLISECONDS),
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
        durations.observe(took.as_secs_f64());
    }

    /// Forgets the Services that have had neither endpoints nor requests for a while. An external name never has endpoints.
    pub fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.services().retain(|service, (.., sweeps)| {
            *sweeps = (*sweeps + 1) % UNUSED_SWEEPS_MAX;
            *sweeps > 0 || service.is_empty() || exists(service)
        });
    }

    pub fn write(&self, out: &mut Scrape) {
        let services = self.services();
        let help = "Requests to Ingresses and Gateways.";
        let family = out.counters("kontiki_ingress_requests_total", help);

        for (service, (codes, ..)) in services.iter() {
            for (code, count) in codes {
                family.add(&[("service", service), ("code", &code.to_string())], *count);
            }
        }

        let help = "Time until the response begins.";
        let family = out.histograms("kontiki_ingress_request_duration_seconds", help);

        for (service, (_, durations, _)) in services.iter() {
            family.add_histogram(&[("service", service)], durations);
        }
    }
}
