//! A session of the web page ends with its credential.

use super::loopback::must;
use super::wire::{NetworkedServer, request};
use super::{MAPS, NONE};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::Request;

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
