//! Checks each volume command against the volume and its pods, gives it a turn, and runs its steps.
//!
//! A volume command can arrive late, from a server whose attempt has been given up. Before the node replaces or discards data, it
//! therefore reads the volume itself and looks for pods that have the data. If the API does not answer, the data stays.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ::controller_runtime::{ResourceType, failure};
use api_objects::datasets::Dataset;
use api_objects::directories;
use jiff::Timestamp;
use json_tree::Value;
use k8s_openapi::api::core::v1::PersistentVolume;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_util::sync::CancellationToken;
use volume_data::jobs::{BackupVolume, ScratchSpace, SourceVolume, WorkerJob};
use volume_data::volume_commands::{
    BackupSource, QuiesceMode, TargetDataset, VolumeCommand, VolumeCommandOutcome,
};
use volume_data::worker::VolumeWorker;

use super::error::VolumeCommandError;
use super::hooks;
use super::pause::{PauseTarget, VolumePause};
use super::relay::{self, PauseOwner};
use super::stream::{self, CommandStream};
use crate::context::AgentContext;
use crate::locks::KeyedGuard;
use crate::pod_table::PodTable;
use crate::request::{SHORT, within};
use crate::volumes;
use crate::volumes::datasets::{self, DatasetLock, OpenDataset};

/// Volume commands that run or wait. Servers send a few for each operation.
const COMMANDS_MAX: usize = 256;
/// Processes for backups, for restores and for sending. Each may take 300 MB. Every kind has its own turns, so that none starves
/// another.
const WORKERS_MAX: usize = 2;
/// Backups of volumes that hold at most this much have one further turn, so that they need not wait for two large ones.
const SMALL_BYTES_MAX: u64 = 1 << 30;
/// Processes that receive, and need little memory. They never wait for a turn: the sender has one, for which others wait.
const RECEIVERS_MAX: usize = 64;
/// Pause between two looks for the pods of a dataset. It adds to the downtime of a move.
const IDLE_POLL: Duration = Duration::from_millis(100);

/// The volume commands of one agent.
pub struct VolumeCommandExecutor {
    shared: Arc<AgentContext>,
    pods: PodTable,
    stop: CancellationToken,
    all: Semaphore,
    backups: Semaphore,
    small_backups: Semaphore,
    restores: Semaphore,
    senders: Semaphore,
    receivers: Semaphore,
}

impl VolumeCommandExecutor {
    /// `stop` cancels all volume commands.
    pub fn new(shared: Arc<AgentContext>, pods: PodTable, stop: CancellationToken) -> Self {
        let [all, backups, restores, senders, receivers] =
            [COMMANDS_MAX, WORKERS_MAX, WORKERS_MAX, WORKERS_MAX, RECEIVERS_MAX].map(Semaphore::new);

        VolumeCommandExecutor {
            shared,
            pods,
            stop,
            all,
            backups,
            small_backups: Semaphore::new(1),
            restores,
            senders,
            receivers,
        }
    }

    /// Executes the volume command of a stream, which must be that of a server.
    pub async fn serve(&self, stream: impl AsyncRead + AsyncWrite) {
        let work = |command: VolumeCommand, mut link: CommandStream| async move {
            let lost = link.lost.clone();
            let mut pause = None;

            let result = lost
                .run_until_cancelled(Box::pin(self.execute(command, &mut link, &mut pause)))
                .await;

            // The worker has ended. The server learns the result when the pods have continued and their hooks have run.
            let report = match &mut pause {
                Some(pause) => pause.end().await.map(Some),
                None => Ok(None),
            };

            let mut outcome = result.unwrap_or(Err(VolumeCommandError::Lost))?;

            if let Some(report) = report? {
                outcome.pause_ms =
                    u64::try_from(report.frozen_for.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);

                outcome.warnings.extend(report.warnings);
            }

            Ok(outcome)
        };

        stream::serve(stream, self.stop.child_token(), work).await;
    }

