//! The server's end of a volume command: replies to a worker's requests for the files of repositories, as far as its rights go.
//!
//! A node is not trusted. It reaches only the offered repositories, and can neither replace nor remove a file. Its snapshots are held
//! back until the whole volume command has succeeded.

mod session;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::timeout;

use self::session::RepositorySession;
use crate::frames::{self, VolumeFrame};
use crate::jobs::{RepositoryTask, WorkerJob};
use crate::requests::{FILE_BYTES_MAX, StorageReply, StorageRequest};
use crate::storage::RepositoryStorage;
use crate::volume_commands::{CommandProgress, ControlMessage, RepositoryKey, VolumeCommandOutcome};
use crate::worker::VolumeWorker;

/// After this time without a frame, the connection counts as lost. A worker sends one every second.
pub const SILENCE_MAX: Duration = Duration::from_mins(1);
const ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Frames that wait to be written. They are parts of one reply, so more would gain nothing.
const QUEUED_MAX: usize = 2;

/// What the other end may do with the offered repositories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepositoryAccess {
    /// Read all but the key files.
    Read,
    /// Also add packs, index files, and one snapshot to each repository.
    Append,
    /// Everything. Only for a worker of the server itself.
    Full,
}

/// The reason why a volume command did not succeed. No snapshot of it remains, unless the variant says so.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// The worker or its node has reported this reason.
    #[error("{0}")]
    Failed(String),
    /// The repository is not whole.
    #[error("{0}")]
    Damaged(String),
    /// The process of the worker could not be started.
    #[error("cannot start the helper process: {0}")]
    Start(io::Error),
    /// The stream broke, or had an invalid frame.
    #[error("the connection to the helper process failed: {0}")]
    Stream(io::Error),
    /// The stream ended without a result.
    #[error("the connection to the helper process ended without a result")]
    Closed,
    /// Nothing was read or written for [`SILENCE_MAX`].
    #[error("the helper process has not responded for {} s", SILENCE_MAX.as_secs())]
    Silent,
    /// The other end exceeded its rights, or broke the protocol.
    #[error("a request of the helper process was refused: {0}")]
    Refused(&'static str),
    /// A snapshot could not be written. If removing the others failed too, they remain, and each of them is complete.
    #[error("cannot write the snapshot to the destination: {0}")]
    Commit(io::Error),
    /// A prune may have marked data that the backup uses.
    #[error("the repository was pruned during the backup; repeat the backup")]
    Pruned,
}

/// Serves a node that has been sent a volume command, until that has ended.
///
/// # Errors
/// The volume command has failed.
pub async fn serve(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin,
    repositories: &[Arc<dyn RepositoryStorage>],
    rights: RepositoryAccess,
    mut progress: impl FnMut(CommandProgress) + Send,
) -> Result<VolumeCommandOutcome, SessionError> {
    let (mut from, mut to) = tokio::io::split(stream);

    converse(
        &mut from,
        &mut to,
        RepositorySession::new(repositories, rights),
        HoldPolicy::Refused,
        &mut progress,
    )
    .await
}

/// Executes a task in a process of its own.
///
/// # Errors
/// The task has failed.
pub async fn run(
    storage: Arc<dyn RepositoryStorage>,
    key: &RepositoryKey,
    task: RepositoryTask,
    progress: impl FnMut(CommandProgress) + Send,
) -> Result<VolumeCommandOutcome, SessionError> {
    let worker = VolumeWorker::spawn(&WorkerJob::Maintain {
        key: key.clone(),
        task,
    })
    .await
    .map_err(SessionError::Start)?;

    serve_worker(worker, &[storage], RepositoryAccess::Full, progress).await
}

/// Serves a worker of this host until it has ended. If it asks for a pause, nothing is paused.
///
/// # Errors
/// The job has failed.
pub async fn serve_worker(
    worker: VolumeWorker,
    repositories: &[Arc<dyn RepositoryStorage>],
    rights: RepositoryAccess,
    mut progress: impl FnMut(CommandProgress) + Send,
) -> Result<VolumeCommandOutcome, SessionError> {
    let VolumeWorker {
        mut input,
        mut output,
        mut process,
    } = worker;

    let session = RepositorySession::new(repositories, rights);

    match converse(
        &mut output,
        &mut input,
        session,
        HoldPolicy::Granted,
        &mut progress,
    )
    .await
    {
        Err(SessionError::Closed) => Err(SessionError::Failed(process.failure().await)),
        result => result,
    }
}

/// A node answers [`ControlMessage::Hold`] itself, so only a worker without a node sends it to a server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HoldPolicy {
    Granted,
    Refused,
}

struct SessionPeer<'a> {
    from: &'a mut (dyn AsyncRead + Send + Unpin),
    queue: mpsc::Sender<VolumeFrame>,
    holds: HoldPolicy,
    progress: &'a mut (dyn FnMut(CommandProgress) + Send),
}

enum ReceivedFrame {
    Data(Bytes),
    Done(VolumeCommandOutcome),
}

