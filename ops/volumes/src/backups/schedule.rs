//! Backs up each volume when it is due. Every server keeps a timer for every volume, and acts only if it is in charge.
//!
//! A change of a volume or a claim sets one timer again. Only a change of the schedule or the settings reads all volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api_objects::datasets::Dataset;
use api_objects::ids::VolumeName;
use api_objects::volume_backups::VolumeBackupStatus;
use apiserver::SETTINGS_NAME;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use jiff::Timestamp;
use kontiki_backup::schedule::CONFIG_MAP;
use raft_store::{Change, Interest, Key};
use restore_plan::BackupKind;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::plan::{self, RecentBackups};
use super::queue::{BackupQueue, DueVolume};
use super::{coverage, progress, repository, status, volume_commands};
use crate::context::VolumeOpsContext;
use crate::inventory::{self, BuiltInVolume, CLAIMS, DecryptingView, VOLUMES, VolumeNode};

/// A due volume is looked at again after this time if another server is in charge, which may die.
const RECHECK: Duration = Duration::from_secs(15);
/// Before a first backup, the other volumes of the pod are marked as used.
const SETTLE: Duration = Duration::from_secs(2);
/// A longer interval is waited for in steps, so that no timer overflows.
const TIMER_MAX: Duration = Duration::from_hours(24);

/// The timers and the running backups of one server.
struct VolumeBackupScheduler<'a> {
    context: &'a VolumeOpsContext,
    destination: Option<PathBuf>,
    setting: String,
    volumes: BTreeMap<VolumeName, TrackedVolume>,
    timers: BTreeSet<(Instant, VolumeName)>,
    queue: BackupQueue,
    /// By the volume that was due.
    running: BTreeMap<VolumeName, ActiveVolumeBackup>,
    work: FuturesUnordered<BoxFuture<'a, (VolumeName, VolumeBackupOutcome)>>,
}

/// What this process knows about a volume. It has a timer, is queued, is in a running group, or needs nothing.
#[derive(Default)]
struct TrackedVolume {
    timer: Option<Instant>,
    is_queued: bool,
    /// When the last complete backup began.
    completed: Option<Instant>,
    /// The number of failures since, and the time of the last one.
    failed: Option<(u32, Instant)>,
    /// The dataset that these are about.
    place: Option<Dataset>,
    /// The time of the last backup of an earlier dataset.
    outdated: Option<Timestamp>,
}

struct ActiveVolumeBackup {
    due: DueVolume,
    group: Vec<BuiltInVolume>,
    began: Instant,
    cancel: CancellationToken,
}

enum VolumeBackupOutcome {
    Completed,
    Failed,
    /// No backup was attempted to its end.
    Other,
}

/// What a volume needs next.
enum VolumeNeed {
    /// A backup after this time.
    Backup(Duration),
    /// Another failure in its status.
    Correction(Option<String>),
}

