//! Backs up each volume when it is due. Every server keeps a timer for every volume, and acts only if it is in charge.
//!
//! A change of a volume or a claim sets one timer again. Only a change of the schedule or the settings reads all volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api_objects::copies::VolumeCopy;
use api_objects::ids::VolumeName;
use api_objects::volume_backups::Status;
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

use super::plan::{self, Past};
use super::queue::{Due, Queue};
use super::{coverage, orders, progress, repository, status};
use crate::context::Context;
use crate::inventory::{self, CLAIMS, Node, StoredObjects, VOLUMES, Volume};

/// A due volume is looked at again after this time if another server is in charge, which may die.
const RECHECK: Duration = Duration::from_secs(15);
/// Before a first backup, the other volumes of the pod are marked as used.
const SETTLE: Duration = Duration::from_secs(2);
/// A longer interval is waited for in steps, so that no timer overflows.
const TIMER_MAX: Duration = Duration::from_hours(24);

/// The timers and the running backups of one server.
struct Scheduler<'a> {
    context: &'a Context,
    destination: Option<PathBuf>,
    setting: String,
    volumes: BTreeMap<VolumeName, Tracked>,
    timers: BTreeSet<(Instant, VolumeName)>,
    queue: Queue,
    /// By the volume that was due.
    running: BTreeMap<VolumeName, Running>,
    work: FuturesUnordered<BoxFuture<'a, (VolumeName, Ending)>>,
}

/// What this process knows about a volume. It has a timer, is queued, is in a running group, or needs nothing.
#[derive(Default)]
struct Tracked {
    timer: Option<Instant>,
    is_queued: bool,
    /// When the last complete backup began.
    completed: Option<Instant>,
    /// The number of failures since, and the time of the last one.
    failed: Option<(u32, Instant)>,
    /// The `VolumeCopy` that these are about.
    place: Option<VolumeCopy>,
    /// The time of the last backup of an earlier `VolumeCopy`.
    outdated: Option<Timestamp>,
}

struct Running {
    due: Due,
    group: Vec<Volume>,
    began: Instant,
    cancel: CancellationToken,
}

enum Ending {
    Completed,
    Failed,
    /// No backup was attempted to its end.
    Other,
}

/// What a volume needs next.
enum Need {
    /// A backup after this time.
    Backup(Duration),
    /// Another failure in its status.
    Correction(Option<String>),
}

