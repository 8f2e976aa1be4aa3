//! A request with the header `traceparent` is reported to the collector, step by step.

use super::loopback::client_of;
use super::{MAPS, column, map};
use access::tokens::ServiceAccountSigner;
use apiserver::ApiServerConfig;
use axum::body::Body;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use json_tree::Value;
use tower::ServiceExt as _;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const PARENT: &str = "00f067aa0ba902b7";

#[tokio::test]
async fn only_a_request_that_asks_for_it_is_traced() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut config = ApiServerConfig::new(ServiceAccountSigner::generate());

    config.collector = Some(
        format!("http://{}", listener.local_addr().unwrap())
            .parse()
            .unwrap(),
    );

    let client = client_of(config).await;

    for (name, flags) in [("quiet", "00"), ("traced", "01")] {
        let request = Request::post(MAPS).header("content-type", "application/json");
        let request = request.header("traceparent", format!("00-{TRACE}-{PARENT}-{flags}"));

        let reply = client
            .clone()
            .oneshot(request.body(Body::from(map(name, "").to_string())).unwrap());

        assert_eq!(reply.await.unwrap().status(), 201);
    }

    let (sender, mut received) = tokio::sync::mpsc::channel(1);

    let collect = hyper::service::service_fn(move |request: Request<hyper::body::Incoming>| {
        let sender = sender.clone();

        async move {
            assert_eq!(request.uri(), "/v1/traces");

            sender
                .send(request.collect().await.unwrap().to_bytes())
                .await
                .map(|()| Response::new(String::new()))
        }
    });

    let stream = hyper_util::rt::TokioIo::new(listener.accept().await.unwrap().0);
    tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(stream, collect));
    let report: Value = serde_json::from_slice(&received.recv().await.unwrap()).unwrap();
    let spans = &report["resourceSpans"][0]["scopeSpans"][0]["spans"];
    assert_eq!([&spans[0]["traceId"], &spans[0]["parentSpanId"]], [TRACE, PARENT]);
    assert_eq!(spans[1]["parentSpanId"], spans[0]["spanId"]);

    let steps = [
        "create configmaps",
        "authenticate",
        "wait for a seat",
        "authorize",
        "confirm the read",
        "replicate",
        "answer",
    ];

    assert_eq!(column(spans, "/name"), json_tree::json!(steps));

    assert!(
        tokio::time::timeout(std::time::Duration::ZERO, listener.accept())
            .await
            .is_err(),
        "a second trace"
    );
}
