//! Gives an order to a node, and keeps its stream alive until the order ends.
//!
//! The end of a stream cancels its order, so a node does not go on working for a server that has crashed. The server therefore
//! sends a frame every few seconds even if it has nothing to say. A stream that breaks leaves the result unknown, which is safe
//! because each order can be repeated.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use apiserver::NodeStream;
use command::failure::{Code, Failure};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use volume_data::frames::Frame;
use volume_data::orders::{self, Message, Order, Outcome};

use crate::context::Context;

/// The node cancels an order after 30 seconds without a frame.
const ALIVE_EVERY: Duration = Duration::from_secs(2);
/// The time for one frame of the node. The largest one fits into it at 150 kbit/s.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Frames that wait in each direction. Each has up to 1 MiB.
const WAITING_MAX: usize = 2;

/// Why an order has not succeeded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The stream could not be opened, or has ended early. The node may have executed the order.
    #[error("no connection to node {node}: {why}")]
    Unreachable {
        /// The name of the node.
        node: String,
        /// The error of the connection, as text.
        why: String,
    },
    /// The node has ended the order.
    #[error("node {node}: {reason}")]
    Failed {
        /// The name of the node.
        node: String,
        /// The text of the node.
        reason: String,
    },
}

/// Sends frames to the node.
#[derive(Clone)]
pub struct Sender {
    node: String,
    frames: mpsc::Sender<Frame>,
}

/// Receives the frames of the node. Dropping it ends the stream, which cancels the order.
pub struct Receiver {
    node: String,
    frames: mpsc::Receiver<io::Result<Frame>>,
    _relay: AbortOnDropHandle<()>,
}

/// Executes an order that has no data.
pub async fn execute(context: &Context, node: &str, order: Order) -> Result<Outcome, Error> {
    let (_, mut receiver) = open(context, node, order).await?;
    loop {
        if let Frame::Control(Message::Done(outcome)) = receiver.next().await? {
            return Ok(outcome);
        }
    }
}

/// Opens a stream to the node and sends the order. A task keeps the stream alive until the [`Receiver`] is dropped.
pub async fn open(context: &Context, node: &str, order: Order) -> Result<(Sender, Receiver), Error> {
    Ok(begin(connect(context, node).await?, node, order))
}

/// Begins an order whose caller reads the stream and keeps it alive.
pub(crate) async fn open_stream(context: &Context, node: &str, order: Order) -> Result<NodeStream, Error> {
    let (mut stream, order) = (connect(context, node).await?, Frame::Control(Message::Order(order)));
    let written =
        timeout(SILENCE_MAX, order.write(&mut stream)).await.unwrap_or_else(|late| Err(late.into()));
    written.map(|()| stream).map_err(|error| unreachable(node, error))
}

async fn connect(context: &Context, node: &str) -> Result<NodeStream, Error> {
    let stream = context.api.node_stream(node, orders::PATH, orders::PROTOCOL).await;
    stream.map_err(|error| unreachable(node, error))
}

pub(crate) fn begin(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    node: &str,
    order: Order,
) -> (Sender, Receiver) {
    let ((sender, outgoing), (incoming, frames)) = (mpsc::channel(WAITING_MAX), mpsc::channel(WAITING_MAX));
    let relay = tokio::spawn(async move {
        let (from, to) = tokio::io::split(stream);
        // After a failed write, the reason of the node may still arrive.
        let writing = async {
            let Err(error) = write_all(to, order, outgoing).await;
            tracing::debug!(%error, "cannot write to the stream of an order");
            std::future::pending().await
        };
        tokio::select! {
            () = read_all(from, incoming) => {}
            () = writing => {}
        }
    });
    let node = node.to_owned();
    (
        Sender { node: node.clone(), frames: sender },
        Receiver { node, frames, _relay: AbortOnDropHandle::new(relay) },
    )
}