/// Follows the schedule for as long as it is polled.
pub(super) async fn run(context: &Context) {
    let mut scheduler = Scheduler {
        context,
        destination: None,
        setting: String::new(),
        volumes: BTreeMap::new(),
        timers: BTreeSet::new(),
        queue: Queue::default(),
        running: BTreeMap::new(),
        work: FuturesUnordered::new(),
    };
    loop {
        scheduler.follow().await;
        // A watch has fallen behind, or the store is shutting down.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

impl Scheduler<'_> {
    /// Reads all volumes, and follows their changes until a watch ends.
    async fn follow(&mut self) -> Option<()> {
        let (store, revision) = (&self.context.store, self.context.store.revision());
        let watch = |interest| store.watch(interest, revision).ok();
        let [volumes, claims] = [VOLUMES, CLAIMS].map(|resource| watch(Interest::Resource(resource.into())));
        let [schedule, settings] = [CONFIG_MAP, SETTINGS_NAME]
            .map(|name| watch(Interest::Object(Key::new("configmaps", "kube-system", name))));
        let (mut volumes, mut claims, mut schedule, mut settings) = (volumes?, claims?, schedule?, settings?);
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
                (tracked.completed, tracked.failed) = (None, None);
            }
        }
        (self.destination, self.setting) = (destination, coverage::setting(&state));
        let stored = state.list(VOLUMES, None, None).map(|entry| VolumeName::new(&*entry.object.key.name));
        for name in stored.chain(self.volumes.keys().cloned()).collect::<BTreeSet<_>>() {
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
        let Some((_, name)) = self.timers.pop_first() else { return };
        self.volumes.entry(name.clone()).or_default().timer = None;
        let state = self.context.state();
        match Volume::read(&state, &name).filter(|volume| self.next_work(&state, volume).is_some()) {
            Some(volume) => {
                // The size of the files includes their holes.
                let last_bytes = volume.status().last.map_or(0, |last| last.bytes.min(volume.bytes()));
                let Volume { namespace, hostname, .. } = volume;
                self.volumes.entry(name.clone()).or_default().is_queued = true;
                self.queue.push(Due { volume: name, namespace, hostname, last_bytes });
            }
            None => self.set_timer(&state, &name, RECHECK),
        }
    }

    fn on_end(&mut self, name: &VolumeName, ending: &Ending) {
        let Some(Running { group, began, cancel, .. }) = self.running.remove(name) else { return };
        let state = self.context.state();
        for volume in group {
            let tracked = self.volumes.entry(volume.name.clone()).or_default();
            let failures = tracked.failed.map_or(0, |(count, _)| count);
            match ending {
                _ if cancel.is_cancelled() => {}
                Ending::Completed => (tracked.completed, tracked.failed) = (Some(began), None),
                Ending::Failed => tracked.failed = Some((failures.saturating_add(1), Instant::now())),
                Ending::Other => {}
            }
            // A backup that takes longer than its interval is followed by a pause, and so is a status that cannot be written.
            self.set_timer(
                &state,
                &volume.name,
                if matches!(ending, Ending::Other) { RECHECK } else { SETTLE },
            );
        }
    }

    /// Sets the timer of a volume to its next need, and at least to a time. Cancels a backup whose data is being replaced.
    fn set_timer(&mut self, state: &StoredObjects, name: &VolumeName, at_least: Duration) {
        let volume = Volume::read(state, name);
        if let Some(volume) = &volume {
            self.volumes.entry(name.clone()).or_default().note_copy(volume);
        }
        let earlier = self.volumes.get_mut(name).and_then(|tracked| tracked.timer.take());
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
            Some(Need::Backup(wait)) if !wait.is_zero() => wait.clamp(at_least.min(SETTLE), TIMER_MAX),
            Some(_) => SETTLE.max(at_least),
        };
        // Frequent changes must not postpone it for ever.
        let at = earlier.into_iter().fold(Instant::now() + wait, Instant::min);
        self.volumes.entry(name.clone()).or_default().timer = Some(at);
        self.timers.insert((at, name.clone()));
    }

    fn running_with(&self, name: &VolumeName) -> Option<(&Running, &Volume)> {
        self.running
            .values()
            .find_map(|one| Some((one, one.group.iter().find(|volume| volume.name == *name)?)))
    }

    fn need(&self, state: &StoredObjects, volume: &Volume) -> Option<Need> {
        if volume.is_locked() {
            return None;
        }
        let claim = self.destination.as_ref().and_then(|_| volume.bound_claim(state));
        let interval = claim.as_ref().and_then(|_| coverage::interval_for(state, volume, &self.setting));
        let (mistake, failure) = (claim.as_ref().and_then(coverage::mistake), volume.status().failure);
        let has_failed =
            interval.is_some() && failure.as_deref().is_some_and(|text| text != coverage::INVALID_INTERVAL);
        let wait = interval.map(|interval| plan::next_in(interval, self.past(volume)));
        if !has_failed && failure != mistake && wait != Some(Duration::ZERO) {
            return Some(Need::Correction(mistake));
        }
        wait.map(Need::Backup)
    }

    fn past(&self, volume: &Volume) -> Past {
        let last = volume
            .status()
            .last
            .filter(|last| self.destination.as_deref() == Some(last.destination.as_ref()));
        // Another server replaces a backup on the host of the volume at once.
        let last = last.filter(|last| !last.is_on_same_host || last.server == self.context.own().name);
        let tracked = self.volumes.get(&volume.name);
        let last = last.filter(|last| tracked.is_none_or(|tracked| tracked.outdated != Some(last.time)));
        Past {
            recorded: last.map(|last| Timestamp::now().duration_since(last.time)),
            own: tracked.and_then(|tracked| Some(tracked.completed?.elapsed())),
            failed: tracked.and_then(|tracked| tracked.failed).map(|(count, at)| (count, at.elapsed())),
        }
    }

    /// What this server has to do for a volume now, and the volumes that it concerns.
    fn next_work(&self, state: &StoredObjects, volume: &Volume) -> Option<(Need, Vec<Volume>)> {
        let need = self.need(state, volume).filter(|_| self.context.is_enabled())?;
        let includes = |other: &Volume| coverage::interval_for(state, other, &self.setting).is_some();
        let group = match need {
            Need::Backup(Duration::ZERO) => inventory::group(state, volume, &includes),
            Need::Backup(_) => return None,
            Need::Correction(_) => vec![volume.clone()],
        };
        let is_busy = group.iter().any(|one| one.is_locked() || self.running_with(&one.name).is_some());
        let mut lasts = group.iter().filter_map(|one| one.status().last);
        let last = lasts.find(|last| self.destination.as_deref() == Some(last.destination.as_ref()));
        let is_directory =
            self.destination.as_deref().is_some_and(|destination| !repository::is_shared(destination));
        let avoided = Node::of_host(state, &volume.hostname).filter(|_| is_directory).map(|node| node.name);
        let servers = self.context.servers();
        let last = last.as_ref().map(|last| &*last.server);
        let chosen = plan::in_charge(&servers, &group.first()?.name, last, avoided.as_deref())?;
        (!is_busy && chosen.id == self.context.own().id).then_some((need, group))
    }

    fn begin_due(&mut self) {
        while let Some(due) =
            self.queue.pop(&Vec::from_iter(self.running.values().map(|one| (&one.due, one.began.elapsed()))))
        {
            let (state, name) = (self.context.state(), due.volume.clone());
            self.volumes.entry(name.clone()).or_default().is_queued = false;
            let Some((need, group)) =
                Volume::read(&state, &name).and_then(|volume| self.next_work(&state, &volume))
            else {
                self.set_timer(&state, &name, RECHECK);
                continue;
            };
            let cancel = CancellationToken::new();
            let work = execute(self.context, need, group.clone(), self.destination.clone());
            let (work, key) = (cancel.clone().run_until_cancelled_owned(work), name.clone());
            self.work.push(Box::pin(async move { (key, work.await.unwrap_or(Ending::Other)) }));
            self.running.insert(name, Running { due, group, began: Instant::now(), cancel });
        }
    }
}

