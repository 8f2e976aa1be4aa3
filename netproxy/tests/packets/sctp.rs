//! Sends SCTP through a Service. Its sockets behave as those of TCP.

use std::io::{Read as _, Write as _};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::Duration;

use nix::sys::socket::{self, AddressFamily, Backlog, SockFlag, SockProtocol, SockType, SockaddrStorage};

use crate::net::{FAMILIES, Net, PORT, answer_stream};
use crate::proxiers::{ProxierFixture, TestedProxier};

fn bound(address: SocketAddr) -> nix::Result<OwnedFd> {
    let family = if address.is_ipv4() {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    };

    let bound = socket::socket(
        family,
        SockType::Stream,
        SockFlag::SOCK_CLOEXEC,
        SockProtocol::Sctp,
    )?;

    socket::bind(bound.as_raw_fd(), &SockaddrStorage::from(address)).map(|()| bound)
}

/// Answers as the pod `a`.
pub fn serve() -> nix::Result<()> {
    let listener = bound((Ipv6Addr::UNSPECIFIED, PORT).into())?;
    socket::listen(&listener, Backlog::MAXCONN)?;

    std::thread::spawn(move || {
        TcpListener::from(listener)
            .incoming()
            .flatten()
            .for_each(|stream| answer_stream("a", stream))
    });

    Ok(())
}

pub fn check<P: TestedProxier>(net: &Net, mut proxied: ProxierFixture<'_, P>) {
    proxied.set("a");

    for family in FAMILIES {
        for (from, to) in [("c", "cluster"), ("client", "nodeport")] {
            let ask = || -> std::io::Result<[u8; 1]> {
                let mut stream = TcpStream::from(bound((net.address(from, family), 0).into())?);
                let mut reply = [0; 100];
                stream.set_write_timeout(Some(Duration::from_secs(20)))?;
                stream.set_read_timeout(Some(Duration::from_secs(20)))?;

                socket::connect(
                    stream.as_raw_fd(),
                    &SockaddrStorage::from(net.destination(to, family)),
                )?;

                stream.write_all(b"?")?;
                stream.read(&mut reply).map(|_| [reply[0]])
            };

            assert_eq!(
                net.inside(from, ask).map_err(|error| error.to_string()),
                Ok(*b"a"),
                "{from} → {to} {family:?}"
            );
        }
    }
}
