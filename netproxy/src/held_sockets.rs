//! Lets systemd hold listening sockets while the service restarts. Clients then wait in the queue of a socket instead of being
//! refused. systemd closes the sockets when the service is stopped.
//!
//! The protocol is that of `sd_notify(3)` and `sd_listen_fds(3)`. Without systemd, the functions here do nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd, RawFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::sync::OnceLock;
use std::time::Duration;

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use parking_lot::{Mutex, MutexGuard};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SocketType};

use crate::model::Protocol;

/// Upgrade from 0.5.0: its unit runs the program with this argument before each start, and makes systemd close the sockets unless
/// that succeeds.
pub const QUESTION: &str = "takes-sockets";

/// All sockets have one name, so that one message removes them.
const STORE: &str = "FDSTORE=1\nFDNAME=listener";
const REMOVE_ALL: &str = "FDSTOREREMOVE=1\nFDNAME=listener";

const FIRST_PASSED: RawFd = 3;
/// How long a passed socket waits for its component. After that, its clients are refused and can try another node.
const UNCLAIMED_MAX: Duration = Duration::from_secs(60);
/// A message waits only if the queue of systemd is full.
const SEND_MAX: Duration = Duration::from_secs(2);

static STORE_OF_PROCESS: OnceLock<Mutex<SocketStore>> = OnceLock::new();

/// Takes the sockets that systemd has passed. Call it before the process opens files or starts programs.
pub fn adopt() {
    let Ok(manager) = std::env::var("NOTIFY_SOCKET") else {
        return;
    };

    let Ok(mut store) = SocketStore::open(&manager) else {
        return;
    };

    let number = |name| std::env::var(name).ok()?.parse::<RawFd>().ok();

    if number("LISTEN_PID") == Some(nix::unistd::getpid().as_raw()) {
        let count = number("LISTEN_FDS").unwrap_or(0);
        store.adopt((0..count).map(|index| FIRST_PASSED + index));
    }

    let has_passed = !store.sockets.is_empty();
    STORE_OF_PROCESS.get_or_init(|| Mutex::new(store));

    if has_passed {
        std::thread::spawn(|| {
            std::thread::sleep(UNCLAIMED_MAX);

            if let Some(mut store) = store_of_process() {
                store.retain(|_, held| held.is_claimed);
            }
        });
    }
}

/// Whether the process is a service of systemd that can store sockets.
pub(crate) fn is_active() -> bool {
    STORE_OF_PROCESS.get().is_some()
}

/// Returns the held UDP socket at an address, or binds and stores a new one. A process has only one.
pub(crate) fn udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let Some(mut store) = store_of_process() else {
        return UdpSocket::bind(address);
    };

    // The node may have had another address.
    store.retain(|(protocol, held_at), _| *protocol != Protocol::Udp || *held_at == address);

    if let Some(held) = store.claim((Protocol::Udp, address)) {
        return Ok(held.into());
    }

    let socket = UdpSocket::bind(address)?;
    store.add(&socket);
    Ok(socket)
}

/// Returns the held listener for a port at all addresses.
pub fn listener(port: u16) -> Option<TcpListener> {
    let mut store = store_of_process()?;

    let key = store
        .sockets
        .keys()
        .find(|(protocol, address)| *protocol == Protocol::Tcp && address.port() == port);

    let key = *key?;
    store.claim(key).map(TcpListener::from)
}

/// Stores a new listener.
pub fn add_listener(listener: &impl AsFd) {
    if let Some(mut store) = store_of_process() {
        store.add(listener);
    }
}

/// Closes the held listeners of all other ports. Otherwise they would accept connections that nothing serves.
pub fn keep_listeners(ports: &BTreeSet<u16>) {
    if let Some(mut store) = store_of_process() {
        store.retain(|(protocol, address), _| *protocol != Protocol::Tcp || ports.contains(&address.port()));
    }
}

fn store_of_process() -> Option<MutexGuard<'static, SocketStore>> {
    let store = STORE_OF_PROCESS.get()?;
    Some(store.lock())
}

type SocketKey = (Protocol, SocketAddr);

/// Copies of the sockets that systemd holds.
struct SocketStore {
    manager: UnixDatagram,
    /// Each message connects again, because systemd may bind a new socket when it is upgraded.
    manager_address: unix::SocketAddr,
    sockets: BTreeMap<SocketKey, HeldSocket>,
}

struct HeldSocket {
    descriptor: OwnedFd,
    is_claimed: bool,
}

