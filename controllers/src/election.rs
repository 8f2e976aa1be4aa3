//! Elects one of several processes through a Lease, with the rules and the times of client-go. A process of Kontiki and
//! upstream's component therefore exclude each other.
//!
//! Upstream: `k8s.io/client-go/tools/leaderelection`.

use std::time::Duration;

use controller_runtime::{Client, ObjectPath, failure};
use json_tree::{Value, json};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::lease::{self, DURATION_SECONDS, NAMESPACE};
use crate::resources::LEASES;

/// Time between two attempts to take or renew the Lease.
const RETRY: Duration = Duration::from_secs(2);
/// How long the holder works after it began its last successful renewal. The others wait for [`DURATION_SECONDS`].
const RENEW_MAX: Duration = Duration::from_secs(10);

/// A candidate for a Lease in kube-system.
pub struct LeaderElector {
    client: Client,
    name: &'static str,
    identity: String,
    /// The `spec` of the Lease, and when it was first seen. The clocks of the candidates are never compared.
    seen: Option<(Value, Instant)>,
    /// When the last successful attempt began.
    renewed: Instant,
}

impl LeaderElector {
    /// `unique` tells the candidates of one host apart.
    pub fn new(client: kube::Client, name: &'static str, unique: &str) -> Self {
        let identity = format!("{}_{unique}", lease::holder());

        Self {
            client: Client::new(client),
            name,
            identity,
            seen: None,
            renewed: Instant::now(),
        }
    }

    /// Returns when this process holds the Lease.
    pub async fn win(&mut self) {
        let name = self.name;
        let mut logged = String::new();

        loop {
            let why = match timeout(RENEW_MAX, self.attempt()).await {
                Ok(Ok(None)) => return tracing::info!(lease = name, identity = self.identity, "elected"),
                Ok(Ok(Some(holder))) => format!("{holder} holds it"),
                Ok(Err(error)) => failure::message(&error),
                Err(_) => "the API server does not answer".to_owned(),
            };

            if why != logged {
                tracing::info!(lease = name, why, "waiting for the lease");
                logged = why;
            }

            sleep(RETRY).await;
        }
    }

    /// Renews the Lease. Returns the reason when this process has to stop its work.
    pub async fn hold(&mut self) -> String {
        let mut last = "the API server does not answer".to_owned();

        loop {
            let deadline = self.renewed + RENEW_MAX;

            let attempt = async {
                sleep(RETRY).await;
                self.attempt().await
            };

            match timeout_at(deadline, attempt).await {
                Ok(Ok(None)) => {}
                Ok(Ok(Some(holder))) => return format!("{holder} has taken it"),
                Ok(Err(error)) => last = failure::message(&error),
                Err(_) => return format!("it was not renewed for {RENEW_MAX:?}: {last}"),
            }
        }
    }

    /// Gives the Lease up, so that the next candidate need not wait. The work must have ended.
    pub async fn resign(self) {
        let released = async {
            let mut found: Value = self.client.get(&LEASES, NAMESPACE, self.name).await?;

            if found["spec"]["holderIdentity"] == self.identity {
                found["spec"]["holderIdentity"] = json!("");

                self.client
                    .update(&LEASES, ObjectPath::namespaced(NAMESPACE, self.name), &found)
                    .await?;
            }

            Ok::<(), kube::Error>(())
        };

        // Otherwise the Lease expires.
        let _ = timeout(RETRY, released).await;
    }

    /// Takes or renews the Lease. Returns the holder if it is another one.
    async fn attempt(&mut self) -> Result<Option<String>, kube::Error> {
        let began = Instant::now();
        let held = |found| lease::renewed(found, &self.identity, controller_runtime::clock::now());

        match self.client.get::<Value>(&LEASES, NAMESPACE, self.name).await {
            Ok(found) => {
                if self.seen.as_ref().is_none_or(|(spec, _)| *spec != found["spec"]) {
                    self.seen = Some((found["spec"].clone(), Instant::now()));
                }

                let unchanged = self
                    .seen
                    .as_ref()
                    .map_or(Duration::ZERO, |(_, since)| since.elapsed());

                if let Some(holder) = other_holder(&found["spec"], &self.identity, unchanged) {
                    return Ok(Some(holder.to_owned()));
                }

                self.client
                    .update(
                        &LEASES,
                        ObjectPath::namespaced(NAMESPACE, self.name),
                        &held(found),
                    )
                    .await?;
            }
            Err(error) if failure::is_not_found(&error) => {
                self.client
                    .create(
                        &LEASES,
                        ObjectPath::collection_in(NAMESPACE),
                        &held(lease::new(self.name)),
                    )
                    .await?;
            }
            Err(error) => return Err(error),
        }

        self.renewed = began;
        Ok(None)
    }
}

/// The holder of a Lease that has been `unchanged` for this time, unless `identity` may take it.
fn other_holder<'a>(spec: &'a Value, identity: &str, unchanged: Duration) -> Option<&'a str> {
    let seconds = spec["leaseDurationSeconds"]
        .as_u64()
        .unwrap_or(DURATION_SECONDS.unsigned_abs());

    let holder = spec["holderIdentity"]
        .as_str()
        .filter(|holder| !holder.is_empty() && *holder != identity);

    holder.filter(|_| unchanged < Duration::from_secs(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_taken_when_it_is_free_or_has_not_changed_for_its_duration() {
        let of = |holder: &str| json!({"holderIdentity": holder, "leaseDurationSeconds": 137});
        let after = Duration::from_secs;
        assert_eq!(other_holder(&of("b"), "a", after(136)), Some("b"));
        assert_eq!(other_holder(&of("b"), "a", after(137)), None);
        assert_eq!(other_holder(&of("a"), "a", after(0)), None);
        assert_eq!(other_holder(&of(""), "a", after(0)), None);
        assert_eq!(other_holder(&json!({}), "a", after(0)), None);
    }
}
