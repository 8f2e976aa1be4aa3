//! The parties that must be served throughout: the holder of a lease, an ordinary tenant, and an administrator.
//!
//! The first two are service accounts, so they share their priority level with the load. No request is repeated: a refusal fails the
//! test, as does a response that takes longer than a lease lasts.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use http::{Method, Request};
use http_body_util::Full;
use serde_json::{Value, json};
use tests::api::{ApiConnection, ApiWatch};

use super::cluster::{OverloadedCluster, create, named};
use super::ingress;

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/holder/leases";
const MAPS: &str = "/api/v1/namespaces/other/configmaps";
const PRECIOUS: &str = "/api/v1/namespaces/default/configmaps";
/// The lease of a node lasts as long.
const PATIENCE: Duration = Duration::from_secs(40);
const PAUSE: Duration = Duration::from_millis(500);
/// Large enough to count for the server's budgets of memory.
const OBJECT_BYTES: usize = 50_000;

pub struct Bystanders<'a> {
    cluster: &'a OverloadedCluster,
    lease_duration: Duration,
    holder: String,
    tenant: String,
    proxy: Option<SocketAddr>,
}

/// Limits the time of each step of one party, and remembers the slowest.
struct Steps {
    patience: Duration,
    slowest: (Duration, &'static str),
}

impl<'a> Bystanders<'a> {
    pub async fn prepare(cluster: &'a OverloadedCluster, lease_duration: Duration) -> Result<Self> {
        let holder = cluster.tenant("holder", "cluster-admin").await?;
        let tenant = cluster.tenant("other", "edit").await?;

        let lease =
            json!({"metadata": {"name": "a"}, "spec": {"leaseDurationSeconds": lease_duration.as_secs()}});

        create(&mut cluster.connect(&holder).await?, LEASES, &lease).await?;

        let proxy = if cluster.has_node {
            Some(ingress::publish(cluster, "other").await?)
        } else {
            None
        };

        Ok(Self {
            cluster,
            lease_duration,
            holder,
            tenant,
            proxy,
        })
    }

    /// Each party repeats its round. The load goes on until each has finished one after this time.
    pub async fn run(&self, during: Duration, start_load: impl FnOnce()) -> Result<()> {
        let mut holder = self.cluster.connect(&self.holder).await?;
        let mut lease = send(&mut holder, Method::GET, &format!("{LEASES}/a"), None).await?;
        let lasting = self.cluster.connect(&self.tenant).await?;

        let mut watch = lasting
            .watch(&format!("{MAPS}?watch=true&fieldSelector=metadata.name=one"))
            .await?;

        start_load();
        let end = Instant::now() + during;

        let renew = async |steps: &mut Steps, round: usize| {
            // The pause is a part of the time between two renewals.
            steps.patience = self.lease_duration - PAUSE;
            lease["spec"]["leaseTransitions"] = json!(round);

            lease = steps
                .take(
                    "renewal",
                    send(&mut holder, Method::PUT, &format!("{LEASES}/a"), Some(&lease)),
                )
                .await?;

            Ok(())
        };

        tokio::try_join!(
            self.repeat("the holder of the lease", end, renew),
            self.repeat("the tenant", end, async |steps, round| self
                .work(steps, round, &mut watch)
                .await),
            self.repeat("the administrator", end, async |steps, round| self
                .administer(steps, round)
                .await),
            self.repeat("the tenant's host", end, async |steps, _| self.visit(steps).await),
        )?;

        Ok(())
    }

    async fn repeat(
        &self,
        party: &str,
        end: Instant,
        mut round: impl AsyncFnMut(&mut Steps, usize) -> Result<()>,
    ) -> Result<()> {
        let mut steps = Steps {
            patience: PATIENCE,
            slowest: (Duration::ZERO, "none"),
        };

        for number in 1.. {
            tokio::time::sleep(PAUSE).await;

            round(&mut steps, number)
                .await
                .with_context(|| format!("{party} is not served in round {number}"))?;

            if Instant::now() >= end {
                eprintln!("{party}: {number} rounds, slowest step {:.1?}", steps.slowest);
                break;
            }
        }

        Ok(())
    }

