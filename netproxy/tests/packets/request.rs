//! Sends packets from a host and evaluates the replies.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::ops::Range;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage, sockopt};

use crate::net::Net;

/// How long to wait for an expected reply.
const REPLY_MAX: Duration = Duration::from_secs(3);
/// How long to wait for a reply if none is expected.
const SILENCE_MIN: Duration = Duration::from_millis(400);
/// With three backends that are selected at random, one of them is missed in 40 attempts once in ten million tests.
const ATTEMPTS_MAX: usize = 40;
/// Further attempts after all expected backends have replied, which would find an unexpected one.
const EXTRA_ATTEMPTS: usize = 6;

/// Source ports. They are below the node port and the ports that the kernel selects.
const PORTS: Range<u16> = 10_000..30_000;

/// The kind of request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// Each attempt opens a new connection.
    Tcp,
    /// Each attempt sends a datagram from a new port.
    Udp,
}

/// The reply of a backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// The letter of the backend.
    pub letter: String,
    /// The source address that the backend saw.
    pub source: IpAddr,
}

/// Sends several requests from the host `from` to the address `to`. Returns the result in the notation of `answer`, the
/// expected result.
pub fn request(net: &Net, flow: Flow, from: &str, to: SocketAddr, answer: &str) -> String {
    let (letters, source) = answer.split_once(' ').unwrap_or((answer, ""));

    net.inside(from, || {
        let own = local_address(to);
        let mut seen = BTreeSet::new();
        let mut sources = BTreeSet::new();
        let mut more = EXTRA_ATTEMPTS;

        for _ in 0..ATTEMPTS_MAX {
            match attempt(
                flow,
                to,
                if letters == "silence" {
                    SILENCE_MIN
                } else {
                    REPLY_MAX
                },
            ) {
                Ok(answer) => {
                    sources.insert(if Some(answer.source) == own {
                        "kept"
                    } else {
                        "node"
                    });

                    seen.insert(answer.letter);
                }
                Err(outcome) => return outcome,
            }

            if letters == "one" || letters.chars().all(|letter| seen.contains(&letter.to_string())) {
                more -= 1;
            }

            if more == 0 {
                break;
            }
        }

        let mut outcome: String = seen.into_iter().collect();

        if letters == "one" && outcome.len() == 1 {
            outcome = "one".to_owned();
        }

        if source.is_empty() {
            outcome
        } else {
            format!("{outcome} {}", sources.into_iter().collect::<Vec<_>>().join("+"))
        }
    })
}

/// Sends one request from a new port.
///
/// # Errors
/// The outcome if there is no reply: `refused`, `silence` or the text of the error.
pub fn once(flow: Flow, to: SocketAddr) -> Result<Reply, String> {
    attempt(flow, to, REPLY_MAX)
}

fn attempt(flow: Flow, to: SocketAddr, timeout: Duration) -> Result<Reply, String> {
    match flow {
        Flow::Tcp => Connection::with_timeout(to, timeout).and_then(|mut connection| connection.exchange()),
        Flow::Udp => Datagrams::with_timeout(to, timeout).and_then(|datagrams| datagrams.exchange()),
    }
    .map_err(|error| outcome(&error))
}

/// A TCP connection for several requests.
pub struct Connection(TcpStream);

impl Connection {
    /// Opens a connection.
    ///
    /// # Errors
    /// The connection was refused, or there was no reply in time.
    pub fn open(to: SocketAddr) -> io::Result<Self> {
        Self::with_timeout(to, REPLY_MAX)
    }

    fn with_timeout(to: SocketAddr, timeout: Duration) -> io::Result<Self> {
        Self::between(next_port(), to, timeout)
    }

    /// Opens a connection from the port of an earlier one.
    ///
    /// # Errors
    /// As [`Connection::open`].
    pub fn open_from(port: u16, to: SocketAddr) -> io::Result<Self> {
        Self::between(port, to, REPLY_MAX)
    }

