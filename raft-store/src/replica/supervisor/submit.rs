//! Passes proposals to the engine in batches. Those that arrive while a batch is being committed form the next one, so they
//! share its sync, its messages and the work of the engine. A proposal that finds no batch in progress does not wait, unless it
//! has patience: periodic writes wait for each other, so that all of them cost one sync. Any other write ends their wait.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

use futures::FutureExt as _;
use mvcc::Command;
use openraft::errors::ClientWriteError;
use openraft::rt::{Mpsc as _, MpscReceiver as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, Sleep};

use super::Replica;
use crate::error::ProposeError;
use crate::proposal::{ProposalPatience, TRANSACTION_BYTES_MAX};
use crate::replica::member::{BATCH_MAX, COMMIT_WAIT_MAX};
use crate::replica::runtime::queue::{self, BoundedQueue};
use crate::replica::types::{Proposal, TypeConfig, WriteObserver, WriteResponder};

/// The unit in which the size of proposals in flight is counted.
const UNIT_BYTES: usize = 1024;

/// Maximum size of all proposals that are not applied yet. It limits every queue in between: this one, and those of the engine,
/// of the log writer and of the apply task. Four of the largest transactions fit.
const IN_FLIGHT_UNITS_MAX: usize = 4 * TRANSACTION_BYTES_MAX / UNIT_BYTES;

/// Fewer proposals than this are never divided into two batches.
const SPLIT_MIN: usize = 16;

/// How long a batch waits for the commit of the previous one. Without a quorum, that never happens.
const TURN_WAIT_MAX: Duration = Duration::from_millis(20);

/// The store is quiet after this time without a proposal.
const QUIET: Duration = Duration::from_millis(200);

/// Receives the result of [`Replica::write`]. If it is closed, the outcome is unknown.
pub(crate) type WriteReceiver = oneshot::Receiver<Result<(), ProposeError>>;

type EngineResult = openraft::raft::ClientWriteResult<TypeConfig>;

struct Submission {
    command: Arc<Command>,
    began: Instant,
    patience: ProposalPatience,
    answer: oneshot::Sender<Result<(), ProposeError>>,
    _room: Option<OwnedSemaphorePermit>,
}

/// The queue of proposals. Clones share it.
#[derive(Clone)]
pub(crate) struct ProposalSubmitter {
    queue: queue::QueueSender<Submission>,
    room: Arc<Semaphore>,
}

/// Writes the proposals of a [`ProposalSubmitter`].
pub(super) struct ProposalBatcher {
    waiting: queue::QueueReceiver<Submission>,
    /// The batches that the engine may not have answered yet, oldest first, with their deadlines.
    written: VecDeque<(Instant, Arc<ProposalBatch>)>,
    /// Ends at or before the first of these deadlines. One timer serves many batches.
    timer: Option<Pin<Box<Sleep>>>,
}

/// Proposals that the engine appends together or not at all. It reports only about the last one: when that is applied, all are.
struct ProposalBatch {
    /// The engine holds the batch, which must not keep the engine running.
    replica: Weak<Replica>,
    state: Mutex<BatchState>,
}

struct BatchState {
    /// Empty once they are answered.
    submissions: Vec<Submission>,
    is_committed: bool,
    /// The task of the next batch.
    next: Option<Waker>,
}

impl ProposalSubmitter {
    pub(super) fn new() -> (Self, ProposalBatcher) {
        // A place for each unit of room, and one for housekeeping.
        let (queue, waiting) = BoundedQueue::channel(IN_FLIGHT_UNITS_MAX + 1);

        let batcher = ProposalBatcher {
            waiting,
            written: VecDeque::new(),
            timer: None,
        };

        (
            Self {
                queue,
                room: Arc::new(Semaphore::new(IN_FLIGHT_UNITS_MAX)),
            },
            batcher,
        )
    }

