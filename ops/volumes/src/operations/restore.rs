//! Executes `kontiki restore` in a running cluster: the objects, and the operations that restore the data of their claims.
//!
//! 1. A restore with volumes writes the record of its objects, which `kontiki volume wait` follows from then on.
//! 2. The crate `kontiki-backup` loads the earlier state, and plans the objects.
//! 3. The claims are made ready, and each group of them gets a record.
//! 4. One transaction writes the objects and these records, and ends the first record. If the objects need several
//!    transactions, a journal has all of these writes, and any server completes it.
//!
//! So the objects are never restored unless the operations on their data exist, which any server continues. A restore that is
//! interrupted before step 4 is not continued: it would replace objects at a time that no user has chosen.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `claims` | step 3 |
//! | `of_objects` | the first record, and the writes that step 4 adds to the objects |

mod claims;
mod of_objects;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use command::failure::{Failure, FailureCode};
use futures::future::BoxFuture;
use kontiki_backup::restore::{
    ObjectRestore, PendingRestore, RequestedData, RestoreError, RestoreReport, ServerRestoreRequest,
    ServerRestoreResponse,
};
use kontiki_backup::schedule::BackupRunner;
use raft_store::Transaction;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use self::claims::ClaimPreparation;
pub use self::claims::{delete_new_claim, failure_code};
pub use self::of_objects::OF_OBJECTS;
pub(super) use self::of_objects::is_in_journal;
use super::environment::OperationEnv as _;
use super::foreign_password;
use super::live::LiveOperationEnv;
use super::objects::{ConditionalWrite, ObjectLookup};
use crate::context::{SchedulerFilters, VolumeOpsContext};

/// The time between two signs of life. The leader gives up a record that has none for 20 seconds.
const BEAT_EVERY: Duration = Duration::from_secs(4);
/// How often a write of records is tried while other servers or users change them.
const UPDATES_MAX: usize = 10;

/// One request in this server.
struct RunningRestore {
    live: Arc<LiveOperationEnv>,
    backups: BackupRunner,
    request: ServerRestoreRequest,
    progress: watch::Sender<String>,
}

/// Executes the requests side by side, for as long as it is polled.
pub fn serve(
    context: VolumeOpsContext,
    filters: Arc<SchedulerFilters<'static>>,
    backups: BackupRunner,
    mut requests: mpsc::Receiver<PendingRestore>,
) -> BoxFuture<'static, ()> {
    let live = Arc::new(LiveOperationEnv::new(context, filters));

    Box::pin(async move {
        let mut running = JoinSet::new();

        while let Some(pending) = requests.recv().await {
            while running.try_join_next().is_some() {}

            let restore = Arc::new(RunningRestore {
                live: live.clone(),
                backups: backups.clone(),
                request: pending.request,
                progress: pending.progress,
            });

            running.spawn(async move {
                let result = restore.run(pending.keyring).await;

                if pending.response.send(result).is_err() {
                    tracing::info!(
                        id = restore.request.id,
                        "the client of a restore has not waited for the response"
                    );
                }
            });
        }
    })
}

impl RunningRestore {
    async fn run(
        self: &Arc<Self>,
        keyring: access::seal::Keyring,
    ) -> Result<ServerRestoreResponse, RestoreError> {
        let request = &self.request;

        if request.volumes {
            self.begin().await?;
        }

        let own = self.clone();
        let restoring = tasks::spawn_blocking(move || own.restore(keyring));

        let ended = tokio::select! {
            ended = restoring => ended,
            () = self.beat() => unreachable!("the signs of life have no end"),
        };

        let result = ended.unwrap_or_else(|error| {
            let failure = Failure::new(FailureCode::Other, "the restore was interrupted").why(error);
            Err(RestoreError::Unconfirmed { failure })
        });

        match &result {
            Ok(ServerRestoreResponse { objects, data }) => {
                self.update(&|now| {
                    of_objects::release(now, &data.operations, objects.undo_revision, self.live.now())
                })
                .await;
            }
            Err(error) => {
                let failure = Failure::from(error.clone());
                self.update(&|now| of_objects::fail(now, &request.id, &failure, self.live.now()))
                    .await;
            }
        }

        result
    }

