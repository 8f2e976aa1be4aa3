//! Work for a client stops when the client has gone.

use super::loopback::must;
use super::wire::{NetworkedServer, request};
use super::{MAPS, NONE, until};
use axum::body::Body;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use json_tree::json;

const BINDINGS: usize = 200;

/// Binds a policy many times. Each evaluation takes most of the budget of an expression, and is counted in a metric.
async fn bind_costly_policy(wire: &NetworkedServer) {
    let base = "/apis/admissionregistration.k8s.io/v1";
    let numbers = format!("{:?}", (0..50).collect::<Vec<_>>());

    let expression =
        format!("!{numbers}.all(a, {numbers}.all(b, {numbers}.all(c, object.metadata.name != '')))");

    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});

    let policy = json!({"metadata": {"name": "costly"}, "spec": {
        "matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": expression}],
    }});

    must(
        &wire.admin,
        201,
        "POST",
        &format!("{base}/validatingadmissionpolicies"),
        &policy,
    )
    .await;

    for number in 0..BINDINGS {
        let spec = json!({"policyName": "costly", "validationActions": ["Warn"]});
        let binding = json!({"metadata": {"name": format!("b{number}")}, "spec": spec});

        must(
            &wire.admin,
            201,
            "POST",
            &format!("{base}/validatingadmissionpolicybindings"),
            &binding,
        )
        .await;
    }
}

/// The sum of the metrics whose lines begin with this text.
async fn sum(wire: &NetworkedServer, beginning: &str) -> usize {
    let page = must(&wire.admin, 200, "GET", "/metrics", NONE).await;

    let lines = page
        .as_str()
        .expect("text")
        .lines()
        .filter(|line| line.starts_with(beginning));

    lines
        .filter_map(|line| line.rsplit(' ').next()?.parse::<usize>().ok())
        .sum()
}

/// The policies ran to their end, and the first of them on the only thread that serves requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn policies_stop_when_their_client_has_gone() {
    let wire = NetworkedServer::start(1 << 30).await;
    let token = wire.account("shop").await;
    bind_costly_policy(&wire).await;
    let evaluations = async || sum(&wire, "apiserver_validating_admission_policy_check_total").await;

    let writes = async || {
        sum(
            &wire,
            "apiserver_current_inflight_requests{request_kind=\"mutating\"}",
        )
        .await
    };

    let create = || {
        let head = request("POST", &token, MAPS).header("content-type", "application/json");

        head.body(Body::from(r#"{"metadata":{"name":"a"}}"#))
            .expect("a request")
    };

    let mut second = wire.http2().await;

    for version in [1, 2] {
        let before = evaluations().await;

        let (mut first, connection) = http1::handshake(TokioIo::new(wire.connect().await))
            .await
            .expect("HTTP/1");

        tokio::spawn(connection);

        // Dropping the response closes the connection of HTTP/1, and resets only the stream of HTTP/2.
        let response = async {
            if version == 1 {
                first.send_request(create()).await
            } else {
                second.send_request(create()).await
            }
        };

        tokio::select! {
            response = response => panic!("the request has ended too early: {response:?}"),
            () = until(async || evaluations().await > before && writes().await == 1) => {}
        }

        until(async || writes().await == 0).await;
        let done = evaluations().await - before;
        assert!(done < BINDINGS, "HTTP/{version}: {done} evaluations");
    }

    must(&wire.admin, 404, "GET", &format!("{MAPS}/a"), NONE).await;
}
