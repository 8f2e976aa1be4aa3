//! The HTTPS server's answers, as bytes on the wire, and its upgrades against a streaming server in this process.

use std::time::Duration;

use futures::{SinkExt, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use super::pki::{API_SERVER, Pki};
use super::{Agent, Bench, PODS, is_ready, pod, single_threaded};

/// An agent with its HTTPS server on a free port, and a pod `web` with the running container `a`.
pub(super) struct ServedAgent {
    pub(super) bench: Bench,
    pub(super) agent: Agent,
    pub(super) pki: Pki,
    pub(super) address: String,
}

impl ServedAgent {
    pub(super) async fn start() -> Self {
        Self::start_with("").await
    }

    /// `fields` are those of its KubeletConfiguration.
    async fn start_with(fields: &str) -> Self {
        let bench = Bench::new();
        let pki = Pki::new();
        let mut options = bench.options_with(fields);
        options.listen = "127.0.0.1:0".parse().expect("an address");
        options.tls = Some(pki.server());
        let agent = bench.start_with(options);
        bench.api.put(PODS, pod("web", "Always", &["a"]));
        bench.until("web", "the pod is ready", is_ready).await;

        let node = bench
            .api
            .get("/api/v1/nodes/node-a")
            .expect("the node is registered");

        let port = &node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"];

        ServedAgent {
            bench,
            agent,
            pki,
            address: format!("127.0.0.1:{port}"),
        }
    }

    /// Sends one request and gives the whole answer: status line, sorted headers without the date, body.
    async fn ask(&self, who: Option<(&str, &str)>, request: &str) -> String {
        self.ask_with(who, request, "").await
    }

    /// The same with more header lines.
    async fn ask_with(&self, who: Option<(&str, &str)>, request: &str, headers: &str) -> String {
        let mut stream = self.pki.connect(&self.address, who).await;
        let head = format!("{request} HTTP/1.1\r\nhost: node\r\nconnection: close\r\n{headers}\r\n");
        stream.write_all(head.as_bytes()).await.expect("sent");
        let mut answer = Vec::new();

        stream
            .read_to_end(&mut answer)
            .await
            .expect("the server closes the connection in order");

        shown(&String::from_utf8(answer).expect("text"))
    }

    async fn check(&self, request: &str, expected: &str) {
        assert_eq!(self.ask(Some(API_SERVER), request).await, expected, "{request}");
    }
}

/// `STATUS | HEADERS | BODY` of an answer; headers that every answer has are left out.
fn shown(answer: &str) -> String {
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
    let mut lines = head.lines();

    let status = lines
        .next()
        .expect("a status line")
        .trim_start_matches("HTTP/1.1 ")
        .to_owned();

    let mut headers: Vec<String> = lines.map(str::to_lowercase).collect();
    headers.retain(|line| !line.starts_with("date: ") && line != "connection: close");
    headers.sort();
    format!("{status} | {} | {body}", headers.join(", "))
}

/// `STATUS | HEADERS | BODY` of a text.
fn text(status: &str, body: &str) -> String {
    let length = body.len();
    format!("{status} | content-length: {length}, content-type: text/plain; charset=utf-8 | {body}")
}

#[test]
fn only_the_api_server_and_masters_are_served() {
    single_threaded().block_on(async {
        let served = ServedAgent::start().await;

        // An unknown path reveals nothing to a client without permission.
        for request in ["GET /healthz", "GET /nope", "POST /exec/default/web/a"] {
            assert_eq!(
                served.ask(None, request).await,
                text("401 Unauthorized", "Unauthorized")
            );
        }

        for (method, verb) in [
            ("GET", "get"),
            ("POST", "create"),
            ("PUT", "update"),
            ("PATCH", "patch"),
            ("DELETE", "delete"),
        ] {
            let message =
                format!("Forbidden (user=eve, verb={verb}, resource=nodes, subresource(s)=[proxy])");

            let answer = served
                .ask(Some(("eve", "people")), &format!("{method} /nope"))
                .await;

            assert_eq!(answer, text("403 Forbidden", &message));
        }

        let answer = served.ask(Some(("root", "system:masters")), "GET /healthz").await;
        assert_eq!(answer, text("200 OK", "ok"));
        served.agent.stop().await;
    });
}

/// The proxy of the API for nodes has the certificate of the servers, but not their header.
#[test]
fn only_a_server_itself_gives_orders() {
    single_threaded().block_on(async {
        let served = ServedAgent::start().await;
        let own = "kontiki-relay: node-a\r\n";
        let upgrade = "upgrade: kontiki-volumes.v1\r\n";

        for (who, headers, expected) in [
            (Some(API_SERVER), upgrade.to_owned(), "403"),
            (
                Some(API_SERVER),
                format!("{upgrade}kontiki-relay: node-b\r\n"),
                "403",
            ),
            (Some(("root", "system:masters")), format!("{upgrade}{own}"), "403"),
            (
                None,
                format!("{upgrade}{own}authorization: Bearer monitoring\r\n"),
                "403",
            ),
            (Some(API_SERVER), own.to_owned(), "400"),
        ] {
            let answer = served.ask_with(who, "POST /kontiki/volumes", &headers).await;
            assert!(answer.starts_with(expected), "{who:?} {headers}: {answer}");
        }

        let mut stream = served.pki.connect(&served.address, Some(API_SERVER)).await;

        let head =
            format!("POST /kontiki/volumes HTTP/1.1\r\nhost: n\r\nconnection: upgrade\r\n{upgrade}{own}\r\n");

        stream.write_all(head.as_bytes()).await.expect("sent");
        let place = api_objects::datasets::Dataset::parse("pvc-test_a").expect("valid");

        let order = volume_data::volume_commands::ControlMessage::Order(
            volume_data::volume_commands::VolumeCommand::AwaitIdle(place),
        );

        volume_data::frames::VolumeFrame::Control(order)
            .write(&mut stream)
            .await
            .expect("sent");

        let mut answer = Vec::new();

        stream
            .read_to_end(&mut answer)
            .await
            .expect("the node closes the stream in order");

        let answer = String::from_utf8_lossy(&answer);

        assert!(
            answer.starts_with("HTTP/1.1 101") && answer.contains(r#"{"done":"#),
            "{answer}"
        );

        served.agent.stop().await;
    });
}

/// Prometheus and metrics-server present the token of their service account.
#[test]
fn tokens_are_checked_by_the_api_server() {
    single_threaded().block_on(async {
        let served = ServedAgent::start().await;

        let ask = |path: &str, token: &str| {
            let request = format!("GET {path}");
            let header = format!("authorization: Bearer {token}\r\n");
            let served = &served;
            async move { served.ask_with(None, &request, &header).await }
        };

        for path in [
            "/metrics",
            "/metrics/cadvisor",
            "/metrics/probes",
            "/metrics/resource",
        ] {
            let answer = ask(path, "monitoring").await;
            assert!(answer.starts_with("200 OK | "), "{path}: {answer}");
        }

        let own = ask("/metrics", "monitoring").await;

        assert!(
            own.contains("process_resident_memory_bytes ") && own.contains("go_goroutines "),
            "{own}"
        );

        let refused = "Forbidden (user=prometheus, verb=get, resource=nodes, subresource(s)=[stats])";

        assert_eq!(
            ask("/stats/summary", "monitoring").await,
            text("403 Forbidden", refused)
        );

        let refused = "Forbidden (user=prometheus, verb=get, resource=nodes, subresource(s)=[pods proxy])";
        assert_eq!(ask("/pods", "monitoring").await, text("403 Forbidden", refused));

        assert_eq!(
            ask("/metrics", "stolen").await,
            text("401 Unauthorized", "Unauthorized")
        );

        served.agent.stop().await;
    });
}

#[test]
fn monitoring_reads_the_usage_of_the_node() {
    single_threaded().block_on(async {
        let served = ServedAgent::start().await;

        let get = |path: &'static str| {
            let served = &served;

            async move {
                let answer = served.ask(Some(API_SERVER), &format!("GET {path}")).await;
                let (status, body) = answer.split_once(" | ").expect("a status");
                assert_eq!(status, "200 OK", "{path}: {body}");
                body.split_once(" | ").expect("headers").1.to_owned()
            }
        };

        let json = |text: String| serde_json::from_str::<json_tree::Value>(&text).expect("JSON");
        let summary = json(get("/stats/summary").await);
        assert_eq!(summary["node"]["nodeName"], "node-a");

        assert!(
            summary["node"]["memory"]["workingSetBytes"].as_u64() > Some(0),
            "{summary}"
        );

        assert!(
            summary["node"]["fs"]["capacityBytes"].as_u64() > Some(0),
            "{summary}"
        );

        assert_eq!(summary["pods"][0]["podRef"]["name"], "web");
        assert_eq!(summary["pods"][0]["containers"][0]["name"], "a");
        let short = json(get("/stats/summary?only_cpu_and_memory=true").await);

        assert!(
            short["node"]["fs"].is_null() && short["node"]["cpu"].is_object(),
            "{short}"
        );

        let totals = json(get("/stats/summary?only_cpu_and_memory=true&only_node=true").await);

        assert!(
            totals["pods"][0].is_null() && totals["node"]["cpu"].is_object(),
            "{totals}"
        );

        assert!(
            get("/metrics/resource")
                .await
                .contains("\nnode_cpu_usage_seconds_total ")
        );

        assert!(
            get("/metrics/probes")
                .await
                .contains("# TYPE prober_probe_total counter\n")
        );

        let settings = json(get("/configz").await);
        assert_eq!(settings["kubeletconfig"]["maxPods"], 110);
        served.agent.stop().await;
    });
}

#[test]
fn paths_and_their_answers() {
    single_threaded().block_on(async {
        let served = ServedAgent::start().await;

        for request in [
            "GET /healthz",
            "GET /healthz/",
            "GET //healthz",
            "GET /healthz/ping",
            "POST /healthz?x=1",
        ] {
            served.check(request, &text("200 OK", "ok")).await;
        }

        let unknown = text("404 Not Found", "404 page not found\n");

        for request in [
            "GET /",
            "GET /nope",
            "GET /healthz/nope",
            "GET /exec/default/web",
            "GET /containerLogs/a/b/c/d",
            "GET /debug/pprof/",
        ] {
            served.check(request, &unknown).await;
        }

        let missing = text("404 Not Found", "pod does not exist");

        for request in [
            "POST /exec/default/nope/a",
            "GET /attach/default/nope/uid/a",
            "GET /portForward/default/nope",
            "POST /run/default/nope/a?cmd=x",
            "POST /checkpoint/default/nope/a",
        ] {
            served.check(request, &missing).await;
        }

        served
            .check(
                "GET /containerLogs/default/nope/a",
                &text("404 Not Found", "pod \"nope\" does not exist\n"),
            )
            .await;

        served
            .check(
                "GET /containerLogs/default/web/a?tailLines=x",
                &text("400 Bad Request", "invalid value for tailLines"),
            )
            .await;

        let none = "you must specify at least 1 of stdin, stdout, stderr";

        served
            .check(
                "POST /exec/default/web/a?command=x",
                &text("400 Bad Request", none),
            )
            .await;

        let refused = text("500 Internal Server Error", "exec needs a real runtime");

        served
            .check("POST /exec/default/web/a?command=x&output=1", &refused)
            .await;

        served
            .check("POST /exec/default/web/uid/a?command=x&output=1", &refused)
            .await;

        let pods = served.ask(Some(API_SERVER), "GET /pods").await;
        assert!(pods.starts_with("200 OK | content-length: "), "{pods}");
        assert!(pods.contains(", content-type: application/json | {"), "{pods}");
        let running = served.ask(Some(API_SERVER), "GET /runningpods/").await;

        assert!(
            running.contains(r#""name":"web""#) && running.contains(r#""name":"a""#),
            "{running}"
        );

        let head = served.ask(Some(API_SERVER), "HEAD /healthz").await;

        assert_eq!(
            head,
            "200 OK | content-length: 2, content-type: text/plain; charset=utf-8 | "
        );

        served.agent.stop().await;
    });
}

#[test]
fn the_files_with_logs_can_be_read() {
    single_threaded().block_on(async {
        let served = ServedAgent::start().await;
        let logs = served.bench.dir.path().join("pods");
        std::fs::create_dir_all(logs.join("a b")).expect("a folder");
        std::fs::write(logs.join("a b/0.log"), "one\n").expect("a file");
        std::os::unix::fs::symlink("a b/0.log", logs.join("inside")).expect("a link");
        std::os::unix::fs::symlink("/etc/hostname", logs.join("outside")).expect("a link");
        let root = served.ask(Some(API_SERVER), "GET /logs/").await;

        assert!(
            root.contains("content-type: text/html; charset=utf-8 | <!doctype html>\n"),
            "{root}"
        );

        assert!(root.contains("\n<a href=\"/logs/pods/\">pods/</a>\n"), "{root}");
        let folder = served.ask(Some(API_SERVER), "GET /logs/pods/a%20b").await;

        assert!(
            folder.contains("<a href=\"/logs/pods/a%20b/0.log\">0.log</a>"),
            "{folder}"
        );

        served
            .check("GET /logs/pods/a%20b/0.log", &text("200 OK", "one\n"))
            .await;

        served
            .check("GET /logs/pods/inside", &text("200 OK", "one\n"))
            .await;

        for path in ["pods/outside", "pods/nope", "..", "%2Fetc%2Fhostname"] {
            served
                .check(
                    &format!("GET /logs/{path}"),
                    &text("404 Not Found", "404 page not found\n"),
                )
                .await;
        }

        served.agent.stop().await;
    });
}

#[test]
fn the_log_of_a_service_needs_the_setting_and_the_permission() {
    single_threaded().block_on(async {
        for is_enabled in [false, true] {
            let served = ServedAgent::start_with(&format!("enableSystemLogQuery: {is_enabled}")).await;
            let logs = served.bench.dir.path();
            std::fs::write(logs.join("made-up.log"), "one\n").expect("a file");
            std::os::unix::fs::symlink("/etc/hostname", logs.join("outside.log")).expect("a link");

            for (query, status, part) in [
                ("made-up", "200", "\r\none\n"),
                ("/made-up.log", "200", " | one\n"),
                ("outside", "200", "log not found for outside"),
                ("..", "200", "log not found for .."),
                ("/../../../../etc/hostname", "404", "not found"),
                ("made-up&tailLines=1", "200", "omit the options"),
                ("made-up&tailLines=x", "400", "tailLines"),
                ("a;b", "406", "query"),
            ] {
                let answer = served
                    .ask(Some(API_SERVER), &format!("GET /logs/?query={query}"))
                    .await;
                let (status, part) = if is_enabled {
                    (status, part)
                } else {
                    ("200", "<!doctype html>")
                };

                assert!(
                    answer.starts_with(status) && answer.contains(part),
                    "{query}: {answer}"
                );
            }

            let answer = served
                .ask(Some(("eve", "people")), "GET /logs/?query=made-up")
                .await;
            assert!(
                answer.starts_with("403") && answer.ends_with("[log])"),
                "{answer}"
            );
            served.agent.stop().await;
        }
    });
}

#[test]
fn commands_and_checkpoints_need_their_permissions() {
    single_threaded().block_on(async {
        let served = ServedAgent::start().await;
        served.bench.runtime.take_calls();
        let run = "POST /run/default/web/a?cmd=ls+-l";
        let checkpoint = "POST /checkpoint/default/web/a?timeout=9";

        for (request, subresource) in [(run, "[proxy])"), (checkpoint, "[checkpoint])")] {
            assert!(served.ask(None, request).await.starts_with("401"));
            let answer = served.ask(Some(("eve", "people")), request).await;
            assert!(
                answer.contains("verb=create") && answer.ends_with(subresource),
                "{answer}"
            );
        }

        // A GET would need only the permission to read.
        for (request, status) in [
            ("GET /run/default/web/a?cmd=ls", "405"),
            ("GET /checkpoint/default/web/a", "405"),
            ("POST /run/default/web/a", "400"),
            ("POST /checkpoint/default/web/a?timeout=-1", "400"),
            ("POST /checkpoint/default/web/..%2Fb", "404"),
        ] {
            let answer = served.ask(Some(API_SERVER), request).await;
            assert!(answer.starts_with(status), "{request}: {answer}");
        }

        assert_eq!(served.bench.runtime.take_calls(), [""; 0]);
        served.check(run, &text("200 OK", "")).await;
        let failed = text("500 Internal Server Error", "command \"false\" exited with 1: ");
        served
            .check("POST /run/default/web/uid/a?cmd=false", &failed)
            .await;

        let answer = served.ask(Some(API_SERVER), checkpoint).await;
        let archive = answer.rsplit('"').nth(1).expect("a path");
        let folder = served.bench.options().pods_dir.join("checkpoints");
        assert!(
            archive.starts_with(&format!("{}/checkpoint-web_default-a-", folder.display())),
            "{answer}"
        );

        assert_eq!(
            served.bench.runtime.take_calls(),
            [
                "exec in a: ls -l",
                "exec in a: false",
                &format!("checkpoint a within 9s to {archive}")
            ]
        );

        served.agent.stop().await;
    });
}

/// Accepts one connection, switches to SPDY, greets, and sends back whatever comes. Gives its URL.
async fn echoing_streams() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");

    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let mut head = Vec::new();

        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.expect("a head"));
        }

        let head = String::from_utf8(head).expect("text");
        assert!(head.starts_with("POST /exec/token HTTP/1.1\r\n"), "{head}");

        // The greeting follows the head at once, so that it arrives with it.
        let answer = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\
            X-Stream-Protocol-Version: v4.channel.k8s.io\r\n\r\nhello ";

        stream.write_all(answer.as_bytes()).await.expect("sent");
        let (mut read, mut write) = stream.split();

        // The client may hang up first.
        let _ = tokio::io::copy(&mut read, &mut write).await;
    });

    format!("http://{address}/exec/token")
}

