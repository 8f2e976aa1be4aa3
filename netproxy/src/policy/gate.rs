//! Lets the node agent wait until the rules of a pod are in the kernel. The status of a pod shows its addresses too late for that.

use std::net::IpAddr;
use std::time::Duration;

use controller_runtime::{Client, ObjectKey};
use tokio::sync::{mpsc, oneshot};

use super::input::POLICIES;

/// How long to wait for the API before the policies that this node knows have to do.
const LIST_MAX: Duration = Duration::from_secs(2);
const WAIT_MAX: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);

/// A pod that is about to start.
pub(super) struct StartingPod {
    pub pod: ObjectKey,
    pub uid: String,
    pub addresses: Vec<IpAddr>,
    /// The position of the newest policy of its namespace.
    pub position: u64,
    /// It is dropped if the loop does not know enough yet.
    pub done: oneshot::Sender<()>,
}

/// The connection to the loop that enforces policies.
#[derive(Clone)]
pub struct PolicyGate {
    pub(super) client: Client,
    pub(super) arrivals: mpsc::Sender<StartingPod>,
}

impl PolicyGate {
    /// Returns when all policies that exist now apply to a pod at these addresses.
    ///
    /// # Errors
    /// This took too long.
    pub async fn pass(&self, pod: ObjectKey, uid: String, addresses: Vec<IpAddr>) -> Result<(), String> {
        // The watch of policies can lag behind that of the pods.
        let position = match tokio::time::timeout(
            LIST_MAX,
            self.client.list_metadata(&POLICIES, &pod.namespace),
        )
        .await
        {
            Ok(Ok(listed)) => match listed.items.iter().map(|policy| policy.metadata.position()).max() {
                Some(position) => position,
                None => return Ok(()),
            },
            _ => 0,
        };

        let passing = async {
            loop {
                let (done, answer) = oneshot::channel();

                let arrival = StartingPod {
                    pod: pod.clone(),
                    uid: uid.clone(),
                    addresses: addresses.clone(),
                    position,
                    done,
                };

                if self.arrivals.send(arrival).await.is_ok() && answer.await.is_ok() {
                    return;
                }

                tokio::time::sleep(PAUSE).await;
            }
        };

        tokio::time::timeout(WAIT_MAX, passing).await.map_err(|_| {
            "the NetworkPolicies of this pod do not apply yet; see the log of the node".to_owned()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use kube::client::Body;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pod_waits_for_its_rules_also_if_the_policies_cannot_be_read() {
        let api = tower::service_fn(|_: http::Request<Body>| async {
            let status = br#"{"status": "Failure", "reason": "Forbidden", "code": 403}"#;
            let response = http::Response::builder()
                .status(403)
                .body(Body::from(status.to_vec()));
            Ok::<_, Infallible>(response.expect("a valid response"))
        });

        let (arrivals, _silent_loop) = mpsc::channel(1);

        let gate = PolicyGate {
            client: Client::new(kube::Client::new(api, "default")),
            arrivals,
        };

        let passed = gate
            .pass(ObjectKey::new("shop", "web"), "u".to_owned(), Vec::new())
            .await;

        assert!(passed.is_err());
    }
}
