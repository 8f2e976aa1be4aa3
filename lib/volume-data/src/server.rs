//! The server's end of an order: replies to a `Worker`'s requests for the files of repositories, as far as its rights go.
//!
//! A node is not trusted. It reaches only the offered repositories, and can neither replace nor remove a file. Its snapshots are held
//! back until the whole order has succeeded.

mod session;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::timeout;

use self::session::Session;
use crate::frames::{self, Frame};
use crate::jobs::{Job, Task};
use crate::orders::{Message, Outcome, Progress, RepositoryKey};
use crate::requests::{FILE_BYTES_MAX, Reply, Request};
use crate::storage::Storage;
use crate::worker::Worker;

/// After this time without a frame, the connection counts as lost. A `Worker` sends one every second.
pub const SILENCE_MAX: Duration = Duration::from_mins(1);
const ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Frames that wait to be written. They are parts of one reply, so more would gain nothing.
const QUEUED_MAX: usize = 2;

/// What the other end may do with the offered repositories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rights {
    /// Read all but the key files.
    Read,
    /// Also add packs, index files, and one snapshot to each repository.
    Append,
    /// Everything. Only for a `Worker` of the server itself.
    Full,
}

/// The reason why an order did not succeed. No snapshot of it remains, unless the variant says so.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The `Worker` or its node has reported this reason.
    #[error("{0}")]
    Failed(String),
    /// The repository is not whole.
    #[error("{0}")]
    Damaged(String),
    /// The process of the `Worker` could not be started.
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

/// Serves a node that has been sent an order, until the order has ended.
///
/// # Errors
/// The order has failed.
pub async fn serve(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin,
    repositories: &[Arc<dyn Storage>],
    rights: Rights,
    mut progress: impl FnMut(Progress) + Send,
) -> Result<Outcome, Error> {
    let (mut from, mut to) = tokio::io::split(stream);
    converse(&mut from, &mut to, Session::new(repositories, rights), Holds::Refused, &mut progress).await
}

/// Executes a task in a process of its own.
///
/// # Errors
/// The task has failed.
pub async fn run(
    storage: Arc<dyn Storage>,
    key: &RepositoryKey,
    task: Task,
    progress: impl FnMut(Progress) + Send,
) -> Result<Outcome, Error> {
    let worker = Worker::spawn(&Job::Maintain { key: key.clone(), task }).await.map_err(Error::Start)?;
    serve_worker(worker, &[storage], Rights::Full, progress).await
}

/// Serves a `Worker` of this host until it has ended. If it asks for a pause, nothing is paused.
///
/// # Errors
/// The job has failed.
pub async fn serve_worker(
    worker: Worker,
    repositories: &[Arc<dyn Storage>],
    rights: Rights,
    mut progress: impl FnMut(Progress) + Send,
) -> Result<Outcome, Error> {
    let Worker { mut input, mut output, mut process } = worker;
    let session = Session::new(repositories, rights);
    match converse(&mut output, &mut input, session, Holds::Granted, &mut progress).await {
        Err(Error::Closed) => Err(Error::Failed(process.failure().await)),
        result => result,
    }
}

/// A node answers [`Message::Hold`] itself, so only a `Worker` without a node sends it to a server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Holds {
    Granted,
    Refused,
}

struct Peer<'a> {
    from: &'a mut (dyn AsyncRead + Send + Unpin),
    queue: mpsc::Sender<Frame>,
    holds: Holds,
    progress: &'a mut (dyn FnMut(Progress) + Send),
}

enum Received {
    Data(Bytes),
    Done(Outcome),
}

