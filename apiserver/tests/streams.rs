//! Requests that the API server forwards: the log of a pod, and the pages of an application behind the proxy
//! of a node. The node agent and the application are mocks on loopback.

use access::pki::{CertificateAuthority, RenewableCertificate};
use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use apiserver::{ApiServer, ApiServerConfig, KubeletCredentials, LoopbackClient};
use axum::body::Body;
use futures::StreamExt as _;
use http::header::{CONTENT_TYPE, HOST, LOCATION, SEC_WEBSOCKET_PROTOCOL};
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use json_tree::{Value, json};
use raft_store::{Env, Store, StoreOptions};
use rustls::ServerConfig;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::{Error, Message};
use tower::ServiceExt as _;

async fn serve<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: S,
    answer: fn(&Request<Incoming>) -> Response<String>,
) {
    let service = hyper::service::service_fn(move |request| {
        let answer = answer(&request);
        async move { Ok::<_, Infallible>(answer) }
    });

    // The API server closes the connection after the answer.
    let _ = hyper::server::conn::http1::Builder::new()
        .serve_connection(TokioIo::new(stream), service)
        .await;
}

/// Starts a mock application and returns its port.
async fn application() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("an address").port();

    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, page));
        }
    });

    port
}

/// A page with a link, a redirect, or what the application sees of the request.
fn page(request: &Request<Incoming>) -> Response<String> {
    let header = |name: &str| {
        request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or("-")
    };

    let answer = Response::builder();

    let answer = match request.uri().path() {
        "/page/" => answer
            .header(CONTENT_TYPE, "text/html")
            .body("<a href='/next'>".to_owned()),
        "/old" => answer
            .status(302)
            .header(LOCATION, "/new?a=b")
            .body(String::new()),
        "/headers" => answer.body(format!("{:?}", request.headers())),
        _ => answer.body(format!(
            "{} {} {} {} {}",
            request.method(),
            request.uri(),
            header("host"),
            header("x-forwarded-uri"),
            header("authorization")
        )),
    };

    answer.expect("a response")
}

/// Starts a mock node agent, which has the log of one container. Returns its port.
async fn agent(authority: &CertificateAuthority) -> u16 {
    let now = jiff::Timestamp::now();

    let issued = authority
        .server("n", &["127.0.0.1".to_owned()], now)
        .expect("a certificate");

    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(vec![issued.certificate.clone()], issued.key())
        .expect("a certificate with its key");

    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("an address").port();

    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();

            tokio::spawn(async move {
                if let Ok(stream) = acceptor.accept(stream).await {
                    serve(stream, log).await;
                }
            });
        }
    });

    port
}

fn log(request: &Request<Incoming>) -> Response<String> {
    assert!(
        !request.headers().contains_key("upgrade"),
        "agents do not send logs over a WebSocket"
    );

    let (code, text) = match request.uri().to_string().as_str() {
        "/containerLogs/default/p/c" => (200, "a line\n"),
        _ => (400, "no such log\n"),
    };

    Response::builder()
        .status(code)
        .body(text.to_owned())
        .expect("a response")
}

async fn client() -> LoopbackClient {
    client_of(true).await
}

/// An API server with one node on loopback and a pod on it.
async fn client_of(proxies_to_loopback: bool) -> LoopbackClient {
    let authority = CertificateAuthority::create("agents", jiff::Timestamp::now()).expect("an authority");
    let port = agent(&authority).await;

    let own = authority
        .client("apiserver", None, jiff::Timestamp::now())
        .expect("a certificate");

    let mut config = ApiServerConfig::new(ServiceAccountSigner::generate());
    config.proxies_to_loopback = proxies_to_loopback;

    config.kubelet = Some(KubeletCredentials {
        certificate: RenewableCertificate::of(&own).expect("a certificate with its key"),
        roots: vec![authority.certificate().clone()],
    });

    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .expect("a memory store opens");

    let api = ApiServer::new(config, store);
    api.bootstrap().await;
    let client = api.local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");

    let node = json!({"metadata": {"name": "n"}, "status": {
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}});

    let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n",
        "automountServiceAccountToken": false, "containers": [{"name": "c", "image": "i"}]}});

    for (path, body) in [
        ("/api/v1/nodes", node),
        (
            "/api/v1/namespaces/default/serviceaccounts",
            json!({"metadata": {"name": "default"}}),
        ),
        ("/api/v1/namespaces/default/pods", pod),
    ] {
        let (code, _, text) = send(&client, "POST", path, &body).await;
        assert_eq!(code, 201, "{path}: {text}");
    }

    client
}

async fn send(client: &LoopbackClient, method: &str, path: &str, body: &Value) -> (u16, HeaderMap, String) {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(CONTENT_TYPE, "application/json");

    let request = request
        .header(HOST, "localhost:8001")
        .header("authorization", "Bearer secret");

    let request = request.body(Body::from(body.to_string())).expect("a request");
    let reply = client.clone().oneshot(request).await.expect("never fails");
    let (parts, body) = reply.into_parts();
    let bytes = body.collect().await.expect("a whole body").to_bytes();

    (
        parts.status.as_u16(),
        parts.headers,
        String::from_utf8(bytes.to_vec()).expect("text"),
    )
}

