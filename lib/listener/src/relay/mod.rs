//! Copies two streams into each other, and ends a stream only after its last byte.
//!
//! A write returns when the kernel has the bytes, and megabytes can then still wait there for a slow reader. The kernel
//! discards them and resets the connection if the socket is closed and the peer sends anything, such as the ping that
//! kubectl sends every five seconds. A stream is therefore shut down first, and read until the peer has closed it too.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadHalf, WriteHalf, split};
use tokio::time::{sleep, timeout};

/// The buffer of each direction.
const BUFFER_BYTES: usize = 8 << 10;
/// The time that a peer has to close its side. It grows with the bytes that the peer may not have read yet, so a peer that
/// only writes learns soon that nothing reads any more.
const LINGER_MIN: Duration = Duration::from_secs(5);
const LINGER_BYTES_PER_SECOND: u64 = 1 << 10;
/// The limit of that time, and of the silence of a stream whose other direction has ended.
const LINGER_MAX: Duration = Duration::from_secs(3600);
/// After more input than the buffers of a connection hold, each read waits, so that an endless input costs no CPU time.
const DISCARDED_AT_ONCE_MAX: usize = 16 << 20;
const DISCARD_PAUSE: Duration = Duration::from_millis(100);

struct Direction<Source, Destination> {
    from: ReadHalf<Source>,
    to: WriteHalf<Destination>,
    buffer: Box<[u8]>,
    unsent: Range<usize>,
    sent_bytes: u64,
}

/// Why a direction has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RelayEnd {
    /// The source sends nothing more, and may still read.
    HalfClosed,
    SourceLost,
    DestinationLost,
}

/// Copies both directions until both have ended. Either peer may close its sending side first.
pub async fn relay(one: impl AsyncRead + AsyncWrite, other: impl AsyncRead + AsyncWrite) {
    copy(one, other, RelayEnd::HalfClosed).await;
}

/// Like [`relay`], for a server that reads nothing after it has closed its sending side.
pub async fn relay_to_server(client: impl AsyncRead + AsyncWrite, server: impl AsyncRead + AsyncWrite) {
    copy(client, server, RelayEnd::SourceLost).await;
}

/// Closes a stream to which `sent_bytes` were written, after the peer has had the time to read them.
pub async fn linger(stream: impl AsyncRead + AsyncWrite, sent_bytes: u64) {
    let (from, to) = split(stream);
    close(from, to, sent_bytes).await;
}

async fn copy<One, Other>(one: One, other: Other, other_closed: RelayEnd)
where
    One: AsyncRead + AsyncWrite,
    Other: AsyncRead + AsyncWrite,
{
    let (from_one, to_one) = split(one);
    let (from_other, to_other) = split(other);
    let mut there = Direction::new(from_one, to_other);
    let mut back = Direction::new(from_other, to_one);

    tokio::select! {
        end = there.run() => Box::pin(conclude(there, end, back)).await,
        end = back.run() => {
            Box::pin(conclude(back, if end == RelayEnd::HalfClosed { other_closed } else { end }, there)).await;
        }
    }
}

/// Ends a relay after its first direction has ended. A lost peer is dropped before the other one is waited for.
async fn conclude<A, B>(mut first: Direction<A, B>, end: RelayEnd, mut second: Direction<B, A>)
where
    A: AsyncRead + AsyncWrite,
    B: AsyncRead + AsyncWrite,
{
    match end {
        RelayEnd::HalfClosed => match tokio::join!(shut_down(&mut first.to), second.finish()).1 {
            Some(RelayEnd::DestinationLost) => {}
            // The peer has closed its side, so it sends nothing that could reset the connection.
            Some(RelayEnd::HalfClosed | RelayEnd::SourceLost) => return shut_down(&mut second.to).await,
            None => return,
        },
        RelayEnd::SourceLost => {}
        // What the lost peer has sent can still be read.
        RelayEnd::DestinationLost => {
            let discarding = async {
                discard(&mut first.from).await;
                std::future::pending().await
            };

            let ended = tokio::select! { ended = second.finish() => ended, never = discarding => never };
            drop((first.to, second.from));

            if ended.is_some() {
                close(first.from, second.to, second.sent_bytes).await;
            }

            return;
        }
    }

    drop((first.from, second.to));
    close(second.from, first.to, first.sent_bytes).await;
}

async fn close<S: AsyncRead + AsyncWrite>(mut from: ReadHalf<S>, mut to: WriteHalf<S>, sent_bytes: u64) {
    let limit = LINGER_MAX.min(LINGER_MIN + Duration::from_secs(sent_bytes / LINGER_BYTES_PER_SECOND));

    // At the same time, because the end of TLS needs room, and the peer may read only after its own write.
    let closing = async { tokio::join!(shut_down(&mut to), discard(&mut from)) };

    if timeout(limit, closing).await.is_err() {
        tracing::debug!(?limit, "the peer has not closed a stream that has ended");
    }
}

async fn shut_down<S: AsyncWrite>(to: &mut WriteHalf<S>) {
    // This fails if the peer is gone, which a read reports.
    let _ = timeout(LINGER_MAX, to.shutdown()).await;
}

async fn discard<S: AsyncRead>(from: &mut ReadHalf<S>) {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut discarded = 0_usize;

    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        discarded = discarded.saturating_add(count);

        if discarded > DISCARDED_AT_ONCE_MAX {
            sleep(DISCARD_PAUSE).await;
        }
    }
}

impl<Source: AsyncRead, Destination: AsyncWrite> Direction<Source, Destination> {
    fn new(from: ReadHalf<Source>, to: WriteHalf<Destination>) -> Self {
        Self {
            from,
            to,
            buffer: vec![0; BUFFER_BYTES].into(),
            unsent: 0..0,
            sent_bytes: 0,
        }
    }

    async fn run(&mut self) -> RelayEnd {
        loop {
            if let Err(end) = self.advance().await {
                return end;
            }
        }
    }

    /// Like `run`. `None` if nothing has moved for too long.
    async fn finish(&mut self) -> Option<RelayEnd> {
        loop {
            if let Err(end) = timeout(LINGER_MAX, self.advance()).await.ok()? {
                return Some(end);
            }
        }
    }

    /// One read or one write. Nothing is lost if it is cancelled.
    async fn advance(&mut self) -> Result<(), RelayEnd> {
        if self.unsent.is_empty() {
            self.to.flush().await.map_err(|_| RelayEnd::DestinationLost)?;

            self.unsent = 0..self
                .from
                .read(&mut self.buffer)
                .await
                .map_err(|_| RelayEnd::SourceLost)?;

            return if self.unsent.is_empty() {
                Err(RelayEnd::HalfClosed)
            } else {
                Ok(())
            };
        }

        let Ok(count @ 1..) = self.to.write(&self.buffer[self.unsent.clone()]).await else {
            return Err(RelayEnd::DestinationLost);
        };

        self.unsent.start += count;
        self.sent_bytes += count as u64;
        Ok(())
    }
}
