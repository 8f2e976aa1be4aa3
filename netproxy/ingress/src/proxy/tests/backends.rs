//! Backends that send bytes which no request has asked for. Their connections must not carry another request.

use std::os::fd::AsFd as _;

use tokio_rustls::TlsAcceptor;

use super::cluster::*;
use super::*;
use crate::certificates;
use crate::proxy::backend_stream::BackendStream as _;
use crate::proxy::stream::ByteStream;

const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
const STRAY: &str = "HTTP/1.1 200 Stray\r\nContent-Length: 0\r\n\r\n";

fn acceptor(authority: &Authority) -> TlsAcceptor {
    let own = certificates::certified(&authority.issue("backend.example")).unwrap();
    let own = Arc::new(rustls::sign::SingleCertAndKey::from(own));
    Arc::new(accept::tls_config(own, Arc::new(rustls::server::NoClientAuth))).into()
}

async fn write(stream: &mut impl ByteStream, text: &str) {
    stream.write_all(text.as_bytes()).await.unwrap();

    stream.flush().await.unwrap();
}

/// The backend answers a request, and later sends further bytes. Returns whether the next request comes on the same connection.
async fn is_used_again(
    cluster: &IngressFixture,
    (listener, tls): (&TcpListener, Option<&TlsAcceptor>),
    [request, response, later]: [&str; 3],
) -> bool {
    let accept = async || {
        let (stream, _) = listener.accept().await.unwrap();
        stream.set_nodelay(true).unwrap();

        match tls {
            Some(tls) => Box::new(tls.accept(stream).await.unwrap()) as Box<dyn ByteStream>,
            None => Box::new(stream),
        }
    };

    let mut client = cluster.connect(1, 0).await;
    client.write_all(message(request).as_bytes()).await.unwrap();
    let mut first = accept().await;
    read_head(&mut first).await;
    let mut body = vec![0; request.split_once("\r\n\r\n").map_or(0, |(_, body)| body.len())];
    first.read_exact(&mut body).await.unwrap();
    write(&mut first, response).await;
    expect(&read_head(&mut client).await, "HTTP/1.1 ", request);

    if !later.is_empty() {
        write(&mut first, later).await;
    }

    let next = tokio::spawn(exchange(cluster.connect(2, 0).await, "/"));
    let is_used = read_head(&mut first).await.starts_with("GET /");
    let mut second = if is_used { first } else { accept().await };

    if !is_used {
        read_head(&mut second).await;
    }

    write(
        &mut second,
        "HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
    )
    .await;

    expect(&next.await.unwrap(), "200 and lacks Stray", request);
    is_used
}

#[tokio::test]
async fn a_connection_with_unexpected_bytes_is_not_given_to_another_client() {
    let mut cluster = IngressFixture::start().await;
    let (listener, address) = listen().await;
    cluster.service("a/played", &[address]);

    for tls in [None, Some(&acceptor(&cluster.authority))] {
        cluster.ingress(
            "a/i",
            "x.example/ to played",
            tls.map_or("", |_| "backend-protocol=HTTPS"),
        );

        for (messages, expected) in [
            (["/", OK, ""], true),
            (["POST /\r\nContent-Length: 2\r\n\r\nab", OK, ""], true),
            (["/", "HTTP/1.1 304 Same\r\n\r\n", ""], true),
            (["/", OK, STRAY], false),
            (["/", OK, "\r\n"], false),
            (["/", &format!("{OK}{STRAY}"), ""], false),
            (["/", &format!("\r\n{OK}"), ""], false),
            (["/", "HTTP/1.1 204 None\r\n\r\n", STRAY], false),
            // In the other cases, the bytes may arrive only after the next request was sent.
            (
                ["HEAD /", "HTTP/1.1 200 OK\r\nContent-Length: 41\r\n\r\n", ""],
                false,
            ),
            (
                ["/", "HTTP/1.1 304 Same\r\nContent-Length: 41\r\n\r\n", ""],
                false,
            ),
            (["/\r\nContent-Length: 2\r\n\r\nab", OK, ""], false),
            (
                [
                    "POST /\r\nContent-Length: 2\r\n\r\nab",
                    "HTTP/1.1 404 No\r\nContent-Length: 0\r\n\r\n",
                    "",
                ],
                false,
            ),
            (["POST /\r\nContent-Length: 4\r\n\r\nab", OK, ""], false),
        ] {
            assert_eq!(
                is_used_again(&cluster, (&listener, tls), messages).await,
                expected,
                "{messages:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_stray_answer_of_an_authentication_service_admits_no_client() {
    let mut cluster = IngressFixture::start().await;
    let (listener, address) = listen().await;
    cluster.service("a/played", &[address]);
    cluster.ingress("a/i", "x.example/ to web", "auth-url=http://played.a.svc/");
    let mut kept = Vec::new();

    for _ in 0..2 {
        let asking = tokio::spawn(exchange(cluster.connect(1, 0).await, "/"));
        let (mut service, _) = listener.accept().await.unwrap();
        service.set_nodelay(true).unwrap();
        read_head(&mut service).await;
        write(&mut service, "HTTP/1.1 403 No\r\nContent-Length: 0\r\n\r\n").await;
        expect(&asking.await.unwrap(), "403", "");
        write(&mut service, STRAY).await;
        kept.push(service);
    }
}

#[tokio::test]
async fn bytes_show_before_the_runtime_has_seen_them_and_before_their_record_is_complete() {
    let (listener, address) = listen().await;
    let tls = acceptor(&Authority::new("root"));
    let (near, far) = tokio::try_join!(TcpStream::connect(address), listener.accept()).unwrap();
    let mut raw = std::net::TcpStream::from(far.0.as_fd().try_clone_to_owned().unwrap());
    raw.set_nodelay(true).unwrap();
    let (mut near, mut far) = tokio::try_join!(secure(near, "a", None), tls.accept(far.0)).unwrap();
    write(&mut far, "ab").await;
    near.read_u8().await.unwrap();
    assert!(!near.is_quiet(), "a byte is decrypted");
    near.read_u8().await.unwrap();
    assert!(near.is_quiet());
    std::io::Write::write_all(&mut raw, &[23, 3, 3, 0, 100, 0]).unwrap();
    assert!(!near.is_quiet(), "the kernel has bytes");

    while !near.get_mut().0.0.is_quiet() {
        let _ = tokio::time::timeout(std::time::Duration::from_millis(1), near.read_u8()).await;
    }

    assert!(!near.is_quiet(), "rustls has a part of a record");
}