    /// Refuses what would leave the objects without their data, and writes the record of the objects.
    async fn begin(&self) -> Result<(), Failure> {
        let now = self.live.context.current().await?;
        let writes = of_objects::begin(&now, &self.request)?;

        if !writes.is_empty() && !self.live.commit(writes, None).await? {
            return Err(of_objects::used(&self.request.id));
        }

        Ok(())
    }

    /// It blocks.
    fn restore(&self, keyring: access::seal::Keyring) -> Result<ServerRestoreResponse, RestoreError> {
        let request = &self.request;
        let context = &self.live.context;

        let source = ObjectRestore::find(
            &self.backups,
            &context.server_dir,
            request,
            keyring,
            &|progress| {
                self.progress.send_replace(progress.to_string());
            },
        )?;

        let destination = source.volume_destination().map(ToOwned::to_owned);
        let mut claims = ClaimPreparation::new(&context.client, request, source.moment(), destination);
        let mut data = RequestedData::default();

        let written = source.write(&mut |restored| {
            if !request.volumes {
                return Ok(Transaction::default());
            }

            let preparing = self.final_writes(&mut claims, restored, source.foreign_password());
            let (transaction, requested) = Handle::current().block_on(preparing)?;
            data = requested;
            Ok(transaction)
        });

        if let Err(RestoreError::NothingRestored { .. }) = &written {
            Handle::current().block_on(delete_new_claim(&context.client, request, claims.new_claim()));
        }

        Ok(ServerRestoreResponse {
            objects: written?,
            data,
        })
    }

    async fn final_writes(
        &self,
        claims: &mut ClaimPreparation<'_>,
        restored: &RestoreReport,
        foreign_password: Option<&str>,
    ) -> Result<(Transaction, RequestedData), Failure> {
        let context = &self.live.context;
        let request = &self.request;

        // No claim is enlarged or created for a restore that has been cancelled.
        let before = context.current().await?;
        of_objects::running(&before, request)?;
        let (records, mut data) = claims.prepare(&before, restored).await?;

        let mut config_maps = Vec::new();

        for (id, record) in of_objects::numbered(request, records) {
            let mut config_map = record.config_map(&id);

            if let Some(password) = foreign_password {
                foreign_password::attach(&mut config_map, password, context.keyring());
            }

            config_maps.push(config_map);
            data.operations.push(id);
        }

        let now = context.current().await?;
        let writes = of_objects::finish(&now, request, config_maps, &data.untouched, self.live.now())?;
        Ok((self.live.transaction(writes, None)?, data))
    }

    /// Never ends.
    async fn beat(&self) {
        loop {
            tokio::time::sleep(BEAT_EVERY).await;
            let line = self.progress.borrow().clone();
            self.update(&|now| of_objects::beat(now, &self.request.id, &line, self.live.now()))
                .await;
        }
    }

    /// Commits a change of records. If that fails, the leader finds them silent, and ends or releases them.
    async fn update(&self, change: &(dyn Fn(&dyn ObjectLookup) -> Vec<ConditionalWrite> + Sync)) {
        if !self.request.volumes || self.request.dry_run {
            return;
        }

        if let Err(failure) = self.try_update(change).await {
            tracing::warn!(
                id = self.request.id,
                failure = failure.summary(),
                "cannot update the records of a restore"
            );
        }
    }

    async fn try_update(
        &self,
        change: &(dyn Fn(&dyn ObjectLookup) -> Vec<ConditionalWrite> + Sync),
    ) -> Result<(), Failure> {
        for _ in 0..UPDATES_MAX {
            let writes = change(&self.live.context.current().await?);

            if writes.is_empty() || self.live.commit(writes, None).await? {
                return Ok(());
            }
        }

        Err(Failure::new(
            FailureCode::Conflict,
            "other writers keep changing them",
        ))
    }
}
