//! What the clients of the server do with redirects, unusual responses, lost connections and proxies. The tables are those of
//! docs/reference/outgoing-requests.md.

mod mock_remote;

use crate::loopback::{must, send};
use crate::remotes::{TlsApiServer, eventually, issuer_file};
use access::authn::AnonymousAuthConfig;
use access::{UserInfo, groups};
use apiserver::proxy::EgressRoute;
use apiserver::{ExternalAuthenticators, LoopbackClient, RemoteApiClient, TokenWebhook};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use json_tree::{Value, json};
use mock_remote::MockRemote;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const CIRCLE: &str = "stopped after 10 redirects";
const CLOSED: &str = "connection closed before message completed";
const PLAIN: &str = "not an https URL";

/// A fault of [`MockRemote`], and what an issuer's client, an admission webhook, a token webhook and an extender make of it: `ok`, or
/// a part of the error.
const ANSWERS: [(&str, [&str; 4]); 18] = [
    ("plain", ["ok"; 4]),
    ("301", ["ok", "ok", "status 301", "status 301"]),
    ("302", ["ok", "ok", "status 302", "status 302"]),
    ("303", ["ok", "ok", "status 303", "status 303"]),
    ("307", ["ok"; 4]),
    ("308", ["ok"; 4]),
    ("other", ["anonymous", "ok", "status 307", "status 307"]),
    ("downgrade", [PLAIN, PLAIN, "status 307", "status 307"]),
    ("circle", [CIRCLE; 4]),
    ("gzip", ["ok"; 4]),
    ("bomb", ["the response has more than 16777216 bytes"; 4]),
    ("unframed", ["ok"; 4]),
    ("truncated", ["error reading a body"; 4]),
    ("folded", ["ok"; 4]),
    ("cookies", ["ok"; 4]),
    ("strict", ["ok"; 4]),
    ("busy", ["status 503", "ok", "ok", "ok"]),
    ("lost", [CLOSED, CLOSED, "ok", CLOSED]),
];

/// An API server whose issuer and token webhook are at [`MockRemote`]. The issuer redirects the requests for its documents. `fields`
/// replace those of the cluster in the kubeconfig of the webhook.
async fn server(far: &MockRemote, fields: &Value) -> TlsApiServer {
    let mut cluster = json!({"server": far.url("/token/review"), "certificate-authority-data": STANDARD.encode(&far.authority)});

    for (name, value) in fields.as_object().into_iter().flatten() {
        cluster[name] = value.clone();
    }

    let file = json!({"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c"}}],
        "clusters": [{"name": "c", "cluster": cluster}]});

    let folder = tempfile::tempdir().expect("a folder");
    let kubeconfig = folder.path().join("hook");
    std::fs::write(&kubeconfig, file.to_string()).expect("written");

    let webhook = TokenWebhook {
        kubeconfig,
        version: "v1".to_owned(),
        cache_ttl: Duration::ZERO,
    };

    let remotes =
        ExternalAuthenticators::new(&issuer_file(&far.url("/302"), &far.authority).jwt, Some(&webhook))
            .expect("usable");

    TlsApiServer::start(remotes, AnonymousAuthConfig::default()).await
}

/// The first group of a token whose groups are behind a fault, or the error.
async fn claims(server: &TlsApiServer, far: &MockRemote, fault: &str) -> String {
    let source = json!({"endpoint": far.url(&format!("/{fault}/groups")), "access_token": "access"});

    let claims = json!({"iss": far.url("/302"), "aud": "kontiki", "sub": "jane", "exp": jiff::Timestamp::now().as_second() + 600,
        "_claim_names": {"groups": "far"}, "_claim_sources": {"far": source}});

    let status = server.review(&far.keys[0].token(&claims)).await;

    let group = status["user"]["groups"][0]
        .as_str()
        .and_then(|group| group.strip_prefix("oidc:"));

    group.map_or_else(|| status["error"].to_string(), str::to_owned)
}

