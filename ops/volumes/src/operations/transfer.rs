//! Gives the orders of one attempt to the nodes, and pipes the data from one node to another. It writes nothing to the store.
//!
//! The data passes through the server because nodes may be behind NAT and need not reach each other. The transfer is a task apart
//! from the executor, so the data keeps flowing while that waits for the store.

use std::time::Duration;

use api_objects::copies::VolumeCopy;
use api_objects::ids::SnapshotId;
use command::failure::{Code, Failure};
use futures::future::{try_join, try_join_all};
use tokio::sync::watch;
use volume_data::frames::Frame;
use volume_data::orders::{Message, Order, Outcome, Progress, Stillness};

use super::environment::Environment;
use super::plan::attempt::{Orders, Stage};
use super::record::{Backup, Claim, Location, Origin, Record, Request};
use crate::backups::Source;
use crate::nodes::{Receiver, Sender};

/// A node reports its progress at least this often.
const PROGRESS_WAIT: Duration = Duration::from_secs(5);

/// The orders of an attempt.
pub(super) struct Transfer<'a> {
    environment: &'a dyn Environment,
    record: &'a Record,
    /// The executor reads it, and changes `Filled` to `Draining`.
    orders: &'a watch::Sender<Orders>,
    /// The number of nodes that wait for the pods to stop.
    holding: watch::Sender<usize>,
}

/// The two streams of one volume.
struct Ends {
    /// The position of its claim.
    index: usize,
    /// Whether the source is a directory of the type hostPath.
    is_old: bool,
    to_source: Sender,
    to_target: Sender,
}

/// Executes an order that has no data.
pub(super) async fn execute(
    environment: &dyn Environment,
    node: &str,
    order: Order,
) -> Result<Outcome, Failure> {
    let (_sender, receiver) = environment.open(node, order).await?;
    outcome(receiver).await
}

async fn outcome(mut receiver: Receiver) -> Result<Outcome, Failure> {
    loop {
        if let Frame::Control(Message::Done(outcome)) = receiver.next().await? {
            return Ok(outcome);
        }
    }
}

impl<'a> Transfer<'a> {
    pub(super) fn new(
        environment: &'a dyn Environment,
        record: &'a Record,
        orders: &'a watch::Sender<Orders>,
    ) -> Self {
        orders.send_modify(|orders| orders.progress = vec![Progress::default(); record.claims.len()]);
        Self { environment, record, orders, holding: watch::Sender::new(0) }
    }

    /// Ends in the stage `Complete` or `Failed`. Dropping the future cancels all orders.
    pub(super) async fn run(&self) {
        let result = match &self.record.request {
            Request::Backup(request) => self.back_up(request).await,
            Request::Move(_) => self.pipe_all().await,
            Request::Clone | Request::Restore(_) | Request::Recover(_) => self.fill_all().await,
        };
        self.enter(result.map_or_else(Stage::Failed, Stage::Complete));
    }

    async fn back_up(&self, Backup { destination, of_objects }: &Backup) -> Result<Outcome, Failure> {
        let volumes = self.record.claims.iter().map(|claim| claim.volume.clone()).collect();
        self.environment
            .back_up(volumes, *of_objects, destination, &|progress| self.report(0, progress))
            .await
    }

    /// The last pass of a move runs after the pods have stopped.
    async fn pipe_all(&self) -> Result<Outcome, Failure> {
        let claims = self.record.claims.iter().enumerate();
        let pipes = try_join_all(claims.map(|(index, claim)| self.pipe(index, claim, Stillness::Stopped)));
        let stopping = async {
            drop(self.holding.subscribe().wait_for(|count| *count == self.record.claims.len()).await);
            self.drain().await
        };
        Ok(merged(try_join(pipes, stopping).await?.0))
    }

    /// The new data is complete before the pods stop. The volumes are filled one after another, so a node needs only one process.
    async fn fill_all(&self) -> Result<Outcome, Failure> {
        let mut outcomes = Vec::new();
        for (index, claim) in
            self.record.claims.iter().enumerate().filter(|(_, claim)| !claim.returns_to_kept())
        {
            outcomes.push(match &claim.origin {
                Origin::Backup { snapshot, .. } => self.restore(index, claim, snapshot).await?,
                Origin::Clone { .. } | Origin::Kept { .. } => {
                    self.pipe(index, claim, Stillness::Paused).await?
                }
                Origin::Unchanged { .. } | Origin::Own {} => return Err(incomplete()),
            });
        }
        self.drain().await?;
        Ok(merged(outcomes))
    }

    async fn restore(&self, index: usize, claim: &Claim, snapshot: &SnapshotId) -> Result<Outcome, Failure> {
        let destination = self.record.request.destination().cloned().ok_or_else(incomplete)?;
        let source = Source { destination, volume: claim.source.clone(), snapshot: snapshot.clone() };
        let to = claim.target().ok_or_else(incomplete)?;
        self.environment.restore(&source, to, &|progress| self.report(index, progress)).await
    }

