//! Linearizable reads. All waiting reads share one request to the leader, which is sent after the last of them has
//! arrived.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::Replica;
use crate::error::StoreReadError;

/// Maximum number of waiting reads. Each belongs to an API request, and those are limited too.
const WAITING_MAX: usize = 4096;
/// How long a read waits for a leader.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(5);
/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A waiting read.
struct PendingRead {
    answer: oneshot::Sender<Result<(), StoreReadError>>,
    deadline: Instant,
}

/// The queue of waiting reads. Clones share it.
#[derive(Clone)]
pub(crate) struct ReadGate {
    queue: mpsc::Sender<PendingRead>,
}

impl ReadGate {
    /// Creates a queue and the task that answers it.
    pub(crate) fn new() -> (Self, ReadTask) {
        let (queue, arriving) = mpsc::channel(WAITING_MAX);
        (Self { queue }, ReadTask { arriving })
    }

    /// Returns once every write that was acknowledged before the call is published here.
    pub(crate) async fn pass(&self) -> Result<(), StoreReadError> {
        let (answer, receiver) = oneshot::channel();
        let deadline = Instant::now() + LEADER_WAIT_MAX;

        let passing = async {
            self.queue
                .send(PendingRead { answer, deadline })
                .await
                .map_err(|_| StoreReadError::Stopped)?;

            receiver.await.unwrap_or(Err(StoreReadError::Stopped))
        };

        // The read task answers in time, unless its thread waits for a disk that has stopped.
        tokio::time::timeout_at(deadline + LEADER_WAIT_MAX, passing)
            .await
            .unwrap_or(Err(StoreReadError::NoLeader))
    }
}

/// Answers the reads of a [`ReadGate`].
pub(crate) struct ReadTask {
    arriving: mpsc::Receiver<PendingRead>,
}

impl ReadTask {
    /// Answers reads in rounds until the queue is closed. The request of a round is sent after its last read has
    /// arrived. If it fails, it is repeated for the reads whose deadline has not passed and for those that have arrived
    /// since.
    pub(crate) async fn run(mut self, replica: Replica) {
        let mut waiting: Vec<PendingRead> = Vec::new();

        loop {
            if waiting.is_empty() {
                let Some(first) = self.arriving.recv().await else {
                    return;
                };

                waiting.push(first);
            }

            while let Ok(next) = self.arriving.try_recv() {
                waiting.push(next);
            }

            let latest = waiting
                .iter()
                .map(|waiting| waiting.deadline)
                .max()
                .expect("filled above");

            let result = replica.confirm_once(latest).await;
            let now = Instant::now();

            let is_over = |waiting: &mut PendingRead| {
                result != Err(StoreReadError::NoLeader) || waiting.deadline <= now
            };

            for over in waiting.extract_if(.., is_over) {
                // The caller may have been cancelled.
                let _ = over.answer.send(result.clone());
            }

            if !waiting.is_empty() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}
