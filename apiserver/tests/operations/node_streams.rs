//! Streams that the server opens to node agents for itself. The agent is a mock on loopback.

use access::pki::{CertificateAuthority, RenewableCertificate};
use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use api_objects::datasets::SERVER_HEADER;
use apiserver::{ApiServer, ApiServerConfig, KubeletCredentials, LoopbackClient, NodeStreamError};
use axum::body::Body;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use json_tree::json;
use raft_store::{Env, Store, StoreOptions};
use rustls::ServerConfig;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt as _;

use crate::loopback::must;

/// Returns what it receives after an upgrade, which needs the header of the servers.
async fn echo(request: Request<Incoming>) -> Result<Response<String>, Infallible> {
    let has_header = request
        .headers()
        .get(SERVER_HEADER)
        .is_some_and(|node| node == "n");

    let answer = match request.uri().path() {
        _ if !has_header => Response::builder()
            .status(403)
            .body("only for servers".to_owned()),
        "/echo" => {
            tokio::spawn(async move {
                let stream = TokioIo::new(hyper::upgrade::on(request).await.expect("an upgrade"));
                let (mut reader, mut writer) = tokio::io::split(stream);

                // The test ends without closing the stream.
                let _ = tokio::io::copy(&mut reader, &mut writer).await;
            });

            Response::builder()
                .status(101)
                .header("upgrade", "echo")
                .body(String::new())
        }
        _ => Response::builder().status(404).body("no such page\n".to_owned()),
    };

    Ok(answer.expect("a response"))
}

/// A server with the nodes `n` and `other`, which both report the address of the agent of `n`.
async fn start() -> (ApiServer, LoopbackClient) {
    let now = jiff::Timestamp::now();
    let authority = CertificateAuthority::create("agents", now).expect("an authority");

    let issued = authority
        .node_server("n", &["127.0.0.1".to_owned()], now)
        .expect("a certificate");

    let tls = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(vec![issued.certificate.clone()], issued.key())
        .expect("a certificate with its key");

    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("an address").port();

    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(stream) = acceptor.accept(stream).await else {
                continue;
            };

            let builder = hyper::server::conn::http1::Builder::new();

            tokio::spawn(
                builder
                    .serve_connection(TokioIo::new(stream), hyper::service::service_fn(echo))
                    .with_upgrades(),
            );
        }
    });

    let own = authority.client("apiserver", None, now).expect("a certificate");
    let certificate = RenewableCertificate::of(&own).expect("a certificate with its key");

    let kubelet = Some(KubeletCredentials {
        certificate,
        roots: vec![authority.certificate().clone()],
    });

    let config = ApiServerConfig {
        kubelet,
        proxies_to_loopback: true,
        ..ApiServerConfig::new(ServiceAccountSigner::generate())
    };

    let api = ApiServer::new(
        config,
        Store::open(StoreOptions::in_memory(), Env::system())
            .await
            .expect("a store"),
    );

    api.bootstrap().await;
    let client = api.local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");

    for name in ["n", "other"] {
        let addresses = json!([{"type": "InternalIP", "address": "127.0.0.1"}]);
        let status = json!({"addresses": addresses, "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}});

        must(
            &client,
            201,
            "POST",
            "/api/v1/nodes",
            &json!({"metadata": {"name": name}, "status": status}),
        )
        .await;
    }

    (api, client)
}

#[tokio::test]
async fn a_stream_reaches_the_named_node_and_only_the_server_opens_one() {
    let (api, client) = start().await;
    let mut stream = api.node_stream("n", "/echo", "echo").await.expect("a stream");
    stream.write_u32(7).await.expect("written");
    stream.flush().await.expect("sent");
    assert_eq!(stream.read_u32().await.expect("an answer"), 7);

    let failure =
        async |node: &str, path: &str| api.node_stream(node, path, "echo").await.expect_err("no stream");

    assert!(matches!(
        failure("gone", "/echo").await,
        NodeStreamError::Unknown { .. }
    ));

    let foreign = failure("other", "/echo").await.to_string();

    assert!(
        foreign.ends_with("has the certificate of \"system:node:n\""),
        "{foreign}"
    );

    let refused = failure("n", "/old").await.to_string();
    assert!(refused.ends_with("status 404: no such page"), "{refused}");

    let request = Request::post("/api/v1/nodes/n/proxy/echo").header(SERVER_HEADER, "n");

    let request = request
        .header("connection", "upgrade")
        .header("upgrade", "echo")
        .body(Body::empty());

    let reply = client
        .oneshot(request.expect("a request"))
        .await
        .expect("never fails");

    assert_eq!(reply.status(), 403);
}
