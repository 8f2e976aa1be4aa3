//! Load balancers before the proxy, the ends of connections, and the stop of the process.

use std::time::Duration;

use super::cluster::*;
use super::*;

/// A cluster whose backend the test plays itself.
async fn played() -> (IngressFixture, TcpListener) {
    let mut cluster = IngressFixture::start().await;
    let (listener, address) = listen().await;
    cluster.service("a/played", &[address]);
    cluster.ingress("a/i", "x.example/ to played, x.example/web to web", "");
    (cluster, listener)
}

async fn next_request(listener: &TcpListener) -> (TcpStream, String) {
    let accepting = tokio::time::timeout(Duration::from_secs(50), listener.accept());
    let (mut stream, _) = accepting.await.expect("a request arrives").unwrap();
    let head = read_head(&mut stream).await;
    (stream, head)
}

async fn write(stream: &mut TcpStream, text: &str) {
    stream.write_all(text.as_bytes()).await.unwrap();
}

#[tokio::test]
async fn only_a_trusted_proxy_can_describe_the_client() {
    let mut cluster = IngressFixture::start().await;
    cluster.set(json!({"ingress-trusted-proxies": "127.0.0.2,10.0.0.0/8"}));
    cluster.ingress("a/i", "x.example/ to web", "");

    cluster.ingress(
        "a/j",
        "y.example/ to web",
        "force-ssl-redirect=true; allowlist-source-range=192.0.2.1,127.0.0.2",
    );

    let claims = "/\r\nX-Forwarded-For: 192.0.2.9, 192.0.2.1, 10.0.0.1\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Port: 1\r\n\
        X-Forwarded-Prefix: /claimed\r\nX_Forwarded_For: forged\r\nProxy: forged\r\nForwarded: claimed\r\nX-Forwarded-Host: claimed";

    for (client, request, wanted) in [
        (
            1,
            claims,
            "for=127.0.0.1\n and proto=http\n and port=80\n and lacks claimed and lacks forged",
        ),
        (1, "x.example:8080/", "port=8080\n"),
        (
            2,
            claims,
            "for=192.0.2.1\n and x-real-ip=192.0.2.1\n and proto=https and port=1\n and prefix=/claimed and host=claimed and lacks forged",
        ),
        (1, &format!("y.example{claims}"), "308"),
        (2, &format!("y.example{claims}"), "200"),
        (
            2,
            "y.example/\r\nX-Forwarded-Proto: https\r\nX-Forwarded-For: 192.0.2.1\r\nX-Forwarded-For: 192.0.2.9",
            "403",
        ),
        (
            2,
            "y.example/\r\nX-Forwarded-Proto: https\r\nX-Forwarded-For: 192.0.2.1, unknown",
            "403",
        ),
    ] {
        expect(
            &exchange(cluster.connect(client, 0).await, request).await,
            wanted,
            request,
        );
    }
}

#[tokio::test]
async fn the_proxy_protocol_is_required_of_the_balancers_and_refused_of_others() {
    let mut cluster = IngressFixture::start().await;
    cluster.set(json!({"ingress-proxy-protocol": "127.0.0.2"}));
    cluster.ingress("a/i", "x.example/ to web with tls", "ssl-redirect=false");
    let line = b"PROXY TCP4 192.0.2.1 192.0.2.2 1 80\r\n".to_vec();
    let binary = |rest: &[u8]| [b"\r\n\r\n\0\r\nQUIT\n", rest].concat();

    for (client, header, wanted) in [
        (2, line.clone(), "for=192.0.2.1\n"),
        (
            2,
            b"PROXY TCP6 2001:db8::1 ::1 1 80\r\n".to_vec(),
            "for=2001:db8::1\n",
        ),
        (2, b"PROXY UNKNOWN\r\n".to_vec(), "for=127.0.0.2\n"),
        (
            2,
            binary(&[0x21, 0x11, 0, 15, 192, 0, 2, 3, 0, 0, 0, 0, 0, 1, 0, 80, 4, 0, 0]),
            "for=192.0.2.3\n",
        ),
        (
            2,
            binary(&[&[0x21, 0x21, 0, 36, 0xfd][..], &[0; 35]].concat()),
            "for=fd00::\n",
        ),
        (2, binary(&[0x20, 0, 0, 0]), "for=127.0.0.2\n"),
        (2, binary(&[0x21, 0x11, 0, 1, 0]), "lacks HTTP"),
        (2, Vec::new(), "lacks HTTP"),
        (1, line.clone(), "400"),
        (1, Vec::new(), "for=127.0.0.1\n"),
    ] {
        let mut stream = cluster.connect(client, 0).await;

        stream
            .write_all(&[&header, message("/").as_bytes()].concat())
            .await
            .unwrap();

        expect(&rest(stream).await, wanted, &header.escape_ascii().to_string());
    }

    let mut stream = cluster.connect(2, 1).await;
    stream.write_all(&line).await.unwrap();

    expect(
        &exchange(secure(stream, "x.example", None).await.unwrap(), "/").await,
        "for=192.0.2.1\n",
        "",
    );

    expect(
        &cluster.get_secure("y.example", None, "y.example/").await,
        "404",
        "a name without a certificate",
    );
}

