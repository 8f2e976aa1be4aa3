//! Tokens of external authenticators: an issuer and a webhook, both on loopback
//! over TLS. The tested server is reached over TLS, too.

use access::authn::AnonymousAuthConfig;
use access::authn::configuration::AuthenticationConfiguration;
use access::pki::{CertificateAuthority, IssuedCertificate, RenewableCertificate};
use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use apiserver::{ApiServer, ApiServerConfig, ExternalAuthenticators, ServingTls, TokenWebhook};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use axum::body::Body;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use json_tree::{Value, json};
use raft_store::{Env, Store, StoreOptions};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tower::ServiceExt;

fn authority() -> CertificateAuthority {
    CertificateAuthority::create("outside", jiff::Timestamp::now()).expect("an authority")
}

fn serving(authority: &CertificateAuthority) -> IssuedCertificate {
    authority
        .server("localhost", &["127.0.0.1".to_owned()], jiff::Timestamp::now())
        .expect("a certificate")
}

/// Starts a server that answers every request with `answer` of its path and body. Returns the port.
async fn outside(
    authority: &CertificateAuthority,
    answer: impl Fn(&str, &Value) -> (u16, Value) + Send + Sync + 'static,
) -> u16 {
    outside_as(&serving(authority), answer).await
}

/// The same with a given certificate.
async fn outside_as(
    issued: &IssuedCertificate,
    answer: impl Fn(&str, &Value) -> (u16, Value) + Send + Sync + 'static,
) -> u16 {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());

    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(vec![issued.certificate.clone()], issued.key())
        .expect("a certificate with its key");

    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let answer = Arc::new(answer);

    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            let answer = answer.clone();

            tokio::spawn(async move {
                let Ok(stream) = acceptor.accept(stream).await else {
                    return;
                };

                let service = hyper::service::service_fn(move |request: Request<hyper::body::Incoming>| {
                    let answer = answer.clone();

                    async move {
                        let path = request.uri().path().to_owned();
                        let body = request.into_body().collect().await.expect("a body").to_bytes();
                        let (code, body) = answer(&path, &serde_json::from_slice(&body).unwrap_or_default());
                        let mut response = Response::new(Full::new(Bytes::from(body.to_string())));
                        *response.status_mut() = http::StatusCode::from_u16(code).expect("a code");
                        Ok::<_, std::convert::Infallible>(response)
                    }
                });

                // The client closes the connection after the answer.
                let _ = hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service)
                    .await;
            });
        }
    });

    port
}

/// An API server with TLS.
pub struct TlsApiServer {
    pub api: ApiServer,
    store: Store,
    port: u16,
    connector: TlsConnector,
}

impl TlsApiServer {
    pub async fn start(remotes: ExternalAuthenticators, anonymous: AnonymousAuthConfig) -> Self {
        Self::start_with(remotes, anonymous, |_| ()).await
    }

    async fn start_with(
        remotes: ExternalAuthenticators,
        anonymous: AnonymousAuthConfig,
        prepare: impl Fn(&ApiServer),
    ) -> Self {
        let own = authority();
        let issued = serving(&own);

        let store = Store::open(StoreOptions::in_memory(), Env::system())
            .await
            .expect("a store");

        let mut config = ApiServerConfig::new(ServiceAccountSigner::generate());

        config.tls = Some(ServingTls {
            certificate: RenewableCertificate::of(&issued).expect("a certificate with its key"),
            client_roots: vec![own.certificate().clone()],
        });

        config.remotes = remotes;
        config.anonymous = anonymous;
        let api = ApiServer::new(config, store.clone());
        prepare(&api);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let serving = api.clone();
        tokio::spawn(async move { serving.serve(listener).await });
        api.bootstrap().await;
        let mut roots = RootCertStore::empty();
        roots.add(own.certificate().clone()).expect("an authority");
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());

        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots)
            .with_no_client_auth();

        Self {
            api,
            store,
            port,
            connector: TlsConnector::from(Arc::new(config)),
        }
    }

    /// The status code of a request with or without a token.
    async fn get(&self, path: &str, token: &str) -> u16 {
        let stream = TcpStream::connect(("127.0.0.1", self.port))
            .await
            .expect("a connection");

        let name = ServerName::try_from("127.0.0.1").expect("a name");
        let stream = self.connector.connect(name, stream).await.expect("TLS");

        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .expect("HTTP");

        tokio::spawn(connection);
        let mut request = Request::builder().uri(path).header("host", "127.0.0.1");

        if !token.is_empty() {
            request = request.header("authorization", format!("Bearer {token}"));
        }

        let request = request.body(Full::<Bytes>::default()).expect("a request");

        sender
            .send_request(request)
            .await
            .expect("an answer")
            .status()
            .as_u16()
    }

    /// Returns the status of a TokenReview.
    pub async fn review(&self, token: &str) -> Value {
        let admin = self
            .api
            .local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");

        let review = json!({"spec": {"token": token}}).to_string();

        let request = Request::post("/apis/authentication.k8s.io/v1/tokenreviews")
            .header("content-type", "application/json")
            .body(Body::from(review))
            .expect("a request");

        let answer: Response<Body> = admin.oneshot(request).await.expect("an answer");
        let bytes = answer.into_body().collect().await.expect("a body").to_bytes();
        serde_json::from_slice::<Value>(&bytes).expect("JSON")["status"].take()
    }

    pub async fn stop(self) {
        self.api.stop();
        self.store.shutdown().await;
    }
}