    async fn execute(
        &self,
        command: VolumeCommand,
        link: &mut CommandStream,
        pause: &mut Option<VolumePause>,
    ) -> Result<VolumeCommandOutcome, VolumeCommandError> {
        let _counted = self.all.try_acquire().map_err(|_| VolumeCommandError::Busy {
            limit: COMMANDS_MAX,
            what: "orders",
        })?;

        let places = places(&command)?;

        let subject = PauseTarget {
            shared: Arc::clone(&self.shared),
            pods: self.pods.clone(),
            places,
        };

        match command {
            VolumeCommand::Backup(sources) => {
                let _turn = self.turn_to_back_up(&subject).await;
                let _guards = self.exclude(&subject).await;

                self.back_up(link, sources, pause.insert(VolumePause::new(subject).await?))
                    .await
            }
            VolumeCommand::Restore {
                target,
                key,
                snapshot,
            } => {
                let _turn = turn(&self.restores).await;
                let _guards = self.exclude(&subject).await;

                self.fill(link, &subject, &target, |files| WorkerJob::Restore {
                    files,
                    key,
                    snapshot,
                })
                .await
            }
            VolumeCommand::Send { place, stillness } => {
                let turn = turn(&self.senders).await;
                let opened = self.open(&place).await?;

                let job = |source| WorkerJob::Send {
                    source,
                    scratch: scratch(&opened),
                    stillness,
                };

                if stillness == QuiesceMode::Stopped {
                    return work(link, &job(source(&opened, None)), PauseOwner::Server(Some(turn))).await;
                }

                let pause = pause.insert(VolumePause::new(subject).await?);
                work(link, &job(source(&opened, Some(pause))), PauseOwner::Node(pause)).await
            }
            VolumeCommand::SendKept { place, changed } => {
                let _turn = turn(&self.senders).await;
                let _guards = self.exclude(&subject).await;
                let opened = self.open_kept(&subject, &place, changed).await?;

                let job = WorkerJob::Send {
                    source: source(&opened, None),
                    scratch: scratch(&opened),
                    stillness: QuiesceMode::Paused,
                };

                let sent = work(
                    link,
                    &job,
                    PauseOwner::Node(pause.insert(VolumePause::new(subject).await?)),
                )
                .await;

                drop(opened);

                if let Err(error) = datasets::lock(&self.shared, &place).await.give_back().await {
                    tracing::debug!(%error, "failed to set old data aside again, which the sweep repeats");
                }

                sent
            }
            VolumeCommand::LastChange(place) => self.last_change(place).await,
            VolumeCommand::Receive(target) => {
                let busy = VolumeCommandError::Busy {
                    limit: RECEIVERS_MAX,
                    what: "incoming volumes",
                };

                let _turn = self.receivers.try_acquire().map_err(|_| busy)?;
                let _guards = self.exclude(&subject).await;

                self.fill(link, &subject, &target, |files| WorkerJob::Receive { files })
                    .await
            }
            VolumeCommand::AwaitIdle(place) => self
                .await_idle(&subject, &place)
                .await
                .map(|()| VolumeCommandOutcome::default()),
            VolumeCommand::Retire(place) => {
                let _guards = self.exclude(&subject).await;
                self.unneeded(&subject, &place).await?.retire().await?;

                // An undo may follow at once. The periodic report repeats this.
                if let Err(error) = datasets::deleted::report(&self.shared).await {
                    tracing::debug!(%error, "failed to report retired data");
                }

                Ok(VolumeCommandOutcome::default())
            }
            VolumeCommand::Discard(place) => {
                let _guards = self.exclude(&subject).await;
                self.unneeded(&subject, &place).await?.discard().await?;
                Ok(VolumeCommandOutcome::default())
            }
        }
    }

    async fn turn_to_back_up(&self, subject: &PauseTarget) -> SemaphorePermit<'_> {
        let used: Option<u64> = subject
            .places
            .iter()
            .map(|place| datasets::used_bytes(&self.shared, place))
            .sum();

