//! The stream of one volume command. Both directions run independently of the work, so that each side notices when the other is
//! gone.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use volume_data::frames::VolumeFrame;
use volume_data::volume_commands::{CommandProgress, ControlMessage, VolumeCommand, VolumeCommandOutcome};

use super::error::VolumeCommandError;

/// Silence after which the other side counts as gone. Servers and worker processes send something every few seconds.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Silence of the node after which it repeats its progress.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// How long the node reads on after its last message. Closing a connection with unread data can destroy that message.
const LINGER: Duration = Duration::from_secs(10);
/// Frames that wait for the server: a whole file of a repository, so that the end of a pause need not wait behind it.
const OUTGOING_MAX: usize = 16;
/// Frames that wait for the worker. Further ones wait in the network.
const INCOMING_MAX: usize = 2;

/// The stream as the work of a volume command sees it.
pub(super) struct CommandStream {
    pub(super) to_server: mpsc::Sender<VolumeFrame>,
    /// The frames of the server, and those that the node adds with `to_worker`.
    pub(super) for_worker: mpsc::Receiver<VolumeFrame>,
    pub(super) to_worker: mpsc::Sender<VolumeFrame>,
    /// Cancelled when the stream has ended or the agent stops.
    pub(super) lost: CancellationToken,
}

/// Reads the volume command, runs `work`, and sends its result. `work` must return soon after [`CommandStream::lost`].
pub(super) async fn serve<F: Future<Output = Result<VolumeCommandOutcome, VolumeCommandError>>>(
    stream: impl AsyncRead + AsyncWrite,
    lost: CancellationToken,
    work: impl FnOnce(VolumeCommand, CommandStream) -> F,
) {
    let (mut reader, mut writer) = tokio::io::split(stream);

    let Some(first) = lost
        .run_until_cancelled(timeout(SILENCE_MAX, VolumeFrame::read(&mut reader)))
        .await
    else {
        return;
    };

    let (to_server, outgoing) = mpsc::channel(OUTGOING_MAX);
    let (to_worker, for_worker) = mpsc::channel(INCOMING_MAX);

    let link = CommandStream {
        to_server: to_server.clone(),
        for_worker,
        to_worker: to_worker.clone(),
        lost: lost.clone(),
    };

    let working = async move {
        let result = match first {
            Ok(Ok(Some(VolumeFrame::Control(ControlMessage::Order(command))))) => work(command, link).await,
            _ => {
                drop(link);
                Err(VolumeCommandError::Unknown)
            }
        };

        let last = result.map_or_else(
            |error| ControlMessage::Failed(error.to_string()),
            ControlMessage::Done,
        );

        // The server may be gone.
        let _ = to_server.send(VolumeFrame::Control(last)).await;
    };

    let talking = async {
        tokio::select! {
            () = receive(&mut reader, &to_worker) => {}
            _ = send(&mut writer, outgoing) => {}
            () = lost.cancelled() => {}
        }

        lost.cancel();
    };

    tokio::join!(working, talking);
}

/// Returns when the stream ends, breaks or is silent.
async fn receive(reader: &mut (impl AsyncRead + Unpin), to_worker: &mpsc::Sender<VolumeFrame>) {
    while let Ok(Ok(Some(frame))) = timeout(SILENCE_MAX, VolumeFrame::read(reader)).await {
        if matches!(
            frame,
            VolumeFrame::Data(_) | VolumeFrame::Control(ControlMessage::Held)
        ) {
            // The volume command may be done.
            let _ = to_worker.send(frame).await;
        }
    }
}

async fn send(
    writer: &mut (impl AsyncWrite + Unpin),
    mut frames: mpsc::Receiver<VolumeFrame>,
) -> std::io::Result<()> {
    let mut progress = CommandProgress::default();

    while let Some(frame) = timeout(HEARTBEAT, frames.recv())
        .await
        .unwrap_or(Some(VolumeFrame::Control(ControlMessage::Progress(progress))))
    {
        if let VolumeFrame::Control(ControlMessage::Progress(latest)) = frame {
            progress = latest;
        }

        frame.write(writer).await?;
    }

    writer.shutdown().await?;
    tokio::time::sleep(LINGER).await;
    Ok(())
}
