//! Passes proposals to the engine in batches. Those that arrive while a batch is being committed form the next one, so they
//! share its sync, its messages and the work of the engine. A proposal that finds no batch in progress does not wait.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use mvcc::Command;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::type_config::alias::OneshotReceiverOf;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::Replica;
use crate::error::ProposeError;
use crate::proposal::TRANSACTION_BYTES_MAX;
use crate::replica::member::{BATCH_MAX, COMMIT_WAIT_MAX};
use crate::replica::types::{LogId, Proposal, TypeConfig};

/// The unit in which the size of proposals in flight is counted.
const UNIT_BYTES: usize = 1024;

/// Maximum size of all proposals that are not applied yet. It limits every queue in between: this one, and those of the engine,
/// of the log writer and of the apply task. Four of the largest transactions fit.
const IN_FLIGHT_UNITS_MAX: usize = 4 * TRANSACTION_BYTES_MAX / UNIT_BYTES;

/// Fewer proposals than this are never divided into two batches.
const SPLIT_MIN: usize = 16;

/// How long a batch waits for the commit of the previous one. Without a quorum, that never happens.
const TURN_WAIT_MAX: Duration = Duration::from_millis(20);

/// Receives the result of [`Replica::write`]. If it is closed, the outcome is unknown.
pub(crate) type WriteReceiver = oneshot::Receiver<Result<(), ProposeError>>;

struct Submission {
    command: Arc<Command>,
    began: Instant,
    answer: oneshot::Sender<Result<(), ProposeError>>,
    _room: OwnedSemaphorePermit,
}

/// The queue of proposals. Clones share it.
#[derive(Clone)]
pub(crate) struct Submitter {
    queue: mpsc::Sender<Submission>,
    room: Arc<Semaphore>,
}

/// Writes the proposals of a [`Submitter`].
pub(super) struct Batcher {
    waiting: mpsc::Receiver<Submission>,
}

impl Submitter {
    pub(super) fn new() -> (Self, Batcher) {
        let (queue, waiting) = mpsc::channel(IN_FLIGHT_UNITS_MAX);
        (Self { queue, room: Arc::new(Semaphore::new(IN_FLIGHT_UNITS_MAX)) }, Batcher { waiting })
    }

    /// Waits until a proposal of this size fits.
    pub(crate) async fn room(&self, bytes: usize) -> Result<OwnedSemaphorePermit, ProposeError> {
        let units =
            u32::try_from(bytes.div_ceil(UNIT_BYTES).max(1)).expect("a transaction has a limited size");
        self.room.clone().acquire_many_owned(units).await.map_err(|_| ProposeError::Stopped)
    }

    /// Waits until the engine has answered all proposals that have their room.
    pub(crate) async fn drained(&self) -> Result<(), ProposeError> {
        self.room(IN_FLIGHT_UNITS_MAX * UNIT_BYTES).await.map(drop)
    }

    /// Queues a command. It is written even if the receiver is dropped.
    pub(crate) fn submit(&self, command: Command, room: OwnedSemaphorePermit) -> WriteReceiver {
        let (answer, written) = oneshot::channel();
        let submission =
            Submission { command: Arc::new(command), began: Instant::now(), answer, _room: room };
        // The queue has a place for each unit of room, so it can only be closed.
        if let Err(unsent) = self.queue.try_send(submission) {
            let _ = unsent.into_inner().answer.send(Err(ProposeError::Stopped));
        }
        written
    }

    /// Refuses further proposals.
    pub(crate) fn close(&self) {
        self.room.close();
    }
}

impl Batcher {
    /// Writes proposals until the queue is closed.
    pub(super) async fn run(mut self, replica: Replica) {
        let mut previous: Option<(CommitReceiver, usize)> = None;
        while let Some(first) = self.waiting.recv().await {
            let mut size = BATCH_MAX;
            if let Some((mut committed, before)) = previous.take()
                && self.waiting.len() < BATCH_MAX
                && (&mut committed).now_or_never().is_none()
            {
                let _ = tokio::time::timeout(TURN_WAIT_MAX, committed).await;
                // With two batches of similar size, one is applied and answered while the other is written.
                size = (before + 1 + self.waiting.len()).div_ceil(2).clamp(SPLIT_MIN, BATCH_MAX);
            }
            let mut batch = Vec::with_capacity(size.min(1 + self.waiting.len()));
            batch.push(first);
            batch.extend(std::iter::from_fn(|| self.waiting.try_recv().ok()).take(size - 1));
            if replica.leads().is_none() {
                batch.into_iter().for_each(|submission| submission.write_alone(&replica));
                continue;
            }
            let (responder, committed, result) = ProgressResponder::new();
            previous = Some((committed, batch.len()));
            // In a task of its own, because a call to the engine must not be cancelled.
            let writing = write_batch(replica.clone(), batch, (responder, result));
            tokio::spawn(tokio::task::coop::unconstrained(writing));
        }
    }
}

type CommitReceiver = OneshotReceiverOf<TypeConfig, LogId>;
type EngineResult = openraft::raft::ClientWriteResult<TypeConfig>;
type Response = (ProgressResponder<TypeConfig, EngineResult>, OneshotReceiverOf<TypeConfig, EngineResult>);

/// Appends a batch on the leader. `last` is the channel for the result of its last proposal.
async fn write_batch(replica: Replica, batch: Vec<Submission>, last: Response) {
    let responses = (1..batch.len()).map(|_| ProgressResponder::complete_only()).chain([last]);
    let (member, mut results) = (replica.member(), Vec::with_capacity(batch.len()));
    for (submission, (responder, result)) in batch.iter().zip(responses) {
        // An engine that has stopped drops the responder.
        let _ =
            member.raft().client_write_ff(Proposal::new(submission.command.clone()), Some(responder)).await;
        results.push(result);
    }
    drop(member);
    let answering = async {
        for (submission, result) in batch.into_iter().zip(results) {
            match result.await {
                Ok(Ok(_)) => submission.finish(&replica, Ok(())),
                // The engine returns this error only before it appends.
                Ok(Err(ClientWriteError::ForwardToLeader(_))) => submission.write_alone(&replica),
                // Another leader has taken over, or the disk has failed. A log may contain the command.
                Ok(Err(_)) | Err(_) => submission.finish(&replica, Err(ProposeError::Unknown)),
            }
        }
    };
    let _ = tokio::time::timeout(COMMIT_WAIT_MAX, answering).await;
}

impl Submission {
    /// Waits for a leader, and writes through it.
    fn write_alone(self, replica: &Replica) {
        let replica = replica.clone();
        tokio::spawn(async move {
            let written = replica.write(self.command.clone()).await;
            self.finish(&replica, written);
        });
    }

    fn finish(self, replica: &Replica, written: Result<(), ProposeError>) {
        replica.vitals().replicate.observe(self.began.elapsed());
        // The caller may have been cancelled.
        let _ = self.answer.send(written);
    }
}
