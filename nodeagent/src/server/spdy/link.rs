//! The connection to the runtime for one exec or attach.
//!
//! The runtime closes its socket as soon as the kernel has the last output, which can be megabytes ahead of a slow client.
//! The kernel discards that output in three cases, and the link prevents each:
//!
//! - Input arrives after the close. The link asks for the state of the runtime's socket before it writes.
//! - The socket has unread input at the close. The link sends no more than the runtime queues in its own memory.
//! - The closed socket cannot send for some minutes. The link makes room for the rest in its own socket.

use std::io::{self, ErrorKind};
use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use rustix::net::sockopt;
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::frame::{DATA_MAX, SpdyEncoder, SpdyFrame};
use super::peer;

/// The error message for a client if the stream ends without the exit status of the command.
const CUT: &str =
    "the connection to the container runtime ended before the command; the output is incomplete";

/// Frames between two receipts. Two such batches can be unconfirmed, and spdystream queues 50 frames of a stream.
const BATCH_FRAMES: usize = 16;
/// Pings of one receipt. spdystream hands pings to its five workers in turn, and each worker keeps the order of its frames.
/// Five answers therefore confirm that the runtime has taken all earlier input.
const RECEIPT_PINGS: u64 = 5;
/// The id of the agent's pings. Those of a client are odd.
const PING: u32 = 1;
/// Silence after which the ping of a client reaches the runtime, which closes idle connections.
const KEEP_ALIVE: Duration = Duration::from_secs(30);
/// How often the client is probed while the runtime takes no input.
const PROBE_PAUSE: Duration = Duration::from_secs(30);
/// How often the runtime's socket is examined while the client does not read.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// Room for the send buffer of the runtime's socket, which has 4 MiB by default. Only the bytes that arrive take memory.
const REST_BYTES: usize = 16 << 20;
/// Limits for passing on the input of a client that has disconnected: the time, and the output that is discarded.
const SETTLE_MAX: Duration = Duration::from_secs(600);
const DISCARDED_BYTES_MAX: u64 = 16 << 20;

/// The connection. One future reads from it while another one writes.
pub struct SpdyConnection {
    stream: TcpStream,
    state: Mutex<SpdyConnectionState>,
    receipts: watch::Sender<Receipts>,
    is_stalled: Notify,
}

struct SpdyConnectionState {
    received: BytesMut,
    received_bytes: u64,
    /// Frames since the last request for a receipt.
    batch_frames: usize,
    used: Instant,
}

#[derive(Default)]
struct Receipts {
    unanswered: u64,
    /// The runtime takes no more input.
    is_closed: bool,
}

