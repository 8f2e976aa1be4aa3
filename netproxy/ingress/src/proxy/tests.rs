//! Sends requests through the proxy to a backend, both on the loopback interface.

mod access;
mod backends;
mod cluster;
mod connections;
mod gateways;
mod generated;
mod limits;
mod listeners;
mod neighbours;
mod nginx;
mod traffic;

use std::convert::Infallible;
use std::net::SocketAddr;

use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use json_tree::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::config::CompiledConfig;

/// Describes the request in the header `seen`, and returns its body with the trailers. After an upgrade, it echoes.
async fn backend(mut request: Request<Incoming>) -> Result<Response<Incoming>, Infallible> {
    let seen = format!(
        "{:?} {} {:?}",
        request.version(),
        request.uri(),
        request.headers()
    )
    .replace('"', "");

    if request.uri().path() == "/slow" {
        std::future::pending::<()>().await;
    }

    let upgrade = hyper::upgrade::on(&mut request);

    let status = if request.headers().contains_key("upgrade") {
        101
    } else {
        200
    };

    tokio::spawn(async move {
        let (mut from, mut to) = tokio::io::split(TokioIo::new(upgrade.await.ok()?));
        tokio::io::copy(&mut from, &mut to).await.ok()
    });

    Ok(Response::builder()
        .status(status)
        .header("seen", seen)
        .body(request.into_body())
        .expect("valid"))
}

/// Starts a proxy with rules for `*.example`. The Service `a/web` has the backend, and an endpoint that refuses connections.
async fn start() -> SocketAddr {
    let (front, back) =
        tokio::try_join!(TcpListener::bind("127.0.0.1:0"), TcpListener::bind("127.0.0.1:0")).expect("ports");

    let [address, behind] = [&front, &back].map(|listener| listener.local_addr().expect("an address"));

    tokio::spawn(async move {
        while let Ok((stream, _)) = back.accept().await {
            let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());

            tokio::spawn(
                builder
                    .serve_connection_with_upgrades(TokioIo::new(stream), hyper::service::service_fn(backend))
                    .into_owned(),
            );
        }
    });

    let rule = |kind: &str, path: &str, service: &str, mut rest: Value| {
        rest["matches"] = json!([{"kind": kind, "path": path}]);
        rest["backends"] = json!([{"service": "a/unused", "weight": 0}, {"service": service, "weight": 1}]);
        rest
    };

    let rules = [
        rule("Prefix", "/app", "a/web", json!({})),
        rule("Exact", "/app/empty", "a/empty", json!({})),
        rule("Prefix", "/app/invalid", "", json!({})),
        rule("Prefix", "/slow", "a/web", json!({"timeout_ms": 10})),
        rule(
            "Prefix",
            "/old",
            "",
            json!({"redirect": {"scheme": "https", "path": {"replacePrefixMatch": "/new/"}}}),
        ),
        rule(
            "Prefix",
            "/strip",
            "a/web",
            json!({"rewrite": {"path": {"replacePrefixMatch": "/"}}, "request_headers": {"set": [{"name": "A", "value": "b"}]}}),
        ),
    ];

    let proxy = Arc::new(IngressProxy::new(Arc::default(), false));
    let listener = json!({"door": ["gateway", 80]});

    let config =
        json!({"listeners": [listener], "routes": [{"places": [[listener, "*.example"]], "rules": rules}]});

    proxy.table.replace(
        "part",
        &CompiledConfig::default(),
        json_tree::from_value(config).expect("a part"),
    );

    let slice = json!({
        "metadata": {"namespace": "a", "labels": {"kubernetes.io/service-name": "web"}},
        "ports": [{"port": behind.port()}],
        "endpoints": [{"addresses": ["127.0.0.1"]}, {"addresses": ["127.0.0.2"]}],
    });

    proxy.endpoints.replace(
        None,
        Some(&json_tree::from_value(slice).expect("a slice")),
        &[address.ip()],
    );

    tokio::spawn(accept::serve(
        front,
        netproxy::model::OpenRanges::default(),
        (proxy, start_workers().await),
        ("gateway".to_owned(), 80),
        AdmittedClients::All,
    ));

    address
}

