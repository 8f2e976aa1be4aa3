//! Sends a volume command to a node, and keeps its stream alive until the command ends.
//!
//! The end of a stream cancels its volume command, so a node does not go on working for a server that has crashed. The server
//! therefore sends a frame every few seconds even if it has nothing to say. A stream that breaks leaves the result unknown,
//! which is safe because each volume command can be repeated.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use apiserver::{NodeStream, NodeStreamError};
use command::failure::{Failure, FailureCode};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use volume_data::frames::VolumeFrame;
use volume_data::volume_commands::{self, ControlMessage, VolumeCommand, VolumeCommandOutcome};

use crate::context::VolumeOpsContext;

/// The node cancels a volume command after 30 seconds without a frame.
const ALIVE_EVERY: Duration = Duration::from_secs(2);
/// The time for one frame of the node. The largest one fits into it at 150 kbit/s.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// An agent that restarts does not listen for a moment. That includes the agent of a server that has just resumed an operation.
const RESTART_MAX: Duration = Duration::from_secs(5);
const CONNECT_PAUSE: Duration = Duration::from_millis(250);
/// Frames that wait in each direction. Each has up to 1 MiB.
const WAITING_MAX: usize = 2;

/// Why a volume command has not succeeded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeCommandError {
    /// The stream could not be opened, or has ended early. The node may have executed the volume command.
    #[error("no connection to node {node}: {why}")]
    Unreachable {
        /// The name of the node.
        node: String,
        /// The error of the connection, as text.
        why: String,
    },
    /// The node has ended the volume command.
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
pub struct NodeSender {
    node: String,
    frames: mpsc::Sender<VolumeFrame>,
}

/// Receives the frames of the node. Dropping it ends the stream, which cancels the volume command.
pub struct NodeReceiver {
    node: String,
    frames: mpsc::Receiver<io::Result<VolumeFrame>>,
    _relay: AbortOnDropHandle<()>,
}

/// Executes a volume command that has no data.
pub async fn execute(
    context: &VolumeOpsContext,
    node: &str,
    command: VolumeCommand,
) -> Result<VolumeCommandOutcome, NodeCommandError> {
    let (_, mut receiver) = open(context, node, command).await?;

    loop {
        if let VolumeFrame::Control(ControlMessage::Done(outcome)) = receiver.next().await? {
            return Ok(outcome);
        }
    }
}

/// Opens a stream to the node and sends the volume command. A task keeps the stream alive until the [`NodeReceiver`] is dropped.
pub async fn open(
    context: &VolumeOpsContext,
    node: &str,
    command: VolumeCommand,
) -> Result<(NodeSender, NodeReceiver), NodeCommandError> {
    Ok(begin(connect(context, node).await?, node, command))
}

/// Begins a volume command whose caller reads the stream and keeps it alive.
pub(crate) async fn open_stream(
    context: &VolumeOpsContext,
    node: &str,
    command: VolumeCommand,
) -> Result<NodeStream, NodeCommandError> {
    let mut stream = connect(context, node).await?;
    let command = VolumeFrame::Control(ControlMessage::Order(command));

    let written = timeout(SILENCE_MAX, command.write(&mut stream))
        .await
        .unwrap_or_else(|late| Err(late.into()));

    written.map(|()| stream).map_err(|error| unreachable(node, error))
}

async fn connect(context: &VolumeOpsContext, node: &str) -> Result<NodeStream, NodeCommandError> {
    let open = || {
        context
            .api
            .node_stream(node, volume_commands::PATH, volume_commands::PROTOCOL)
    };
    across_restart(open)
        .await
        .map_err(|error| unreachable(node, error))
}

/// Without a pause, an operation would use up all its attempts before the agent listens again.
async fn across_restart<T, Opening: Future<Output = Result<T, NodeStreamError>>>(
    open: impl Fn() -> Opening,
) -> Result<T, NodeStreamError> {
    let deadline = Instant::now() + RESTART_MAX;

    loop {
        match open().await {
            Err(NodeStreamError::Unreachable { .. }) if Instant::now() < deadline => {
                tokio::time::sleep(CONNECT_PAUSE).await
            }
            opened => return opened,
        }
    }
}

