//! Asks the kernel for the state of the other socket of a connection within this host, as `ss` does (sock_diag(7)).
//!
//! The connection itself does not tell, because its end arrives behind the unread data.

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};
use tokio::net::TcpStream;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
/// The sizes of `nlmsghdr`, and of it with `inet_diag_req_v2`.
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: u32 = 72;
/// FIN_WAIT1, FIN_WAIT2, TIME_WAIT, LAST_ACK and CLOSING.
const CLOSED_STATES: [u8; 5] = [4, 5, 6, 9, 11];

/// Whether the peer has closed its socket. False if the kernel does not know that socket or this request.
pub fn has_closed(stream: &TcpStream) -> bool {
    state(stream).is_ok_and(|state| CLOSED_STATES.contains(&state))
}

fn state(stream: &TcpStream) -> io::Result<u8> {
    let request = request(stream.peer_addr()?, stream.local_addr()?);
    let kind = SocketType::DGRAM;
    let flags = SocketFlags::CLOEXEC;
    let socket = rustix::net::socket_with(AddressFamily::NETLINK, kind, flags, Some(netlink::SOCK_DIAG))?;

    // The kernel answers before this call returns.
    rustix::net::send(&socket, &request, SendFlags::empty())?;
    let mut answer = [0; HEADER_BYTES + 2];
    rustix::net::recv(&socket, &mut answer, RecvFlags::DONTWAIT)?;

    if answer[4..6] != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        return Err(io::ErrorKind::NotFound.into());
    }

    Ok(answer[HEADER_BYTES + 1])
}

/// The request for the one socket with these addresses.
fn request(own: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let family = if own.is_ipv4() {
        AddressFamily::INET
    } else {
        AddressFamily::INET6
    };

    let address = |address: SocketAddr| match address.ip() {
        IpAddr::V4(address) => [&address.octets()[..], &[0; 12]].concat(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };

    [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        // The sequence number and the sender.
        &[0; 8],
        // No extensions, and a byte of padding.
        &[family.as_raw().to_le_bytes()[0], IPPROTO_TCP, 0, 0],
        // All states.
        &[0xff; 4],
        &own.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &address(own),
        &address(remote),
        // Any interface, and no cookie.
        &[0; 4],
        &[0xff; 8],
    ]
    .concat()
}