        tokio::select! {
            biased;
            turn = turn(&self.backups) => turn,
            turn = turn(&self.small_backups), if used.is_some_and(|used| used <= SMALL_BYTES_MAX) => turn,
        }
    }

    async fn last_change(&self, place: Dataset) -> Result<VolumeCommandOutcome, VolumeCommandError> {
        let opened = datasets::lock(&self.shared, &place).await.open().await?;
        let opened = opened.ok_or(VolumeCommandError::Missing { volume: place.volume })?;

        Ok(VolumeCommandOutcome {
            last_change: datasets::last_change(opened).await,
            ..VolumeCommandOutcome::default()
        })
    }

    /// Waits for the other volume commands that back up, fill or remove the same data, such as an attempt whose server is gone.
    async fn exclude(&self, subject: &PauseTarget) -> Vec<KeyedGuard> {
        let mut guards = Vec::new();

        for place in &subject.places {
            guards.push(
                self.shared
                    .locks
                    .lock(&format!("order/{}", place.directory()))
                    .await,
            );
        }

        guards
    }

    async fn back_up(
        &self,
        link: &mut CommandStream,
        sources: Vec<BackupSource>,
        pause: &mut VolumePause,
    ) -> Result<VolumeCommandOutcome, VolumeCommandError> {
        let mut volumes = Vec::new();
        let mut all = Vec::new();

        for mut wanted in sources {
            let opened = self.open(&wanted.place).await?;

            // A directory can hold more than its size, and a restore may give its files a volume with a limit.
            let size = match opened.size {
                0 => {
                    datasets::used_bytes(&self.shared, &wanted.place).map_or(0, |used| used.saturating_mul(2))
                }
                size => size,
            };

            wanted.raise_size(size);

            volumes.push(BackupVolume {
                source: source(&opened, Some(pause)),
                key: wanted.key,
                tags: wanted.tags,
            });

            all.push(opened);
        }

        let scratch = scratch(all.first().ok_or(VolumeCommandError::InvalidVolumes)?);

        let job = WorkerJob::Backup {
            volumes,
            scratch,
            host: self.shared.options.node_name.clone(),
        };

        work(link, &job, PauseOwner::Node(pause)).await
    }

    /// Creates a dataset, and has a worker write its files. No pod can get it before it is complete.
    async fn fill(
        &self,
        link: &mut CommandStream,
        subject: &PauseTarget,
        target: &TargetDataset,
        job: impl FnOnce(PathBuf) -> WorkerJob,
    ) -> Result<VolumeCommandOutcome, VolumeCommandError> {
        let lock = self.unneeded(subject, &target.place).await?;

        let opened = lock
            .create(target.bytes, target.file_system.as_deref(), true)
            .await?;

        drop(lock);
        let job = job(opened.files.clone());

        let filled = tokio::select! {
            outcome = work(link, &job, PauseOwner::Server(None)) => Ok(outcome?),
            error = datasets::overflow(&self.shared, &target.place, target.bytes) => Err(error),
        };

        let outcome = match filled {
            Ok(outcome) => outcome,
            Err(error) => {
                drop(opened);

                // The disk needs the space now. The sweep repeats a removal that fails.
                let _ = datasets::lock(&self.shared, &target.place).await.discard().await;
                return Err(error.into());
            }
        };

        datasets::lock(&self.shared, &target.place)
            .await
            .complete(opened)
            .await?;

        Ok(outcome)
    }

    /// Opens the dataset that a volume names. A volume that no pod has used yet gets an empty one.
    async fn open(&self, place: &Dataset) -> Result<OpenDataset, VolumeCommandError> {
        let lock = datasets::lock(&self.shared, place).await;

        let volume = self
            .shared
            .objects
            .required(&ResourceType::of::<PersistentVolume>(), "", &place.volume)
            .await?;

        if Dataset::of(&volume).as_ref() != Some(place) {
            return Err(VolumeCommandError::NotNamed {
                directory: place.directory(),
            });
        }

        // A dataset that came back now would not be set aside again, and an undelete would not find it.
        if directories::is_released(&volume, &self.shared.options.node_name) {
            return Err(VolumeCommandError::Deleted {
                volume: place.volume.clone(),
            });
        }

        volumes::check_node(&self.shared, &volume["spec"]).await?;

        if let Some(opened) = lock.open().await? {
            return Ok(opened);
        }

        // This brings back the data of an undeleted volume, and fails if the volume has lost its data.
        lock.open_for_pod(&volume, None).await?;

        lock.open().await?.ok_or_else(|| VolumeCommandError::Missing {
            volume: place.volume.clone(),
        })
    }

    /// Opens a dataset that no volume names. One that was replaced while this node was away has no time of its last change.
    async fn open_kept(
        &self,
        subject: &PauseTarget,
        place: &Dataset,
        changed: Option<Timestamp>,
    ) -> Result<OpenDataset, VolumeCommandError> {
        let lock = self.unneeded(subject, place).await?;

        let opened = match changed {
            Some(changed) => lock.open_kept(changed).await?,
            None => lock.open().await?,
        };

        opened.ok_or_else(|| VolumeCommandError::NotKept {
            directory: place.directory(),
        })
    }

    /// Locks a dataset that may be replaced or removed: no pod has it, and the server confirms that its volume does not name
    /// it.
    async fn unneeded(
        &self,
        subject: &PauseTarget,
        place: &Dataset,
    ) -> Result<DatasetLock<'_>, VolumeCommandError> {
        let lock = datasets::lock(&self.shared, place).await;
        let directory = place.directory();
        let client = self.shared.objects.client();
        let volumes = ResourceType::of::<PersistentVolume>();

        match within(SHORT, client.get::<Value>(&volumes, "", &place.volume)).await {
            Ok(volume) if Dataset::of(&volume).as_ref() == Some(place) => {
                return Err(VolumeCommandError::Named { directory });
            }
            Err(error) if !failure::is_not_found(&error) || failure::is_unserved(&error) => {
                return Err(VolumeCommandError::Unchecked {
                    volume: place.volume.clone(),
                    error: Box::new(error),
                });
            }
            _ => {}
        }

        match subject.uids().await?.pop_first() {
            Some(uid) => Err(VolumeCommandError::InUse { directory, uid }),
            None => Ok(lock),
        }
    }

    /// Waits until no pod has the dataset, and no container of a pod that had it runs.
    async fn await_idle(&self, subject: &PauseTarget, place: &Dataset) -> Result<(), VolumeCommandError> {
        let mut seen = BTreeSet::new();

        loop {
            let lock = datasets::lock(&self.shared, place).await;
            let uids = subject.uids().await?;
            let is_released = uids.is_empty() && !lock.is_used_by_pods().await?;
            drop(lock);
            seen.extend(uids);

            if is_released
                && !hooks::running(&self.shared)
                    .await?
                    .keys()
                    .any(|uid| seen.contains(uid))
            {
                return Ok(());
            }

            tokio::time::sleep(IDLE_POLL).await;
        }
    }
}

