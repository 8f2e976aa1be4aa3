//! Sends the volume commands of one attempt to the nodes, and pipes the data from one node to another. It writes nothing to the
//! store.
//!
//! The data passes through the server because nodes may be behind NAT and need not reach each other. The transfer is a task apart
//! from the executor, so the data keeps flowing while that waits for the store.

use std::time::Duration;

use api_objects::datasets::Dataset;
use api_objects::ids::SnapshotId;
use command::failure::{Failure, FailureCode};
use futures::TryFutureExt as _;
use futures::future::{try_join, try_join_all};
use tokio::sync::watch;
use volume_data::frames::VolumeFrame;
use volume_data::volume_commands::{
    CommandProgress, ControlMessage, QuiesceMode, VolumeCommand, VolumeCommandOutcome,
};

use super::environment::OperationEnv;
use super::plan::attempt::{TransferStage, TransferStatus};
use super::record::{
    BackupParams, ClaimEntry, DataOrigin, DatasetPlacement, OperationRecord, OperationRequest,
};
use crate::backups::SnapshotLocation;
use crate::nodes::{NodeReceiver, NodeSender};

/// A node reports its progress at least this often.
const PROGRESS_WAIT: Duration = Duration::from_secs(5);
/// ENOSPC in the reason of a node, which sends only a text.
const NO_SPACE: &str = "(os error 28)";

/// The volume commands of an attempt.
pub(super) struct VolumeTransfer<'a> {
    environment: &'a dyn OperationEnv,
    record: &'a OperationRecord,
    /// The executor reads it, and changes `Filled` to `Draining`.
    status: &'a watch::Sender<TransferStatus>,
    /// The number of nodes that wait for the pods to stop.
    holding: watch::Sender<usize>,
}

/// The two streams of one volume.
struct TransferStreams {
    /// The position of its claim.
    index: usize,
    /// Whether the source is a directory of the type hostPath.
    is_old: bool,
    to_source: NodeSender,
    to_target: NodeSender,
}

/// Executes a volume command that has no data.
pub(super) async fn execute(
    environment: &dyn OperationEnv,
    node: &str,
    command: VolumeCommand,
) -> Result<VolumeCommandOutcome, Failure> {
    let (_sender, receiver) = environment.open(node, command).await?;
    outcome(receiver).await
}

async fn outcome(mut receiver: NodeReceiver) -> Result<VolumeCommandOutcome, Failure> {
    loop {
        if let VolumeFrame::Control(ControlMessage::Done(outcome)) = receiver.next().await? {
            return Ok(outcome);
        }
    }
}

impl<'a> VolumeTransfer<'a> {
    pub(super) fn new(
        environment: &'a dyn OperationEnv,
        record: &'a OperationRecord,
        status: &'a watch::Sender<TransferStatus>,
    ) -> Self {
        status.send_modify(|status| status.progress = vec![CommandProgress::default(); record.claims.len()]);

        Self {
            environment,
            record,
            status,
            holding: watch::Sender::new(0),
        }
    }

    /// Ends in the stage `Complete` or `Failed`. Dropping the future cancels all volume commands.
    pub(super) async fn run(&self) {
        let result = match &self.record.request {
            OperationRequest::Backup(request) => self.back_up(request).await,
            OperationRequest::Move(_) => self.pipe_all().await,
            OperationRequest::Clone | OperationRequest::Restore(_) | OperationRequest::Recover(_) => {
                self.fill_all().await
            }
        };

        self.enter(result.map_or_else(TransferStage::Failed, TransferStage::Complete));
    }

    async fn back_up(
        &self,
        BackupParams {
            destination,
            of_objects,
        }: &BackupParams,
    ) -> Result<VolumeCommandOutcome, Failure> {
        let volumes = self
            .record
            .claims
            .iter()
            .map(|claim| claim.volume.clone())
            .collect();

        self.environment
            .back_up(volumes, *of_objects, destination, &|progress| {
                self.report(0, progress)
            })
            .await
    }

    /// The last pass of a move runs after the pods have stopped.
    async fn pipe_all(&self) -> Result<VolumeCommandOutcome, Failure> {
        let claims = self.record.claims.iter().enumerate();
        let pipes = try_join_all(claims.map(|(index, claim)| self.pipe(index, claim, QuiesceMode::Stopped)));

        let stopping = async {
            drop(
                self.holding
                    .subscribe()
                    .wait_for(|count| *count == self.record.claims.len())
                    .await,
            );

            self.drain().await
        };

        Ok(merged(try_join(pipes, stopping).await?.0))
    }

    /// The new data is complete before the pods stop. The volumes are filled one after another, so a node needs only one process.
    async fn fill_all(&self) -> Result<VolumeCommandOutcome, Failure> {
        let mut outcomes = Vec::new();

        for (index, claim) in self
            .record
            .claims
            .iter()
            .enumerate()
            .filter(|(_, claim)| !claim.returns_to_kept())
        {
            outcomes.push(match &claim.origin {
                DataOrigin::Backup { snapshot, .. } => self.restore(index, claim, snapshot).await?,
                DataOrigin::Clone { .. } | DataOrigin::Kept { .. } => {
                    self.pipe(index, claim, QuiesceMode::Paused).await?
                }
                DataOrigin::Unchanged { .. } | DataOrigin::Own {} => return Err(incomplete()),
            });
        }

        self.drain().await?;
        Ok(merged(outcomes))
    }

