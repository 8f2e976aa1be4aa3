//! Forwards proposals from a follower to the leader: several in one message, and each at most once.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mvcc::Command;
use proto::peer as wire;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::Replica;
use crate::proposal;
use crate::replica::transport::{PeerReply, PeerRequest};

/// Maximum number of proposals that wait for a message. The store limits their total size.
const WAITING_MAX: usize = 1024;
/// Maximum number and size of the proposals in one message. A single proposal always fits.
const BATCH_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Maximum number of messages without a reply. With several, a slow one does not delay the others.
const UNDER_WAY_MAX: usize = 8;
/// How long a leader may take to commit the proposals of a message.
const REPLY_WAIT_MAX: Duration = Duration::from_secs(8);

/// The result of forwarding a proposal to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ForwardOutcome {
    /// The leader has applied it.
    Appended,
    /// The proposal is in no log and will not be appended.
    NotAppended,
    /// The proposal may have been appended.
    Unknown,
}

struct PendingProposal {
    command: Arc<Command>,
    answer: oneshot::Sender<ForwardOutcome>,
}

/// The queue of proposals for the leader. Clones share it.
#[derive(Clone)]
pub(crate) struct ProposalForwarder {
    queue: mpsc::Sender<PendingProposal>,
}

impl ProposalForwarder {
    /// Creates a queue and the task that sends its proposals.
    pub(crate) fn new(sender: u64) -> (Self, ForwardTask) {
        let (queue, waiting) = mpsc::channel(WAITING_MAX);

        (
            Self { queue },
            ForwardTask {
                waiting,
                sender,
                sequence: AtomicU64::new(1),
            },
        )
    }

    /// Sends a proposal to the leader and waits for the result.
    pub(crate) async fn forward(&self, command: Arc<Command>) -> ForwardOutcome {
        let (answer, receiver) = oneshot::channel();

        if self
            .queue
            .send(PendingProposal { command, answer })
            .await
            .is_err()
        {
            return ForwardOutcome::NotAppended;
        }

        receiver.await.unwrap_or(ForwardOutcome::Unknown)
    }
}

/// Sends the proposals of a [`ProposalForwarder`].
pub(crate) struct ForwardTask {
    waiting: mpsc::Receiver<PendingProposal>,
    sender: u64,
    sequence: AtomicU64,
}

impl ForwardTask {
    /// Sends proposals until the queue is closed.
    pub(crate) async fn run(mut self, replica: Replica) {
        let under_way = Arc::new(Semaphore::new(UNDER_WAY_MAX));

        while let Some(first) = self.waiting.recv().await {
            let permit = under_way.clone().acquire_owned().await.expect("never closed");
            let batch = self.fill(first);
            let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
            let replica = replica.clone();
            let sender = self.sender;

            tasks::spawn(async move {
                send(&replica, batch, sender, sequence).await;
                drop(permit);
            });
        }
    }

    fn fill(&mut self, first: PendingProposal) -> Vec<PendingProposal> {
        let mut bytes = proposal::cost(&first.command);
        let mut batch = vec![first];

        while batch.len() < BATCH_MAX && bytes < BATCH_BYTES_MAX {
            let Ok(next) = self.waiting.try_recv() else { break };
            bytes += proposal::cost(&next.command);
            batch.push(next);
        }

        batch
    }
}

async fn send(replica: &Replica, batch: Vec<PendingProposal>, sender: u64, sequence: u64) {
    use wire::propose_outcome::Outcome;

    let all = |batch: Vec<PendingProposal>, outcome| {
        for waiting in batch {
            // The caller may have been cancelled.
            let _ = waiting.answer.send(outcome);
        }
    };

    let Some((client, term)) = replica.leader() else {
        return all(batch, ForwardOutcome::NotAppended);
    };

    let commands = batch
        .iter()
        .map(|waiting| mvcc::wire::command(&waiting.command))
        .collect();

    let request = wire::ProposeRequest {
        envelope: client.envelope(),
        commands,
        term,
        sender,
        sequence,
    };

    let calling = client.call(PeerRequest::Propose(request), REPLY_WAIT_MAX);

    let reply = tokio::select! {
        reply = calling => reply,
        () = replica.leads_no_more(term) => return all(batch, ForwardOutcome::Unknown),
    };

    let outcomes = match reply {
        Ok(PeerReply::Propose(reply)) if reply.outcomes.len() == batch.len() => reply.outcomes,
        Err(error) if !error.may_have_arrived => return all(batch, ForwardOutcome::NotAppended),
        _ => return all(batch, ForwardOutcome::Unknown),
    };

    for (waiting, outcome) in batch.into_iter().zip(outcomes) {
        let forwarded = match outcome.outcome {
            Some(Outcome::Position(_)) => ForwardOutcome::Appended,
            Some(Outcome::NotLeader(_)) => ForwardOutcome::NotAppended,
            Some(Outcome::Unknown(_)) | None => ForwardOutcome::Unknown,
        };

        let _ = waiting.answer.send(forwarded);
    }
}