impl Tracked {
    /// A new `VolumeCopy` is backed up at once. Otherwise a recovery would undo a restore, or need a backup on the host that is
    /// lost.
    fn note_copy(&mut self, volume: &Volume) {
        if self.place.replace(volume.place.clone()).is_some_and(|before| before != volume.place) {
            (self.completed, self.failed) = (None, None);
            self.outdated = volume.status().last.map(|last| last.time);
        }
    }
}

async fn execute(context: &Context, need: Need, group: Vec<Volume>, destination: Option<PathBuf>) -> Ending {
    let (failure, ending) = match (need, destination) {
        (Need::Backup(_), Some(destination)) => {
            let latest = Mutex::default();
            let note = |progress| *latest.lock().expect("no holder panics") = progress;
            let result = tokio::select! {
                result = orders::back_up(context, &group, &destination, BackupKind::Scheduled, &note) => result,
                never = progress::show(context, &group, &latest) => match never {},
            };
            let Err(failure) = result else { return Ending::Completed };
            let state = context.state();
            let is_away = |now: Volume| now.is_locked() || now.bound_claim(&state).is_none();
            if group.iter().any(|one| Volume::read(&state, &one.name).is_none_or(is_away)) {
                return Ending::Other;
            }
            let (volume, failure) = (group.first().map(Volume::label), status::shortened(&failure.summary()));
            tracing::warn!(volume, failure, "cannot back up a volume, retrying");
            (Some(failure), Ending::Failed)
        }
        (Need::Backup(_), None) => return Ending::Other,
        (Need::Correction(failure), _) => (failure, Ending::Other),
    };
    for volume in &group {
        status::write(context, volume, &|before| Status {
            failure: failure.clone(),
            running: None,
            ..before
        })
        .await;
    }
    ending
}
