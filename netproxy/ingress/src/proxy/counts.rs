//! The metrics of the proxy, for each Service. Requests that were meant for none have an empty label.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use values::metrics::{Histogram, MILLISECONDS, Text};

#[derive(Default)]
pub struct Counts(Mutex<Services>);

/// The requests by status code, and their durations.
type Services = HashMap<String, (BTreeMap<u16, u64>, Histogram)>;

impl Counts {
    fn services(&self) -> MutexGuard<'_, Services> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn answered(&self, service: &str, code: u16, took: Duration) {
        let mut services = self.services();
        let (codes, durations) = match services.get_mut(service) {
            Some(counts) => counts,
            None => {
                services.entry(service.to_owned()).or_insert((BTreeMap::new(), Histogram::new(&MILLISECONDS)))
            }
        };
        *codes.entry(code).or_default() += 1;
        durations.observe(took);
    }

    /// Forgets deleted Services.
    pub fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.services().retain(|service, _| service.is_empty() || exists(service));
    }

    pub fn write(&self, out: &mut Text) {
        let (services, name) = (self.services(), "kontiki_ingress_requests_total");
        out.family(name, "counter", "Requests to Ingresses and Gateways.");
        for (service, (codes, _)) in services.iter() {
            codes.iter().for_each(|(code, count)| {
                out.sample(name, &format!("service={service:?},code=\"{code}\""), count)
            });
        }
        let name = "kontiki_ingress_request_duration_seconds";
        out.family(name, "histogram", "Time until the response begins.");
        services.iter().for_each(|(service, (_, durations))| {
            durations.write(name, &format!("service={service:?}"), out)
        });
    }
}