    async fn restore(
        &self,
        index: usize,
        claim: &ClaimEntry,
        snapshot: &SnapshotId,
    ) -> Result<VolumeCommandOutcome, Failure> {
        let destination = self
            .record
            .request
            .destination()
            .cloned()
            .ok_or_else(incomplete)?;

        let source = SnapshotLocation {
            destination,
            volume: claim.source.clone(),
            snapshot: snapshot.clone(),
        };

        let to = claim.target().ok_or_else(incomplete)?;

        self.environment
            .restore(&source, to, &|progress| self.report(index, progress))
            .await
            .inspect_err(|failure| self.note_failure_of_target(index, failure))
    }

    /// Waits for the lock, and then until no pod has the old data.
    async fn drain(&self) -> Result<(), Failure> {
        self.enter(TransferStage::Filled);
        self.reach(|stage| matches!(stage, TransferStage::Draining)).await;

        for claim in &self.record.claims {
            if let Some(from) = claim.reachable() {
                execute(
                    self.environment,
                    &from.node,
                    VolumeCommand::AwaitIdle(claim.place(from)),
                )
                .await?;
            }
        }

        self.enter(TransferStage::Finishing);
        Ok(())
    }

    async fn pipe(
        &self,
        index: usize,
        claim: &ClaimEntry,
        stillness: QuiesceMode,
    ) -> Result<VolumeCommandOutcome, Failure> {
        let of_source = |placement: &DatasetPlacement| Dataset {
            volume: claim.source.clone(),
            dataset_id: placement.dataset_id.clone(),
        };

        let (from, command) = match &claim.origin {
            DataOrigin::Clone { original } => (
                original,
                VolumeCommand::Send {
                    place: of_source(original),
                    stillness,
                },
            ),
            DataOrigin::Kept { kept, changed, .. } => (
                kept,
                VolumeCommand::SendKept {
                    place: of_source(kept),
                    changed: *changed,
                },
            ),
            _ => {
                let from = claim.from.as_ref().ok_or_else(incomplete)?;

                (
                    from,
                    VolumeCommand::Send {
                        place: claim.place(from),
                        stillness,
                    },
                )
            }
        };

        let (node, target) = claim.target().ok_or_else(incomplete)?;

        let (to_target, of_target) = self
            .environment
            .open(node, VolumeCommand::Receive(target))
            .await?;

        let (to_source, mut of_source) = self.environment.open(&from.node, command).await?;

        let ends = TransferStreams {
            index,
            is_old: from.dataset_id.is_none(),
            to_source,
            to_target,
        };

        let receiving = outcome(of_target).inspect_err(|failure| self.note_failure_of_target(index, failure));
        let result = try_join(receiving, self.forward(&ends, &mut of_source, stillness)).await;

        // A target can be full before the source has reported its size, which explains the failure.
        let measuring = async {
            while let Ok(frame) = of_source.next().await {
                if let VolumeFrame::Control(ControlMessage::Progress(progress)) = frame {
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
        ends: &TransferStreams,
        of_source: &mut NodeReceiver,
        stillness: QuiesceMode,
    ) -> Result<VolumeCommandOutcome, Failure> {
        let mut is_holding = false;
        let mut is_counted = false;
        let mut is_held = stillness == QuiesceMode::Paused;

        loop {
            let frame = tokio::select! {
                biased;
                () = self.reach(|stage| matches!(stage, TransferStage::Finishing)), if is_counted && !is_held => {
                    drop(ends.to_source.send(VolumeFrame::Control(ControlMessage::Held)).await);
                    is_held = true;
                    continue;
                }
                frame = of_source.next() => frame?,
            };

            // No pod is stopped before the size of an old directory is known, which may be too large.
            let is_measured =
                !ends.is_old || matches!(frame, VolumeFrame::Control(ControlMessage::Progress(_)));

            match frame {
                VolumeFrame::Data(_) => drop(ends.to_target.send(frame).await),
                VolumeFrame::Control(ControlMessage::Progress(progress)) => self.report(ends.index, progress),
                VolumeFrame::Control(ControlMessage::Hold) => is_holding = true,
                VolumeFrame::Control(ControlMessage::Done(outcome)) if is_held => return Ok(outcome),
                VolumeFrame::Control(ControlMessage::Done(_)) => {
                    return Err(Failure::new(
                        FailureCode::Other,
                        "a node has ended a transfer before the pods were stopped",
                    ));
                }
                VolumeFrame::Control(_) => {}
            }

            if is_holding && is_measured && !std::mem::replace(&mut is_counted, true) {
                self.holding.send_modify(|count| *count += 1);
            }
        }
    }

    async fn reach(&self, is_reached: fn(&TransferStage) -> bool) {
        drop(
            self.status
                .subscribe()
                .wait_for(|status| is_reached(&status.stage))
                .await,
        );
    }

    fn note_failure_of_target(&self, index: usize, failure: &Failure) {
        if failure.summary().contains(NO_SPACE) {
            self.status.send_modify(|status| status.overfull = Some(index));
        }
    }

    fn enter(&self, stage: TransferStage) {
        self.status.send_modify(|status| status.stage = stage);
    }

    /// The executor looks at the progress by itself, so nothing is woken.
    fn report(&self, index: usize, progress: CommandProgress) {
        self.status.send_if_modified(|status| {
            // A node that waits repeats an empty progress.
            status
                .progress
                .get_mut(index)
                .filter(|_| progress != CommandProgress::default())
                .into_iter()
                .for_each(|own| *own = progress);

            false
        });
    }
}

fn merged(mut outcomes: Vec<VolumeCommandOutcome>) -> VolumeCommandOutcome {
    VolumeCommandOutcome {
        warnings: outcomes
            .iter_mut()
            .flat_map(|one| one.warnings.drain(..))
            .collect(),
        ..VolumeCommandOutcome::default()
    }
}

fn incomplete() -> Failure {
    Failure::new(FailureCode::Usage, "the record of the operation is incomplete")
        .fix("use the commands to create operations")
}
