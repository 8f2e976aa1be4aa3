//! Measures the loss of packets on the way to another server. TCP hides it from programs, so the kernel is asked how many
//! segments it has sent again (`sock_diag`, as `ss -i` does). Neither that number nor the kernel's time for a round trip depends
//! on the load of either host.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::time::{Duration, Instant};

use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};

/// The time over which segments are counted.
const WINDOW: Duration = Duration::from_secs(35);
/// Fewer lost segments than this are no loss.
const LOST_MIN: u64 = 4;
/// Neither are those of one interruption, which ends the connections within seconds, and falls into two regular samples at most.
const SPREAD_MIN: Duration = Duration::from_secs(15);

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const REQUEST_DUMP: u16 = 0x301;
const MESSAGE_DONE: u16 = 3;
const MESSAGE_HEADER_BYTES: usize = 16;
/// The size of `inet_diag_msg`, and the offsets of its destination and its cookie.
const SOCKET_BYTES: usize = 72;
const DESTINATION: usize = 24;
const COOKIE: usize = 44;
const INET_DIAG_INFO: u16 = 2;
/// Offsets in `tcp_info`. The last one is missing before Linux 4.19.
const RTT_US: usize = 68;
const TOTAL_RETRANS: usize = 100;
const DATA_SEGS_OUT: usize = 156;
const DSACK_DUPS: usize = 216;

/// The segments that each connection has sent and lost, by its cookie.
type SegmentCounts = BTreeMap<[u8; 8], (u64, u64)>;

/// The recent segments to one address.
#[derive(Default)]
pub(super) struct PacketLoss {
    /// `None` before the first sample.
    last: Option<SegmentCounts>,
    /// The segments that were sent and lost until each sample, since the previous one.
    samples: VecDeque<(Instant, u64, u64)>,
    /// The shortest smoothed round trip of a connection in the last sample.
    pub(super) round_trip_ms: Option<u64>,
}

impl PacketLoss {
    /// Reads the counters of the connections to an address, and returns the percentage of lost segments.
    pub(super) fn sample(&mut self, to: SocketAddr) -> io::Result<u64> {
        self.round_trip_ms = None;
        let (present, round_trip_us) = connections(to)?;
        self.round_trip_ms = round_trip_us.map(|time| time / 1000);
        Ok(self.add(present, Instant::now()))
    }

    fn add(&mut self, present: SegmentCounts, now: Instant) -> u64 {
        if let Some(last) = &self.last {
            let (sent, lost) = present.iter().fold((0, 0), |sum, (cookie, (sent, lost))| {
                let before = last.get(cookie).copied().unwrap_or_default();

                (
                    sum.0 + sent.saturating_sub(before.0),
                    sum.1 + lost.saturating_sub(before.1),
                )
            });

            self.samples.push_back((now, sent, lost));
        }

        self.last = Some(present);

        self.samples
            .retain(|(time, ..)| now.duration_since(*time) < WINDOW);

        let (sent, lost) = self
            .samples
            .iter()
            .fold((0, 0), |sum, (_, sent, lost)| (sum.0 + sent, sum.1 + lost));

        let mut times = self
            .samples
            .iter()
            .filter(|(.., lost)| *lost > 0)
            .map(|(time, ..)| *time);

        let spread = times
            .next()
            .zip(times.next_back())
            .map_or(Duration::ZERO, |(first, last)| last - first);

        if lost < LOST_MIN || spread < SPREAD_MIN {
            0
        } else {
            lost * 100 / sent.max(lost)
        }
    }
}

