//! Group commit: one task owns the backend and writes all queued requests with one sync.
//!
//! Callbacks run only after the sync. After the first error nothing more is acknowledged: the state of the disk is
//! unknown, and the log has to be opened again.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot};

use super::{LogBackend, LogOp, LogRecord, join};
use crate::alarm::PanicAlarm;
use crate::raft_metrics::RaftMetrics;

/// Called when a commit is durable, or when it has failed.
type CommitCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Builds the operations, unless the log is only in memory.
type BuildOps = Box<dyn FnOnce() -> Vec<LogOp> + Send>;

/// Maximum size of the data that is written with one sync. Large enough to amortise the sync, and small enough that the
/// first request does not wait long for the last one.
const GROUP_BYTES_MAX: usize = 4 << 20;

/// Maximum number of requests that are handled with one sync.
const GROUP_MAX: usize = 4096;

/// A group up to this size is written by the task itself if the last one took at most this long. Waking another thread and
/// being woken by it would take about as long as the sync.
const QUICK_BYTES_MAX: usize = 16 << 10;
const QUICK_MAX: Duration = Duration::from_millis(1);
/// The same for a member without others, whose thread has no heartbeats to send. Flash cards are within this time.
const QUICK_ALONE_MAX: Duration = Duration::from_millis(50);

/// The name of this part in an alarm.
const PART: &str = "the log writer";

enum LogRequest {
    /// `bytes` is the size of an append; `None` for other operations, which may take long.
    Commit {
        build: BuildOps,
        bytes: Option<usize>,
        done: CommitCallback,
    },
    Read {
        indexes: Range<u64>,
        done: oneshot::Sender<io::Result<Vec<LogRecord>>>,
    },
}

/// Accepts commits and reads. The store limits the proposals in flight, and thereby the length of the queue.
pub(crate) enum LogWriter {
    /// Runs commits in the calling task.
    Inline(Mutex<Committer>),
    Task(Mutex<Option<LogWriterTask>>),
    /// Used for logs that are only in memory.
    Discard,
}

pub(crate) struct LogWriterTask {
    sender: mpsc::UnboundedSender<LogRequest>,
    handle: tokio::task::JoinHandle<()>,
}

pub(crate) struct Committer {
    backend: Box<dyn LogBackend>,
    failed: Option<io::ErrorKind>,
    raft_metrics: Arc<RaftMetrics>,
}

impl LogWriter {
    /// With `own_thread`, the thread of the runtime belongs to the store, and may wait for a quick disk. Its value says whether
    /// this member is the only one.
    pub(crate) fn start(
        backend: Box<dyn LogBackend>,
        own_thread: Option<Arc<AtomicBool>>,
        alarm: PanicAlarm,
        raft_metrics: Arc<RaftMetrics>,
    ) -> Self {
        let committer = Committer {
            backend,
            failed: None,
            raft_metrics,
        };

        let (sender, receiver) = mpsc::unbounded_channel();

        let handle = match committer.backend.pause() {
            Some(_) => tasks::spawn(run_paused(committer, receiver, alarm)),
            None if committer.backend.is_inline() => return Self::Inline(Mutex::new(committer)),
            None => tasks::spawn(run(committer, receiver, own_thread, alarm)),
        };

        Self::Task(Mutex::new(Some(LogWriterTask { sender, handle })))
    }

    /// Queues operations. Commits happen in the order of submission.
    pub(crate) fn submit(
        &self,
        build: impl FnOnce() -> Vec<LogOp> + Send + 'static,
        bytes: Option<usize>,
        done: CommitCallback,
    ) {
        self.send(LogRequest::Commit {
            build: Box::new(build),
            bytes,
            done,
        });
    }

    /// Reads the records of a range, after all requests that were submitted before.
    pub(crate) async fn read(&self, indexes: Range<u64>) -> io::Result<Vec<LogRecord>> {
        let (done, records) = oneshot::channel();
        self.send(LogRequest::Read { indexes, done });
        records.await.unwrap_or_else(|_| Err(closed()))
    }

    fn send(&self, request: LogRequest) {
        match self {
            Self::Discard => request.pass(),
            Self::Inline(committer) => lock(committer).serve(vec![request]),
            Self::Task(task) => {
                let unsent = match &*lock(task) {
                    Some(task) => task.sender.send(request).err().map(|unsent| unsent.0),
                    None => Some(request),
                };

                if let Some(request) = unsent {
                    request.refuse();
                }
            }
        }
    }

    /// Writes the queued requests and closes the backend, which releases its lock. Waits for the disk.
    pub(crate) async fn close(&self) {
        let task = match self {
            Self::Task(task) => lock(task).take(),
            Self::Inline(_) | Self::Discard => None,
        };

        if let Some(LogWriterTask { sender, handle }) = task {
            drop(sender);

            if handle.await.is_err() {
                tracing::error!("log task panicked");
            }
        }
    }
}