async fn converse(
    from: &mut (dyn AsyncRead + Send + Unpin),
    to: &mut (dyn AsyncWrite + Send + Unpin),
    session: RepositorySession,
    holds: HoldPolicy,
    progress: &mut (dyn FnMut(CommandProgress) + Send),
) -> Result<VolumeCommandOutcome, SessionError> {
    let (queue, queued) = mpsc::channel(QUEUED_MAX);

    let answer = SessionPeer {
        from,
        queue,
        holds,
        progress,
    }
    .answer(session);

    tokio::pin!(answer);

    tokio::select! {
        result = &mut answer => result,
        // The other end closes the stream after its last message, which is still to be read.
        () = write(to, queued) => answer.await,
    }
}

async fn write(mut to: &mut (dyn AsyncWrite + Send + Unpin), mut queued: mpsc::Receiver<VolumeFrame>) {
    let alive = Some(VolumeFrame::Control(ControlMessage::Alive));

    while let Some(frame) = timeout(ALIVE_INTERVAL, queued.recv())
        .await
        .unwrap_or_else(|_| alive.clone())
    {
        if frame.write(&mut to).await.is_err() {
            return;
        }
    }
}

impl SessionPeer<'_> {
    async fn answer(mut self, mut session: RepositorySession) -> Result<VolumeCommandOutcome, SessionError> {
        loop {
            let request: StorageRequest = match self.receive().await? {
                ReceivedFrame::Done(outcome) => return blocking(move || session.finish(outcome)).await?,
                ReceivedFrame::Data(head) => {
                    serde_json::from_slice(&head).map_err(|_| SessionError::Refused("it is invalid"))?
                }
            };

            session.admit(&request)?;
            let content = self.content(request.bytes).await?;
            let result;
            (result, session) = blocking(move || (session.execute(&request, content), session)).await?;
            self.reply(result?).await?;
        }
    }

    async fn content(&mut self, bytes: usize) -> Result<Bytes, SessionError> {
        let mut content = Vec::with_capacity(bytes.min(FILE_BYTES_MAX));

        while content.len() < bytes {
            match self.receive().await? {
                ReceivedFrame::Data(part) if part.len() <= bytes - content.len() => {
                    content.extend_from_slice(&part)
                }
                _ => {
                    return Err(SessionError::Refused(
                        "its content does not have the announced length",
                    ));
                }
            }
        }

        Ok(content.into())
    }

    async fn receive(&mut self) -> Result<ReceivedFrame, SessionError> {
        loop {
            let frame = timeout(SILENCE_MAX, VolumeFrame::read(&mut self.from))
                .await
                .map_err(|_| SessionError::Silent)?;

            let frame = frame.map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => SessionError::Closed,
                _ => SessionError::Stream(error),
            })?;

            match frame.ok_or(SessionError::Closed)? {
                VolumeFrame::Data(data) => return Ok(ReceivedFrame::Data(data)),
                VolumeFrame::Control(ControlMessage::Done(outcome)) => {
                    return Ok(ReceivedFrame::Done(outcome));
                }
                VolumeFrame::Control(ControlMessage::Failed(reason)) => {
                    return Err(SessionError::Failed(reason));
                }
                VolumeFrame::Control(ControlMessage::Progress(progress)) => (self.progress)(progress),
                VolumeFrame::Control(ControlMessage::Hold) if self.holds == HoldPolicy::Granted => {
                    self.send(VolumeFrame::Control(ControlMessage::Held)).await?;
                }
                VolumeFrame::Control(ControlMessage::Damaged(reason)) => {
                    return Err(SessionError::Damaged(reason));
                }
                VolumeFrame::Control(ControlMessage::Hold) => {
                    return Err(SessionError::Refused("this order has no pause"));
                }
                VolumeFrame::Control(_) => {}
            }
        }
    }

    async fn reply(&mut self, result: io::Result<Option<Bytes>>) -> Result<(), SessionError> {
        let (reply, mut content) = match result {
            Ok(Some(content)) => (StorageReply::Content(content.len()), content),
            Ok(None) => (StorageReply::Missing, Bytes::new()),
            Err(error) => (StorageReply::Failed(error.to_string()), Bytes::new()),
        };

        self.send(VolumeFrame::Data(
            serde_json::to_vec(&reply).expect("a reply is JSON").into(),
        ))
        .await?;

        while !content.is_empty() {
            self.send(VolumeFrame::Data(
                content.split_to(content.len().min(frames::BYTES_MAX)),
            ))
            .await?;
        }

        Ok(())
    }

    /// If the stream is broken, the next read reports it.
    async fn send(&mut self, frame: VolumeFrame) -> Result<(), SessionError> {
        timeout(SILENCE_MAX, self.queue.send(frame))
            .await
            .map(drop)
            .map_err(|_| SessionError::Silent)
    }
}

/// The work goes on to its end if the future is dropped.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, SessionError> {
    tasks::spawn_blocking(work)
        .await
        .map_err(|error| SessionError::Stream(error.into()))
}
