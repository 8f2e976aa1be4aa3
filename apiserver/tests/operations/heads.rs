//! Request heads as large as upstream accepts, and refusals before the end of a body.

use super::MAPS;
use super::wire::{NetworkedServer, request, send, whole};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// HTTP/2 allowed 16 KiB, and HTTP/1.1 100 headers.
#[tokio::test]
async fn a_user_may_have_many_groups_and_a_long_selector() {
    let wire = NetworkedServer::start(1 << 30).await;
    let token = wire.account("proxy").await;
    let mut client = wire.http2().await;

    let names: Vec<String> = (0..2000)
        .map(|number| format!("0c4e7d52-8f1a-4b6e-9d3c-{number:012}"))
        .collect();

    let path = format!("{MAPS}?labelSelector=run+in+({})", names[..1500].join(","));

    let impersonating = || {
        let as_ann = request("GET", &token, &path).header("impersonate-user", "ann");
        let groups = names.iter().map(String::as_str).chain(["system:masters"]);

        groups.fold(as_ann, |request, group| {
            request.header("impersonate-group", group)
        })
    };

    assert_eq!(whole(send(&mut client, impersonating()).await).await.0, 200);
    assert_eq!(wire.http1(impersonating()).await.0, 200);
}

/// The client sent its next request on a connection that the server was about to close.
#[tokio::test]
async fn a_refusal_leaves_the_connection_usable_or_says_that_it_closes() {
    let wire = NetworkedServer::start(1 << 30).await;
    let token = wire.account("shop").await;

    for path in [MAPS, super::TRANSACTIONS, "/ui/session"] {
        for (declared, sent, responses) in [(100_000, 100_000, 2), (100 << 20, 10, 1)] {
            let head = format!(
                "POST {path} HTTP/1.1\r\nauthorization: Bearer {token}\r\ncontent-length: {declared}\r\n\r\n"
            );

            let next = if responses == 2 {
                "GET /livez HTTP/1.1\r\nconnection: close\r\n\r\n"
            } else {
                ""
            };

            let mut stream = wire.connect().await;
            let mut received = String::new();

            stream
                .write_all([&head, &"x".repeat(sent), next].concat().as_bytes())
                .await
                .unwrap();

            let _ = stream.read_to_string(&mut received).await;
            let counts = ["HTTP/1.1 ", "connection: close"].map(|part| received.matches(part).count());
            assert_eq!(counts, [responses, 1], "{path}: {received}");
        }
    }
}