/// Follows the schedule for as long as it is polled.
pub(super) async fn run(context: &VolumeOpsContext) {
    let mut scheduler = VolumeBackupScheduler {
        context,
        destination: None,
        setting: String::new(),
        volumes: BTreeMap::new(),
        timers: BTreeSet::new(),
        queue: BackupQueue::default(),
        running: BTreeMap::new(),
        work: FuturesUnordered::new(),
    };

    loop {
        scheduler.follow().await;

        // A watch has fallen behind, or the store is shutting down.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

impl VolumeBackupScheduler<'_> {
    /// Reads all volumes, and follows their changes until a watch ends.
    async fn follow(&mut self) -> Option<()> {
        let store = &self.context.store;
        let revision = self.context.store.revision();
        let watch = |interest| store.watch(interest, revision).ok();
        let [volumes, claims] = [VOLUMES, CLAIMS].map(|resource| watch(Interest::Resource(resource.into())));

        let [schedule, settings] = [CONFIG_MAP, SETTINGS_NAME]
            .map(|name| watch(Interest::Object(Key::new("configmaps", "kube-system", name))));

        let mut volumes = volumes?;
        let mut claims = claims?;
        let mut schedule = schedule?;
        let mut settings = settings?;
        self.on_configuration();

        loop {
            self.begin_due();
            let next = self.timers.first().map(|(at, _)| *at);

            tokio::select! {
                changes = volumes.next() => self.on_changes(&changes.ok()?),
                changes = claims.next() => self.on_changes(&changes.ok()?),
                changes = schedule.next() => changes.ok().map(|_| self.on_configuration())?,
                changes = settings.next() => changes.ok().map(|_| self.on_configuration())?,
                Some((name, ending)) = self.work.next() => self.on_end(&name, &ending),
                () = tokio::time::sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => self.on_timer(),
                // A running backup may have become a long one.
                () = tokio::time::sleep(SETTLE), if !self.queue.is_empty() => {}
            }
        }
    }

    fn on_configuration(&mut self) {
        let state = self.context.state();
        let destination = repository::destination(&state);

        if destination != self.destination {
            for running in self.running.values() {
                running.cancel.cancel();
            }

            for tracked in self.volumes.values_mut() {
                tracked.completed = None;
                tracked.failed = None;
            }
        }

        self.destination = destination;
        self.setting = coverage::setting(&state);

        let stored = state
            .list(VOLUMES, None, None)
            .map(|entry| VolumeName::new(&*entry.object.key.name));

        for name in stored
            .chain(self.volumes.keys().cloned())
            .collect::<BTreeSet<_>>()
        {
            self.set_timer(&state, &name, Duration::ZERO);
        }
    }

    fn on_changes(&mut self, changes: &[Arc<Change>]) {
        let state = self.context.state();

        for change in changes {
            let name = match &*change.key().resource {
                VOLUMES => Some(VolumeName::new(&*change.key().name)),
                _ => state
                    .decode(&change.entry)
                    .and_then(|claim| claim["spec"]["volumeName"].as_str().map(VolumeName::new)),
            };

            if let Some(name) = name {
                self.set_timer(&state, &name, Duration::ZERO);
            }
        }
    }

    fn on_timer(&mut self) {
        let Some((_, name)) = self.timers.pop_first() else {
            return;
        };

        self.volumes.entry(name.clone()).or_default().timer = None;
        let state = self.context.state();

        match BuiltInVolume::read(&state, &name).filter(|volume| self.next_work(&state, volume).is_some()) {
            Some(volume) => {
                // The size of the files includes their holes.
                let last_bytes = volume
                    .status()
                    .last
                    .map_or(0, |last| last.bytes.min(volume.bytes()));

                let BuiltInVolume {
                    namespace, hostname, ..
                } = volume;

                self.volumes.entry(name.clone()).or_default().is_queued = true;

                self.queue.push(DueVolume {
                    volume: name,
                    namespace,
                    hostname,
                    last_bytes,
                });
            }
            None => self.set_timer(&state, &name, RECHECK),
        }
    }

    fn on_end(&mut self, name: &VolumeName, ending: &VolumeBackupOutcome) {
        let Some(ActiveVolumeBackup {
            group, began, cancel, ..
        }) = self.running.remove(name)
        else {
            return;
        };

        let state = self.context.state();

        for volume in group {
            let tracked = self.volumes.entry(volume.name.clone()).or_default();
            let failures = tracked.failed.map_or(0, |(count, _)| count);

            match ending {
                _ if cancel.is_cancelled() => {}
                VolumeBackupOutcome::Completed => {
                    tracked.completed = Some(began);
                    tracked.failed = None;
                }
                VolumeBackupOutcome::Failed => {
                    tracked.failed = Some((failures.saturating_add(1), Instant::now()))
                }
                VolumeBackupOutcome::Other => {}
            }

            // A backup that takes longer than its interval is followed by a pause, and so is a status that cannot be written.
            self.set_timer(
                &state,
                &volume.name,
                if matches!(ending, VolumeBackupOutcome::Other) {
                    RECHECK
                } else {
                    SETTLE
                },
            );
        }
    }

    /// Sets the timer of a volume to its next need, and at least to a time. Cancels a backup whose data is being replaced.
    fn set_timer(&mut self, state: &DecryptingView, name: &VolumeName, at_least: Duration) {
        let volume = BuiltInVolume::read(state, name);

        if let Some(volume) = &volume {
            self.volumes.entry(name.clone()).or_default().note_dataset(volume);
        }

        let earlier = self
            .volumes
            .get_mut(name)
            .and_then(|tracked| tracked.timer.take());

        if let Some(at) = earlier {
            self.timers.remove(&(at, name.clone()));
        }

        if let Some((running, before)) = self.running_with(name) {
            if volume.is_none_or(|now| now.is_locked() || now.place != before.place) {
                running.cancel.cancel();
            }

            return;
        }

        if self.volumes.get(name).is_some_and(|tracked| tracked.is_queued) {
            return;
        }

        let Some(volume) = volume else {
            self.volumes.remove(name);
            return;
        };

        let wait = match self.need(state, &volume) {
            None => return,
            Some(VolumeNeed::Backup(wait)) if !wait.is_zero() => wait.clamp(at_least.min(SETTLE), TIMER_MAX),
            Some(_) => SETTLE.max(at_least),
        };

        // Frequent changes must not postpone it for ever.
        let at = earlier.into_iter().fold(Instant::now() + wait, Instant::min);
        self.volumes.entry(name.clone()).or_default().timer = Some(at);
        self.timers.insert((at, name.clone()));
    }

    fn running_with(&self, name: &VolumeName) -> Option<(&ActiveVolumeBackup, &BuiltInVolume)> {
        self.running
            .values()
            .find_map(|one| Some((one, one.group.iter().find(|volume| volume.name == *name)?)))
    }

    fn need(&self, state: &DecryptingView, volume: &BuiltInVolume) -> Option<VolumeNeed> {
        if volume.is_locked() {
            return None;
        }

        let claim = self.destination.as_ref().and_then(|_| volume.bound_claim(state));

        let interval = claim
            .as_ref()
            .and_then(|_| coverage::interval_for(state, volume, &self.setting));

        let mistake = claim.as_ref().and_then(coverage::mistake);
        let failure = volume.status().failure;

        let has_failed = interval.is_some()
            && failure
                .as_deref()
                .is_some_and(|text| text != coverage::INVALID_INTERVAL);

        let wait = interval.map(|interval| {
            plan::next_in(
                plan::interval_after_last(&volume.object, interval),
                self.past(volume),
            )
        });

        if !has_failed && failure != mistake && wait != Some(Duration::ZERO) {
            return Some(VolumeNeed::Correction(mistake));
        }

        wait.map(VolumeNeed::Backup)
    }

    fn past(&self, volume: &BuiltInVolume) -> RecentBackups {
        let last = volume
            .status()
            .last
            .filter(|last| self.destination.as_deref() == Some(last.destination.as_ref()));

        // Another server replaces a backup on the host of the volume at once.
        let last = last.filter(|last| !last.is_on_same_host || last.server == self.context.own().name);
        let tracked = self.volumes.get(&volume.name);
        let last = last.filter(|last| tracked.is_none_or(|tracked| tracked.outdated != Some(last.time)));

        RecentBackups {
            recorded: last.map(|last| Timestamp::now().duration_since(last.time)),
            own: tracked.and_then(|tracked| Some(tracked.completed?.elapsed())),
            failed: tracked
                .and_then(|tracked| tracked.failed)
                .map(|(count, at)| (count, at.elapsed())),
        }
    }

    /// What this server has to do for a volume now, and the volumes that it concerns.
    fn next_work(
        &self,
        state: &DecryptingView,
        volume: &BuiltInVolume,
    ) -> Option<(VolumeNeed, Vec<BuiltInVolume>)> {
        let need = self.need(state, volume)?;
        let includes = |other: &BuiltInVolume| coverage::interval_for(state, other, &self.setting).is_some();

        let group = match need {
            VolumeNeed::Backup(Duration::ZERO) => inventory::group(state, volume, &includes),
            VolumeNeed::Backup(_) => return None,
            VolumeNeed::Correction(_) => vec![volume.clone()],
        };

        let is_busy = group
            .iter()
            .any(|one| one.is_locked() || self.running_with(&one.name).is_some());

        let mut lasts = group.iter().filter_map(|one| one.status().last);
        let last = lasts.find(|last| self.destination.as_deref() == Some(last.destination.as_ref()));

        let is_directory = self
            .destination
            .as_deref()
            .is_some_and(|destination| !repository::is_shared(destination));

        let avoided = VolumeNode::of_host(state, &volume.hostname)
            .filter(|_| is_directory)
            .map(|node| node.name);

        let servers = self.context.servers();
        let last = last.as_ref().map(|last| &*last.server);
        let chosen = plan::in_charge(&servers, &group.first()?.name, last, avoided.as_deref())?;
        (!is_busy && chosen.id == self.context.own().id).then_some((need, group))
    }

    fn begin_due(&mut self) {
        while let Some(due) = self.queue.pop(
            &self
                .running
                .values()
                .map(|one| (&one.due, one.began.elapsed()))
                .collect::<Vec<_>>(),
        ) {
            let state = self.context.state();
            let name = due.volume.clone();
            self.volumes.entry(name.clone()).or_default().is_queued = false;

            let Some((need, group)) =
                BuiltInVolume::read(&state, &name).and_then(|volume| self.next_work(&state, &volume))
            else {
                self.set_timer(&state, &name, RECHECK);
                continue;
            };

            let cancel = CancellationToken::new();
            let work = execute(self.context, need, group.clone(), self.destination.clone());
            let work = cancel.clone().run_until_cancelled_owned(work);
            let key = name.clone();

            self.work.push(Box::pin(async move {
                (key, work.await.unwrap_or(VolumeBackupOutcome::Other))
            }));

            self.running.insert(
                name,
                ActiveVolumeBackup {
                    due,
                    group,
                    began: Instant::now(),
                    cancel,
                },
            );
        }
    }
}

impl TrackedVolume {
    /// A new dataset is backed up at once. Otherwise a recovery would undo a restore, or need a backup on the host that is
    /// lost.
    fn note_dataset(&mut self, volume: &BuiltInVolume) {
        if self
            .place
            .replace(volume.place.clone())
            .is_some_and(|before| before != volume.place)
        {
            self.completed = None;
            self.failed = None;
            self.outdated = volume.status().last.map(|last| last.time);
        }
    }
}

async fn execute(
    context: &VolumeOpsContext,
    need: VolumeNeed,
    group: Vec<BuiltInVolume>,
    destination: Option<PathBuf>,
) -> VolumeBackupOutcome {
    let (failure, ending) = match (need, destination) {
        (VolumeNeed::Backup(_), Some(destination)) => {
            let latest = Mutex::default();
            let note = |progress| *latest.lock().expect("no holder panics") = progress;

            let result = tokio::select! {
                result = volume_commands::back_up(context, &group, &destination, BackupKind::Scheduled, &note) => result,
                never = progress::show(context, &group, &latest) => match never {},
            };

            let Err(failure) = result else {
                return VolumeBackupOutcome::Completed;
            };

            let state = context.state();
            let is_away = |now: BuiltInVolume| now.is_locked() || now.bound_claim(&state).is_none();

            if group
                .iter()
                .any(|one| BuiltInVolume::read(&state, &one.name).is_none_or(is_away))
            {
                return VolumeBackupOutcome::Other;
            }

            let volume = group.first().map(BuiltInVolume::label);
            let failure = status::shortened(&failure.summary());
            tracing::warn!(volume, failure, "cannot back up a volume, retrying");
            (Some(failure), VolumeBackupOutcome::Failed)
        }
        (VolumeNeed::Backup(_), None) => return VolumeBackupOutcome::Other,
        (VolumeNeed::Correction(failure), _) => (failure, VolumeBackupOutcome::Other),
    };

    for volume in &group {
        status::write(context, volume, &|before| VolumeBackupStatus {
            failure: failure.clone(),
            running: None,
            ..before
        })
        .await;
    }

    ending
}