async fn admission(client: &LoopbackClient, far: &MockRemote, fault: &str) -> String {
    let hook = json!({
        "name": "far.example.net", "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 30,
        "clientConfig": {"url": far.url(&format!("/{fault}/admission")), "caBundle": STANDARD.encode(&far.authority)},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}],
        "objectSelector": {"matchLabels": {"fault": fault}},
    });

    let configurations = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";

    must(
        client,
        201,
        "POST",
        configurations,
        &json!({"metadata": {"name": fault}, "webhooks": [hook]}),
    )
    .await;

    let map = json!({"metadata": {"name": fault, "labels": {"fault": fault}}});
    let (_, answer) = send(client, "POST", "/api/v1/namespaces/default/configmaps", &map).await;
    answer["message"].as_str().unwrap_or("ok").to_owned()
}

async fn token(server: &TlsApiServer, fault: &str) -> String {
    let status = server.review(fault).await;

    status["user"]["username"]
        .as_str()
        .map_or_else(|| status["error"].to_string(), str::to_owned)
}

fn client(far: &MockRemote, url: &str) -> RemoteApiClient {
    RemoteApiClient::new(
        url,
        "localhost",
        RemoteApiClient::trusting(&far.authority).expect("an authority and a name"),
    )
    .expect("an authority and a name")
}

async fn post(client: &RemoteApiClient, path: &str) -> String {
    match client.post(path, Bytes::from_static(b"\"pod\""), 16 << 20).await {
        Ok((status, body)) if status.is_success() => String::from_utf8_lossy(&body).into_owned(),
        Ok((status, _)) => format!("status {status}"),
        Err(error) => error,
    }
}

fn expect(found: &str, expected: &str, case: &str) {
    assert!(
        if expected == "ok" {
            found == "ok"
        } else {
            found.contains(expected)
        },
        "{case}: {found}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn each_client_gives_the_answers_of_the_table() {
    let far = MockRemote::start().await;
    let server = server(&far, &Value::Null).await;
    let extender = client(&far, &far.url(""));

    let admin = server
        .api
        .local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");

    eventually(async || claims(&server, &far, "plain").await == "ok").await;

    for (fault, expected) in ANSWERS {
        expect(
            &claims(&server, &far, fault).await,
            expected[0],
            &format!("issuer, {fault}"),
        );

        expect(
            &admission(&admin, &far, fault).await,
            expected[1],
            &format!("admission, {fault}"),
        );

        expect(
            &token(&server, fault).await,
            expected[2],
            &format!("token, {fault}"),
        );

        expect(
            &post(&extender, &format!("/{fault}/filter")).await,
            expected[3],
            &format!("extender, {fault}"),
        );
    }

    for (signer, expected) in [
        ("foreign", "ok"),
        ("forged", "failed to verify signature"),
        ("misdirected", "expected audience"),
    ] {
        expect(&claims(&server, &far, signer).await, expected, signer);
    }

    server.stop().await;
}

#[tokio::test]
async fn a_read_is_sent_again_if_the_server_closes_a_used_connection() {
    let far = MockRemote::start().await;
    let client = client(&far, &far.url(""));

    eventually(async || {
        let request = http::Request::get("/stale/head").body(Bytes::new()).unwrap();

        client
            .stream(request)
            .await
            .unwrap()
            .into_body()
            .collect()
            .await
            .unwrap();

        !far.happened.lock().unwrap().is_empty()
    })
    .await;
}

/// The login was once sent in the header `Host`.
#[tokio::test]
async fn the_login_of_a_url_becomes_a_header() {
    let far = MockRemote::start().await;
    let client = client(&far, &far.url("").replace("//", "//me:a%40b@"));
    let head = post(&client, "/307/head").await;

    assert!(
        head.contains(&format!("\r\nHost: 127.0.0.1:{}\r\n", far.port)),
        "{head}"
    );

    assert!(
        head.contains(&format!(
            "\r\nAuthorization: Basic {}\r\n",
            STANDARD.encode("me:a@b")
        )),
        "{head}"
    );
}

/// Starts a proxy for HTTP and SOCKS5 that connects the login `me:secret` and the host `far.invalid` to a port of loopback.
/// Returns its address, and the number of its connections.
async fn proxy_to(port: u16) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let count = Arc::new(AtomicUsize::new(0));
    let address = listener.local_addr().expect("an address").to_string();
    let counted = count.clone();

    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            counted.fetch_add(1, Ordering::Relaxed);

            if admits(&mut client).await.unwrap_or(false) {
                let mut server = TcpStream::connect(("127.0.0.1", port))
                    .await
                    .expect("a connection");

                tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
            }
        }
    });

    (address, count)
}

