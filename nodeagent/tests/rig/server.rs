//! Requests to the HTTPS server, as the API server and kubectl send them.

use std::collections::BTreeSet;

use futures::{SinkExt, StreamExt};
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::TokioIo;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use crate::pki::{API_SERVER, Pki};

const ADDRESS: &str = "172.30.0.1:10250";

/// The server under test as a client sees it.
pub struct Client<'a>(&'a Pki);

impl Client<'_> {
    async fn get_as(&self, who: Option<(&str, &str)>, path: &str) -> (u16, String) {
        let stream = self.0.connect(ADDRESS, who).await;

        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .expect("a connection");

        tokio::spawn(connection);

        let request = http::Request::get(path)
            .header("host", "node")
            .body(Empty::<bytes::Bytes>::new())
            .expect("a request");

        let response = sender.send_request(request).await.expect("an answer");
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.expect("a body").to_bytes();
        (status, String::from_utf8(body.to_vec()).expect("text"))
    }

    async fn get(&self, path: &str) -> (u16, String) {
        self.get_as(Some(API_SERVER), path).await
    }

    /// Sends messages and returns all answers until the server closes the connection.
    async fn talk(&self, path: &str, protocol: &str, messages: &[&[u8]]) -> Vec<Vec<u8>> {
        let mut request = format!("wss://{ADDRESS}{path}")
            .into_client_request()
            .expect("a request");

        request
            .headers_mut()
            .insert("sec-websocket-protocol", protocol.parse().expect("a value"));

        let stream = self.0.connect(ADDRESS, Some(API_SERVER)).await;

        let (mut socket, response) = tokio_tungstenite::client_async(request, stream)
            .await
            .expect("an upgrade");

        assert_eq!(response.headers()["sec-websocket-protocol"], protocol);

        for message in messages {
            socket
                .send(Message::Binary(message.to_vec().into()))
                .await
                .expect("sent");
        }

        let mut answers = Vec::new();

        while let Some(Ok(message)) = socket.next().await {
            match message {
                Message::Binary(bytes) => answers.push(bytes.to_vec()),
                Message::Close(_) => break,
                _ => {}
            }
        }

        answers
    }
}

/// Returns the bytes of one channel.
fn channel(answers: &[Vec<u8>], number: u8) -> String {
    let own = answers.iter().filter(|answer| answer.first() == Some(&number));
    String::from_utf8(own.flat_map(|answer| answer[1..].to_vec()).collect()).expect("text")
}

/// Tests every path with a pod `web`, whose container `web` serves a page with the text `page`.
pub async fn ask(pki: &Pki) {
    let client = &Client(pki);

    assert_eq!(
        client.get_as(None, "/healthz").await,
        (401, "Unauthorized".into())
    );

    let (status, text) = client.get_as(Some(("eve", "people")), "/pods").await;

    assert_eq!(
        (status, text.as_str()),
        (
            403,
            "Forbidden (user=eve, verb=get, resource=nodes, subresource(s)=[pods proxy])"
        )
    );

    assert_eq!(
        client.get_as(Some(("root", "system:masters")), "/healthz").await,
        (200, "ok".into())
    );

    let (status, pods) = client.get("/pods").await;
    assert!(status == 200 && pods.contains("\"phase\":\"Running\""), "{pods}");
    logs(client).await;
    exec(client).await;
    port_forward(client).await;
}

async fn logs(client: &Client<'_>) {
    let path = "/containerLogs/default/web/web";

    // The order of lines from different streams depends on the runtime.
    let (status, whole) = client.get(path).await;
    let lines: BTreeSet<&str> = whole.lines().collect();
    assert_eq!((status, lines), (200, BTreeSet::from(["bad", "hello from blue"])));

    let last = whole
        .lines()
        .last()
        .map(|line| format!("{line}\n"))
        .unwrap_or_default();

    assert_eq!(client.get(&format!("{path}?tailLines=1")).await, (200, last));
    let (status, text) = client.get(&format!("{path}?previous=true")).await;

    assert_eq!(
        (status, text.as_str()),
        (
            400,
            "previous terminated container \"web\" in pod \"web\" not found"
        )
    );

    assert_eq!(client.get("/containerLogs/default/nope/web").await.0, 404);
}

async fn exec(client: &Client<'_>) {
    let base = "/exec/default/web/web?output=1&error=1";

    let run = |command: &str| {
        command
            .split(' ')
            .fold(base.to_owned(), |path, word| format!("{path}&command={word}"))
    };

    let answers = client
        .talk(&run("cat /settings/color"), "v5.channel.k8s.io", &[])
        .await;

    assert_eq!(channel(&answers, 1), "blue");
    let status: json_tree::Value = serde_json::from_str(&channel(&answers, 3)).expect("a status");
    assert_eq!(status["status"], "Success");

    // `cat` exits when its input is closed.
    let path = format!("{}&input=1", run("cat"));

    let answers = client
        .talk(
            &path,
            "v5.channel.k8s.io",
            &[b"\x00hello ", b"\x00world", b"\xff\x00"],
        )
        .await;

    assert_eq!(channel(&answers, 1), "hello world");

    let answers = client
        .talk(
            &run("sh -c echo%20no%20%3e%262%3bexit%207"),
            "v4.channel.k8s.io",
            &[],
        )
        .await;

    assert_eq!(channel(&answers, 2), "no\n");
    let status: json_tree::Value = serde_json::from_str(&channel(&answers, 3)).expect("a status");
    assert_eq!(status["reason"], "NonZeroExitCode");
    assert_eq!(status["details"]["causes"][0]["message"], "7");
}

async fn port_forward(client: &Client<'_>) {
    let path = "/portForward/default/web?ports=8080";
    let get = b"\x00GET /index.html HTTP/1.0\r\n\r\n";
    let answers = client.talk(path, "v4.channel.k8s.io", &[get]).await;

    // The first message of every channel holds the port in little-endian order.
    assert_eq!(
        (&answers[0][..], &answers[1][..]),
        (&b"\x00\x90\x1f"[..], &b"\x01\x90\x1f"[..])
    );

    let data = channel(&answers[2..], 0);
    assert!(data.contains("200 OK") && data.ends_with("page\n"), "{data:?}");
}
