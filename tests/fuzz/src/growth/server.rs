//! The API server to which the generators send their inputs. Each request runs under the oracle.

use std::sync::LazyLock;
use std::time::Duration;

use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use apiserver::{ApiServer, ApiServerConfig, LoopbackClient};
use bytes::Bytes;
use fields::bases::{self, Base, Target};
use http_body_util::{BodyExt as _, Full};
use raft_store::{Env, Store, StoreOptions};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tower::ServiceExt as _;

use super::wire::TlsClient;

pub(super) const JSON: &str = "application/json";
pub(super) const YAML: &str = "application/yaml";
pub(super) const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
pub(super) const MERGE: &str = "application/merge-patch+json";
pub(super) const APPLY: &str = "application/apply-patch+yaml";
/// Ends a wait that would last for ever. The oracle judges the cost.
pub(super) const PATIENCE: Duration = Duration::from_secs(120);

/// One server for all inputs. Each input deletes what it has created.
pub(super) static SERVER: LazyLock<FuzzedServer> = LazyLock::new(FuzzedServer::start);

pub(super) struct FuzzedServer {
    pub(super) runtime: Runtime,
    pub(super) client: LoopbackClient,
    /// Valid objects that set every field, for each kind.
    pub(super) bases: Vec<Base>,
    pub(super) wire: TlsClient,
}

impl FuzzedServer {
    pub(super) fn start() -> Self {
        let mut builder = tokio::runtime::Builder::new_multi_thread();

        let runtime = builder
            .worker_threads(1)
            .thread_stack_size(super::STACK_BYTES)
            .enable_all()
            .build()
            .expect("a runtime");

        let (client, wire) = runtime.block_on(serve());

        let server = Self {
            runtime,
            client,
            bases: bases::all(bases::Suite::Plain).expect("the bases"),
            wire,
        };

        for base in bases::setup().expect("the setup") {
            let Target::Collection { path, .. } = &base.target else {
                continue;
            };

            assert_eq!(
                server
                    .send("POST", path, [JSON; 2], base.tree.to_string().into(), 0)
                    .0,
                201,
                "{}",
                base.id
            );
        }

        server
    }

    /// Returns the code and the body of the answer. `media` has the types of request and answer.
    pub(super) fn send(
        &self,
        method: &str,
        path: &str,
        media: [&str; 2],
        body: Vec<u8>,
        stored_bytes: usize,
    ) -> (u16, Vec<u8>) {
        println!(
            "{method} {path:.200} {media:?}: {} bytes: {:.300}",
            body.len(),
            String::from_utf8_lossy(&body[..body.len().min(300)])
        );

        let mut answer = (0, Vec::new());

        super::within(body.len() + path.len() + stored_bytes, || {
            answer = self.unmeasured(method, path, media, body);
        });

        answer
    }

    /// Like [`FuzzedServer::send`], for a caller that applies the oracle to several steps together.
    pub(super) fn unmeasured(
        &self,
        method: &str,
        path: &str,
        media: [&str; 2],
        body: Vec<u8>,
    ) -> (u16, Vec<u8>) {
        // No listener passes on a path that is too long for a URI.
        let Ok(request) = request(method, path, media, body) else {
            return (414, Vec::new());
        };

        let answer: (u16, Vec<u8>) = self.runtime.block_on(async {
            let Ok(reply) = self.client.clone().oneshot(request).await;

            (
                reply.status().as_u16(),
                reply
                    .into_body()
                    .collect()
                    .await
                    .expect("a whole answer")
                    .to_bytes()
                    .into(),
            )
        });

        assert!(
            answer.0 != 500 || !String::from_utf8_lossy(&answer.1).contains("panicked"),
            "the request panics"
        );

        answer
    }
}

/// Starts an API server without controllers, and returns both clients of its administrator.
async fn serve() -> (LoopbackClient, TlsClient) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (wire, tls) = TlsClient::to(&listener);
    let mut config = ApiServerConfig::new(ServiceAccountSigner::generate());
    config.tls = Some(tls);

    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .expect("a store in memory");

    let api = ApiServer::new(config, store);
    api.bootstrap().await;

    let client = api.local(
        UserInfo::authenticated("kubernetes-admin", &[groups::MASTERS]),
        "fields",
    );

    tokio::spawn(async move { api.serve(listener).await.expect("the server accepts connections") });
    (client, wire)
}

pub(super) fn request(
    method: &str,
    path: &str,
    [content, accept]: [&str; 2],
    body: Vec<u8>,
) -> http::Result<http::Request<Full<Bytes>>> {
    let request = http::Request::builder().method(method).uri(path);

    request
        .header("content-type", content)
        .header("accept", accept)
        .body(Full::new(body.into()))
}

/// Waits until a stored object has taken effect. The pauses double, so that a long wait costs few requests.
pub(super) fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let mut pause = Duration::from_millis(2);
    let mut waited = Duration::ZERO;

    while !holds() {
        assert!(waited < PATIENCE, "timed out: {what}");
        std::thread::sleep(pause);
        waited += pause;
        pause = (pause * 2).min(Duration::from_millis(500));
    }
}
