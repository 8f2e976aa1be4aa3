//! Listens on ports that other programs of the host may have.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use nix::sys::socket::{SockaddrIn, SockaddrIn6, getsockopt, sockopt};
use tasks::retry;
use tokio::net::{TcpListener, TcpStream};

use crate::model::OpenRanges;

const RETRY: Duration = Duration::from_secs(1);

/// Listens on a port at all addresses. Waits while the port is in use.
pub async fn on(port: u16, purpose: &str) -> TcpListener {
    at((Ipv4Addr::UNSPECIFIED, port).into(), purpose, |_| {}).await
}

/// Listens at an address; an unspecified one stands for all of both families. Waits while that fails, and passes the first
/// error to `report`.
pub(crate) async fn at(address: SocketAddr, purpose: &str, report: impl FnOnce(&io::Error)) -> TcpListener {
    let mut report = Some(report);

    let report_first = |error: &io::Error| {
        if let Some(report) = report.take() {
            tracing::warn!(port = address.port(), purpose, %error, "cannot listen on a port, retrying");
            report(error);
        }
    };

    let socket = retry::until_ok(retry::every(RETRY), || bind(address), report_first).await;
    listener::widen_backlog(&socket);
    socket
}

async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    if !address.ip().is_unspecified() {
        return TcpListener::bind(address).await;
    }

    match TcpListener::bind((Ipv6Addr::UNSPECIFIED, address.port())).await {
        // The kernel has no IPv6.
        Err(error) if error.kind() != ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await
        }
        bound => bound,
    }
}

/// Returns the next connection. It pauses after an error, which usually means that the process has too many open files.
pub async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    let log = |error: &io::Error| tracing::debug!(%error, "failed to accept a connection");
    retry::until_ok(retry::every(RETRY / 10), || listener.accept(), log).await
}

/// Like [`accept`], and closes the connections to addresses outside of `ranges`.
pub async fn accept_within(listener: &TcpListener, ranges: &OpenRanges) -> (TcpStream, SocketAddr) {
    loop {
        let accepted = accept(listener).await;

        if is_wanted(&accepted.0, ranges) {
            return accepted;
        }
    }
}

/// Whether a connection is for an open address, or was sent here by the rules of a Service.
fn is_wanted(stream: &TcpStream, ranges: &OpenRanges) -> bool {
    let Ok(local) = stream.local_addr() else {
        return false;
    };

    let local = (local.ip().to_canonical(), local.port());

    if ranges.contains(local.0) {
        return true;
    }

    let original: nix::Result<SocketAddr> = match local.0.is_ipv4() {
        true => getsockopt(stream, sockopt::OriginalDst).map(|found| SockaddrIn::from(found).into()),
        false => getsockopt(stream, sockopt::Ip6tOriginalDst).map(|found| SockaddrIn6::from(found).into()),
    };

    original.is_ok_and(|original| (original.ip(), original.port()) != local)
}
