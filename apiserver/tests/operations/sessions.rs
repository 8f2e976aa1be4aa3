//! A session of the web page ends with its credential.

use super::loopback::must;
use super::wire::{NetworkedServer, request, send, whole};
use super::{MAPS, NONE};
use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::Request;
use http_body_util::BodyExt as _;
use json_tree::json;

/// The sign-in looked only at the header `Authorization`, and took a token in a subprotocol for a client certificate.
#[tokio::test]
async fn a_session_ends_with_its_token_however_that_was_sent() {
    let wire = NetworkedServer::start(1 << 30).await;
    let token = wire.account("shop").await;

    let protocols = format!(
        "v5.channel.k8s.io, base64url.bearer.authorization.k8s.io.{}",
        URL_SAFE_NO_PAD.encode(&token)
    );

    let sign_in = || Request::post("/kontiki/v1/sign-in");

    let socket = || {
        sign_in()
            .header("upgrade", "websocket")
            .header("sec-websocket-protocol", &protocols)
    };

    let mut sessions = Vec::new();

    for signing_in in [
        sign_in().header("authorization", format!("Bearer {token}")),
        sign_in().header("authorization", format!("bearer {token} more")),
        socket(),
        socket().header("authorization", "Basic YTpi"),
    ] {
        let (_, signed) = wire.http1(signing_in).await;
        let beginning = Request::post("/ui/session").header("kontiki-code", signed["code"].as_str().unwrap());

        sessions.push(
            wire.http1(beginning).await.1["token"]
                .as_str()
                .unwrap()
                .to_owned(),
        );
    }

    for expected in [200, 401] {
        for (at, session) in sessions.iter().enumerate() {
            assert_eq!(
                wire.http1(request("GET", session, MAPS)).await.0,
                expected,
                "session {at}"
            );
        }

        let code = if expected == 200 { 200 } else { 404 };

        must(
            &wire.admin,
            code,
            "DELETE",
            "/api/v1/namespaces/shop/serviceaccounts/robot",
            NONE,
        )
        .await;
    }
}

/// A browser sends all requests on one connection, and does not repeat one that was cut off.
#[tokio::test]
async fn a_sign_out_cuts_off_no_later_request_and_ends_the_streams_of_the_session() {
    let wire = NetworkedServer::start(1 << 30).await;
    let token = wire.account("shop").await;
    let (_, signed) = wire.http1(request("POST", &token, "/kontiki/v1/sign-in")).await;
    let beginning = Request::post("/ui/session").header("kontiki-code", signed["code"].as_str().unwrap());
    let (_, session) = wire.http1(beginning).await;
    let session = session["token"].as_str().unwrap();

    let mut browser = wire.http2().await;
    let watch = send(&mut browser, request("GET", session, &format!("{MAPS}?watch=1"))).await;
    assert_eq!(watch.status(), 200);
    let signed_out = send(&mut browser, request("DELETE", session, "/kontiki/v1/session")).await;
    assert_eq!(whole(signed_out).await.0, 200);

    // The client has been told to use another connection.
    let page = Request::get("https://127.0.0.1/ui/").body(Body::empty()).unwrap();
    let mut refusal = browser.try_send_request(page).await.unwrap_err();
    assert!(refusal.take_message().is_some(), "cut off: {refusal:?}");

    assert!(watch.into_body().collect().await.is_err());
}

/// The tabs of the page give their session to every script of their origin.
#[tokio::test]
async fn what_a_tenant_opens_to_anonymous_users_has_another_origin_than_the_page() {
    let wire = NetworkedServer::start(1 << 30).await;
    let roles = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";

    let binding = json!({
        "metadata": {"name": "public"}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "User", "name": "system:anonymous"}],
    });

    must(&wire.admin, 201, "POST", roles, &binding).await;

    let anonymous = Request::get(format!("https://127.0.0.1{MAPS}"));
    let response = send(&mut wire.http2().await, anonymous).await;
    assert_eq!(response.status(), 200);

    assert_eq!(
        response.headers()["content-security-policy"],
        "sandbox allow-scripts allow-forms"
    );
}