impl LogRequest {
    fn bytes(&self) -> Option<usize> {
        match self {
            Self::Commit { bytes, .. } => *bytes,
            Self::Read { .. } => None,
        }
    }

    /// Answers a request for a log that is only in memory.
    fn pass(self) {
        match self {
            Self::Commit { done, .. } => done(Ok(())),
            Self::Read { done, .. } => answer(done, Ok(Vec::new())),
        }
    }

    fn refuse(self) {
        match self {
            Self::Commit { done, .. } => done(Err(closed())),
            Self::Read { done, .. } => answer(done, Err(closed())),
        }
    }
}

fn answer(done: oneshot::Sender<io::Result<Vec<LogRecord>>>, records: io::Result<Vec<LogRecord>>) {
    // The receiver is dropped if the engine stops in the meantime.
    let _ = done.send(records);
}

fn closed() -> io::Error {
    io::Error::other("the log is closed")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic while the lock is held")
}

async fn run(
    mut committer: Committer,
    mut requests: mpsc::UnboundedReceiver<LogRequest>,
    own_thread: Option<Arc<AtomicBool>>,
    alarm: PanicAlarm,
) {
    let _guard = alarm.guard(PART);
    let mut took = Duration::MAX;

    while let Some(first) = requests.recv().await {
        let is_small = |bytes: Option<usize>| bytes.is_some_and(|bytes| bytes <= QUICK_BYTES_MAX);

        let is_alone = own_thread
            .as_ref()
            .is_some_and(|is_alone| is_alone.load(Ordering::Relaxed));

        let quick_max = if is_alone { QUICK_ALONE_MAX } else { QUICK_MAX };
        let is_quick = own_thread.is_some() && took <= quick_max && is_small(first.bytes());

        if is_quick && !is_alone {
            // The appends to other members and the answers to earlier writes must not wait for this sync.
            tokio::task::yield_now().await;
        }

        let mut group = vec![first];
        group.extend(std::iter::from_fn(|| requests.try_recv().ok()).take(GROUP_MAX - 1));
        let is_quick = is_quick && is_small(group.iter().map(LogRequest::bytes).sum());

        let serve = move || {
            let began = Instant::now();
            committer.serve(group);
            (committer, began.elapsed())
        };

        (committer, took) = match if is_quick {
            Ok(serve())
        } else {
            tasks::spawn_blocking(serve).await
        } {
            Ok(served) => served,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down.
            Err(_) => return,
        };
    }
}

/// As [`run`], in virtual time.
async fn run_paused(
    mut committer: Committer,
    mut requests: mpsc::UnboundedReceiver<LogRequest>,
    alarm: PanicAlarm,
) {
    let _guard = alarm.guard(PART);
    let mut group = Vec::new();

    while requests.recv_many(&mut group, GROUP_MAX).await > 0 {
        tokio::time::sleep(committer.backend.pause().unwrap_or(Duration::ZERO)).await;
        committer.serve(std::mem::take(&mut group));
    }
}

impl Committer {
    fn serve(&mut self, group: Vec<LogRequest>) {
        let mut ops = Vec::new();
        let mut waiting = Vec::new();
        let mut bytes = 0;

        for request in group {
            match request {
                LogRequest::Commit { build, done, .. } => {
                    let built = build();
                    bytes += built.iter().map(size).sum::<usize>();

                    if ops.is_empty() {
                        ops = built;
                    } else {
                        built.into_iter().for_each(|op| join(&mut ops, op));
                    }

                    waiting.push(done);

                    if bytes >= GROUP_BYTES_MAX {
                        self.finish(std::mem::take(&mut ops), std::mem::take(&mut waiting));
                        bytes = 0;
                    }
                }
                LogRequest::Read { indexes, done } => {
                    self.finish(std::mem::take(&mut ops), std::mem::take(&mut waiting));
                    answer(done, self.backend.read(indexes));
                }
            }
        }

        self.finish(ops, waiting);
    }

    fn finish(&mut self, ops: Vec<LogOp>, waiting: Vec<CommitCallback>) {
        if waiting.is_empty() {
            return;
        }

        let began = Instant::now();
        self.raft_metrics.on_sync_begun();

        let result = match self.failed {
            Some(kind) => Err(kind),
            None => self.backend.commit(ops).map_err(|error| {
                tracing::error!(%error, "failed to write the log, refusing further writes");
                error.kind()
            }),
        };

        self.raft_metrics.on_sync(began.elapsed());
        self.failed = result.err();

        for done in waiting {
            done(result.map_err(io::Error::from));
        }
    }
}

fn size(op: &LogOp) -> usize {
    match op {
        LogOp::Append(records) => records.iter().map(|record| record.bytes.len()).sum(),
        LogOp::Truncate { .. } | LogOp::Purge { .. } | LogOp::Vote(_) | LogOp::Committed(_) => 0,
    }
}