async fn write_all(
    mut to: impl AsyncWrite + Unpin,
    order: Order,
    mut frames: mpsc::Receiver<Frame>,
) -> io::Result<Infallible> {
    let mut frame = Frame::Control(Message::Order(order));
    loop {
        frame.write(&mut to).await?;
        frame = tokio::select! {
            Some(frame) = frames.recv() => frame,
            () = tokio::time::sleep(ALIVE_EVERY) => Frame::Control(Message::Alive),
        };
    }
}

async fn read_all(mut from: impl AsyncRead + Unpin, frames: mpsc::Sender<io::Result<Frame>>) {
    let silent = || io::Error::other(format!("it has sent nothing for {SILENCE_MAX:?}"));
    while let Some(read) =
        timeout(SILENCE_MAX, Frame::read(&mut from)).await.unwrap_or_else(|_| Err(silent())).transpose()
    {
        let is_last = read.is_err();
        if frames.send(read).await.is_err() || is_last {
            return;
        }
    }
}

fn unreachable(node: &str, why: impl std::fmt::Display) -> Error {
    Error::Unreachable { node: node.to_owned(), why: why.to_string() }
}

impl Sender {
    /// Waits until the stream has room. After an error, the [`Receiver`] has the reason.
    pub async fn send(&self, frame: Frame) -> Result<(), Error> {
        self.frames.send(frame).await.map_err(|_| unreachable(&self.node, "the stream has ended"))
    }
}

impl Receiver {
    /// The next frame other than `Failed`. No frame is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<Frame, Error> {
        match self.frames.recv().await {
            Some(Ok(Frame::Control(Message::Failed(reason)))) => {
                Err(Error::Failed { node: self.node.clone(), reason })
            }
            Some(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(unreachable(&self.node, "the node has closed it, as in a restart or an upgrade"))
            }
            Some(read) => read.map_err(|error| unreachable(&self.node, error)),
            None => Err(unreachable(&self.node, "the stream has ended")),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Unreachable { node, why } => {
                Self::new(Code::Unavailable, format!("no connection to node {node}"))
                    .why(why)
                    .fix("repeat the command when `kontiki status` shows no fault of that node")
            }
            Error::Failed { node, reason } => {
                Self::new(Code::Other, format!("failed on node {node}")).why(reason)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use api_objects::copies::VolumeCopy;

    use super::*;

    fn order() -> Order {
        Order::AwaitIdle(VolumeCopy::parse("pvc-a").unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn the_server_is_heard_while_it_waits_and_gives_up_a_silent_node() {
        let (own, mut node) = tokio::io::duplex(1 << 16);
        let (_, mut receiver) = begin(own, "n", order());
        for expected in [Message::Order(order()), Message::Alive, Message::Alive] {
            assert_eq!(Frame::read(&mut node).await.unwrap(), Some(Frame::Control(expected)));
        }
        assert_eq!(receiver.next().await, Err(unreachable("n", "it has sent nothing for 60s")));
    }

    #[tokio::test(start_paused = true)]
    async fn the_reason_of_a_node_arrives_although_writes_fail() {
        let (own, mut node) = tokio::io::duplex(1 << 16);
        Frame::Control(Message::Failed("full".to_owned())).write(&mut node).await.unwrap();
        drop(node);
        let (_, mut receiver) = begin(own, "n", order());
        assert_eq!(
            receiver.next().await,
            Err(Error::Failed { node: "n".to_owned(), reason: "full".to_owned() })
        );
    }

    #[tokio::test(start_paused = true)]
    async fn dropping_the_receiver_ends_the_stream() {
        let (own, mut node) = tokio::io::duplex(1 << 16);
        let (sender, receiver) = begin(own, "n", order());
        assert!(Frame::read(&mut node).await.unwrap().is_some());
        drop(receiver);
        assert_eq!(Frame::read(&mut node).await.unwrap(), None);
        assert!(sender.send(Frame::Control(Message::Held)).await.is_err());
    }
}