async fn admits(client: &mut TcpStream) -> std::io::Result<bool> {
    let mut head = vec![client.read_u8().await?];

    if head == [5] {
        let steps: [(&[u8], &[u8]); 3] = [
            (b"\x01\x02", b"\x05\x02"),
            (b"\x01\x02me\x06secret", b"\x01\x00"),
            (
                b"\x05\x01\x00\x03\x0bfar.invalid\x01\xbb",
                b"\x05\x00\x00\x01\x00\x00\x00\x00\x00\x00",
            ),
        ];

        for (expected, answer) in steps {
            let mut sent = vec![0; expected.len()];
            client.read_exact(&mut sent).await?;

            if sent != expected {
                return client.write_all(b"\x01\x01").await.map(|()| false);
            }

            client.write_all(answer).await?;
        }

        return Ok(true);
    }

    while !head.ends_with(b"\r\n\r\n") {
        head.push(client.read_u8().await?);
    }

    let head = String::from_utf8_lossy(&head).into_owned();

    let is_admitted =
        head.starts_with("CONNECT far.invalid:443 ") && head.contains(&STANDARD.encode("me:secret"));

    client
        .write_all(if is_admitted {
            b"HTTP/1.0 200 OK\n\n"
        } else {
            b"HTTP/1.0 407 No\n\n"
        })
        .await?;

    Ok(is_admitted)
}

#[tokio::test(flavor = "multi_thread")]
async fn proxies_speak_http_or_socks() {
    let far = MockRemote::start().await;
    let (proxy, count) = proxy_to(far.port).await;

    for (url, expected) in [
        ("me:secret@PROXY", "ok"),
        ("http://me:%73ecret@PROXY/path", "ok"),
        ("http://me:hidden@PROXY", "407"),
        ("socks5://me:secret@PROXY", "ok"),
        ("socks5h://me:secret@PROXY", "ok"),
        ("socks5://me:hidden@PROXY", "SOCKS error"),
    ] {
        let route = EgressRoute::Through(url.replace("PROXY", &proxy).parse().unwrap());

        let found = post(
            &client(&far, "https://far.invalid").with_route(route),
            "/plain/filter",
        )
        .await;

        expect(&found, expected, url);
        assert!(!found.contains("hidden"), "{found}");
    }

    // Linux delivers a connection to 0.0.0.0 to the loopback interface, but the address is no exception to the proxy. Each of
    // the two requests needs a new connection.
    for (host, asked) in [("127.0.0.1", 0), ("0.0.0.0", 1)] {
        count.store(0, Ordering::Relaxed);
        let route = EgressRoute::Preferring(proxy.parse().unwrap(), Arc::default());
        let client = client(&far, &format!("https://{host}:{}", far.port)).with_route(route);

        for _ in 0..2 {
            expect(&post(&client, "/unframed/filter").await, "ok", host);
        }

        eventually(async || count.load(Ordering::Relaxed) == asked).await;
    }

    let fields = json!({"server": "https://far.invalid/token/review", "proxy-url": format!("socks5://me:secret@{proxy}")});
    let server = server(&far, &fields).await;
    expect(&token(&server, "plain").await, "ok", "proxy-url");
    server.stop().await;
}