    /// Writes on a new connection, reads, and sees the write in a lasting watch and in a new one.
    async fn work(&self, steps: &mut Steps, round: usize, lasting: &mut ApiWatch) -> Result<()> {
        let mut api = steps
            .take("handshake", self.cluster.connect(&self.tenant))
            .await?;

        let one = format!("{MAPS}/one");
        let data = json!({"round": round.to_string(), "text": "x".repeat(OBJECT_BYTES)});
        let object = json!({"metadata": {"name": "one"}, "data": data});

        steps
            .take("update", send(&mut api, Method::PUT, &one, Some(&object)))
            .await?;

        let list = steps
            .take("list", send(&mut api, Method::GET, MAPS, None))
            .await?;

        ensure!(
            list["items"]
                .as_array()
                .into_iter()
                .flatten()
                .any(|item| item["data"] == data),
            "the list lacks the write"
        );

        steps.take("event", see(lasting, &data)).await?;
        let watching = async { see(&mut api.watch(&format!("{MAPS}?watch=true")).await?, &data).await };
        steps.take("new watch", watching).await
    }

    /// Signs in to the web page, and deletes, undeletes and deletes an object.
    async fn administer(&self, steps: &mut Steps, round: usize) -> Result<()> {
        let mut api = steps.take("handshake", self.cluster.admin()).await?;
        let name = format!("precious-{round}");

        // One user may begin only 100 sessions.
        if round % 2 == 1 {
            steps.take("sign-in", self.sign_in(&mut api)).await?;
        }

        let path = format!("{PRECIOUS}/{name}");
        let undelete = format!("/kontiki/v1/undelete?resource=configmaps&namespace=default&name={name}");

        steps
            .take(
                "create",
                send(&mut api, Method::POST, PRECIOUS, Some(&named(&name))),
            )
            .await?;

        steps
            .take("delete", send(&mut api, Method::DELETE, &path, None))
            .await?;

        steps
            .take("undelete", send(&mut api, Method::POST, &undelete, None))
            .await?;

        steps
            .take("delete", send(&mut api, Method::DELETE, &path, None))
            .await
            .map(drop)
    }

    async fn sign_in(&self, api: &mut ApiConnection) -> Result<()> {
        let code = send(api, Method::POST, "/kontiki/v1/sign-in", None).await?;

        let request =
            Request::post("/ui/session").header("kontiki-code", code["code"].as_str().context("a code")?);

        let session: Value =
            serde_json::from_slice(api.exchange(request.body(Full::default())?).await?.body())?;

        let token = session["token"]
            .as_str()
            .with_context(|| format!("no session: {session}"))?;

        send(
            &mut self.cluster.connect(token).await?,
            Method::GET,
            PRECIOUS,
            None,
        )
        .await
        .map(drop)
    }

    async fn visit(&self, steps: &mut Steps) -> Result<()> {
        let Some(proxy) = self.proxy else { return Ok(()) };

        let status = steps
            .take("request", ingress::status(proxy, "other", "/"))
            .await?;

        ensure!(status == 200, "the proxy answers {status}");
        Ok(())
    }
}

impl Steps {
    async fn take<T>(&mut self, name: &'static str, step: impl Future<Output = Result<T>>) -> Result<T> {
        let began = Instant::now();

        let result = tokio::time::timeout(self.patience, step)
            .await
            .context(name)?
            .context(name);

        self.slowest = self.slowest.max((began.elapsed(), name));
        result
    }
}

async fn send(api: &mut ApiConnection, method: Method, path: &str, body: Option<&Value>) -> Result<Value> {
    let (status, answer) = api.fetch(method, path, body).await?;

    ensure!(
        status.is_success(),
        "{status} {}",
        String::from_utf8_lossy(&answer)
    );

    Ok(serde_json::from_slice(&answer)?)
}

async fn see(watch: &mut ApiWatch, data: &Value) -> Result<()> {
    while watch.next().await?.context("the watch has ended")?["object"]["data"] != *data {}
    Ok(())
}
