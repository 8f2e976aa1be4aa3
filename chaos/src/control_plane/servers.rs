//! Runs an API server on each simulated server, and the controllers and the scheduler on the leader.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use access::UserInfo;
use access::tokens::{ServiceAccountSigner, TokenSigningKey};
use apiserver::{ApiServer, ApiServerConfig, Fence};
use axum::body::Body;
use futures::future::{BoxFuture, ready};
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::Value;
use suite::cluster::{ApiServers, NoReplyError, ServerReply, WorkloadRequest};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::io::StreamReader;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use crate::api::SimStore;
use crate::cluster::SimCluster;
use crate::computer::SimComputer;

/// How long the controllers of a former leader continue. A real server stops them at once, unless it hangs; only the
/// fence keeps their writes out.
const LINGER: Duration = Duration::from_secs(14);
/// The time from a client to a server.
const LATENCY: Duration = Duration::from_millis(1);

/// No run creates a token, so all can share a key.
static SIGNER: LazyLock<ServiceAccountSigner> =
    LazyLock::new(|| ServiceAccountSigner::with_key(TokenSigningKey::generate().expect("a new RSA key")));

/// An API server, and the token that is cancelled when its computer goes off.
type RunningApiServer = Option<(ApiServer, CancellationToken)>;

pub struct SimApiServers(Vec<watch::Receiver<RunningApiServer>>);

impl SimApiServers {
    pub fn start(cluster: &SimCluster, is_fenced: bool) -> Arc<Self> {
        let start = |computer: &SimComputer| {
            let (sender, serving) = watch::channel(None);
            tokio::spawn(serve(computer.clone(), sender, is_fenced));
            serving
        };

        Arc::new(Self(cluster.servers().iter().map(start).collect()))
    }

    async fn call(
        &self,
        server: usize,
        request: WorkloadRequest,
    ) -> Result<(http::Response<Body>, CancellationToken), NoReplyError> {
        sleep(LATENCY).await;
        let serving = self.0[server].borrow().clone();

        let (api, power) = serving
            .filter(|(_, power)| !power.is_cancelled())
            .ok_or(NoReplyError::NotSent)?;

        let administrator = UserInfo::authenticated("chaos", &[access::groups::MASTERS]);

        let answer = power
            .run_until_cancelled(api.local(administrator, "chaos").oneshot(request.to_http()))
            .await;

        match answer {
            Some(Ok(response)) if !power.is_cancelled() => Ok((response, power)),
            _ => Err(NoReplyError::Unanswered),
        }
    }
}

impl ApiServers for SimApiServers {
    fn count(&self) -> usize {
        self.0.len()
    }

    fn send(&self, server: usize, request: WorkloadRequest) -> BoxFuture<'_, ServerReply> {
        Box::pin(async move {
            let (parts, body) = self.call(server, request).await?.0.into_parts();

            let bytes = axum::body::to_bytes(body, usize::MAX)
                .await
                .map_err(|_| NoReplyError::Unanswered)?;

            Ok((
                parts.status.as_u16(),
                serde_json::from_slice(&bytes).unwrap_or_default(),
            ))
        })
    }

    fn watch(&self, server: usize, path: String) -> BoxFuture<'_, Option<BoxStream<'static, Value>>> {
        Box::pin(async move {
            let answer = self.call(server, WorkloadRequest::get(&path)).await.ok();
            let (response, power) = answer.filter(|(response, _)| response.status().is_success())?;

            let bytes = StreamReader::new(
                response
                    .into_body()
                    .into_data_stream()
                    .map_err(std::io::Error::other),
            );

            let lines = FramedRead::new(bytes, LinesCodec::new()).filter_map(|line| ready(line.ok()));
            let events = lines.map(|line| serde_json::from_str(&line).expect("an event is JSON"));
            Some(events.take_until(power.cancelled_owned()).boxed())
        })
    }
}

/// Starts an API server whenever the computer has booted.
async fn serve(computer: SimComputer, serving: watch::Sender<RunningApiServer>, is_fenced: bool) {
    for start in 0..=u64::MAX {
        let store = computer.booted().await;

        let config = ApiServerConfig {
            identity: format!("member-{}", computer.member()),
            is_front_proxy: false,
            ..ApiServerConfig::new(SIGNER.clone())
        };

        let api = ApiServer::with_env(config, store.store().clone(), computer.env("api", start));

        let running = async {
            api.bootstrap().await;
            serving.send_replace(Some((api.clone(), store.power().clone())));
            follow_leadership(&api, &store, is_fenced).await;
        };

        store.power().run_until_cancelled(running).await;
        store.power().cancelled().await;
        api.stop();
    }
}

async fn follow_leadership(api: &ApiServer, store: &SimStore, is_fenced: bool) {
    let mut leadership = store.store().leadership();

    loop {
        let term = *leadership.borrow_and_update();
        let until = store.power().child_token();

        if let Some(term) = term {
            lead(api, term.0, is_fenced, &until);
        }

        if leadership.changed().await.is_err() {
            return;
        }

        tokio::spawn(async move {
            sleep(LINGER).await;
            until.cancel();
        });
    }
}

fn lead(api: &ApiServer, term: u64, is_fenced: bool, until: &CancellationToken) {
    let client = |name: &str| {
        let fence = move |mut request: http::Request<kube::client::Body>| {
            if is_fenced {
                request.extensions_mut().insert(Fence(term));
            }

            request
        };

        let local = api.local(UserInfo::authenticated(name, &[]), "kube-controller-manager");
        kube::Client::new(tower::util::MapRequest::new(local, fence), "default")
    };

    let options = controllers::ControllerOptions {
        term: Some(term),
        ..controllers::ControllerOptions::new("authority".to_owned())
    };

    let config = controllers::scheduler::SchedulerConfig::default();
    let metrics = options.metrics.clone();
    tokio::spawn(controllers::run(client, options, until.clone()));

    tokio::spawn(controllers::scheduler::run(
        client,
        config,
        term,
        metrics,
        until.clone(),
    ));
}