/// Sends a request and returns the head of the response.
async fn ask(stream: &mut TcpStream, path: &str, host_and_headers: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nhost: {host_and_headers}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("sends");
    let mut head = String::new();

    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.expect("a response").into());
    }

    head
}

#[tokio::test]
async fn requests_follow_the_rules() {
    let address = start().await;

    for (path, headers, right) in [
        ("/app?a=%2e", "A.b.Example.:80", "Seen: HTTP/1.1 /app?a=%2e {"),
        (
            "/app/",
            "a.example\r\nx-forwarded-for: 192.0.2.1",
            "x-forwarded-for: 127.0.0.1,",
        ),
        ("/app", "a.example\r\ncookie: a\r\ncookie: b", "cookie: a; b"),
        (
            "/app",
            "a.example\r\nconnection: host, x-real-ip",
            "x-real-ip: 127.0.0.1",
        ),
        (
            "/app",
            "a.example\r\nconnection: upgrade\r\nupgrade: h2c",
            "200 OK",
        ),
        ("/app", "example", "404 Not"),
        ("/app", "a.example\r\nhost: b.example", "400 Bad"),
        ("/app", "b@a.example", "400 Bad"),
        ("http://other/app", "a.example", "404 Not"),
        ("/app", &("a.".repeat(20_000) + "example"), "400 Bad"),
        ("/apple", "a.example", "404 Not"),
        ("/app/%2e%2E/secret", "a.example", "404 Not"),
        ("/app/..%2fsecret", "a.example", "400 Bad"),
        ("/x/../%61pp/a%2Fb%/.", "a.example", "HTTP/1.1 /app/a%2Fb%/ {"),
        ("/app/empty", "a.example", "503 Service"),
        ("/app/empty/", "a.example", "200 OK"),
        ("/app/invalid", "a.example", "500 Internal"),
        ("/slow", "a.example", "504 Gateway"),
        ("/old/a?b", "a.example", "Location: https://a.example/new/a?b\r"),
        ("/strip?b", "a.example", "HTTP/1.1 /?b {"),
        ("/strip/a", "a.example\r\na: old", " a: b"),
    ] {
        let head = ask(
            &mut TcpStream::connect(address).await.expect("connects"),
            path,
            headers,
        )
        .await;

        assert!(head.contains(right), "{path} {headers}: {head}");
    }
}

#[tokio::test]
async fn a_websocket_carries_bytes_in_both_directions() {
    let mut stream = TcpStream::connect(start().await).await.expect("connects");

    let head = ask(
        &mut stream,
        "/app",
        "a.example\r\nconnection: keep-alive, Upgrade\r\nupgrade: WebSocket",
    )
    .await;

    assert!(
        head.starts_with("HTTP/1.1 101") && head.contains("Upgrade: WebSocket\r"),
        "{head}"
    );

    stream.write_u64(7).await.expect("sends");
    assert_eq!(stream.read_u64().await.ok(), Some(7));
}

#[tokio::test]
async fn grpc_keeps_its_authority_and_its_trailers() {
    let stream = TokioIo::new(TcpStream::connect(start().await).await.expect("connects"));

    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream)
        .await
        .expect("HTTP/2");

    tokio::spawn(connection);
    let trailers = http::HeaderMap::from_iter([(http::HeaderName::from_static("grpc-status"), 5.into())]);

    let mut call = |url: &str| {
        let body = "message"
            .to_owned()
            .with_trailers(std::future::ready(Some(Ok(trailers.clone()))));

        sender.send_request(
            Request::post(url)
                .header("content-type", "application/grpc")
                .body(body)
                .expect("valid"),
        )
    };

    let response = call("http://a.example/app/Call").await.expect("a response");

    assert!(
        response.headers()["seen"]
            .as_bytes()
            .starts_with(b"HTTP/2.0 http://a.example/app/Call")
    );

    assert_eq!(
        response.into_body().collect().await.expect("a body").trailers(),
        Some(&trailers)
    );

    assert_eq!(
        call("http://a.example/other")
            .await
            .expect("a response")
            .headers()["grpc-status"],
        "12"
    );
}
