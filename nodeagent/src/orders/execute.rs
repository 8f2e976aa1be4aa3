//! Checks each order against the volume and its pods, gives it a turn, and runs its steps.
//!
//! An order can arrive late, from a server whose attempt has been given up. Before the node replaces or discards data, it
//! therefore reads the volume itself and looks for pods that have the data. If the API does not answer, the data stays.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ::runtime::{Resource, failure};
use api_objects::copies::VolumeCopy;
use api_objects::directories;
use jiff::Timestamp;
use json_tree::Value;
use k8s_openapi::api::core::v1::PersistentVolume;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_util::sync::CancellationToken;
use volume_data::jobs::{BackupVolume, Job, Scratch, Source};
use volume_data::orders::{BackupSource, Order, Outcome, Stillness, Target};
use volume_data::worker::Worker;

use super::error::OrderError;
use super::hooks;
use super::pause::{Pause, Subject};
use super::relay::{self, Holder};
use super::stream::{self, Link};
use crate::locks::KeyedGuard;
use crate::pod_table::Pods;
use crate::request::{SHORT, within};
use crate::shared::Shared;
use crate::volumes;
use crate::volumes::copies::{self, CopyLock, Opened};

/// Orders that run or wait. Servers send a few for each operation.
const ORDERS_MAX: usize = 256;
/// Processes for backups, for restores and for sending. Each may take 300 MB. Every kind has its own turns, so that none starves
/// another.
const WORKERS_MAX: usize = 2;
/// Backups of volumes that hold at most this much have one further turn, so that they need not wait for two large ones.
const SMALL_BYTES_MAX: u64 = 1 << 30;
/// Processes that receive, and need little memory. They never wait for a turn: the sender has one, for which others wait.
const RECEIVERS_MAX: usize = 64;
/// Pause between two looks for the pods of a `VolumeCopy`. It adds to the downtime of a move.
const IDLE_POLL: Duration = Duration::from_millis(100);

/// The orders of one agent.
pub struct Orders {
    shared: Arc<Shared>,
    pods: Pods,
    stop: CancellationToken,
    all: Semaphore,
    backups: Semaphore,
    small_backups: Semaphore,
    restores: Semaphore,
    senders: Semaphore,
    receivers: Semaphore,
}

