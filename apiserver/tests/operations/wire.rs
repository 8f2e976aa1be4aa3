//! A server on loopback with TLS, and clients with the tokens of service accounts. In-memory clients are exempt from most limits.

use super::NONE;
use super::loopback::must;
use access::pki::{CertificateAuthority, RenewableCertificate};
use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use apiserver::{ApiServer, ApiServerConfig, LoopbackClient, ServingTls};
use axum::body::Body;
use http::Response;
use http::request::Builder;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use json_tree::{Value, json};
use raft_store::{Env, Store, StoreOptions};
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

pub struct NetworkedServer {
    pub admin: LoopbackClient,
    port: u16,
    connector: TlsConnector,
}

impl NetworkedServer {
    pub async fn start(memory_bytes: usize) -> Self {
        let now = jiff::Timestamp::now();
        let authority = CertificateAuthority::create("kubernetes", now).expect("an authority");

        let own = authority
            .server("localhost", &["127.0.0.1".to_owned()], now)
            .expect("a certificate");

        let mut config = ApiServerConfig::new(ServiceAccountSigner::generate());
        let certificate = RenewableCertificate::of(&own).expect("a certificate with its key");

        config.tls = Some(ServingTls {
            certificate,
            client_roots: vec![authority.certificate().clone()],
        });

        config.memory_bytes = memory_bytes;
        config.has_page = true;

        let store = Store::open(StoreOptions::in_memory(), Env::system())
            .await
            .expect("a memory store opens");

        let api = ApiServer::new(config, store);
        api.bootstrap().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let admin = api.local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");
        tokio::spawn(async move { api.serve(listener).await });

        let trusting =
            access::pki::trusting(vec![authority.certificate().clone()], None).expect("an authority");

        Self {
            admin,
            port,
            connector: TlsConnector::from(Arc::new(trusting)),
        }
    }

    /// Creates a namespace with the account `robot`, which has every permission. Returns its token.
    pub async fn account(&self, namespace: &str) -> String {
        let admin = &self.admin;
        let named = |name: &str| json!({"metadata": {"name": name}});
        let accounts = format!("/api/v1/namespaces/{namespace}/serviceaccounts");
        must(admin, 201, "POST", "/api/v1/namespaces", &named(namespace)).await;
        must(admin, 201, "POST", &accounts, &named("robot")).await;

        let binding = json!({
            "metadata": {"name": namespace}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": [{"kind": "ServiceAccount", "name": "robot", "namespace": namespace}],
        });

        must(
            admin,
            201,
            "POST",
            "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
            &binding,
        )
        .await;

        let issued = must(
            admin,
            201,
            "POST",
            &format!("{accounts}/robot/token"),
            &json!({"spec": {}}),
        )
        .await;

        issued["status"]["token"].as_str().expect("a token").to_owned()
    }

    pub async fn connect(&self) -> TlsStream<TcpStream> {
        let stream = TcpStream::connect(("127.0.0.1", self.port))
            .await
            .expect("a connection");

        self.connector
            .connect("127.0.0.1".try_into().expect("a name"), stream)
            .await
            .expect("a handshake")
    }

    /// A connection on which a response that is not read takes 16 KiB, and does not delay the others.
    pub async fn http2(&self) -> http2::SendRequest<Body> {
        let mut builder = http2::Builder::new(TokioExecutor::new());

        builder
            .initial_stream_window_size(16 << 10)
            .initial_connection_window_size(16 << 20);

        let (sender, connection) = builder
            .handshake(TokioIo::new(self.connect().await))
            .await
            .expect("HTTP/2");

        tokio::spawn(connection);
        sender
    }

    /// Sends a request without a body on a new connection of HTTP/1.1.
    pub async fn http1(&self, request: Builder) -> (u16, Value) {
        let (mut sender, connection) = http1::handshake(TokioIo::new(self.connect().await))
            .await
            .expect("HTTP/1");

        tokio::spawn(connection);

        whole(
            sender
                .send_request(request.body(Body::empty()).expect("a request"))
                .await
                .expect("a response"),
        )
        .await
    }

    /// The value of a metric without labels.
    pub async fn metric(&self, name: &str) -> usize {
        let page = must(&self.admin, 200, "GET", "/metrics", NONE).await;

        let value = page
            .as_str()
            .expect("text")
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));

        value.expect("the metric").parse::<f64>().expect("a number") as usize
    }
}

pub fn request(method: &str, token: &str, path: &str) -> Builder {
    let request = http::Request::builder()
        .method(method)
        .uri(format!("https://127.0.0.1{path}"));

    request.header("authorization", format!("Bearer {token}"))
}

pub async fn send(client: &mut http2::SendRequest<Body>, request: Builder) -> Response<Incoming> {
    client
        .send_request(request.body(Body::empty()).expect("a request"))
        .await
        .expect("a response")
}

pub async fn whole(response: Response<Incoming>) -> (u16, Value) {
    let code = response.status().as_u16();

    let bytes = response
        .into_body()
        .collect()
        .await
        .expect("a whole body")
        .to_bytes();

    (code, serde_json::from_slice(&bytes).unwrap_or_default())
}