/// A key of an issuer.
pub struct IssuerKey {
    id: &'static str,
    pair: EcdsaKeyPair,
}

impl IssuerKey {
    pub fn new(id: &'static str) -> Self {
        Self {
            id,
            pair: EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).expect("a key"),
        }
    }

    pub fn public(&self) -> Value {
        let point = self.pair.public_key().as_ref();
        let x = URL_SAFE_NO_PAD.encode(&point[1..33]);
        let y = URL_SAFE_NO_PAD.encode(&point[33..]);
        json!({"kty": "EC", "crv": "P-256", "alg": "ES256", "use": "sig", "kid": self.id, "x": x, "y": y})
    }

    pub fn token(&self, claims: &Value) -> String {
        let encode = |tree: &Value| URL_SAFE_NO_PAD.encode(tree.to_string());

        let input = format!(
            "{}.{}",
            encode(&json!({"alg": "ES256", "kid": self.id})),
            encode(claims)
        );

        let signature = self
            .pair
            .sign(&SystemRandom::new(), input.as_bytes())
            .expect("signed");

        format!("{input}.{}", URL_SAFE_NO_PAD.encode(signature.as_ref()))
    }
}

/// The certificate that `openssl req -x509 -addext subjectAltName=IP:127.0.0.1` creates: a CA certificate, which the server
/// uses as its own.
fn self_signed() -> IssuedCertificate {
    let key = rcgen::KeyPair::generate().expect("a key");
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).expect("names");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).expect("a certificate");
    IssuedCertificate::from_pem(certificate.pem().as_bytes(), key.serialize_pem().as_bytes()).expect("PEM")
}

pub fn issuer_file(url: &str, authority_pem: &str) -> AuthenticationConfiguration {
    let file = json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AuthenticationConfiguration",
        "jwt": [{
            "issuer": {"url": url, "audiences": ["kontiki"], "certificateAuthority": authority_pem},
            "claimMappings": {
                "username": {"claim": "sub", "prefix": "oidc:"},
                "groups": {"claim": "groups", "prefix": "oidc:"},
            },
        }],
    });

    AuthenticationConfiguration::read(&file, &[]).expect("a good file")
}