impl Orders {
    /// `stop` cancels all orders.
    pub fn new(shared: Arc<Shared>, pods: Pods, stop: CancellationToken) -> Self {
        let [all, backups, restores, senders, receivers] =
            [ORDERS_MAX, WORKERS_MAX, WORKERS_MAX, WORKERS_MAX, RECEIVERS_MAX].map(Semaphore::new);
        Orders {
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

    /// Executes the order of a stream, which must be that of a server.
    pub async fn serve(&self, stream: impl AsyncRead + AsyncWrite) {
        let work = |order: Order, mut link: Link| async move {
            let (lost, mut pause) = (link.lost.clone(), None);
            let result = lost.run_until_cancelled(Box::pin(self.execute(order, &mut link, &mut pause))).await;
            // The `Worker` has ended. The server learns the result when the pods have continued and their hooks have run.
            let report = match &mut pause {
                Some(pause) => pause.end().await.map(Some),
                None => Ok(None),
            };
            let mut outcome = result.unwrap_or(Err(OrderError::Lost))?;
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
        order: Order,
        link: &mut Link,
        pause: &mut Option<Pause>,
    ) -> Result<Outcome, OrderError> {
        let _counted =
            self.all.try_acquire().map_err(|_| OrderError::Busy { limit: ORDERS_MAX, what: "orders" })?;
        let places = places(&order)?;
        let subject = Subject { shared: Arc::clone(&self.shared), pods: self.pods.clone(), places };
        match order {
            Order::Backup(sources) => {
                let (_turn, _guards) = (self.turn_to_back_up(&subject).await, self.exclude(&subject).await);
                self.back_up(link, sources, pause.insert(Pause::new(subject).await?)).await
            }
            Order::Restore { target, key, snapshot } => {
                let (_turn, _guards) = (turn(&self.restores).await, self.exclude(&subject).await);
                self.fill(link, &subject, &target, |files| Job::Restore { files, key, snapshot }).await
            }
            Order::Send { place, stillness } => {
                let turn = turn(&self.senders).await;
                let opened = self.open(&place).await?;
                let job = |source| Job::Send { source, scratch: scratch(&opened), stillness };
                if stillness == Stillness::Stopped {
                    return work(link, &job(source(&opened, None)), Holder::Server(Some(turn))).await;
                }
                let pause = pause.insert(Pause::new(subject).await?);
                work(link, &job(source(&opened, Some(pause))), Holder::Node(pause)).await
            }
            Order::SendKept { place, changed } => {
                let (_turn, _guards) = (turn(&self.senders).await, self.exclude(&subject).await);
                let opened = self.open_kept(&subject, &place, changed).await?;
                let job = Job::Send {
                    source: source(&opened, None),
                    scratch: scratch(&opened),
                    stillness: Stillness::Paused,
                };
                let sent = work(link, &job, Holder::Node(pause.insert(Pause::new(subject).await?))).await;
                drop(opened);
                if let Err(error) = copies::lock(&self.shared, &place).await.give_back().await {
                    tracing::debug!(%error, "failed to set kept data aside again, which the sweep repeats");
                }
                sent
            }
            Order::LastChange(place) => self.last_change(place).await,
            Order::Receive(target) => {
                let busy = OrderError::Busy { limit: RECEIVERS_MAX, what: "incoming volumes" };
                let (_turn, _guards) =
                    (self.receivers.try_acquire().map_err(|_| busy)?, self.exclude(&subject).await);
                self.fill(link, &subject, &target, |files| Job::Receive { files }).await
            }
            Order::AwaitIdle(place) => self.await_idle(&subject, &place).await.map(|()| Outcome::default()),
            Order::Retire(place) => {
                let _guards = self.exclude(&subject).await;
                self.unneeded(&subject, &place).await?.retire().await?;
                // An undo may follow at once. The periodic report repeats this.
                if let Err(error) = copies::deleted::report(&self.shared).await {
                    tracing::debug!(%error, "failed to report retired data");
                }
                Ok(Outcome::default())
            }
            Order::Discard(place) => {
                let _guards = self.exclude(&subject).await;
                self.unneeded(&subject, &place).await?.discard().await?;
                Ok(Outcome::default())
            }
        }
    }

    async fn turn_to_back_up(&self, subject: &Subject) -> SemaphorePermit<'_> {
        let used: Option<u64> =
            subject.places.iter().map(|place| copies::used_bytes(&self.shared, place)).sum();
        tokio::select! {
            biased;
            turn = turn(&self.backups) => turn,
            turn = turn(&self.small_backups), if used.is_some_and(|used| used <= SMALL_BYTES_MAX) => turn,
        }
    }

    async fn last_change(&self, place: VolumeCopy) -> Result<Outcome, OrderError> {
        let opened = copies::lock(&self.shared, &place).await.open().await?;
        let opened = opened.ok_or(OrderError::Missing { volume: place.volume })?;
        Ok(Outcome { last_change: copies::last_change(opened).await, ..Outcome::default() })
    }

    /// Waits for the other orders that back up, fill or remove the same data, such as an attempt whose server is gone.
    async fn exclude(&self, subject: &Subject) -> Vec<KeyedGuard> {
        let mut guards = Vec::new();
        for place in &subject.places {
            guards.push(self.shared.locks.lock(&format!("order/{}", place.directory())).await);
        }
        guards
    }

    async fn back_up(
        &self,
        link: &mut Link,
        sources: Vec<BackupSource>,
        pause: &mut Pause,
    ) -> Result<Outcome, OrderError> {
        let (mut volumes, mut all) = (Vec::new(), Vec::new());
        for BackupSource { place, key, tags } in sources {
            let opened = self.open(&place).await?;
            volumes.push(BackupVolume { source: source(&opened, Some(pause)), key, tags });
            all.push(opened);
        }
        let scratch = scratch(all.first().ok_or(OrderError::InvalidVolumes)?);
        let job = Job::Backup { volumes, scratch, host: self.shared.options.node_name.clone() };
        work(link, &job, Holder::Node(pause)).await
    }

    /// Creates a `VolumeCopy`, and has a `Worker` write its files. No pod can get it before it is complete.
    async fn fill(
        &self,
        link: &mut Link,
        subject: &Subject,
        target: &Target,
        job: impl FnOnce(PathBuf) -> Job,
    ) -> Result<Outcome, OrderError> {
        let lock = self.unneeded(subject, &target.place).await?;
        let opened = lock.create(target.bytes, target.file_system.as_deref(), true).await?;
        drop(lock);
        let job = job(opened.files.clone());
        let filled = tokio::select! {
            outcome = work(link, &job, Holder::Server(None)) => Ok(outcome?),
            error = copies::overflow(&self.shared, &target.place, target.bytes) => Err(error),
        };
        let outcome = match filled {
            Ok(outcome) => outcome,
            Err(error) => {
                drop(opened);
                // The disk needs the space now. The sweep repeats a removal that fails.
                let _ = copies::lock(&self.shared, &target.place).await.discard().await;
                return Err(error.into());
            }
        };
        copies::lock(&self.shared, &target.place).await.complete(opened).await?;
        Ok(outcome)
    }

    /// Opens the `VolumeCopy` that a volume names. A volume that no pod has used yet gets an empty one.
    async fn open(&self, place: &VolumeCopy) -> Result<Opened, OrderError> {
        let lock = copies::lock(&self.shared, place).await;
        let volume =
            self.shared.objects.required(&Resource::of::<PersistentVolume>(), "", &place.volume).await?;
        if VolumeCopy::of(&volume).as_ref() != Some(place) {
            return Err(OrderError::NotNamed { directory: place.directory() });
        }
        // A `VolumeCopy` that came back now would not be set aside again, and an undelete would not find it.
        if directories::is_released(&volume, &self.shared.options.node_name) {
            return Err(OrderError::Deleted { volume: place.volume.clone() });
        }
        volumes::check_node(&self.shared, &volume["spec"]).await?;
        if let Some(opened) = lock.open().await? {
            return Ok(opened);
        }
        // This brings back the data of an undeleted volume, and fails if the volume has lost its data.
        lock.open_for_pod(&volume, None).await?;
        lock.open().await?.ok_or_else(|| OrderError::Missing { volume: place.volume.clone() })
    }

    /// Opens a `VolumeCopy` that no volume names. One that was replaced while this node was away has no time of its last change.
    async fn open_kept(
        &self,
        subject: &Subject,
        place: &VolumeCopy,
        changed: Option<Timestamp>,
    ) -> Result<Opened, OrderError> {
        let lock = self.unneeded(subject, place).await?;
        let opened = match changed {
            Some(changed) => lock.open_kept(changed).await?,
            None => lock.open().await?,
        };
        opened.ok_or_else(|| OrderError::NotKept { directory: place.directory() })
    }

    /// Locks a `VolumeCopy` that may be replaced or removed: no pod has it, and the server confirms that its volume does not name
    /// it.
    async fn unneeded(&self, subject: &Subject, place: &VolumeCopy) -> Result<CopyLock<'_>, OrderError> {
        let (lock, directory) = (copies::lock(&self.shared, place).await, place.directory());
        let (client, volumes) = (self.shared.objects.client(), Resource::of::<PersistentVolume>());
        match within(SHORT, client.get::<Value>(&volumes, "", &place.volume)).await {
            Ok(volume) if VolumeCopy::of(&volume).as_ref() == Some(place) => {
                return Err(OrderError::Named { directory });
            }
            Err(error) if !failure::is_not_found(&error) || failure::is_unserved(&error) => {
                return Err(OrderError::Unchecked { volume: place.volume.clone(), error: Box::new(error) });
            }
            _ => {}
        }
        match subject.uids().await?.pop_first() {
            Some(uid) => Err(OrderError::InUse { directory, uid }),
            None => Ok(lock),
        }
    }

    /// Waits until no pod has the `VolumeCopy`, and no container of a pod that had it runs.
    async fn await_idle(&self, subject: &Subject, place: &VolumeCopy) -> Result<(), OrderError> {
        let mut seen = BTreeSet::new();
        loop {
            let lock = copies::lock(&self.shared, place).await;
            let uids = subject.uids().await?;
            let is_released = uids.is_empty() && !lock.is_used_by_pods().await?;
            drop(lock);
            seen.extend(uids);
            if is_released && !hooks::running(&self.shared).await?.keys().any(|uid| seen.contains(uid)) {
                return Ok(());
            }
            tokio::time::sleep(IDLE_POLL).await;
        }
    }
}

/// The `VolumeCopy` of each volume of an order, in ascending order.
fn places(order: &Order) -> Result<Vec<VolumeCopy>, OrderError> {
    let mut places = match order {
        Order::Backup(sources) => sources.iter().map(|source| source.place.clone()).collect(),
        Order::Restore { target, .. } | Order::Receive(target) => vec![target.place.clone()],
        Order::Send { place, .. }
        | Order::SendKept { place, .. }
        | Order::LastChange(place)
        | Order::AwaitIdle(place)
        | Order::Retire(place)
        | Order::Discard(place) => {
            vec![place.clone()]
        }
    };
    if let Some(place) = places.iter().find(|place| !place.is_valid()) {
        return Err(OrderError::InvalidPlace { directory: place.directory() });
    }
    places.sort();
    let is_repeated = places.windows(2).any(|pair| pair[0].volume == pair[1].volume);
    if places.is_empty() || is_repeated { Err(OrderError::InvalidVolumes) } else { Ok(places) }
}

async fn turn(turns: &Semaphore) -> SemaphorePermit<'_> {
    turns.acquire().await.expect("the semaphore is never closed")
}

/// A pre hook may freeze the file system, and a reflink would then wait for the post hook.
fn source(opened: &Opened, pause: Option<&Pause>) -> Source {
    let reflinks = opened.scratch.clone().filter(|_| !pause.is_some_and(Pause::expects_hook));
    Source { files: opened.files.clone(), reflinks }
}

fn scratch(opened: &Opened) -> Scratch {
    Scratch { directory: opened.host_scratch.clone(), bytes_max: opened.host_scratch_bytes }
}

/// Runs a `Worker` to its end. Dropping the future kills it.
async fn work(link: &mut Link, job: &Job, holder: Holder<'_>) -> Result<Outcome, OrderError> {
    let Worker { mut input, mut output, mut process } =
        Worker::spawn(job).await.map_err(OrderError::Spawn)?;
    match relay::run(link, (&mut input, &mut output), holder).await? {
        Some(outcome) => Ok(outcome),
        None => Err(OrderError::Worker(process.failure().await)),
    }
}
