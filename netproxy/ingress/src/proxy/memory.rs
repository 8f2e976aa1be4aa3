//! Counts the memory of connections and requests. Most of it is in the buffers of hyper, h2 and rustls, which do not tell their
//! sizes, so it is estimated from the bytes that enter and leave them.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http::HeaderMap;
use netproxy::shares::{CapacityHold, MemoryCharge};
use parking_lot::{Mutex, MutexGuard};

use super::observed::StreamObserver;

/// The head of a request. hyper's buffers of a connection have the same limit.
/// One HTTP/2 connection can make the proxy decode the headers of 250 requests at once, and a Kerberos token of 64,000 bytes
/// still fits.
pub const HEAD_BYTES_MAX: usize = 128 << 10;
/// The smallest buffers and the state of a connection, and again of its TLS, of its HTTP/2 and of its tunnel.
pub const LAYER_BYTES: usize = 16 << 10;
/// The task of a request.
pub const REQUEST_BYTES: usize = 4 << 10;
/// The buffer of rustls or h2 for a peer that does not read.
const BLOCKED_BYTES: usize = 64 << 10;
/// A shorter frame is copied, because it would keep a much larger buffer alive.
const COPIED_BYTES_MAX: usize = 4 << 10;
/// The entry of a header in its map, or of a frame in a queue.
const ENTRY_BYTES: usize = 128;
/// Bounds of the memory for connections and requests.
const ROOM_BYTES: [usize; 2] = [64 << 20, 3 << 30];

/// Estimates the buffers of one connection. Clones share it.
#[derive(Clone, Default)]
pub struct BufferMeter(Arc<Mutex<Buffers>>);

/// Marks a body that may have bytes in the buffers, until it is dropped.
pub struct UnreadBodyGuard(BufferMeter);

#[derive(Default)]
struct Buffers {
    /// `None` while a connection to a backend is unused.
    charge: Option<MemoryCharge>,
    fixed: usize,
    /// The limit of a head, and the window of HTTP/2.
    unread_max: [usize; 2],
    /// The bytes that were read since the buffers were last known to be empty.
    unread: usize,
    unread_bodies: usize,
    unsent: usize,
    /// The largest head or read, and the most unsent bytes. Buffers do not shrink.
    peaks: [usize; 2],
    is_blocked: bool,
}

/// A frame that counts until it has been sent.
struct ChargedFrame {
    bytes: Bytes,
    _charge: MemoryCharge,
}

/// An eighth of the memory that the process may use, which an API server may share. Its limits can change while it runs.
pub fn room_bytes() -> usize {
    let least = process_metrics::memory::allowed_bytes().unwrap_or(u64::MAX);

    usize::try_from(least / 8)
        .unwrap_or(usize::MAX)
        .clamp(ROOM_BYTES[0], ROOM_BYTES[1])
}

/// The memory of parsed headers.
pub fn header_bytes(headers: &HeaderMap) -> usize {
    headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + ENTRY_BYTES)
        .sum()
}

/// Makes the bytes of a frame count until their last user drops them.
pub fn charged(bytes: Bytes, hold: &CapacityHold) -> Bytes {
    let bytes = match bytes.len() {
        0 => return Bytes::new(),
        1..COPIED_BYTES_MAX => Bytes::copy_from_slice(&bytes),
        _ => bytes,
    };

    Bytes::from_owner(ChargedFrame {
        _charge: hold.charge(bytes.len() + 2 * ENTRY_BYTES),
        bytes,
    })
}

impl AsRef<[u8]> for ChargedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl BufferMeter {
    /// Begins to count against a holder, or stops.
    pub fn attach(&self, hold: Option<&CapacityHold>) {
        self.change(|buffers| (buffers.charge, buffers.unread) = (hold.map(|hold| hold.charge(0)), 0));
    }

    /// Counts a protocol, with the longest head and the window that it allows from now on.
    pub fn add_layer(&self, head_bytes: usize, window_bytes: usize) {
        self.change(|buffers| {
            buffers.fixed += LAYER_BYTES;
            buffers.unread_max = [head_bytes, window_bytes];
        });
    }

    /// Notes that a head has left the buffers. If it has a body, the result marks that.
    pub fn took_head(&self, has_body: bool) -> Option<UnreadBodyGuard> {
        self.change(|buffers| {
            if buffers.unread_bodies == 0 {
                buffers.unread = 0;
            }
        });

        has_body.then(|| self.unread())
    }

    pub fn unread(&self) -> UnreadBodyGuard {
        self.buffers().unread_bodies += 1;
        UnreadBodyGuard(self.clone())
    }

    /// Notes bytes that are handed over for sending, and that count nowhere else.
    pub fn sending(&self, bytes: usize) {
        if bytes > LAYER_BYTES / 2 {
            self.change(|buffers| buffers.unsent += bytes);
        }
    }

    /// Whether the peer has sent more than a head may have.
    pub fn has_long_head(&self) -> bool {
        self.buffers().unread >= HEAD_BYTES_MAX / 2
    }

    fn buffers(&self) -> MutexGuard<'_, Buffers> {
        self.0.lock()
    }

    fn change(&self, change: impl FnOnce(&mut Buffers)) {
        let buffers = &mut *self.buffers();
        change(buffers);
        let [head, window] = buffers.unread_max;
        let [read, sent] = &mut buffers.peaks;

        buffers.unread = buffers.unread.min(if buffers.unread_bodies > 0 {
            head + window
        } else {
            head
        });

        *read = buffers.unread.min(HEAD_BYTES_MAX).max(*read);
        *sent = buffers.unsent.max(*sent);

        // A buffer that grows doubles.
        let grown = buffers.unread.max(2 * *read) + *sent + usize::from(buffers.is_blocked) * BLOCKED_BYTES;

        if let Some(charge) = &mut buffers.charge {
            charge.set(buffers.fixed + grown - grown % LAYER_BYTES);
        }
    }
}

impl StreamObserver for BufferMeter {
    /// An unused connection gets only pings and settings.
    fn read(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut is_unexpected = false;

        self.change(|buffers| {
            buffers.unread += bytes.len();
            is_unexpected = buffers.charge.is_none() && buffers.unread > LAYER_BYTES;
        });

        if is_unexpected {
            Err(io::Error::other("the backend has sent bytes without a request"))
        } else {
            Ok(())
        }
    }

    fn written(&mut self, count: Option<usize>) {
        self.change(|buffers| {
            buffers.is_blocked = count.is_none();

            // Headers take less space when they are encoded.
            buffers.unsent = buffers.unsent.saturating_sub(2 * count.unwrap_or(0));
        });
    }
}

impl Drop for UnreadBodyGuard {
    fn drop(&mut self) {
        self.0.buffers().unread_bodies -= 1;
        self.0.took_head(false);
    }
}
