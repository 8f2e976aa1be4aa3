//! Executes one attempt on the server that its record names: runs the volume commands, and commits the steps that
//! `plan::attempt` decides.
//!
//! A server that cannot write its signs of life ends its volume commands before the leader gives the attempt up, so that they
//! do not compete with those of the next attempt. The data does not depend on this timing: the switch requires the version of
//! the record that this server has read.

use std::sync::Arc;
use std::time::Duration;

use command::failure::{Failure, FailureCode};
use futures::StreamExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use volume_data::volume_commands::VolumeCommand;

use super::environment::OperationEnv;
use super::objects::{CONFIG_MAPS, ConditionalWrite};
use super::plan::attempt::{
    self, AbortReason, AttemptAction, AttemptInputs, TransferStage, TransferStatus, VolumeUsers,
};
use super::plan::pods::PodDeletion;
use super::record::{CANCEL, OperationPhase, OperationRecord, StoredOperation};
use super::transfer::{self, VolumeTransfer};

/// A server that has written nothing for this time ends its volume commands, before the leader gives the attempt up.
const LEASE: Duration = Duration::from_secs(15);
/// The time between two looks at the objects while the pods run, and while they are stopped.
const LOOK_EVERY: Duration = Duration::from_millis(500);
const LOOK_EVERY_LOCKED: Duration = Duration::from_millis(200);
/// A command that has shown no sign of life for this time is gone. It shows one every few seconds.
const COMMAND_SILENCE_MAX: Duration = Duration::from_secs(30);
/// Requests to delete pods at a time.
const DELETIONS_MAX: usize = 16;

struct AttemptExecutor<'a> {
    environment: &'a dyn OperationEnv,
    /// The last version that was read.
    operation: StoredOperation,
    transfer_status: &'a watch::Sender<TransferStatus>,
    written: Instant,
    /// When the sign of life of the command last changed.
    followed: Instant,
    locked: Option<(VolumeUsers, Instant)>,
    /// Whether a volume may name the new data.
    may_have_switched: bool,
}

/// Executes an attempt that has not begun, until it has ended or is no longer this server's.
pub(super) async fn run(
    environment: Arc<dyn OperationEnv>,
    operation: StoredOperation,
) -> Result<(), Failure> {
    let record = OperationRecord {
        beat: 1,
        ..operation.record.clone()
    };

    let written = Instant::now();

    if !environment
        .commit(vec![operation.write(record.clone(), environment.now())], None)
        .await?
    {
        return Ok(());
    }

    let transfer_status = Arc::new(watch::Sender::new(TransferStatus::default()));

    // The data flows while this task waits for the store.
    let transferring = AbortOnDropHandle::new(tasks::spawn({
        let environment = environment.clone();
        let record = record.clone();
        let transfer_status = transfer_status.clone();
        async move {
            VolumeTransfer::new(&*environment, &record, &transfer_status)
                .run()
                .await
        }
    }));

    let mut attempt = AttemptExecutor {
        environment: &*environment,
        operation,
        transfer_status: &transfer_status,
        written,
        followed: written,
        locked: None,
        may_have_switched: false,
    };

    let is_ended_here = attempt.follow().await;
    transferring.abort();

    if let Err(error) = transferring.await
        && error.is_panic()
    {
        std::panic::resume_unwind(error.into_panic());
    }

    // The leader may have had the new data removed before the volume commands of this server created it.
    if !is_ended_here && !attempt.may_have_switched {
        for (node, target) in record.claims.iter().filter_map(|claim| claim.target()) {
            drop(
                timeout(
                    LEASE,
                    transfer::execute(&*environment, node, VolumeCommand::Discard(target.place)),
                )
                .await,
            );
        }
    }

    Ok(())
}

/// Deletes pods, and returns the first failure.
pub(super) async fn delete_pods(
    environment: &dyn OperationEnv,
    deletions: Vec<PodDeletion>,
) -> Result<(), Failure> {
    let requests: Vec<_> = deletions
        .into_iter()
        .map(|deletion| environment.delete_pod(deletion))
        .collect();

    let results: Vec<_> = futures::stream::iter(requests)
        .buffer_unordered(DELETIONS_MAX)
        .collect()
        .await;

    results.into_iter().collect()
}