    /// Waits until a proposal of this size fits.
    pub(crate) async fn room(&self, bytes: usize) -> Result<OwnedSemaphorePermit, ProposeError> {
        let units =
            u32::try_from(bytes.div_ceil(UNIT_BYTES).max(1)).expect("a transaction has a limited size");

        self.room
            .clone()
            .acquire_many_owned(units)
            .await
            .map_err(|_| ProposeError::Stopped)
    }

    /// Waits until the engine has answered all proposals that have their room.
    pub(crate) async fn drained(&self) -> Result<(), ProposeError> {
        self.room(IN_FLIGHT_UNITS_MAX * UNIT_BYTES).await.map(drop)
    }

    /// Queues a command. It is written even if the receiver is dropped. Only housekeeping has no room.
    pub(crate) fn submit(
        &self,
        command: Command,
        room: Option<OwnedSemaphorePermit>,
        patience: ProposalPatience,
    ) -> WriteReceiver {
        let (answer, written) = oneshot::channel();
        let command = Arc::new(command);
        let began = Instant::now();

        // The queue is never full, so it can only be closed.
        if let Err(unsent) = self.queue.try_send(Submission {
            command,
            began,
            patience,
            answer,
            _room: room,
        }) {
            let _ = unsent.answer.send(Err(ProposeError::Stopped));
        }

        written
    }

    /// Refuses further proposals.
    pub(crate) fn close(&self) {
        self.room.close();
    }
}

impl ProposalBatcher {
    /// Writes proposals until the queue is closed.
    pub(super) async fn run(mut self, replica: Replica) {
        let replica = Arc::new(replica);
        let mut busy_at = Instant::now();
        let mut before = 0;

        while let Some(first) = self.next().await {
            let is_quiet = first.began >= busy_at + QUIET;
            let is_patient = !first.patience.wait_max(is_quiet).is_zero();
            let mut batch = vec![first];

            if is_patient && replica.member().log().is_durable() {
                self.gather(&mut batch, is_quiet).await;
            }

            let more = self
                .take_turn(before)
                .await
                .saturating_sub(batch.len())
                .min(self.waiting.waiting());

            batch.reserve_exact(more);
            batch.extend((0..more).map_while(|_| self.waiting.try_recv().ok()));
            busy_at = Instant::now();
            before = batch.len();

            if replica.leads().is_some() {
                self.write(&replica, batch, busy_at + COMMIT_WAIT_MAX);
            } else {
                batch
                    .into_iter()
                    .for_each(|submission| submission.write_alone(&replica));
            }
        }
    }

    /// Waits for a proposal. Meanwhile gives up the batches whose deadline has passed.
    async fn next(&mut self) -> Option<Submission> {
        poll_fn(|context| {
            while self
                .timer
                .as_mut()
                .is_some_and(|timer| timer.poll_unpin(context).is_ready())
            {
                let now = Instant::now();

                while let Some((_, batch)) = self.written.pop_front_if(|(deadline, _)| *deadline <= now) {
                    batch.on_end(None);
                }

                self.timer = self.written.front().map(|(deadline, _)| timer(*deadline));
            }

            self.waiting.poll_recv(context)
        })
        .await
    }

    /// Adds the proposals that arrive until the patience of one has ended.
    async fn gather(&mut self, batch: &mut Vec<Submission>, is_quiet: bool) {
        let end = |waiting: &Submission| waiting.began + waiting.patience.wait_max(is_quiet);

        while batch.len() < SPLIT_MIN
            && let Some(until) = batch.iter().map(end).min()
            && until > Instant::now()
            && let Ok(Some(next)) = tokio::time::timeout_at(until, self.next()).await
        {
            batch.push(next);
        }

        // This wait says nothing about the health of replication.
        let now = Instant::now();
        batch.iter_mut().for_each(|waiting| waiting.began = now);
    }