/// The dataset of each volume of a command, in ascending order.
fn places(command: &VolumeCommand) -> Result<Vec<Dataset>, VolumeCommandError> {
    let mut places = match command {
        VolumeCommand::Backup(sources) => sources.iter().map(|source| source.place.clone()).collect(),
        VolumeCommand::Restore { target, .. } | VolumeCommand::Receive(target) => vec![target.place.clone()],
        VolumeCommand::Send { place, .. }
        | VolumeCommand::SendKept { place, .. }
        | VolumeCommand::LastChange(place)
        | VolumeCommand::AwaitIdle(place)
        | VolumeCommand::Retire(place)
        | VolumeCommand::Discard(place) => {
            vec![place.clone()]
        }
    };

    if let Some(place) = places.iter().find(|place| !place.is_valid()) {
        return Err(VolumeCommandError::InvalidPlace {
            directory: place.directory(),
        });
    }

    places.sort();
    let is_repeated = places.windows(2).any(|pair| pair[0].volume == pair[1].volume);

    if places.is_empty() || is_repeated {
        Err(VolumeCommandError::InvalidVolumes)
    } else {
        Ok(places)
    }
}

async fn turn(turns: &Semaphore) -> SemaphorePermit<'_> {
    turns.acquire().await.expect("the semaphore is never closed")
}

/// A pre hook may freeze the file system, and a reflink would then wait for the post hook.
fn source(opened: &OpenDataset, pause: Option<&VolumePause>) -> SourceVolume {
    let reflinks = opened
        .scratch
        .clone()
        .filter(|_| !pause.is_some_and(VolumePause::expects_hook));

    SourceVolume {
        files: opened.files.clone(),
        reflinks,
    }
}

fn scratch(opened: &OpenDataset) -> ScratchSpace {
    ScratchSpace {
        directory: opened.host_scratch.clone(),
        bytes_max: opened.host_scratch_bytes,
    }
}

/// Runs a worker to its end. Dropping the future kills it.
async fn work(
    link: &mut CommandStream,
    job: &WorkerJob,
    holder: PauseOwner<'_>,
) -> Result<VolumeCommandOutcome, VolumeCommandError> {
    let VolumeWorker {
        mut input,
        mut output,
        mut process,
    } = VolumeWorker::spawn(job)
        .await
        .map_err(VolumeCommandError::Spawn)?;

    match relay::run(link, (&mut input, &mut output), holder).await? {
        Some(outcome) => Ok(outcome),
        None => Err(VolumeCommandError::Worker(process.failure().await)),
    }
}