/// The message of the error stream for a session without a status, as a Status or as the text of the old protocols.
pub fn cut(as_status: bool) -> Vec<u8> {
    let status = format!(r#"{{"status":"Failure","message":"{CUT}","reason":"InternalError","code":500}}"#);

    if as_status {
        status.into_bytes()
    } else {
        CUT.into()
    }
}

impl SpdyConnection {
    /// `early` holds bytes that were read together with the answer's head.
    pub fn new(stream: TcpStream, early: BytesMut) -> Self {
        let state = SpdyConnectionState {
            received: early,
            received_bytes: 0,
            batch_frames: 0,
            used: Instant::now(),
        };

        Self {
            stream,
            state: Mutex::new(state),
            receipts: watch::Sender::default(),
            is_stalled: Notify::new(),
        }
    }

    /// Runs both directions. Returns whether the client has got the whole output; otherwise it has disconnected.
    pub async fn carry(
        &self,
        input: impl Future<Output = ()>,
        output: impl Future<Output = io::Result<()>>,
    ) -> bool {
        let mut input = pin!(input);

        let delivered = tokio::select! {
            () = &mut input => return false,
            delivered = output => delivered,
        };

        if delivered.is_err() {
            self.without_client(input).await;
        }

        delivered.is_ok()
    }

    /// Closes the connection after the runtime has taken the input of a client that has disconnected.
    pub async fn settle(self) {
        self.without_client(async {
            self.ping(RECEIPT_PINGS).await;
            self.confirmed().await;
        })
        .await;
    }

    /// The next frame of the runtime, and its bytes. `None` at the end. Nothing is lost if this is cancelled.
    pub async fn next(&self) -> Option<(SpdyFrame, Bytes)> {
        loop {
            let taken = SpdyFrame::take(&mut self.state().received);

            let result = match taken {
                Ok(Some((SpdyFrame::Ping(PING), _))) => {
                    self.receipts
                        .send_modify(|all| all.unanswered = all.unanswered.saturating_sub(1));

                    continue;
                }
                Ok(Some(frame)) => return Some(frame),
                Ok(None) => self.read().await,
                Err(error) => Err(error),
            };

            if let Err(error) = result {
                tracing::debug!(%error, "the connection to the runtime's streaming server has ended");
                self.set_closed();
                return None;
            }
        }
    }

    /// Waits for a write to the client, and meanwhile saves the output of a runtime that has closed its socket.
    pub async fn deliver<T>(&self, writing: impl Future<Output = T>) -> T {
        let saving = async {
            sleep(CHECK_PAUSE).await;

            while !peer::has_closed(&self.stream) {
                sleep(CHECK_PAUSE).await;
            }

            self.set_closed();

            // Without the permission, only a client that pauses for minutes gets an error.
            let _ = sockopt::set_socket_recv_buffer_size_force(&self.stream, REST_BYTES);
            std::future::pending().await
        };

        tokio::select! {
            biased;
            written = writing => written,
            never = saving => never,
        }
    }

    /// Sends the bytes of one frame. They are discarded if the runtime has closed its socket.
    pub async fn send(&self, frame: &[u8]) {
        let mut sending = pin!(async {
            if self.state().batch_frames == BATCH_FRAMES {
                self.confirmed().await;
                self.ping(RECEIPT_PINGS).await;
                self.state().batch_frames = 0;
            }

            self.state().batch_frames += 1;
            self.write(frame).await;
        });

        while timeout(PROBE_PAUSE, &mut sending).await.is_err() {
            self.is_stalled.notify_one();
        }
    }

    /// Waits until the client is due for a probe. It is not read while its input waits, so only a write shows a disconnect.
    pub async fn probe_due(&self) {
        self.is_stalled.notified().await;
    }

    /// Takes the place of a client's ping.
    pub async fn keep_alive(&self) {
        let is_idle = self.state().used.elapsed() > KEEP_ALIVE && self.receipts.borrow().unanswered == 0;

        if is_idle && rustix::io::ioctl_fionread(&self.stream) == Ok(0) {
            self.ping(1).await;
        }
    }

    /// The size of the runtime's output so far.
    pub fn received_bytes(&self) -> u64 {
        self.state().received_bytes
    }

    /// Discards the output until `work` is done, because the receipts arrive behind it.
    async fn without_client(&self, work: impl Future<Output = ()>) {
        let limit = self.received_bytes() + DISCARDED_BYTES_MAX;
        let discarding = async { while self.next().await.is_some() && self.received_bytes() < limit {} };

        let is_done = async {
            tokio::select! { () = work => true, () = discarding => false }
        };

        if timeout(SETTLE_MAX, is_done).await != Ok(true) {
            // A frame may be half written.
            self.set_closed();
        }
    }

    async fn confirmed(&self) {
        // The sender lives as long as `self`.
        let _ = self
            .receipts
            .subscribe()
            .wait_for(|all| all.is_closed || all.unanswered == 0)
            .await;
    }

    async fn ping(&self, count: u64) {
        let mut pings = BytesMut::new();

        for _ in 0..count {
            SpdyEncoder::default().encode(&SpdyFrame::Ping(PING), &mut pings);
        }

        self.receipts.send_modify(|all| all.unanswered += count);
        self.write(&pings).await;
    }

    async fn write(&self, mut bytes: &[u8]) {
        self.state().used = Instant::now();

        while !bytes.is_empty() && !self.receipts.borrow().is_closed {
            if self.stream.writable().await.is_err() || peer::has_closed(&self.stream) {
                return self.set_closed();
            }

            match self.stream.try_write(bytes) {
                Ok(count) => bytes = &bytes[count..],
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(_) => self.set_closed(),
            }
        }
    }

    async fn read(&self) -> io::Result<()> {
        self.stream.readable().await?;
        let mut state = self.state();
        state.received.reserve(DATA_MAX);

        match self.stream.try_read_buf(&mut state.received) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => {
                state.received_bytes += count as u64;
                state.used = Instant::now();
                Ok(())
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn set_closed(&self) {
        self.receipts.send_modify(|all| all.is_closed = true);
    }

    fn state(&self) -> MutexGuard<'_, SpdyConnectionState> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_session_ends_if_its_client_disconnects_while_the_runtime_takes_no_input() {
        let runtime = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port");

        let stream = TcpStream::connect(runtime.local_addr().expect("an address"))
            .await
            .expect("connected");

        let link = SpdyConnection::new(stream, BytesMut::new());
        tokio::time::pause();

        let input = async {
            for _ in 0..3 * BATCH_FRAMES {
                link.send(b"frame").await;
            }
        };

        let output = async {
            link.probe_due().await;
            Err(io::Error::from(ErrorKind::BrokenPipe))
        };

        assert_eq!(
            timeout(2 * SETTLE_MAX, link.carry(input, output)).await,
            Ok(false)
        );

        assert!(link.receipts.borrow().is_closed);
    }
}