    /// Waits for the commit of the previous batch, which had the size `before`. Returns the size for the next one.
    async fn take_turn(&mut self, before: usize) -> usize {
        let previous = self
            .written
            .back()
            .filter(|(_, batch)| !batch.state().is_committed);

        let Some((_, previous)) = previous.filter(|_| self.waiting.waiting() < BATCH_MAX) else {
            return BATCH_MAX;
        };

        let committed = poll_fn(|context| {
            let mut state = previous.state();

            if state.is_committed {
                return Poll::Ready(());
            }

            state.next = Some(context.waker().clone());
            Poll::Pending
        });

        if tokio::time::timeout(TURN_WAIT_MAX, committed).await.is_err() {
            // Only one batch waits for it.
            previous.on_commit();
        }

        // With two batches of similar size, one is applied and answered while the other is written.
        (before + 1 + self.waiting.waiting())
            .div_ceil(2)
            .clamp(SPLIT_MIN, BATCH_MAX)
    }

    /// Appends a batch on the leader.
    fn write(&mut self, replica: &Arc<Replica>, submissions: Vec<Submission>, deadline: Instant) {
        let proposals = submissions
            .iter()
            .map(|submission| (Proposal::new(submission.command.clone()), None));

        let mut writes: Vec<_> = proposals.collect();

        let state = Mutex::new(BatchState {
            submissions,
            is_committed: false,
            next: None,
        });

        let batch = Arc::new(ProposalBatch {
            replica: Arc::downgrade(replica),
            state,
        });

        writes.last_mut().expect("a batch is not empty").1 = Some(WriteResponder::new(batch.clone()));

        while self
            .written
            .pop_front_if(|(_, batch)| batch.state().submissions.is_empty())
            .is_some()
        {}

        self.written.push_back((deadline, batch));
        self.timer.get_or_insert_with(|| timer(deadline));
        let member = replica.member();

        // An engine that has stopped drops the responder.
        let mut writing = Box::pin(async move { drop(member.raft().write_many(writes).await) });

        // A call to the engine must not be cancelled with this task.
        if writing.as_mut().now_or_never().is_none() {
            tasks::spawn(writing);
        }
    }
}

fn timer(deadline: Instant) -> Pin<Box<Sleep>> {
    Box::pin(tokio::time::sleep_until(deadline))
}

impl ProposalBatch {
    fn state(&self) -> MutexGuard<'_, BatchState> {
        self.state.lock().expect("no panic while the lock is held")
    }
}

impl WriteObserver<EngineResult> for ProposalBatch {
    fn on_commit(&self) {
        let mut state = self.state();
        state.is_committed = true;
        let next = state.next.take();
        drop(state);
        next.into_iter().for_each(Waker::wake);
    }

    fn on_end(&self, result: Option<EngineResult>) {
        self.on_commit();
        let submissions = std::mem::take(&mut self.state().submissions);
        let replica = self.replica.upgrade();

        for submission in submissions {
            match (&result, replica.as_deref()) {
                (Some(Ok(_)), replica) => submission.finish(replica, Ok(())),
                // The engine returns this error only before it appends.
                (Some(Err(ClientWriteError::ForwardToLeader(_))), Some(replica)) => {
                    submission.write_alone(replica);
                }
                // Another leader has taken over, or the disk has failed. A log may contain the command.
                (_, replica) => submission.finish(replica, Err(ProposeError::Unknown)),
            }
        }
    }
}

impl Submission {
    /// Waits for a leader, and writes through it.
    fn write_alone(self, replica: &Replica) {
        let replica = replica.clone();

        tasks::spawn(async move {
            let written = replica.write(self.command.clone()).await;
            self.finish(Some(&replica), written);
        });
    }

    fn finish(self, replica: Option<&Replica>, written: Result<(), ProposeError>) {
        replica.iter().for_each(|replica| {
            replica
                .raft_metrics()
                .replicate
                .observe(self.began.elapsed().as_secs_f64())
        });

        // The caller may have been cancelled.
        let _ = self.answer.send(written);
    }
}