pub(crate) fn begin(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    node: &str,
    command: VolumeCommand,
) -> (NodeSender, NodeReceiver) {
    let (sender, outgoing) = mpsc::channel(WAITING_MAX);
    let (incoming, frames) = mpsc::channel(WAITING_MAX);

    let relay = tasks::spawn(async move {
        let (from, to) = tokio::io::split(stream);

        // After a failed write, the reason of the node may still arrive.
        let writing = async {
            let Err(error) = write_all(to, command, outgoing).await;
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
        NodeSender {
            node: node.clone(),
            frames: sender,
        },
        NodeReceiver {
            node,
            frames,
            _relay: AbortOnDropHandle::new(relay),
        },
    )
}

async fn write_all(
    mut to: impl AsyncWrite + Unpin,
    command: VolumeCommand,
    mut frames: mpsc::Receiver<VolumeFrame>,
) -> io::Result<Infallible> {
    let mut frame = VolumeFrame::Control(ControlMessage::Order(command));

    loop {
        frame.write(&mut to).await?;

        frame = tokio::select! {
            Some(frame) = frames.recv() => frame,
            () = tokio::time::sleep(ALIVE_EVERY) => VolumeFrame::Control(ControlMessage::Alive),
        };
    }
}

async fn read_all(mut from: impl AsyncRead + Unpin, frames: mpsc::Sender<io::Result<VolumeFrame>>) {
    let silent = || io::Error::other(format!("it has sent nothing for {SILENCE_MAX:?}"));

    while let Some(read) = timeout(SILENCE_MAX, VolumeFrame::read(&mut from))
        .await
        .unwrap_or_else(|_| Err(silent()))
        .transpose()
    {
        let is_last = read.is_err();

        if frames.send(read).await.is_err() || is_last {
            return;
        }
    }
}

fn unreachable(node: &str, why: impl std::fmt::Display) -> NodeCommandError {
    NodeCommandError::Unreachable {
        node: node.to_owned(),
        why: why.to_string(),
    }
}

impl NodeSender {
    /// Waits until the stream has room. After an error, the [`NodeReceiver`] has the reason.
    pub async fn send(&self, frame: VolumeFrame) -> Result<(), NodeCommandError> {
        self.frames
            .send(frame)
            .await
            .map_err(|_| unreachable(&self.node, "the stream has ended"))
    }
}

impl NodeReceiver {
    /// The next frame other than `Failed`. No frame is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<VolumeFrame, NodeCommandError> {
        match self.frames.recv().await {
            Some(Ok(VolumeFrame::Control(ControlMessage::Failed(reason)))) => Err(NodeCommandError::Failed {
                node: self.node.clone(),
                reason,
            }),
            Some(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Err(unreachable(
                &self.node,
                "the node has closed it, as in a restart or an upgrade",
            )),
            Some(read) => read.map_err(|error| unreachable(&self.node, error)),
            None => Err(unreachable(&self.node, "the stream has ended")),
        }
    }
}

impl From<NodeCommandError> for Failure {
    fn from(error: NodeCommandError) -> Self {
        match error {
            NodeCommandError::Unreachable { node, why } => {
                Self::new(FailureCode::Unavailable, format!("no connection to node {node}"))
                    .why(why)
                    .fix("repeat the command when `kontiki status` shows no fault of that node")
            }
            NodeCommandError::Failed { node, reason } => {
                Self::new(FailureCode::Other, format!("failed on node {node}")).why(reason)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use api_objects::datasets::Dataset;

    use super::*;

    fn command() -> VolumeCommand {
        VolumeCommand::AwaitIdle(Dataset::parse("pvc-a").unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_waits_for_an_agent_that_restarts_and_not_for_one_that_stays_away() {
        for (absence, is_opened) in [(RESTART_MAX / 2, true), (RESTART_MAX * 2, false)] {
            let listens_at = Instant::now() + absence;

            let open = async || {
                if Instant::now() >= listens_at {
                    return Ok(());
                }

                Err(NodeStreamError::Unreachable {
                    node: "n".into(),
                    reason: "Connection refused".into(),
                })
            };

            assert_eq!(across_restart(open).await.is_ok(), is_opened);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_server_is_heard_while_it_waits_and_gives_up_a_silent_node() {
        let (own, mut node) = tokio::io::duplex(1 << 16);
        let (_, mut receiver) = begin(own, "n", command());

        for expected in [
            ControlMessage::Order(command()),
            ControlMessage::Alive,
            ControlMessage::Alive,
        ] {
            assert_eq!(
                VolumeFrame::read(&mut node).await.unwrap(),
                Some(VolumeFrame::Control(expected))
            );
        }

        assert_eq!(
            receiver.next().await,
            Err(unreachable("n", "it has sent nothing for 60s"))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_reason_of_a_node_arrives_although_writes_fail() {
        let (own, mut node) = tokio::io::duplex(1 << 16);

        VolumeFrame::Control(ControlMessage::Failed("full".to_owned()))
            .write(&mut node)
            .await
            .unwrap();

        drop(node);
        let (_, mut receiver) = begin(own, "n", command());

        assert_eq!(
            receiver.next().await,
            Err(NodeCommandError::Failed {
                node: "n".to_owned(),
                reason: "full".to_owned()
            })
        );
    }

    #[tokio::test(start_paused = true)]
    async fn dropping_the_receiver_ends_the_stream() {
        let (own, mut node) = tokio::io::duplex(1 << 16);
        let (sender, receiver) = begin(own, "n", command());
        assert!(VolumeFrame::read(&mut node).await.unwrap().is_some());
        drop(receiver);
        assert_eq!(VolumeFrame::read(&mut node).await.unwrap(), None);

        assert!(
            sender
                .send(VolumeFrame::Control(ControlMessage::Held))
                .await
                .is_err()
        );
    }
}