impl AttemptExecutor<'_> {
    /// Returns whether this server has ended the attempt in the store.
    async fn follow(&mut self) -> bool {
        let mut changes = self.transfer_status.subscribe();

        while self.written.elapsed() < LEASE {
            changes.mark_unchanged();
            let Some(step) = self.next() else { return false };
            let is_last = matches!(step, AttemptAction::Switch(_) | AttemptAction::End(_));
            self.may_have_switched |= matches!(step, AttemptAction::Switch(_));

            let is_applied = match step {
                AttemptAction::Commit(writes)
                | AttemptAction::Switch(writes)
                | AttemptAction::End(writes) => self.commit(writes).await,
                AttemptAction::DeletePods(deletions) => {
                    match delete_pods(self.environment, deletions).await {
                        Err(failure) if failure.code() == FailureCode::Permission as u8 => {
                            return self.fail(failure).await;
                        }
                        _ => false,
                    }
                }
                AttemptAction::Proceed => self.transfer_status.send_if_modified(|status| {
                    let is_waiting = matches!(status.stage, TransferStage::Filled);

                    if is_waiting {
                        status.stage = TransferStage::Draining;
                    }

                    is_waiting
                }),
                AttemptAction::Wait => false,
            };

            if is_applied && is_last {
                return true;
            }

            if !is_applied {
                let pause = if self.locked.is_some() {
                    LOOK_EVERY_LOCKED
                } else {
                    LOOK_EVERY
                };

                drop(timeout(pause, changes.changed()).await);
            }
        }

        false
    }

    /// `None` if the attempt has ended.
    fn next(&mut self) -> Option<AttemptAction> {
        let objects = self.environment.objects();

        let Some(operation) = StoredOperation::read(&*objects, &self.operation.id) else {
            // A deletion cancels. The record comes back, because only it leads to the cleanup.
            let mut object = self.operation.record.config_map(&self.operation.id);
            object["data"][CANCEL] = "true".into();

            return Some(AttemptAction::Commit(vec![ConditionalWrite::put(
                CONFIG_MAPS,
                object,
            )]));
        };

        let own = &self.operation.record;
        let read = &operation.record;

        if !read.phase.is_running() || read.attempt != own.attempt || read.claims != own.claims {
            return None;
        }

        if operation.followed() != self.operation.followed() {
            self.followed = Instant::now();
        }

        if operation.followed().is_some()
            && self.followed.elapsed() > COMMAND_SILENCE_MAX
            && !operation.is_cancelled()
        {
            return Some(AttemptAction::Commit(vec![operation.cancel()]));
        }

        if read.phase == OperationPhase::Stopping && self.locked.is_none() {
            self.locked = Some((VolumeUsers::of(&*objects, read), Instant::now()));
        }

        let transfer_status = self.transfer_status.borrow().clone();

        let inputs = AttemptInputs {
            now: self.environment.now(),
            transfer_status: &transfer_status,
            since_write: self.written.elapsed(),
            locked: self.locked.as_ref().map(|(users, at)| (users, at.elapsed())),
            is_store_full: self.environment.is_store_full(),
        };

        let step = attempt::next(&*objects, &operation, &inputs);
        self.operation = operation;
        Some(step)
    }

    async fn fail(&mut self, failure: Failure) -> bool {
        let now = self.environment.now();

        let writes = attempt::roll_back(
            &*self.environment.objects(),
            &self.operation,
            AbortReason::Fail(failure),
            now,
        );

        self.commit(writes).await
    }

    async fn commit(&mut self, writes: Vec<ConditionalWrite>) -> bool {
        let began = Instant::now();

        let reply = timeout(
            LEASE.saturating_sub(self.written.elapsed()),
            self.environment.commit(writes, None),
        )
        .await;

        let is_applied = matches!(reply, Ok(Ok(true)));

        if is_applied {
            self.written = began;
        }

        is_applied
    }
}
