//! Listens on ports that other programs of the host may have.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};

const RETRY: Duration = Duration::from_secs(1);

/// Listens on a port at all addresses, or for this host only. Waits while the port is in use.
pub async fn on(port: u16, is_public: bool, purpose: &str) -> TcpListener {
    let mut is_reported = false;
    loop {
        let bound = match is_public {
            false => TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await,
            true => match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
                // The kernel has no IPv6.
                Err(error) if error.kind() != ErrorKind::AddrInUse => {
                    TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
                }
                bound => bound,
            },
        };
        match bound {
            Ok(listener) => return listener,
            Err(error) if !is_reported => {
                tracing::warn!(port, purpose, %error, "cannot listen on a port, retrying")
            }
            Err(_) => {}
        }
        is_reported = true;
        tokio::time::sleep(RETRY).await;
    }
}

/// Returns the next connection. It pauses after an error, which usually means that the process has too many open files.
pub async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => tracing::debug!(%error, "failed to accept a connection"),
        }
        tokio::time::sleep(RETRY / 10).await;
    }
}