#[test]
fn port_forward_passes_spdy_through() {
    single_threaded().block_on(async {
        let served = ServedAgent::start().await;
        served.bench.runtime.stream_from(&echoing_streams().await);
        let mut stream = served.pki.connect(&served.address, Some(API_SERVER)).await;

        let request = "POST /portForward/default/web HTTP/1.1\r\nhost: node\r\nconnection: Upgrade\r\n\
            upgrade: SPDY/3.1\r\nx-stream-protocol-version: v4.channel.k8s.io\r\n\r\nworld";

        stream.write_all(request.as_bytes()).await.expect("sent");
        let mut answer = Vec::new();

        while !answer.ends_with(b"hello world") {
            answer.push(stream.read_u8().await.expect("more bytes"));
        }

        let expected = "101 Switching Protocols | connection: upgrade, upgrade: spdy/3.1, \
            x-stream-protocol-version: v4.channel.k8s.io | hello world";

        assert_eq!(shown(&String::from_utf8(answer).expect("text")), expected);
        served.agent.stop().await;
    });
}

/// A client that asks an agent right after its restart once heard that its running container was not found.
#[test]
fn a_restarted_agent_answers_for_the_containers_of_before() {
    single_threaded().block_on(async {
        let ServedAgent {
            bench,
            agent,
            pki,
            address,
        } = ServedAgent::start().await;

        agent.stop().await;
        let mut options = bench.options();
        options.listen = address.parse().expect("an address");
        options.tls = Some(pki.server());

        // The first agent may still wait for a list, with its state open.
        options.pods_dir = bench.dir.path().join("again");
        bench.runtime.hold_lists(true);
        let agent = bench.start_with(options);

        while tokio::net::TcpStream::connect(&address).await.is_err() {
            tokio::task::yield_now().await;
        }

        let served = ServedAgent {
            bench,
            agent,
            pki,
            address,
        };

        served.check("GET /healthz", &text("200 OK", "ok")).await;

        let none = text(
            "400 Bad Request",
            "you must specify at least 1 of stdin, stdout, stderr",
        );

        let release = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            served.bench.runtime.hold_lists(false);
        };

        tokio::join!(served.check("POST /exec/default/web/a?command=x", &none), release);

        served
            .check(
                "POST /exec/default/other/a?command=x",
                &text("404 Not Found", "pod does not exist"),
            )
            .await;

        served.agent.stop().await;
    });
}