impl SocketStore {
    /// `manager` is a path, or an abstract name after an `@`.
    fn open(manager: &str) -> io::Result<Self> {
        let manager_address = match manager.strip_prefix('@') {
            Some(name) => unix::SocketAddr::from_abstract_name(name)?,
            None => unix::SocketAddr::from_pathname(manager)?,
        };

        let manager = UnixDatagram::unbound()?;
        manager.set_write_timeout(Some(SEND_MAX))?;

        Ok(Self {
            manager,
            manager_address,
            sockets: BTreeMap::new(),
        })
    }

    fn adopt(&mut self, passed: impl Iterator<Item = RawFd>) {
        for descriptor in passed.filter_map(|number| take_ownership(number).ok()) {
            if let Ok(key) = key_of(&descriptor) {
                let held = HeldSocket {
                    descriptor,
                    is_claimed: false,
                };

                self.sockets.insert(key, held);
            }
        }
    }

    fn claim(&mut self, key: SocketKey) -> Option<OwnedFd> {
        let held = self.sockets.get_mut(&key)?;
        held.is_claimed = true;
        held.descriptor.try_clone().ok()
    }

    /// After a failure, the socket works as it does without systemd.
    fn add(&mut self, socket: &impl AsFd) {
        if let Err(error) = self.try_add(socket) {
            tracing::warn!(%error, "cannot give a socket to systemd, so its clients are refused during a restart");
        }
    }

    fn try_add(&mut self, socket: &impl AsFd) -> io::Result<()> {
        let descriptor = socket.as_fd().try_clone_to_owned()?;
        let key = key_of(&descriptor)?;
        self.notify(STORE, &[descriptor.as_raw_fd()])?;

        let held = HeldSocket {
            descriptor,
            is_claimed: true,
        };

        self.sockets.insert(key, held);
        Ok(())
    }

    fn retain(&mut self, is_kept: impl Fn(&SocketKey, &HeldSocket) -> bool) {
        let count = self.sockets.len();
        self.sockets.retain(|key, held| is_kept(key, held));

        if self.sockets.len() < count
            && let Err(error) = self.store_again()
        {
            tracing::warn!(%error, "cannot make systemd close a socket; stop and start the service to free its port");
        }
    }

    fn store_again(&self) -> io::Result<()> {
        self.notify(REMOVE_ALL, &[])?;

        for held in self.sockets.values() {
            self.notify(STORE, &[held.descriptor.as_raw_fd()])?;
        }

        Ok(())
    }

    fn notify(&self, message: &str, descriptors: &[RawFd]) -> io::Result<()> {
        self.manager.connect_addr(&self.manager_address)?;
        send(&self.manager, message, descriptors)
    }
}

fn key_of(descriptor: &OwnedFd) -> io::Result<SocketKey> {
    let address = SocketAddr::try_from(rustix::net::getsockname(descriptor)?)?;

    let protocol = if rustix::net::sockopt::socket_type(descriptor)? == SocketType::DGRAM {
        Protocol::Udp
    } else {
        Protocol::Tcp
    };

    Ok((protocol, address))
}

/// Replaces an inherited descriptor by one that has an owner, and that programs do not inherit. Safe Rust cannot own a
/// descriptor by its number, but it can receive a copy through a socket.
fn take_ownership(number: RawFd) -> io::Result<OwnedFd> {
    let (sender, receiver) = UnixDatagram::pair()?;
    send(&sender, "", &[number])?;
    let copy = receive(&receiver)?.1;
    nix::unistd::close(number)?;

    copy.ok_or_else(|| io::ErrorKind::NotFound.into())
}

fn send(socket: &UnixDatagram, message: &str, descriptors: &[RawFd]) -> io::Result<()> {
    sendmsg::<()>(
        socket.as_raw_fd(),
        &[IoSlice::new(message.as_bytes())],
        &[ControlMessage::ScmRights(descriptors)],
        MsgFlags::empty(),
        None,
    )?;

    Ok(())
}

/// Receives a short message with at most one descriptor.
fn receive(socket: &UnixDatagram) -> io::Result<(String, Option<OwnedFd>)> {
    let mut text = [0; 64];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);

    let received = rustix::net::recvmsg(
        socket,
        &mut [IoSliceMut::new(&mut text)],
        &mut control,
        RecvFlags::CMSG_CLOEXEC,
    )?;

    let descriptor = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });

    let text = String::from_utf8_lossy(&text[..received.bytes]).into_owned();
    Ok((text, descriptor))
}

#[cfg(test)]
mod tests;
