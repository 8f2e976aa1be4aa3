//! Sends odd but ordinary requests through the proxy and through a real nginx, and compares both with `nginx.tsv`.

use std::process::Stdio;

use tokio::net::UnixStream;

use super::cluster::*;
use super::*;
use crate::proxy::stream::ByteStream;

/// The directives of ingress-nginx that concern these requests, with a `proxy-buffer-size` for large headers.
const SERVER: &str = "proxy_http_version 1.1; proxy_set_header Host x.example; proxy_set_header Proxy '';
    proxy_set_header Upgrade $http_upgrade; proxy_set_header X-Forwarded-For 127.0.0.1;
    proxy_buffering off; proxy_buffer_size 128k; proxy_buffers 4 128k;";

/// The rows: the request, what the backend `played` answers, the expected response, and that of nginx.
fn rows() -> Vec<[String; 4]> {
    let text = include_str!("nginx.tsv")
        .replace("LONG", &"a".repeat(20_000))
        .replace("MANY", &r"A: b\r\n".repeat(150));

    let row = |line: &str| {
        let fields: Vec<_> = line.split('\t').collect();
        [fields[0], fields[1], fields[2], fields[fields.len() - 1]]
            .map(|field| field.replace(r"\r", "\r").replace(r"\n", "\n"))
    };

    text.lines()
        .filter(|line| !line.starts_with('#'))
        .map(row)
        .collect()
}

async fn play(
    mut client: impl ByteStream,
    played: &TcpListener,
    [request, answer, ..]: &[String; 4],
) -> String {
    let request = if request.contains(" HTTP/") {
        request.clone()
    } else {
        message(request)
    };

    client.write_all(request.as_bytes()).await.unwrap();
    let mut received = String::new();
    let mut response = std::pin::pin!(rest(client));

    loop {
        let (mut stream, _) = tokio::select! {
            response = &mut response => return response + &received,
            accepted = played.accept() => accepted.unwrap(),
        };

        received = read_head(&mut stream).await;

        stream.write_all(answer.as_bytes()).await.unwrap();
    }
}

#[tokio::test]
async fn the_proxy_answers_as_the_table_says() {
    let mut cluster = IngressFixture::start().await;
    let (played, address) = listen().await;
    cluster.service("a/played", &[address]);
    cluster.ingress("a/i", "/ to web, /app/ to next, /played/ to played", "");

    for row in rows() {
        expect(
            &play(cluster.connect(1, 0).await, &played, &row).await,
            &row[2],
            &row[..2].join(" "),
        );
    }
}

/// The client of hyper overlooks most of these mistakes, but curl and browsers do not.
#[tokio::test]
async fn slightly_wrong_responses_are_valid_in_http2() {
    let mut cluster = IngressFixture::start().await;
    let (played, address) = listen().await;
    cluster.service("a/played", &[address]);
    cluster.ingress("a/i", "/ to played", "");

    for (method, answer, expected) in [
        ("DELETE", "204 None|Content-Length: 2||{}", "204 {} ''"),
        ("GET", "204 None|Content-Length: 0||", "204 {} ''"),
        ("GET", "304 Same|Transfer-Encoding: chunked||1|a|0||", "304 {} ''"),
        (
            "GET",
            "200 OK|Content-Length: 1|Content-Length: 1||a",
            "200 {content-length: 1} 'a'",
        ),
        (
            "GET",
            "100 Go on|Content-Length: 5||HTTP/1.1 200 OK||a",
            "200 {} 'a'",
        ),
        (
            "GET",
            "200 OK|Connection: a|A: b|Keep-Alive: 5|Upgrade: h2|Proxy-Connection: close||a",
            "200 {} 'a'",
        ),
        (
            "GET",
            "200 OK|Transfer-Encoding: chunked||1|a|0|Connection: close|Content-Length: 1|A: b||",
            "200 {} 'a' {a: b}",
        ),
        (
            "HEAD",
            "200 OK|Content-Length: 1||a",
            "200 {content-length: 1} ''",
        ),
        (
            "HEAD",
            "200 OK|Content-Length: x||",
            "502 {content-length: 37} ''",
        ),
    ] {
        let stream = TokioIo::new(cluster.connect(1, 0).await);
        let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream)
            .await
            .unwrap();
        tokio::spawn(connection);

        let request = Request::builder().method(method).uri("http://x.example/");
        let mut asking = std::pin::pin!(sender.send_request(request.body(String::new()).unwrap()));
        let bytes = format!("HTTP/1.1 {}", answer.replace('|', "\r\n"));

        let (mut head, body) = loop {
            let (mut stream, _) = tokio::select! {
                response = &mut asking => break response.unwrap().into_parts(),
                accepted = played.accept() => accepted.unwrap(),
            };

            read_head(&mut stream).await;
            stream.write_all(bytes.as_bytes()).await.unwrap();
        };

        edit::remove_where(&mut head.headers, |name| {
            ["date", "server", "content-type"].contains(&name)
        });
        let body = body.collect().await.unwrap();
        let trailers = body.trailers().map(|all| format!(" {all:?}")).unwrap_or_default();
        let shown = format!(
            "{} {:?} '{}'{trailers}",
            head.status.as_u16(),
            head.headers,
            body.to_bytes().escape_ascii()
        );
        assert_eq!(shown.replace('"', ""), expected, "{method} {answer}");
    }
}

#[tokio::test]
async fn nginx_answers_as_the_table_says() {
    let cluster = IngressFixture::start().await;
    let (played, address) = listen().await;
    let folder = tempfile::tempdir().unwrap();

    let backends = [
        ("/", cluster.backend("a/web").await),
        ("/app/", cluster.backend("a/next").await),
        ("/played/", address),
    ];

    let locations = backends
        .map(|(path, address)| format!("location {path} {{ proxy_pass http://{address}; }}"))
        .concat();

    let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|name| format!("{name}_temp_path {name};"))
        .concat();

    let socket = folder.path().join("socket");

    let config = format!(
        "daemon off; master_process off; pid pid; events {{}}
        http {{ access_log off; lingering_close off; {folders} server {{ listen unix:{}; {SERVER} {locations} }} }}",
        socket.display()
    );

    std::fs::write(folder.path().join("config"), config).unwrap();
    let mut command = tokio::process::Command::new("nginx");

    command
        .args(["-e", "stderr", "-c", "config", "-p"])
        .arg(folder.path())
        .stderr(Stdio::null())
        .kill_on_drop(true);

    let Ok(_nginx) = command.spawn() else {
        return skipped::report!("nginx is not installed");
    };

    until(|| std::os::unix::net::UnixStream::connect(&socket).is_ok()).await;

    for row in rows() {
        expect(
            &play(UnixStream::connect(&socket).await.unwrap(), &played, &row).await,
            &row[3],
            &row[..2].join(" "),
        );
    }
}