#[test]
fn port_forward_tunnels_spdy_in_a_websocket() {
    single_threaded().block_on(async {
        let served = ServedAgent::start().await;
        served.bench.runtime.stream_from(&echoing_streams().await);
        let url = format!("wss://{}/portForward/default/web", served.address);
        let mut request = url.into_client_request().expect("a request");
        let tunnel = "SPDY/3.1+portforward.k8s.io";

        request
            .headers_mut()
            .insert("sec-websocket-protocol", tunnel.parse().expect("a value"));

        let stream = served.pki.connect(&served.address, Some(API_SERVER)).await;

        let (mut socket, response) = tokio_tungstenite::client_async(request, stream)
            .await
            .expect("an upgrade");

        assert_eq!(response.headers()["sec-websocket-protocol"], tunnel);
        socket.send(Message::Binary("world".into())).await.expect("sent");
        let mut received = Vec::new();

        while received != b"hello world" {
            let next = tokio::time::timeout(Duration::from_secs(10), socket.next()).await;

            match next
                .expect("an answer in time")
                .expect("no end")
                .expect("a message")
            {
                Message::Binary(bytes) => received.extend_from_slice(&bytes),
                other => panic!("{other:?} after {received:?}"),
            }
        }

        served.agent.stop().await;
    });
}