/// Repeats a request until it has the expected answer, because a background task fetches the keys.
pub async fn eventually(mut ask: impl AsyncFnMut() -> bool) {
    for _ in 0..200 {
        if ask().await {
            return;
        }

        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    panic!("it did not become true");
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_of_an_issuer_are_accepted_also_after_a_key_rotation() {
    let outside_authority = authority();
    let old = IssuerKey::new("old");
    let published = Arc::new(Mutex::new(vec![old.public()]));
    let url = Arc::new(Mutex::new(String::new()));
    let documents = published.clone();
    let issuer = url.clone();

    let port = outside(&outside_authority, move |path, _| {
        let url = issuer.lock().expect("no panic").clone();

        match path {
            "/.well-known/openid-configuration" => {
                (200, json!({"issuer": url, "jwks_uri": format!("{url}/keys")}))
            }
            "/keys" => (200, json!({"keys": *documents.lock().expect("no panic")})),
            _ => (404, Value::Null),
        }
    })
    .await;

    let address = format!("https://127.0.0.1:{port}");
    url.lock().expect("no panic").clone_from(&address);
    let file = issuer_file(&address, &outside_authority.certificate_pem());
    let remotes = ExternalAuthenticators::new(&file.jwt, None).expect("usable");
    let server = TlsApiServer::start(remotes, AnonymousAuthConfig::default()).await;

    let expires = jiff::Timestamp::now().as_second() + 600;
    let claims = json!({"iss": address, "aud": "kontiki", "sub": "jane", "groups": ["dev"], "exp": expires});
    let good = old.token(&claims);
    eventually(async || server.get("/api", &good).await == 200).await;
    let status = server.review(&good).await;
    assert_eq!(status["user"]["username"], "oidc:jane");

    assert_eq!(
        status["user"]["groups"],
        json!(["oidc:dev", "system:authenticated"])
    );

    assert_eq!(
        status["audiences"],
        json!(["https://kubernetes.default.svc.cluster.local"])
    );

    assert_eq!(
        server.get("/api/v1/nodes", &good).await,
        403,
        "authenticated, but without permission"
    );

    let rotated = IssuerKey::new("new");
    let fresh = rotated.token(&claims);

    assert_eq!(
        server.get("/api", &fresh).await,
        401,
        "a key the issuer does not publish"
    );

    *published.lock().expect("no panic") = vec![rotated.public()];
    eventually(async || server.get("/api", &fresh).await == 200).await;

    let mut other = claims.clone();
    other["aud"] = "another".into();
    assert_eq!(server.get("/api", &rotated.token(&other)).await, 401);

    assert_eq!(
        server.review(&rotated.token(&other)).await["error"],
        "[invalid bearer token, oidc: verify token: oidc: expected audience \"kontiki\" got [\"another\"]]",
    );

    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_issuer_may_have_a_self_signed_certificate() {
    let certificate = self_signed();
    let key = IssuerKey::new("one");
    let published = key.public();
    let url = Arc::new(Mutex::new(String::new()));
    let issuer = url.clone();

    let port = outside_as(&certificate, move |path, _| {
        let url = issuer.lock().expect("no panic").clone();

        match path {
            "/keys" => (200, json!({"keys": [published]})),
            _ => (200, json!({"issuer": url, "jwks_uri": format!("{url}/keys")})),
        }
    })
    .await;

    let address = format!("https://127.0.0.1:{port}");
    url.lock().expect("no panic").clone_from(&address);
    let file = issuer_file(&address, &certificate.certificate_pem());

    let server = TlsApiServer::start(
        ExternalAuthenticators::new(&file.jwt, None).expect("usable"),
        AnonymousAuthConfig::default(),
    )
    .await;

    let expires = jiff::Timestamp::now().as_second() + 600;
    let token = key.token(&json!({"iss": address, "aud": "kontiki", "sub": "jane", "exp": expires}));
    eventually(async || server.get("/api", &token).await == 200).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_answer_of_a_webhook_is_cached() {
    let outside_authority = authority();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = requests.clone();

    let port = outside(&outside_authority, move |path, review| {
        let token = review["spec"]["token"].as_str().unwrap_or_default().to_owned();

        seen.lock()
            .expect("no panic")
            .push(format!("{path} {token} {}", review["spec"]["audiences"]));

        let status = match token.as_str() {
            "good" => json!({"authenticated": true, "user": {"username": "hook", "groups": ["a"]}}),
            _ => json!({"authenticated": false, "error": "who?"}),
        };

        (
            200,
            json!({"apiVersion": review["apiVersion"], "kind": "TokenReview", "status": status}),
        )
    })
    .await;

    let folder = tempfile::tempdir().expect("a folder");
    let kubeconfig = folder.path().join("hook.yaml");
    let data = STANDARD.encode(outside_authority.certificate_pem());

    let text = format!(
        "current-context: c\ncontexts: [{{name: c, context: {{cluster: k, user: u}}}}]\nclusters: [{{name: k, cluster: {{server: 'https://127.0.0.1:{port}/review', certificate-authority-data: {data}}}}}]\nusers: [{{name: u, user: {{token: t}}}}]\n"
    );

    std::fs::write(&kubeconfig, text).expect("written");

    let webhook = TokenWebhook {
        kubeconfig,
        version: "v1".to_owned(),
        cache_ttl: Duration::from_secs(120),
    };

    let remotes = ExternalAuthenticators::new(&[], Some(&webhook)).expect("usable");
    let server = TlsApiServer::start(remotes, AnonymousAuthConfig::default()).await;

    assert_eq!(server.get("/api", "good").await, 200);
    assert_eq!(server.get("/api", "good").await, 200);
    assert_eq!(server.get("/api", "bad").await, 401);

    assert_eq!(
        server.review("good").await["user"]["groups"],
        json!(["a", "system:authenticated"])
    );

    assert_eq!(
        server.review("bad").await["error"],
        "[invalid bearer token, who?]"
    );

    let audiences = r#"["https://kubernetes.default.svc.cluster.local"]"#;

    assert_eq!(
        *requests.lock().expect("no panic"),
        [
            format!("/review good {audiences}"),
            format!("/review bad {audiences}")
        ],
        "once each: the rest came from what was kept",
    );

    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn anonymous_requests_reach_only_the_configured_paths() {
    let anonymous: AnonymousAuthConfig =
        json_tree::from_value(json!({"enabled": true, "conditions": [{"path": "/livez"}]}))
            .expect("its shape");

    let server = TlsApiServer::start(ExternalAuthenticators::default(), anonymous).await;
    assert_eq!(server.get("/livez", "").await, 200);
    assert_eq!(server.get("/readyz", "").await, 401);
    assert_eq!(server.get("/version", "").await, 401);
    server.stop().await;

    let disabled = AnonymousAuthConfig {
        enabled: false,
        ..AnonymousAuthConfig::default()
    };

    let server = TlsApiServer::start(ExternalAuthenticators::default(), disabled).await;
    assert_eq!(server.get("/livez", "").await, 401);
    server.stop().await;
}

/// Starts a proxy that connects every request with the login `me:secret` to a port of the loopback interface.
async fn proxy_to(port: u16) -> String {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://me:secret@{}", listener.local_addr().expect("an address"));

    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut head = String::new();

            while !head.ends_with("\r\n\r\n") {
                head.push(client.read_u8().await.expect("a request").into());
            }

            assert!(
                head.starts_with("CONNECT issuer.invalid:443 HTTP/1.1\r\n"),
                "{head}"
            );

            assert!(head.contains(&format!(
                "Proxy-Authorization: Basic {}\r\n",
                STANDARD.encode("me:secret")
            )));

            let mut server = TcpStream::connect(("127.0.0.1", port))
                .await
                .expect("a connection");

            client
                .write_all(b"HTTP/1.1 200 OK\r\n\r\n")
                .await
                .expect("an answer");

            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });

    url
}

/// The proxy belongs to the process. The other tests use loopback addresses, which it never gets.
#[tokio::test(flavor = "multi_thread")]
async fn only_hosts_outside_the_cluster_are_reached_through_the_proxy() {
    let authority = authority();
    let key = IssuerKey::new("one");
    let url = "https://issuer.invalid";
    let name = ["issuer.invalid".to_owned()];

    let certificate = authority
        .server("issuer", &name, jiff::Timestamp::now())
        .expect("a certificate");

    let document = json!({"issuer": url, "jwks_uri": format!("{url}/keys"), "keys": [key.public()]});
    let proxy = proxy_to(outside_as(&certificate, move |_, _| (200, document.clone())).await).await;

    let remotes = ExternalAuthenticators::new(&issuer_file(url, &authority.certificate_pem()).jwt, None)
        .expect("usable");

    let set = |api: &ApiServer| apiserver::proxy::set(api, proxy.parse().ok(), ".svc".to_owned());
    let server = TlsApiServer::start_with(remotes, AnonymousAuthConfig::default(), set).await;
    let expires = jiff::Timestamp::now().as_second() + 600;
    let token = key.token(&json!({"iss": url, "aud": "kontiki", "sub": "jane", "exp": expires}));
    eventually(async || server.get("/api", &token).await == 200).await;

    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "worker"},
        "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.7"}]}});

    let request = Request::post("/api/v1/nodes").header("content-type", "application/json");

    let admin = server
        .api
        .local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");

    let created = admin
        .oneshot(request.body(Body::from(node.to_string())).expect("a request"))
        .await;

    assert_eq!(created.expect("an answer").status(), 201);

    // A new list of the nodes is made at once.
    set(&server.api);

    for (host, is_direct) in [
        ("worker", true),
        ("192.0.2.7", true),
        ("10.96.0.9", true),
        ("a.b.svc", true),
        ("192.0.2.8", false),
        ("a.worker", false),
    ] {
        assert_eq!(dialer::proxy::is_direct(host, 443), is_direct, "{host}");
    }

    server.stop().await;
}
