//! An HTTPS server on loopback that the API server calls, and a client of the API server.

use access::pki::{CertificateAuthority, TrustedRoots};
use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use apiserver::{ApiServer, ApiServerConfig, LoopbackClient};
use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use json_tree::Value;
use raft_store::{Env, Store, StoreOptions};
use rustls::ServerConfig;
use rustls::server::{NoClientAuth, danger::ClientCertVerifier};
use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt as _;

/// Answers a request for a path with a JSON body.
pub type Responder = fn(&http::request::Parts, &Value) -> (u16, Value);

/// The server.
pub struct Loopback {
    pub port: u16,
    /// Its authority in the format of a caBundle.
    pub bundle: String,
    pub connections: Arc<AtomicUsize>,
    /// The bodies of all requests.
    pub requests: Arc<Mutex<Vec<Value>>>,
}

impl Loopback {
    pub async fn start(answer: Responder) -> Self {
        Self::start_for(answer, None).await
    }

    /// With `clients`, the server requires a certificate of these authorities.
    pub async fn start_for(answer: Responder, clients: Option<TrustedRoots>) -> Self {
        let clients: Arc<dyn ClientCertVerifier> = match clients {
            Some(roots) => Arc::new(roots),
            None => Arc::new(NoClientAuth),
        };

        let now = jiff::Timestamp::now();
        let authority = CertificateAuthority::create("loopback", now).expect("an authority");
        let names = ["127.0.0.1".to_owned(), "hook.default.svc".to_owned()];
        let issued = authority.server("localhost", &names, now).expect("a certificate");
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());

        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_client_cert_verifier(clients)
            .with_single_cert(vec![issued.certificate.clone()], issued.key())
            .expect("a certificate with its key");

        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let connections = Arc::new(AtomicUsize::new(0));
        let requests = Arc::<Mutex<Vec<Value>>>::default();
        let counted = connections.clone();
        let seen = requests.clone();

        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                counted.fetch_add(1, Ordering::Relaxed);
                let acceptor = acceptor.clone();
                let seen = seen.clone();

                tokio::spawn(async move {
                    let Ok(stream) = acceptor.accept(stream).await else {
                        return;
                    };

                    let service =
                        hyper::service::service_fn(move |request| respond(request, answer, seen.clone()));

                    // The client decides how long the connection is open.
                    let _ = hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(stream), service)
                        .await;
                });
            }
        });

        Self {
            port,
            bundle: STANDARD.encode(authority.certificate_pem()),
            connections,
            requests,
        }
    }

    /// Number of requests so far.
    pub fn count(&self) -> usize {
        self.requests.lock().expect("no panic").len()
    }
}

async fn respond(
    request: Request<Incoming>,
    answer: Responder,
    seen: Arc<Mutex<Vec<Value>>>,
) -> Result<Response<String>, Infallible> {
    let (parts, body) = request.into_parts();
    let bytes = body.collect().await.expect("a whole body").to_bytes();
    let body: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let (code, reply) = answer(&parts, &body);
    seen.lock().expect("no panic").push(body);

    let head = Response::builder()
        .status(code)
        .header("content-type", "application/json");

    let head = match code {
        302 => head.header("location", "/elsewhere"),
        307 => head.header("location", reply.as_str().unwrap_or_default()),
        429 => head.header("retry-after", "0"),
        _ => head,
    };

    Ok(head.body(reply.to_string()).expect("a status code"))
}

/// A client with every permission of a new API server.
pub async fn client() -> LoopbackClient {
    client_of(ApiServerConfig::new(ServiceAccountSigner::generate())).await
}

/// The same with other settings.
pub async fn client_of(config: ApiServerConfig) -> LoopbackClient {
    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .expect("a memory store opens");

    let api = ApiServer::new(config, store);
    api.bootstrap().await;
    api.local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test")
}

/// Sends a request whose media type follows from the method: patches are merge patches.
pub async fn send(client: &LoopbackClient, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let media = match method {
        "PATCH" => "application/merge-patch+json",
        "APPLY" => "application/apply-patch+yaml",
        _ => "application/json",
    };

    let method = if method == "APPLY" { "PATCH" } else { method };

    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("content-type", media);

    let body = if body.is_null() {
        Body::empty()
    } else {
        Body::from(body.to_string())
    };

    let reply = client
        .clone()
        .oneshot(request.body(body).expect("a request"))
        .await
        .expect("never fails");

    let code = reply.status().as_u16();

    let bytes = reply
        .into_body()
        .collect()
        .await
        .expect("a whole body")
        .to_bytes();

    (
        code,
        serde_json::from_slice(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into()),
    )
}

/// Like [`send`], for requests that must have this status code.
pub async fn must(client: &LoopbackClient, code: u16, method: &str, path: &str, body: &Value) -> Value {
    let (got, answer) = send(client, method, path, body).await;
    assert_eq!(got, code, "{method} {path}: {answer}");
    answer
}
