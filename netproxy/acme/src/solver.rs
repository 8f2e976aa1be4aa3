//! Passes the challenges of an order to the ingress proxies.

use std::net::SocketAddr;
use std::time::Duration;

use controller_runtime::{Client, DeleteOptions, ObjectPath, failure};
use futures::future::join_all;
use netproxy::challenges::{self, AcmeChallenge, PATH, SECRET};
use netproxy::model::INGRESS_NAMESPACE;
use netproxy::views::{SERVICES, UntypedObject, items, text};

use crate::inputs::SECRETS;

/// After this time the authority is asked anyway: a firewall may keep only the leader from the proxies.
const PROPAGATION_MAX: Duration = Duration::from_secs(15);
const PROBE_MAX: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(500);

/// Replaces the open challenges, and waits until the proxies answer. A failed validation counts against a rate limit.
pub async fn publish(client: &Client, open: &[AcmeChallenge]) -> Result<(), kube::Error> {
    client
        .apply(
            &SECRETS,
            ObjectPath::namespaced(INGRESS_NAMESPACE, SECRET),
            "kontiki-acme",
            &challenges::secret(open),
        )
        .await?;

    let Some(challenge) = open.first() else {
        return Ok(());
    };

    let waiting = async {
        // The first pause is for nodes that no probe reaches, such as the holder of an address from the pool.
        tokio::time::sleep(PAUSE).await;

        while probe(client, challenge).await.is_none() {
            tokio::time::sleep(PAUSE).await;
        }
    };

    if tokio::time::timeout(PROPAGATION_MAX, waiting).await.is_err() {
        tracing::info!(
            host = challenge.host,
            "cannot confirm that all ingress proxies answer an ACME challenge, continuing"
        );
    }

    Ok(())
}

/// Removes the challenges. If that fails, the next order replaces them.
pub async fn withdraw(client: &Client) {
    if let Err(error) = client
        .delete(&SECRETS, INGRESS_NAMESPACE, SECRET, &DeleteOptions::default())
        .await
        && !failure::is_not_found(&error)
    {
        tracing::debug!(%error, "failed to remove the ACME challenges");
    }
}

/// Succeeds if all addresses of the Ingresses answer. The host is not resolved, because a user could point it anywhere.
async fn probe(client: &Client, challenge: &AcmeChallenge) -> Option<()> {
    let entrance: UntypedObject = client.get(&SERVICES, INGRESS_NAMESPACE, "ingress").await.ok()?;

    let http = reqwest::Client::builder()
        .no_proxy()
        .tls_certs_only([])
        .redirect(reqwest::redirect::Policy::none());

    let http = http.timeout(PROBE_MAX).build().ok()?;
    let mut requests = Vec::new();

    for entry in items(&entrance.status["loadBalancer"]["ingress"]) {
        let address = SocketAddr::new(text(&entry["ip"]).parse().ok()?, 80);
        let request = http.get(format!("http://{address}{PATH}{}", challenge.token));
        let request = request.header(http::header::HOST, &challenge.host);
        requests.push(async move { request.send().await.ok()?.chunk().await.ok()? });
    }

    let bodies = join_all(requests).await;

    (!bodies.is_empty()
        && bodies
            .iter()
            .all(|body| body.as_deref() == Some(challenge.answer.as_bytes())))
    .then_some(())
}
