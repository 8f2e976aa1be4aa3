//! Clients talk to a server through pipes in memory, and the time is paused.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use futures::FutureExt as _;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{ConnectionLimits, ConnectionTracker, TrackedConnection, TrackedStream, serve};

const LIMITS: ConnectionLimits = ConnectionLimits {
    first_head: Duration::from_secs(32),
    idle: Duration::from_secs(90),
    head_bytes: 16 << 10,
    http2_head_bytes: 16 << 10,
    streams: 100,
};

const HOUR: Duration = Duration::from_secs(3600);
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const UPGRADE: &[u8] = b"GET /tunnel HTTP/1.1\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n";

async fn answer(mut request: Request<Incoming>) -> Response<String> {
    let mut response = Response::new(String::new());

    match request.uri().path() {
        "/slow" => sleep(HOUR).await,
        "/large" => *response.body_mut() = "x".repeat(1 << 20),
        "/tunnel" => {
            *response.status_mut() = http::StatusCode::SWITCHING_PROTOCOLS;
            let upgrade = hyper::upgrade::on(&mut request);

            tokio::spawn(async move {
                let (mut from, mut to) = tokio::io::split(TokioIo::new(upgrade.await.unwrap()));
                tokio::io::copy(&mut from, &mut to).await
            });
        }
        _ => {}
    }

    response
}

fn admit(connections: &ConnectionTracker, host: u8) -> TrackedConnection {
    connections
        .admit(IpAddr::from([192, 0, 2, host]))
        .expect("there is room")
}

fn is_closed(connection: &TrackedConnection) -> bool {
    connection.activity().closing.cancelled().now_or_never().is_some()
}

fn connect_as(connection: TrackedConnection) -> DuplexStream {
    connect_with(connection, LIMITS)
}

fn connect_with(connection: TrackedConnection, limits: ConnectionLimits) -> DuplexStream {
    let (near, far) = tokio::io::duplex(64 << 10);
    let socket = TrackedStream::over(far, &connection);
    tokio::spawn(async move { serve(socket, &connection, limits, &CancellationToken::new(), answer).await });
    near
}

fn connect() -> DuplexStream {
    connect_as(admit(&ConnectionTracker::public("test", 1), 1))
}

/// Sends bytes, and returns the seconds until the server closes the connection and the beginning of what it has sent.
async fn until_closed(mut stream: DuplexStream, sent: &[u8]) -> (u64, String) {
    let began = Instant::now();
    let mut received = Vec::new();
    stream.write_all(sent).await.unwrap();
    stream.read_to_end(&mut received).await.unwrap();

    (
        began.elapsed().as_secs(),
        String::from_utf8_lossy(&received).chars().take(12).collect(),
    )
}

#[tokio::test(start_paused = true)]
async fn a_connection_without_a_request_ends_in_every_protocol() {
    for sent in [&b""[..], b"PRI * HT", PREFACE, b"GET / HTTP/1.1\r\nhost: a\r\n"] {
        assert_eq!(until_closed(connect(), sent).await.0, 32, "{sent:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn idleness_counts_from_the_end_of_the_last_response() {
    let ok = "HTTP/1.1 200".to_owned();

    assert_eq!(
        until_closed(connect(), b"GET / HTTP/1.1\r\n\r\n").await,
        (90, ok.clone())
    );

    assert_eq!(
        until_closed(connect(), b"GET /slow HTTP/1.1\r\n\r\n").await,
        (3690, ok)
    );

    let (half, _) = until_closed(connect(), b"GET / HTTP/1.1\r\n\r\nGET / HT").await;
    assert!((90..=150).contains(&half), "{half}");

    // A GET of `/` from a client that ignores the server's GOAWAY.
    let request = [PREFACE, b"\0\0\x03\x01\x05\0\0\0\x01\x82\x86\x84"].concat();
    assert_eq!(until_closed(connect(), &request).await.0, 150);
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_gets_the_end_of_its_response() {
    let mut stream = connect();
    let mut piece = vec![0; 64 << 10];
    let mut count = 0;
    stream.write_all(b"GET /large HTTP/1.1\r\n\r\n").await.unwrap();

    while let length @ 1.. = stream.read(&mut piece).await.unwrap() {
        count += length;
        sleep(Duration::from_secs(20)).await;
    }

    assert!(count > 1 << 20, "{count}");
}

#[tokio::test(start_paused = true)]
async fn a_head_has_a_size_limit() {
    let head = format!("GET / HTTP/1.1\r\na: {}", "x".repeat(40 << 10));

    assert_eq!(
        until_closed(connect(), head.as_bytes()).await,
        (0, "HTTP/1.1 431".to_owned())
    );
}

#[tokio::test(start_paused = true)]
async fn a_tunnel_may_be_silent_but_ends_with_its_credential() {
    let connection = admit(&ConnectionTracker::public("test", 1), 1);
    let mut piece = [0; 1024];
    let mut stream = connect_as(connection.clone());
    stream.write_all(UPGRADE).await.unwrap();
    assert!(stream.read(&mut piece).await.unwrap() > 0);
    connection.close_at(SystemTime::now() + HOUR);
    sleep(HOUR).await;
    stream.write_all(b"a").await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), b'a');
    connection.close_at(SystemTime::UNIX_EPOCH);
    assert_eq!(until_closed(stream, b"").await, (0, String::new()));
}

#[tokio::test(start_paused = true)]
async fn a_draining_connection_answers_its_requests_and_takes_no_new_ones() {
    let connection = admit(&ConnectionTracker::public("test", 1), 1);
    let stream = TokioIo::new(connect_as(connection.clone()));
    let opening = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream);
    let (mut sender, driver) = opening.await.unwrap();
    tokio::spawn(driver);
    let request = || Request::get("http://a/slow").body(String::new()).unwrap();

    let earlier = sender.send_request(request());
    sleep(Duration::from_secs(1)).await;
    connection.drain(HOUR);
    sleep(Duration::from_secs(1)).await;

    let mut refusal = sender.try_send_request(request()).await.unwrap_err();
    assert!(refusal.take_message().is_some(), "the request was sent");
    assert_eq!(earlier.await.unwrap().status(), 200);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_resets_its_streams_loses_its_connection() {
    let opening = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(connect()));
    let (mut sender, connection) = opening.await.unwrap();
    tokio::spawn(connection);
    let mut resets = 0;

    while resets < 3000 && !sender.is_closed() {
        let request = Request::get("http://a/slow").body(String::new()).unwrap();
        let _ = tokio::time::timeout(Duration::from_millis(1), sender.send_request(request)).await;
        resets += 1;
    }

    assert!((2000..2010).contains(&resets), "{resets}");
}

