//! The two servers: ours in memory, and upstream's over the network.

use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use anyhow::Result;
use apiserver::{ApiServer, ApiServerConfig, LoopbackClient};
use axum::body::Body;
use bytes::Bytes;
use http::{Method, Request, Response, header};
use http_body_util::{BodyExt as _, Full};
use raft_store::{Env, Store, StoreOptions};
use tests::api::{ApiAccess, ApiConnection};
use tests::upstream::UpstreamControlPlane;
use tower::ServiceExt as _;

use crate::answer::Answer;
use crate::bases::Suite;
use crate::case::CaseRequest;

/// A server.
pub enum ComparedServer {
    /// Our API server without controllers.
    Ours { api: ApiServer, store: Store },
    /// Upstream's API server without controllers.
    Upstream {
        processes: UpstreamControlPlane,
        access: Box<ApiAccess>,
    },
}

/// A connection to a server, which carries one request at a time.
pub enum ServerConnection {
    /// Calls in memory.
    Local(LoopbackClient),
    /// A network connection, and the access with which a new one is opened.
    Connection(Box<ApiConnection>, Box<ApiAccess>),
}

impl ComparedServer {
    /// Starts our server in memory.
    pub async fn ours(suite: Suite) -> Result<Self> {
        let store = Store::open(StoreOptions::in_memory(), Env::system()).await?;

        let api = ApiServer::new(
            ApiServerConfig::new(ServiceAccountSigner::generate()),
            store.clone(),
        );

        api.bootstrap().await;

        if suite == Suite::Gated {
            enable_preview(&api).await?;
        }

        Ok(Self::Ours { api, store })
    }

    /// Starts upstream's etcd and API server from a folder with their programs.
    pub fn upstream(suite: Suite, binaries: &std::path::Path) -> Result<Self> {
        let mut gates = kinds::FeatureGates::default();
        gates.is_preview = suite == Suite::Gated;
        let flags = gates.upstream_flags();

        let processes = UpstreamControlPlane::serve_with(binaries, "", &flags)?;
        let access = Box::new(ApiAccess::read(&processes.kubeconfig)?);
        Ok(Self::Upstream { processes, access })
    }

    /// Connects as the administrator.
    pub async fn line(&self) -> Result<ServerConnection> {
        Ok(match self {
            Self::Ours { api, .. } => {
                let mut user = UserInfo::authenticated("kubernetes-admin", &[groups::MASTERS]);
                "admin".clone_into(&mut user.uid);
                ServerConnection::Local(api.local(user, "fields"))
            }
            Self::Upstream { access, .. } => {
                ServerConnection::Connection(Box::new(access.connect().await?), access.clone())
            }
        })
    }

    pub async fn stop(self) {
        match self {
            Self::Ours { api, store } => {
                api.stop();
                store.shutdown().await;
            }
            Self::Upstream { processes, .. } => drop(processes),
        }
    }
}

async fn enable_preview(api: &ApiServer) -> Result<()> {
    let send = |request| {
        api.local(UserInfo::authenticated("admin", &[groups::MASTERS]), "fields")
            .oneshot(request)
    };

    // Both servers must have the same gates, and upstream's lacks those that the next release adds.
    let unreleased: Vec<String> = kinds::gates::GATES
        .iter()
        .filter(|gate| !k8s::gates::is_released(gate.name))
        .map(|gate| format!("{}=false", gate.name))
        .collect();

    let data = json_tree::json!({"preview": kinds::gates::PREVIEW, "feature-gates": unreleased.join(",")});
    let settings = json_tree::json!({"metadata": {"name": "kontiki-settings"}, "data": data});

    let request = Request::post("/api/v1/namespaces/kube-system/configmaps")
        .header(header::CONTENT_TYPE, "application/json");

    anyhow::ensure!(
        send(request.body(Body::from(settings.to_string()))?)
            .await?
            .status()
            == 201,
        "the setting is refused"
    );

    while send(Request::get("/apis/storagemigration.k8s.io/v1").body(Body::empty())?)
        .await?
        .status()
        != 200
    {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }

    Ok(())
}

impl ServerConnection {
    /// Sends a request and returns the answer. Upstream closes the connection when a handler panics, which counts as an
    /// answer.
    pub async fn ask(&mut self, ask: &CaseRequest) -> Result<Answer> {
        let (parts, body) = match self.fetch(ask).await {
            Ok(answer) => answer.into_parts(),
            Err(broken) => {
                let Self::Connection(api, access) = self else {
                    return Err(broken);
                };

                **api = access.connect().await?;

                return Ok(Answer {
                    message: "the connection is closed".to_owned(),
                    ..Answer::default()
                });
            }
        };

        let warnings = parts.headers.get_all(header::WARNING).iter();

        let warnings = warnings
            .filter_map(|value| value.to_str().ok())
            .map(str::to_owned)
            .collect();

        Ok(Answer::new(parts.status.as_u16(), warnings, &body))
    }

    pub async fn fetch(&mut self, ask: &CaseRequest) -> Result<Response<Bytes>> {
        let bytes = Bytes::from(ask.body.to_string());

        let request = Request::builder()
            .method(Method::from_bytes(ask.method.as_bytes())?)
            .uri(&ask.path)
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, "fields")
            .header(header::CONTENT_TYPE, ask.media);

        match self {
            Self::Local(local) => {
                let answer = local.clone().oneshot(request.body(Body::from(bytes))?).await;
                let (parts, body) = answer.unwrap_or_else(|never| match never {}).into_parts();
                Ok(Response::from_parts(parts, body.collect().await?.to_bytes()))
            }
            Self::Connection(api, _) => api.exchange(request.body(Full::new(bytes))?).await,
        }
    }
}