#[tokio::test]
async fn any_protocol_but_http_can_follow_an_upgrade() {
    let (cluster, listener) = played().await;
    let mut client = cluster.connect(1, 0).await;

    write(
        &mut client,
        "POST / HTTP/1.1\r\nHost: x.example\r\nConnection: upgrade\r\nUpgrade: own/1\r\nContent-Length: 2\r\n\r\nhi",
    )
    .await;

    let (mut backend, head) = next_request(&listener).await;
    expect(&head, "Upgrade: own/1\r and Connection: Upgrade\r", "");
    assert_eq!(backend.read_u16().await.unwrap().to_be_bytes(), *b"hi");

    write(
        &mut backend,
        "HTTP/1.1 101 Go\r\nConnection: upgrade\r\nUpgrade: own/1\r\n\r\nearly",
    )
    .await;

    backend.shutdown().await.unwrap();
    expect(&read_head(&mut client).await, "101 and Upgrade: own/1\r", "");
    write(&mut client, "late").await;
    assert_eq!([rest(client).await, rest(backend).await], ["early", "late"]);

    let refused = tokio::spawn(exchange(
        cluster.connect(1, 0).await,
        "/\r\nConnection: upgrade\r\nUpgrade: own, H2C",
    ));

    let (mut backend, head) = next_request(&listener).await;
    write(&mut backend, "HTTP/1.1 101 Go\r\nUpgrade: h2c\r\n\r\n").await;
    expect(&(refused.await.unwrap() + &head), "502 and lacks Upgrade", "");
}

#[tokio::test]
async fn a_half_closed_client_gets_its_response() {
    let (cluster, listener) = played().await;
    let mut client = cluster.connect(1, 0).await;
    write(&mut client, "GET / HTTP/1.1\r\nHost: x.example\r\n\r\n").await;
    client.shutdown().await.unwrap();
    let (mut backend, _) = next_request(&listener).await;
    write(&mut backend, "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nab").await;
    expect(&read_head(&mut client).await, "200", "");
    write(&mut backend, "cd").await;
    assert_eq!(rest(client).await, "abcd");
}

#[tokio::test]
async fn the_request_of_a_client_that_has_left_is_cancelled() {
    let (cluster, listener) = played().await;
    let mut client = cluster.connect(1, 0).await;
    write(&mut client, "GET / HTTP/1.1\r\nHost: x.example\r\n\r\n").await;
    let (backend, _) = next_request(&listener).await;
    drop(client);
    assert_eq!(rest(backend).await, "");
}

#[tokio::test]
async fn an_early_refusal_of_the_backend_reaches_a_client_that_is_still_sending() {
    let (cluster, listener) = played().await;

    for _ in 0..5 {
        let mut client = cluster.connect(1, 0).await;

        write(
            &mut client,
            "PUT / HTTP/1.1\r\nHost: x.example\r\nContent-Length: 20000000\r\n\r\n",
        )
        .await;

        let refusing = async {
            write(
                &mut next_request(&listener).await.0,
                "HTTP/1.1 413 Large\r\nContent-Length: 3\r\n\r\nwhy",
            )
            .await
        };

        let body = vec![0; 20_000_000];
        tokio::join!(client.write_all(&body), refusing).0.unwrap();
        expect(&rest(client).await, "413 and why", "");
    }
}