#[tokio::test]
async fn anonymous_clients_displace_only_each_other() {
    let connections = ConnectionTracker::authenticating("test", 3, 2);
    let ann = admit(&connections, 1);
    let arriving = admit(&connections, 2);
    ann.authenticate("ann");

    let flood: Vec<_> = (0..10)
        .map(|_| admit(&connections, 1))
        .map(|one| (one.busy(), one))
        .collect();

    assert_eq!(flood.iter().filter(|(_, one)| !is_closed(one)).count(), 2);
    assert!(!is_closed(&ann));
    assert!(!is_closed(&arriving));

    let second = admit(&connections, 3);
    second.authenticate("ann");
    arriving.authenticate("bob");
    assert_eq!([&ann, &second, &arriving].map(is_closed), [true, false, false]);
    drop(second);
    admit(&connections, 3).authenticate("eve");

    assert!(
        !is_closed(&arriving),
        "a connection that has ended no longer counts"
    );
}

/// Each new connection closed the oldest, so no handshake ended while enough clients retried.
#[tokio::test(start_paused = true)]
async fn some_handshakes_end_however_fast_clients_retry_and_a_new_client_is_never_refused() {
    for host in [|_| 1, |number| number] {
        let connections = ConnectionTracker::authenticating("test", 8, 8);
        let all: Vec<_> = (0..100).map(|number| admit(&connections, host(number))).collect();

        let open = |all: &[TrackedConnection]| {
            (0..all.len())
                .filter(|at| !is_closed(&all[*at]))
                .collect::<Vec<_>>()
        };

        assert_eq!(open(&all), [0, 1, 2, 3, 96, 97, 98, 99]);
        sleep(Duration::from_secs(10)).await;
        let _later = admit(&connections, host(100));
        assert_eq!(open(&all), [1, 2, 3, 96, 97, 98, 99], "the protection ends");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_head_says_that_the_connection_closes() {
    let head = |count| {
        format!(
            "GET / HTTP/1.1\r\nconnection: close\r\n{}\r\n",
            "a: b\r\n".repeat(count)
        )
    };

    assert_eq!(
        until_closed(connect(), head(250).as_bytes()).await.1,
        "HTTP/1.1 200"
    );

    let mut stream = connect();
    let mut received = String::new();

    stream
        .write_all(head(300).replace("connection: close\r\n", "").as_bytes())
        .await
        .unwrap();

    stream.read_to_string(&mut received).await.unwrap();

    assert!(
        received.starts_with("HTTP/1.1 431") && received.contains("connection: close"),
        "{received}"
    );
}

#[tokio::test(start_paused = true)]
async fn few_connections_hold_a_large_head() {
    let limits = ConnectionLimits {
        head_bytes: 1 << 20,
        http2_head_bytes: 1 << 20,
        ..LIMITS
    };

    // A frame of 16 KiB that does not end the head of stream 1. It has 4,096 headers `a` with an empty value.
    let frame = |kind: u8| [&[0, 64, 0, kind, 0, 0, 0, 0, 1][..], &b"\0\x01a\0".repeat(4096)].concat();
    let http2 = [PREFACE.to_vec(), frame(1), frame(9).repeat(4)].concat();
    let http1 = format!("GET / HTTP/1.1\r\na: {}", "x".repeat(80 << 10)).into_bytes();

    let body = format!(
        "POST /slow HTTP/1.1\r\ncontent-length: 100000\r\n\r\n{}",
        "x".repeat(60_000)
    );

    for (sent, expected) in [(http1, 33), (http2, 33), (body.into_bytes(), 41)] {
        let connections = ConnectionTracker::authenticating("test", 100, 100);
        let mut all = Vec::new();

        for number in 0..41 {
            let connection = admit(&connections, 1);

            if number == 0 {
                connection.authenticate("ann");
            }

            let mut stream = connect_with(connection.clone(), limits);
            stream.write_all(&sent).await.unwrap();
            sleep(Duration::from_millis(1)).await;
            all.push((connection, stream));
        }

        assert_eq!(
            all.iter()
                .filter(|(connection, _)| !is_closed(connection))
                .count(),
            expected
        );

        assert!(!is_closed(&all[0].0) && !is_closed(&all[40].0));
    }
}
