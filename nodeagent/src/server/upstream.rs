//! Connections to the runtime's streaming server, upgraded to SPDY.
//!
//! The request is written here, because the callers need the socket itself, which reqwest does not return.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Time that the runtime has to connect and answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest accepted head of an answer.
const HEAD_MAX: usize = 64 * 1024;

/// A connection that speaks SPDY from now on.
pub struct UpgradedConnection {
    pub stream: TcpStream,
    /// Bytes of the new protocol that were read together with the answer's head.
    pub early: BytesMut,
    /// The stream protocol that the runtime chose.
    pub protocol: String,
}

/// Asks the runtime at `url` to switch to SPDY and offers these stream protocols.
pub async fn upgrade(url: &str, protocols: &[String]) -> io::Result<UpgradedConnection> {
    tokio::time::timeout(ANSWER_TIMEOUT, upgrade_now(url, protocols))
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

async fn upgrade_now(url: &str, protocols: &[String]) -> io::Result<UpgradedConnection> {
    let uri: http::Uri = url.parse().map_err(io::Error::other)?;

    let authority = uri
        .authority()
        .ok_or_else(|| io::Error::other("the URL of the runtime's streaming server has no host"))?;

    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let mut stream = TcpStream::connect(authority.as_str()).await?;
    stream.set_nodelay(true)?;

    let mut head = format!(
        "POST {path} HTTP/1.1\r\nHost: {authority}\r\nContent-Length: 0\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n"
    );

    for protocol in protocols {
        head.push_str(&format!("X-Stream-Protocol-Version: {protocol}\r\n"));
    }

    head.push_str("\r\n");
    stream.write_all(head.as_bytes()).await?;
    let (head, early) = read_head(&mut stream).await?;
    let mut lines = head.lines();
    let status = lines.next().unwrap_or_default().to_owned();

    if status.split(' ').nth(1) != Some("101") {
        let mut body = String::from_utf8_lossy(&early).into_owned();
        body.truncate(1024);

        return Err(io::Error::other(format!(
            "unable to upgrade connection: {status} {body}"
        )));
    }

    let header = |name: &str| {
        let mut headers = head.lines().filter_map(|line| line.split_once(':'));

        headers
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.trim().to_owned())
    };

    let protocol = header("x-stream-protocol-version").unwrap_or_default();

    Ok(UpgradedConnection {
        stream,
        early,
        protocol,
    })
}

async fn read_head(stream: &mut TcpStream) -> io::Result<(String, BytesMut)> {
    let mut input = BytesMut::new();

    loop {
        if let Some(end) = input.windows(4).position(|window| window == b"\r\n\r\n") {
            let head = input.split_to(end + 4);
            return Ok((String::from_utf8_lossy(&head).into_owned(), input));
        }

        if input.len() > HEAD_MAX {
            return Err(io::Error::other(
                "the answer of the runtime's streaming server is too long",
            ));
        }

        if stream.read_buf(&mut input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}
