//! The streams to backends, which can tell whether a byte has arrived that no request has read.

use std::io;

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use tokio::net::TcpStream;

use super::observed::{ObservedStream, StreamObserver};
use super::stream::ByteStream;

pub type TlsStream = tokio_rustls::client::TlsStream<ObservedStream<TcpStream, TlsRecordTracker>>;

pub trait BackendStream: ByteStream {
    /// Whether the backend has neither closed the connection nor sent a byte that was not read.
    fn is_quiet(&mut self) -> bool;
}

/// Follows the records of TLS. rustls does not tell whether it keeps the beginning of one.
#[derive(Default)]
pub struct TlsRecordTracker {
    /// The number of bytes of the header so far. Its last two are the length.
    header: usize,
    length: usize,
}

const HEADER_BYTES: usize = 5;

impl BackendStream for TcpStream {
    /// It asks the kernel. The runtime learns of new bytes only when its thread has nothing else to do.
    fn is_quiet(&mut self) -> bool {
        recv(&*self, &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT) == Err(Errno::AGAIN)
    }
}

impl BackendStream for TlsStream {
    fn is_quiet(&mut self) -> bool {
        let (ObservedStream(socket, records), tls) = self.get_mut();
        let state = tls.process_new_packets();

        records.header == 0
            && state.is_ok_and(|state| state.plaintext_bytes_to_read() == 0 && !state.peer_has_closed())
            && socket.is_quiet()
    }
}

impl StreamObserver for TlsRecordTracker {
    fn read(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while let Some(first) = bytes.first() {
            let mut used = 1;

            if self.header < HEADER_BYTES {
                self.header += 1;
                self.length = (self.length << 8 | usize::from(*first)) & 0xffff;
            } else {
                used = self.length.min(bytes.len());
                self.length -= used;
            }

            if (self.header, self.length) == (HEADER_BYTES, 0) {
                self.header = 0;
            }

            bytes = &bytes[used..];
        }

        Ok(())
    }
}