#[tokio::test]
async fn a_connection_to_a_backend_is_used_again_only_after_a_clean_response() {
    let (cluster, listener) = played().await;
    let mut client = cluster.connect(1, 0).await;
    let mut kept = None;

    for (response, is_clean) in [
        ("Content-Length: 0\r\n\r\n", true),
        ("Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n", true),
        (
            "Content-Length: 0\r\n\r\nHTTP/1.1 500 Stray\r\nContent-Length: 0\r\n\r\n",
            false,
        ),
        ("Content-Length: 0\r\nConnection: close\r\n\r\n", false),
        ("Content-Length: 0\r\n\r\n", true),
    ] {
        write(&mut client, "POST / HTTP/1.1\r\nHost: x.example\r\n\r\n").await;

        let mut backend = match kept.take() {
            Some(backend) => backend,
            None => listener.accept().await.unwrap().0,
        };

        expect(
            &read_head(&mut backend).await,
            "POST /  and Content-Length: 0",
            response,
        );

        write(&mut backend, &format!("HTTP/1.1 200 OK\r\n{response}")).await;
        expect(&read_head(&mut client).await, "200", response);

        if response.contains("chunked") {
            assert_eq!(read_head(&mut client).await, "0\r\n\r\n");
        }

        if is_clean {
            kept = Some(backend)
        } else {
            assert_eq!(rest(backend).await, "")
        }
    }

    // A request that changes something is not repeated after the backend has received it.
    write(&mut client, "POST / HTTP/1.1\r\nHost: x.example\r\n\r\n").await;
    read_head(&mut kept.take().unwrap()).await;
    expect(&read_head(&mut client).await, "502", "");
}

#[tokio::test]
async fn http2_carries_bodies_and_large_headers_of_both_kinds_of_backends() {
    let (cluster, listener) = played().await;
    let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());

    let handshake = builder
        .max_header_list_size(1 << 20)
        .handshake(TokioIo::new(cluster.connect(1, 0).await));

    let (mut sender, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let text: String = (0..100_000).map(|number| number.to_string()).collect();

    let response = sender
        .send_request(Request::put("http://x.example/web").body(text.clone()).unwrap())
        .await
        .unwrap();

    assert!(
        response
            .collect()
            .await
            .unwrap()
            .to_bytes()
            .ends_with(format!("body={text}\n").as_bytes())
    );

    tokio::spawn(async move {
        let large = hyper::service::service_fn(|_| async {
            Response::builder()
                .header("large", "a".repeat(40_000))
                .body(String::new())
        });

        let stream = TokioIo::new(listener.accept().await.unwrap().0);

        hyper::server::conn::http2::Builder::new(TokioExecutor::new())
            .serve_connection(stream, large)
            .await
    });

    let call = Request::post("http://x.example/")
        .header("content-type", "application/grpc")
        .body(String::new());

    assert_eq!(
        sender.send_request(call.unwrap()).await.unwrap().headers()["large"].len(),
        40_000
    );
}

#[tokio::test]
async fn a_stopping_proxy_finishes_its_requests_and_serves_new_ones_meanwhile() {
    let (mut cluster, listener) = played().await;
    let idle = cluster.connect(1, 0).await;
    let mut busy = cluster.connect(1, 0).await;
    write(&mut busy, "GET / HTTP/1.1\r\nHost: x.example\r\n\r\n").await;
    let (mut backend, _) = next_request(&listener).await;
    let proxy = cluster.proxy.clone();
    let listeners = std::mem::take(&mut cluster.listeners);

    let draining =
        tokio::spawn(async move { proxy.drain.run(listeners, [Duration::from_secs(600); 2]).await });

    assert_eq!(rest(idle).await, "");
    let mut later = cluster.connect(1, 0).await;
    write(&mut later, "GET /web HTTP/1.1\r\nHost: x.example\r\n\r\n").await;
    expect(&rest(later).await, "200 and Connection: close", "");
    assert!(!draining.is_finished());
    write(&mut backend, "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ndone").await;
    expect(&rest(busy).await, "200 and Connection: close and done", "");
    until(|| draining.is_finished()).await;
}