#[tokio::test]
async fn the_proxy_forwards_every_method_with_path_and_query() {
    let client = client().await;
    let proxy = format!("/api/v1/nodes/n:{}/proxy", application().await);

    for method in ["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"] {
        for (path, seen) in [
            ("/", "/"),
            ("/?a=b%20c&d", "/?a=b%20c&d"),
            ("/x//y%20z/", "/x/y%20z/"),
        ] {
            let (code, _, text) = send(&client, method, &format!("{proxy}{path}"), &Value::Null).await;
            let shown = seen.split('?').next().expect("a path");

            assert_eq!(
                (code, text),
                (200, format!("{method} {seen} localhost:8001 {proxy}{shown} -"))
            );
        }
    }

    let (code, _, text) = send(&client, "HEAD", &format!("{proxy}/page/"), &Value::Null).await;
    assert_eq!((code, text.as_str()), (200, ""));
    let (code, _, text) = send(&client, "POST", &proxy, &Value::Null).await;
    assert_eq!((code, text), (200, format!("POST / localhost:8001 {proxy} -")));
}

#[tokio::test]
async fn links_and_redirects_stay_behind_the_proxy() {
    let client = client().await;
    let port = application().await;
    let proxy = format!("/api/v1/nodes/n:{port}/proxy");
    let (code, headers, _) = send(&client, "GET", &format!("{proxy}?a=b"), &Value::Null).await;

    assert_eq!(
        (code, headers[LOCATION].to_str().expect("text")),
        (301, &*format!("{proxy}/?a=b"))
    );

    let (code, headers, _) = send(&client, "GET", &format!("{proxy}/old"), &Value::Null).await;

    assert_eq!(
        (code, headers[LOCATION].to_str().expect("text")),
        (302, &*format!("{proxy}/new?a=b"))
    );

    let (_, _, text) = send(&client, "GET", &format!("{proxy}/page/"), &Value::Null).await;
    assert_eq!(text, format!("<a href='{proxy}/next'>"));
}

#[tokio::test]
async fn a_node_on_loopback_has_logs_but_no_proxy() {
    let client = client_of(false).await;
    let port = application().await;
    let named = json!({"metadata": {"name": "m"}, "status": {"addresses": [{"type": "Hostname", "address": "localhost"}]}});
    assert_eq!(send(&client, "POST", "/api/v1/nodes", &named).await.0, 201);

    for node in ["n".to_owned(), format!("n:{port}"), format!("m:{port}")] {
        let (code, _, text) = send(
            &client,
            "GET",
            &format!("/api/v1/nodes/{node}/proxy/"),
            &Value::Null,
        )
        .await;

        assert_eq!(
            (code, text.contains("address not allowed")),
            (400, true),
            "{node}: {text}"
        );
    }

    let (code, _, text) = send(
        &client,
        "GET",
        "/api/v1/namespaces/default/pods/p/log",
        &Value::Null,
    )
    .await;

    assert_eq!((code, text.as_str()), (200, "a line\n"));
}

#[tokio::test]
async fn an_upgrade_carries_no_credential_and_is_not_redirected() {
    let client = client().await;
    let port = application().await;

    let upgrade = async |path: &str| {
        let request = Request::get(format!("/api/v1/nodes/n:{port}/proxy/{path}"))
            .header("connection", "upgrade")
            .header("upgrade", "websocket")
            .header(
                SEC_WEBSOCKET_PROTOCOL,
                "base64url.bearer.authorization.k8s.io.t0p, chat",
            );

        let secrets = ["authorization", "proxy-authorization", "x-remote-user"];

        let request = secrets
            .into_iter()
            .fold(request, |request, name| request.header(name, "t0p"));

        let (head, body) = client
            .clone()
            .oneshot(request.body(Body::empty()).unwrap())
            .await
            .unwrap()
            .into_parts();

        (
            head.status,
            String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap(),
        )
    };

    let (_, seen) = upgrade("headers").await;
    assert!(seen.contains("\"sec-websocket-protocol\": \"chat\""), "{seen}");
    assert!(!seen.contains("t0p"), "{seen}");
    let (code, text) = upgrade("old").await;

    assert_eq!(
        (
            code.as_u16(),
            text.contains("invalid upgrade response: status code 302")
        ),
        (503, true),
        "{text}"
    );
}

/// Reads the log over a WebSocket: the messages, or the status code of a refusal.
async fn socket_log(
    client: &LoopbackClient,
    query: &str,
    protocols: Option<&'static str>,
) -> Result<Vec<Message>, u16> {
    let (near, far) = tokio::io::duplex(64 * 1024);
    let service = TowerToHyperService::new(client.clone());
    let connection = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(far), service);
    tokio::spawn(connection.with_upgrades());
    let url = format!("ws://kubernetes/api/v1/namespaces/default/pods/p/log{query}");
    let mut request = url.into_client_request().expect("a request");

    if let Some(protocols) = protocols {
        request
            .headers_mut()
            .insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocols));
    }

    match tokio_tungstenite::client_async(request, near).await {
        Ok((socket, _)) => {
            let messages: Vec<_> = socket.filter_map(async |message| message.ok()).collect().await;

            Ok(messages
                .into_iter()
                .filter(|message| !message.is_close())
                .collect())
        }
        Err(Error::Http(reply)) => Err(reply.status().as_u16()),
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn logs_are_sent_over_a_websocket() {
    let client = client().await;
    let bytes = vec![Message::binary(""), Message::binary("a line\n")];
    let text = vec![Message::text(""), Message::text("YSBsaW5lCg==")];
    assert_eq!(socket_log(&client, "", None).await, Ok(bytes.clone()));
    assert_eq!(socket_log(&client, "", Some("binary.k8s.io")).await, Ok(bytes));

    assert_eq!(
        socket_log(&client, "", Some("other, base64.binary.k8s.io")).await,
        Ok(text)
    );

    assert_eq!(socket_log(&client, "", Some("channel.k8s.io")).await, Err(403));

    // Errors are reported before the handshake.
    assert_eq!(socket_log(&client, "?container=x", None).await, Err(400));
    assert_eq!(socket_log(&client, "?tailLines=1", None).await, Err(400));
}
