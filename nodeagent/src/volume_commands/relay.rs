//! Passes frames between a worker and the server, and answers the worker's request for a pause.

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;
use volume_data::frames::VolumeFrame;
use volume_data::volume_commands::{ControlMessage, VolumeCommandOutcome};

use super::error::VolumeCommandError;
use super::pause::VolumePause;
use super::stream::{CommandStream, SILENCE_MAX};

/// Who keeps the files from changing when the worker asks for that.
pub(super) enum PauseOwner<'a> {
    /// The node pauses the pods.
    Node(&'a mut VolumePause),
    /// The server stops them. It waits for all volumes of a pod, so the volume command gives up its turn for the others.
    Server(Option<SemaphorePermit<'a>>),
}

/// Relays until the last message of the worker. `None` if its output ends without one.
pub(super) async fn run(
    link: &mut CommandStream,
    (input, output): (&mut (impl AsyncWrite + Unpin), &mut (impl AsyncRead + Unpin)),
    mut holder: PauseOwner<'_>,
) -> Result<Option<VolumeCommandOutcome>, VolumeCommandError> {
    let CommandStream {
        to_server,
        for_worker,
        to_worker,
        ..
    } = link;

    let down = async {
        while let Some(frame) = for_worker.recv().await {
            // The output of a worker that has ended says why.
            let _ = frame.write(input).await;
        }
    };

    let up = async {
        loop {
            let read = timeout(SILENCE_MAX, VolumeFrame::read(output)).await;

            let Ok(Some(frame)) = read.map_err(|_| VolumeCommandError::WorkerSilent(SILENCE_MAX))? else {
                return Ok(None);
            };

            match (frame, &mut holder) {
                (VolumeFrame::Control(ControlMessage::Done(outcome)), _) => return Ok(Some(outcome)),
                (VolumeFrame::Control(ControlMessage::Failed(text)), _) => {
                    return Err(VolumeCommandError::Worker(text));
                }
                (VolumeFrame::Control(ControlMessage::Hold), PauseOwner::Node(pause)) => {
                    pause.begin().await?;

                    to_worker
                        .send(VolumeFrame::Control(ControlMessage::Held))
                        .await
                        .map_err(|_| VolumeCommandError::Lost)?;
                }
                (VolumeFrame::Control(ControlMessage::Release), PauseOwner::Node(pause)) => pause.release(),
                // A slow server must not delay the frames behind it.
                (frame @ VolumeFrame::Control(ControlMessage::Progress(_)), _) => {
                    drop(to_server.try_send(frame))
                }
                (frame, holder) => {
                    if let (VolumeFrame::Control(ControlMessage::Hold), PauseOwner::Server(turn)) =
                        (&frame, holder)
                    {
                        drop(turn.take());
                    }

                    to_server
                        .send(frame)
                        .await
                        .map_err(|_| VolumeCommandError::Lost)?;
                }
            }
        }
    };

    tokio::select! {
        result = up => result,
        () = down => Err(VolumeCommandError::Lost),
    }
}
