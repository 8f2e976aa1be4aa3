//! Passes frames between a `Worker` and the server, and answers the `Worker`'s request for a pause.

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;
use volume_data::frames::Frame;
use volume_data::orders::{Message, Outcome};

use super::error::OrderError;
use super::pause::Pause;
use super::stream::{Link, SILENCE_MAX};

/// Who keeps the files from changing when the `Worker` asks for that.
pub(super) enum Holder<'a> {
    /// The node pauses the pods.
    Node(&'a mut Pause),
    /// The server stops them. It waits for all volumes of a pod, so the order gives up its turn for the others.
    Server(Option<SemaphorePermit<'a>>),
}

/// Relays until the last message of the `Worker`. `None` if its output ends without one.
pub(super) async fn run(
    link: &mut Link,
    (input, output): (&mut (impl AsyncWrite + Unpin), &mut (impl AsyncRead + Unpin)),
    mut holder: Holder<'_>,
) -> Result<Option<Outcome>, OrderError> {
    let Link { to_server, for_worker, to_worker, .. } = link;
    let down = async {
        while let Some(frame) = for_worker.recv().await {
            // The output of a `Worker` that has ended says why.
            let _ = frame.write(input).await;
        }
    };
    let up = async {
        loop {
            let read = timeout(SILENCE_MAX, Frame::read(output)).await;
            let Ok(Some(frame)) = read.map_err(|_| OrderError::WorkerSilent(SILENCE_MAX))? else {
                return Ok(None);
            };
            match (frame, &mut holder) {
                (Frame::Control(Message::Done(outcome)), _) => return Ok(Some(outcome)),
                (Frame::Control(Message::Failed(text)), _) => return Err(OrderError::Worker(text)),
                (Frame::Control(Message::Hold), Holder::Node(pause)) => {
                    pause.begin().await?;
                    to_worker.send(Frame::Control(Message::Held)).await.map_err(|_| OrderError::Lost)?;
                }
                (Frame::Control(Message::Release), Holder::Node(pause)) => pause.release(),
                // A slow server must not delay the frames behind it.
                (frame @ Frame::Control(Message::Progress(_)), _) => drop(to_server.try_send(frame)),
                (frame, holder) => {
                    if let (Frame::Control(Message::Hold), Holder::Server(turn)) = (&frame, holder) {
                        drop(turn.take());
                    }
                    to_server.send(frame).await.map_err(|_| OrderError::Lost)?;
                }
            }
        }
    };
    tokio::select! {
        result = up => result,
        () = down => Err(OrderError::Lost),
    }
}