    fn between(port: u16, to: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::from(bound(SockType::Stream, port, to)?);
        stream.set_read_timeout(Some(timeout))?;

        // It limits the time to connect too.
        stream.set_write_timeout(Some(timeout))?;

        match socket::connect(stream.as_raw_fd(), &SockaddrStorage::from(to)) {
            Err(Errno::EINPROGRESS) => Err(io::ErrorKind::TimedOut.into()),
            connected => Ok(connected.map(|()| Self(stream))?),
        }
    }

    /// Sends one request and returns the reply.
    ///
    /// # Errors
    /// The connection failed, or there was no reply in time.
    pub fn exchange(&mut self) -> io::Result<Reply> {
        self.0.write_all(b"?")?;
        let mut bytes = [0; 100];
        let length = self.0.read(&mut bytes)?;
        seen(&bytes[..length])
    }
}

/// A UDP socket for several requests from the same port.
pub struct Datagrams(UdpSocket);

impl Datagrams {
    /// Binds a port.
    ///
    /// # Errors
    /// There is no route to `to`.
    pub fn open(to: SocketAddr) -> io::Result<Self> {
        Self::with_timeout(to, REPLY_MAX)
    }

    fn with_timeout(to: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let socket = UdpSocket::from(bound(SockType::Datagram, next_port(), to)?);
        socket.connect(to)?;
        socket.set_read_timeout(Some(timeout))?;
        Ok(Self(socket))
    }

    /// Sends one datagram and returns the reply.
    ///
    /// # Errors
    /// The datagram was rejected, or there was no reply in time.
    pub fn exchange(&self) -> io::Result<Reply> {
        match self.0.send(b"?") {
            // A rule on this host dropped or rejected the datagram. The receive call below distinguishes the two.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            sent => drop(sent?),
        }

        let mut bytes = [0; 100];
        let length = self.0.recv(&mut bytes)?;
        seen(&bytes[..length])
    }
}

/// A source port that no recent request has used.
///
/// The kernel may select a port again for another destination. IPVS remembers a closed connection for two minutes, and would
/// take the replies of a direct connection to its backend for replies of the Service.
pub fn next_port() -> u16 {
    static USED: AtomicUsize = AtomicUsize::new(0);

    PORTS
        .clone()
        .nth(USED.fetch_add(1, Ordering::Relaxed) % PORTS.len())
        .expect("a port of the range")
}

/// A socket with this port, in the address family of `to`.
fn bound(kind: SockType, port: u16, to: SocketAddr) -> io::Result<OwnedFd> {
    let (family, any) = match to {
        SocketAddr::V4(_) => (AddressFamily::Inet, IpAddr::from(Ipv4Addr::UNSPECIFIED)),
        SocketAddr::V6(_) => (AddressFamily::Inet6, Ipv6Addr::UNSPECIFIED.into()),
    };

    let bound = socket::socket(family, kind, SockFlag::SOCK_CLOEXEC, None)?;
    socket::setsockopt(&bound, sockopt::ReuseAddr, &true)?;

    socket::bind(
        bound.as_raw_fd(),
        &SockaddrStorage::from(SocketAddr::new(any, port)),
    )?;

    Ok(bound)
}

/// Returns an error in the notation of the table of cases.
pub fn outcome(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "refused".to_owned(),
        io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => "silence".to_owned(),
        _ => error.to_string(),
    }
}

fn seen(bytes: &[u8]) -> io::Result<Reply> {
    let text = String::from_utf8_lossy(bytes);

    let read = text.split_once(' ').and_then(|(letter, source)| {
        Some(Reply {
            letter: letter.to_owned(),
            source: source.trim().parse().ok()?,
        })
    });

    read.ok_or_else(|| io::Error::other(format!("unexpected reply of a backend: {text:?}")))
}

/// The source address of packets from this host to `to`.
fn local_address(to: SocketAddr) -> Option<IpAddr> {
    Datagrams::open(to)
        .ok()?
        .0
        .local_addr()
        .ok()
        .map(|address| address.ip())
}