/// Also returns the shortest round trip in microseconds.
///
/// The kernel prepares each part of the answer during the previous call, so none of them waits.
fn connections(to: SocketAddr) -> io::Result<(SegmentCounts, Option<u64>)> {
    let kernel = socket(
        AddressFamily::Netlink,
        SockType::Raw,
        SockFlag::SOCK_CLOEXEC,
        SockProtocol::NetlinkSockDiag,
    )?;

    send(kernel.as_raw_fd(), &request(to), MsgFlags::empty())?;
    let mut found = SegmentCounts::new();
    let mut buffer = vec![0; 32 << 10];
    let mut times = Vec::new();

    loop {
        let length = recv(kernel.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT)?;
        let mut rest = &buffer[..length];

        while !rest.is_empty() {
            let (kind, body, length) = message(rest).ok_or(io::ErrorKind::InvalidData)?;

            match kind {
                SOCK_DIAG_BY_FAMILY => {
                    if let Some((cookie, [sent, lost, round_trip_us])) = counters(body, to.ip()) {
                        found.insert(cookie, (sent, lost));
                        times.push(round_trip_us);
                    }
                }
                MESSAGE_DONE if number(body, 0) == Some(0) => return Ok((found, times.into_iter().min())),
                _ => return Err(io::ErrorKind::Unsupported.into()),
            }

            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

/// Asks for `tcp_info` of the established connections to a port.
fn request(to: SocketAddr) -> [u8; 72] {
    const TCP: u8 = 6;
    const ESTABLISHED: u32 = 1 << 1;

    let family = if to.is_ipv4() {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    };

    let mut request = [0; 72];
    request[..4].copy_from_slice(&72_u32.to_ne_bytes());
    request[4..6].copy_from_slice(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request[6..8].copy_from_slice(&REQUEST_DUMP.to_ne_bytes());
    request[16..19].copy_from_slice(&[family as u8, TCP, 1 << (INET_DIAG_INFO - 1)]);
    request[20..24].copy_from_slice(&ESTABLISHED.to_ne_bytes());
    request[26..28].copy_from_slice(&to.port().to_be_bytes());
    request
}

/// The type, the body and the length of the first message.
fn message(bytes: &[u8]) -> Option<(u16, &[u8], usize)> {
    let length = usize::try_from(number(bytes, 0)?).ok()?;

    Some((
        u16::from_ne_bytes(array(bytes, 4)?),
        bytes.get(MESSAGE_HEADER_BYTES..length)?,
        length,
    ))
}

fn counters(socket: &[u8], to: IpAddr) -> Option<([u8; 8], [u64; 3])> {
    let destination = match to {
        IpAddr::V4(_) => IpAddr::from(array::<4>(socket, DESTINATION)?),
        IpAddr::V6(_) => IpAddr::from(array::<16>(socket, DESTINATION)?),
    };

    let mut attributes = socket.get(SOCKET_BYTES..).filter(|_| destination == to)?;

    loop {
        let length = usize::from(u16::from_ne_bytes(array(attributes, 0)?));
        let info = attributes.get(4..length)?;

        if u16::from_ne_bytes(array(attributes, 2)?) == INET_DIAG_INFO {
            // A segment that has arrived twice was not lost.
            let lost = number(info, TOTAL_RETRANS)?.saturating_sub(number(info, DSACK_DUPS).unwrap_or(0));

            return Some((
                array(socket, COOKIE)?,
                [number(info, DATA_SEGS_OUT)?, lost, number(info, RTT_US)?],
            ));
        }

        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

fn number(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u32::from_ne_bytes(array(bytes, offset)?).into())
}

fn array<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn only_recent_and_repeated_losses_count() {
        let mut losses = PacketLoss::default();
        let began = Instant::now();

        // The second of the sample, the connection, its sent and lost segments, and the resulting percentage.
        for (second, cookie, sent, lost, percent) in [
            (0, 1, 500, 400, 0),
            (10, 1, 550, 405, 0),
            (20, 1, 600, 410, 0),
            (30, 2, 100, 10, 10),
            (45, 2, 200, 12, 6),
            (55, 2, 300, 12, 4),
            (65, 2, 400, 12, 0),
        ] {
            let now = began + Duration::from_secs(second);

            assert_eq!(
                losses.add([([cookie; 8], (sent, lost))].into(), now),
                percent,
                "{second}"
            );
        }
    }

    #[test]
    fn the_kernel_counts_the_segments_to_one_address() {
        let listeners = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").expect("a free port"));

        let [used, other] = listeners
            .each_ref()
            .map(|listener| listener.local_addr().expect("bound"));

        let mut stream = std::net::TcpStream::connect(used).expect("it listens");
        stream.write_all(b"x").expect("connected");

        match connections(used) {
            Ok((found, time)) => {
                assert!(matches!(found.into_values().collect::<Vec<_>>()[..], [(1.., 0)]));
                assert!(time.is_some());
            }
            Err(error) => {
                return assert_eq!(
                    error.kind(),
                    io::ErrorKind::Unsupported,
                    "only without the module"
                );
            }
        }

        assert_eq!(
            connections(other).expect("as before"),
            (SegmentCounts::new(), None)
        );
    }
}
