//! Makes outgoing connections behave like those of Go's clients, against which other servers were tested.
//!
//! - [`connect`] chooses among the addresses of a name.
//! - [`proxy`] decides whether a connection uses a proxy.
//! - [`Http1Client`] writes and accepts HTTP/1.1 headers as Go does.
//! - [`LenientTlsStream`] accepts the end of a TLS connection without an alert.
//!
//! Upstream: `net`, `net/http`, `crypto/tls`.

mod http1;
pub mod proxy;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, ToSocketAddrs};

pub use http1::{Http1Client, Http1Sender};

/// How long an address is tried alone before the next one is tried beside it; Go's value.
const HEAD_START: Duration = Duration::from_millis(300);
/// Number of addresses of a name that are tried. Each can hold a socket until the caller gives up.
const ADDRESSES_MAX: usize = 16;

/// Connects to the address of a host that accepts first, so that one which drops packets does not use up the time of the
/// caller. The caller sets the time limit.
///
/// # Errors
/// The name has no address, or all have failed. The error is then the first one.
pub async fn connect(host: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let addresses: Vec<_> = tokio::net::lookup_host(host).await?.collect();
    let stream = race(addresses, TcpStream::connect::<SocketAddr>).await?;

    // It fails only for a connection that is already broken, which the first write reports.
    let _ = stream.set_nodelay(true);
    Ok(stream)
}

async fn race<T, F: Future<Output = io::Result<T>>>(
    mut addresses: Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    // A host often lacks the route for a whole family, so the other one comes second.
    let other_family = addresses
        .iter()
        .position(|address| address.is_ipv4() != addresses[0].is_ipv4());

    if let Some(other) = other_family {
        addresses[1..=other].rotate_right(1);
    }

    addresses.truncate(ADDRESSES_MAX);

    let mut waiting = addresses.into_iter();
    let mut running = FuturesUnordered::new();
    let mut first_error = None;

    loop {
        if let Some(address) = waiting.next() {
            running.push(attempt(address));
        }

        let ended = if waiting.as_slice().is_empty() {
            Ok(running.next().await)
        } else {
            tokio::time::timeout(HEAD_START, running.next()).await
        };

        match ended {
            Ok(Some(Ok(connected))) => return Ok(connected),
            Ok(Some(Err(error))) => first_error = first_error.or(Some(error)),
            Ok(None) => {
                return Err(first_error.unwrap_or_else(|| io::Error::other("the name has no address")));
            }
            // The head start is over, so the next address joins.
            Err(_) => {}
        }
    }
}

/// A TLS connection that the server may close without the alert `close_notify`, as Python's servers do. HTTP still detects a
/// truncated body if the response has a length or chunks.
pub struct LenientTlsStream<S>(pub S);

impl<S: AsyncRead + Unpin> AsyncRead for LenientTlsStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0)
            .poll_read(context, buffer)
            .map(|read| match read {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
                other => other,
            })
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LenientTlsStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

    use super::*;

    /// An address is its family and what it does. A slow one accepts after a second. The result has the position of the
    /// address, and the milliseconds of the paused clock. Nothing connects.
    #[tokio::test(start_paused = true)]
    async fn a_silent_address_does_not_hide_the_others() {
        for (addresses, expected) in [
            ("IPv4 accepts, IPv4 accepts", "0 after 0"),
            ("IPv4 refuses, IPv4 accepts", "1 after 0"),
            ("IPv4 silent, IPv4 accepts", "1 after 300"),
            (
                "IPv6 silent, IPv6 silent, IPv6 silent, IPv4 accepts",
                "3 after 300",
            ),
            ("IPv6 silent, IPv4 refuses, IPv6 accepts", "2 after 300"),
            ("IPv4 slow, IPv4 silent, IPv4 refuses", "0 after 1000"),
            ("IPv4 refuses, IPv6 refuses", "0 refuses after 0"),
            ("", "the name has no address after 0"),
        ] {
            let listed: Vec<_> = addresses
                .split(", ")
                .filter_map(|address| address.split_once(' '))
                .collect();

            let ip = |family: &str| match family {
                "IPv4" => IpAddr::from(Ipv4Addr::LOCALHOST),
                _ => IpAddr::from(Ipv6Addr::LOCALHOST),
            };

            let all = listed
                .iter()
                .zip(0..)
                .map(|((family, _), at)| SocketAddr::new(ip(family), at))
                .collect();

            let attempt = |address: SocketAddr| {
                let at = address.port();
                let (_, behavior) = listed[usize::from(address.port())];

                async move {
                    match behavior {
                        "silent" => std::future::pending().await,
                        "refuses" => return Err(io::Error::other(format!("{at} refuses"))),
                        "slow" => tokio::time::sleep(Duration::from_secs(1)).await,
                        _ => {}
                    }

                    Ok(at.to_string())
                }
            };

            let began = tokio::time::Instant::now();
            let result = race(all, attempt).await.unwrap_or_else(|error| error.to_string());

            assert_eq!(
                format!("{result} after {}", began.elapsed().as_millis()),
                expected,
                "{addresses}"
            );
        }
    }
}
