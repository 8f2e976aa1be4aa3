//! Streams that carry one append after the other. A call of its own for each append costs several times the CPU time, for its
//! headers, trailers and tasks.

use std::sync::Mutex;

use bytes::Bytes;
use proto::peer::peer_client::PeerClient;
use proto::peer::{AppendReply, AppendRequest};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

/// Maximum number of open streams that are not in use: one for entries and one for heartbeats.
const IDLE_MAX: usize = 2;

/// A larger append gets a call of its own, because the buffers of a stream never shrink.
const STREAMED_BYTES_MAX: usize = 1 << 20;

/// The streams of one connection. Each has at most one append without a reply, and is closed if its caller is cancelled.
#[derive(Default)]
pub(super) struct AppendStreams {
    idle: Mutex<Vec<(mpsc::Sender<AppendRequest>, Streaming<AppendReply>)>>,
}

impl AppendStreams {
    /// Sends an append and waits for its reply. `client` is only called if no open stream can be used.
    pub(super) async fn append(
        &self,
        client: impl Fn() -> PeerClient<Channel>,
        request: AppendRequest,
    ) -> Result<AppendReply, Status> {
        let is_large = request.entries.iter().map(Bytes::len).sum::<usize>() > STREAMED_BYTES_MAX;

        if is_large {
            return Ok(Box::pin(client().append(request)).await?.into_inner());
        }

        let idle = self.idle.lock().expect("no panic while the lock is held").pop();

        let (requests, mut replies) = match idle {
            Some((requests, replies)) => {
                // If the stream has ended, its replies tell why.
                let _ = requests.try_send(request);
                (requests, replies)
            }
            None => {
                let (requests, receiver) = mpsc::channel(1);
                let _ = requests.try_send(request);
                let opened = Box::pin(client().append_stream(ReceiverStream::new(receiver))).await?;
                (requests, opened.into_inner())
            }
        };

        let reply = replies
            .message()
            .await?
            .ok_or_else(|| Status::unavailable("the server is stopping"))?;

        let mut idle = self.idle.lock().expect("no panic while the lock is held");

        if idle.len() < IDLE_MAX {
            idle.push((requests, replies));
        }

        Ok(reply)
    }
}