    /// Waits for the lock, and then until no pod has the old data.
    async fn drain(&self) -> Result<(), Failure> {
        self.enter(Stage::Filled);
        self.reach(|stage| matches!(stage, Stage::Draining)).await;
        for claim in &self.record.claims {
            if let Some(from) = claim.reachable() {
                execute(self.environment, &from.node, Order::AwaitIdle(claim.place(from))).await?;
            }
        }
        self.enter(Stage::Finishing);
        Ok(())
    }

    async fn pipe(&self, index: usize, claim: &Claim, stillness: Stillness) -> Result<Outcome, Failure> {
        let of_source =
            |copy: &Location| VolumeCopy { volume: claim.source.clone(), copy: copy.copy.clone() };
        let (from, order) = match &claim.origin {
            Origin::Clone { original } => (original, Order::Send { place: of_source(original), stillness }),
            Origin::Kept { kept, changed, .. } => {
                (kept, Order::SendKept { place: of_source(kept), changed: *changed })
            }
            _ => {
                let from = claim.from.as_ref().ok_or_else(incomplete)?;
                (from, Order::Send { place: claim.place(from), stillness })
            }
        };
        let (node, target) = claim.target().ok_or_else(incomplete)?;
        let (to_target, of_target) = self.environment.open(node, Order::Receive(target)).await?;
        let (to_source, mut of_source) = self.environment.open(&from.node, order).await?;
        let ends = Ends { index, is_old: from.copy.is_none(), to_source, to_target };
        let result = try_join(outcome(of_target), self.forward(&ends, &mut of_source, stillness)).await;
        // A target can be full before the source has reported its size, which explains the failure.
        let measuring = async {
            while let Ok(frame) = of_source.next().await {
                if let Frame::Control(Message::Progress(progress)) = frame {
                    return self.report(index, progress);
                }
            }
        };
        if result.is_err() && ends.is_old {
            drop(tokio::time::timeout(PROGRESS_WAIT, measuring).await);
        }
        result.map(|(received, sent)| merged(vec![sent, received]))
    }

    /// After a failed send, the receiver of that stream has the reason.
    async fn forward(
        &self,
        ends: &Ends,
        of_source: &mut Receiver,
        stillness: Stillness,
    ) -> Result<Outcome, Failure> {
        let (mut is_holding, mut is_counted, mut is_held) = (false, false, stillness == Stillness::Paused);
        loop {
            let frame = tokio::select! {
                biased;
                () = self.reach(|stage| matches!(stage, Stage::Finishing)), if is_counted && !is_held => {
                    drop(ends.to_source.send(Frame::Control(Message::Held)).await);
                    is_held = true;
                    continue;
                }
                frame = of_source.next() => frame?,
            };
            // No pod is stopped before the size of an old directory is known, which may be too large.
            let is_measured = !ends.is_old || matches!(frame, Frame::Control(Message::Progress(_)));
            match frame {
                Frame::Data(_) => drop(ends.to_target.send(frame).await),
                Frame::Control(Message::Progress(progress)) => self.report(ends.index, progress),
                Frame::Control(Message::Hold) => is_holding = true,
                Frame::Control(Message::Done(outcome)) if is_held => return Ok(outcome),
                Frame::Control(Message::Done(_)) => {
                    return Err(Failure::new(
                        Code::Other,
                        "a node has ended a transfer before the pods were stopped",
                    ));
                }
                Frame::Control(_) => {}
            }
            if is_holding && is_measured && !std::mem::replace(&mut is_counted, true) {
                self.holding.send_modify(|count| *count += 1);
            }
        }
    }

    async fn reach(&self, is_reached: fn(&Stage) -> bool) {
        drop(self.orders.subscribe().wait_for(|orders| is_reached(&orders.stage)).await);
    }

    fn enter(&self, stage: Stage) {
        self.orders.send_modify(|orders| orders.stage = stage);
    }

    /// The executor looks at the progress by itself, so nothing is woken.
    fn report(&self, index: usize, progress: Progress) {
        self.orders.send_if_modified(|orders| {
            // A node that waits repeats an empty progress.
            orders
                .progress
                .get_mut(index)
                .filter(|_| progress != Progress::default())
                .into_iter()
                .for_each(|own| *own = progress);
            false
        });
    }
}

fn merged(mut outcomes: Vec<Outcome>) -> Outcome {
    Outcome {
        warnings: outcomes.iter_mut().flat_map(|one| one.warnings.drain(..)).collect(),
        ..Outcome::default()
    }
}

fn incomplete() -> Failure {
    Failure::new(Code::Usage, "the record of the operation is incomplete")
        .fix("use the commands to create operations")
}