async fn converse(
    from: &mut (dyn AsyncRead + Send + Unpin),
    to: &mut (dyn AsyncWrite + Send + Unpin),
    session: Session,
    holds: Holds,
    progress: &mut (dyn FnMut(Progress) + Send),
) -> Result<Outcome, Error> {
    let (queue, queued) = mpsc::channel(QUEUED_MAX);
    let answer = Peer { from, queue, holds, progress }.answer(session);
    tokio::pin!(answer);
    tokio::select! {
        result = &mut answer => result,
        // The other end closes the stream after its last message, which is still to be read.
        () = write(to, queued) => answer.await,
    }
}

async fn write(mut to: &mut (dyn AsyncWrite + Send + Unpin), mut queued: mpsc::Receiver<Frame>) {
    let alive = Some(Frame::Control(Message::Alive));
    while let Some(frame) = timeout(ALIVE_INTERVAL, queued.recv()).await.unwrap_or_else(|_| alive.clone()) {
        if frame.write(&mut to).await.is_err() {
            return;
        }
    }
}

impl Peer<'_> {
    async fn answer(mut self, mut session: Session) -> Result<Outcome, Error> {
        loop {
            let request: Request = match self.receive().await? {
                Received::Done(outcome) => return blocking(move || session.finish(outcome)).await?,
                Received::Data(head) => {
                    serde_json::from_slice(&head).map_err(|_| Error::Refused("it is invalid"))?
                }
            };
            session.admit(&request)?;
            let content = self.content(request.bytes).await?;
            let result;
            (result, session) = blocking(move || (session.execute(&request, content), session)).await?;
            self.reply(result?).await?;
        }
    }

    async fn content(&mut self, bytes: usize) -> Result<Bytes, Error> {
        let mut content = Vec::with_capacity(bytes.min(FILE_BYTES_MAX));
        while content.len() < bytes {
            match self.receive().await? {
                Received::Data(part) if part.len() <= bytes - content.len() => {
                    content.extend_from_slice(&part)
                }
                _ => return Err(Error::Refused("its content does not have the announced length")),
            }
        }
        Ok(content.into())
    }

    async fn receive(&mut self) -> Result<Received, Error> {
        loop {
            let frame = timeout(SILENCE_MAX, Frame::read(&mut self.from)).await.map_err(|_| Error::Silent)?;
            let frame = frame.map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => Error::Closed,
                _ => Error::Stream(error),
            })?;
            match frame.ok_or(Error::Closed)? {
                Frame::Data(data) => return Ok(Received::Data(data)),
                Frame::Control(Message::Done(outcome)) => return Ok(Received::Done(outcome)),
                Frame::Control(Message::Failed(reason)) => return Err(Error::Failed(reason)),
                Frame::Control(Message::Progress(progress)) => (self.progress)(progress),
                Frame::Control(Message::Hold) if self.holds == Holds::Granted => {
                    self.send(Frame::Control(Message::Held)).await?;
                }
                Frame::Control(Message::Damaged(reason)) => return Err(Error::Damaged(reason)),
                Frame::Control(Message::Hold) => return Err(Error::Refused("this order has no pause")),
                Frame::Control(_) => {}
            }
        }
    }

    async fn reply(&mut self, result: io::Result<Option<Bytes>>) -> Result<(), Error> {
        let (reply, mut content) = match result {
            Ok(Some(content)) => (Reply::Content(content.len()), content),
            Ok(None) => (Reply::Missing, Bytes::new()),
            Err(error) => (Reply::Failed(error.to_string()), Bytes::new()),
        };
        self.send(Frame::Data(serde_json::to_vec(&reply).expect("a reply is JSON").into())).await?;
        while !content.is_empty() {
            self.send(Frame::Data(content.split_to(content.len().min(frames::BYTES_MAX)))).await?;
        }
        Ok(())
    }

    /// If the stream is broken, the next read reports it.
    async fn send(&mut self, frame: Frame) -> Result<(), Error> {
        timeout(SILENCE_MAX, self.queue.send(frame)).await.map(drop).map_err(|_| Error::Silent)
    }
}

/// The work goes on to its end if the future is dropped.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::Stream(error.into()))
}
