//! Provides the directories of the built-in provisioner, sets aside those of deleted volumes, and removes them later.
//! `api_objects::directories` describes the order.
//!
//! The list in the Node object may be old, so the agent reads each volume before it acts. Without an answer it keeps the
//! data.

mod directories;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::runtime::{Event, PatchKind, Resource, Source, Watch, failure};
use api_objects::directories::{self as rules, KEPT, ROOT, SETTING, UNUSED};
use api_objects::tree::str_at;
use jiff::Timestamp;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use tokio_util::sync::CancellationToken;

use self::directories::{DeletedVolume, VolumeRoot};
use super::{VolumeError, ownership};
use crate::shared::Shared;

/// The ConfigMap in kube-system with the settings of the cluster.
const SETTINGS: &str = "kontiki-settings";
/// Pause while the controller is about to act.
const PAUSE_BUSY: Duration = Duration::from_secs(1);
/// Pause otherwise. It delays the effect of a changed setting.
const PAUSE: Duration = Duration::from_secs(10);
/// How long a new process waits before it believes that data has expired. A host may start with a wrong date.
const WATCHED_MIN: Duration = Duration::from_hours(1);

/// The state of the PersistentVolume whose data was set aside.
#[derive(Debug, PartialEq, Eq)]
enum ObjectState {
    /// No volume can get the data.
    Gone,
    /// The controller has not deleted it yet.
    Terminating,
    /// The volume was spared, undeleted or restored, and has its data again.
    Restored,
}

struct Reclaimer<'a> {
    shared: &'a Shared,
    /// The deleted volumes whose objects were seen to be gone. They are read again before their removal.
    gone: BTreeSet<DeletedVolume>,
    /// When this process first saw each deleted volume, and its age by the date of that moment.
    first_seen: BTreeMap<DeletedVolume, (Instant, Duration)>,
    is_busy: bool,
}

/// Returns the directory of a volume, ready for a pod. `writer` is the pod, unless it only reads.
pub(super) async fn open(
    shared: &Shared,
    name: &str,
    volume: &Value,
    writer: Option<&Pod>,
) -> Result<PathBuf, VolumeError> {
    let (path, name, volume) = (Path::new(ROOT).join(name), name.to_owned(), volume.clone());
    let is_for_user = writer.is_some_and(ownership::names_user);
    let opened = on_disk(move |root| {
        let path = root.open(&name, &volume)?;
        if is_for_user {
            root.open_to_all(&path)?;
        }
        path.metadata()
    });
    let opened = opened.await;
    // An application that has restricted its directory may depend on the permissions in it.
    let is_open_to_all = opened.map_err(VolumeError::io("open", &path))?.mode() & 0o002 != 0;
    if let Some(pod) = writer.filter(|_| is_open_to_all) {
        ownership::give_to_pod(&shared.recorder, &path, pod)
            .await
            .map_err(VolumeError::io("change the group of", &path))?;
    }
    Ok(path)
}

/// Follows the Node object until `shutdown`.
pub async fn run(shared: Arc<Shared>, shutdown: CancellationToken) {
    let own = format!("metadata.name={}", shared.options.node_name);
    let source = Source::all(&Resource::of::<Node>()).fields(&own);
    let mut nodes = Watch::<Node>::new(shared.objects.client().clone(), source);
    let mut reclaimer =
        Reclaimer { shared: &shared, gone: BTreeSet::new(), first_seen: BTreeMap::new(), is_busy: false };
    let (mut node, mut has_failed) = (None, false);
    loop {
        let pause = if std::mem::take(&mut reclaimer.is_busy) { PAUSE_BUSY } else { PAUSE };
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
            event = nodes.next() => node = match event {
                Event::Listed(nodes) => nodes.into_iter().next(),
                Event::Applied(node) => Some(node),
                Event::Deleted(_) => None,
            },
        }
        let Some(node) = &node else { continue };
        let result = reclaimer.sync_node(node).await.and(reclaimer.expire().await);
        if let Some(error) = result.as_ref().err().filter(|_| !has_failed) {
            tracing::warn!(%error, "failed to delete the data of unused volumes, retrying");
        }
        has_failed = result.is_err();
    }
}

/// Removes deleted volumes, the oldest first, as long as the disk with the volumes is short of space.
pub async fn make_room(shared: &Shared, is_short: impl Fn(&Path) -> bool) -> io::Result<()> {
    if !is_short(Path::new(ROOT)) {
        return Ok(());
    }
    let mut result = Ok(());
    for deleted in on_disk(|root| root.deleted()).await? {
        if is_short(Path::new(ROOT)) && object_state(shared, &deleted).await? == ObjectState::Gone {
            result = result.and(remove(shared, deleted, "disk pressure").await);
        }
    }
    result
}

impl Reclaimer<'_> {
    /// Sets aside the volumes that the Node object lists, and reports which data the node has.
    async fn sync_node(&mut self, node: &Node) -> io::Result<()> {
        let annotation = |key: &str| node.metadata.annotations.as_ref().and_then(|all| all.get(key));
        let names = annotation(UNUSED).map_or("", String::as_str).split(',');
        let (mut open, mut result) = (Vec::new(), Ok(()));
        for name in names.filter(|name| rules::is_name(name)) {
            let answered = set_aside(self.shared, name).await;
            self.is_busy |= answered.is_ok();
            open.extend((!matches!(answered, Ok(true))).then_some(name));
            result = result.and(answered.map(drop));
        }
        let (unused, deleted) = ((!open.is_empty()).then(|| open.join(",")), listing().await?);
        if unused.as_ref() != annotation(UNUSED) || deleted.as_ref() != annotation(KEPT) {
            let annotations = json!({ UNUSED: unused, KEPT: deleted });
            let version = &node.metadata.resource_version;
            patch(self.shared, json!({ "resourceVersion": version, "annotations": annotations })).await?;
        }
        result
    }

    /// Removes the deleted volumes whose time has passed, and takes back those that are needed again.
    async fn expire(&mut self) -> io::Result<()> {
        let mut result = on_disk(|root| root.finish()).await;
        let all: BTreeSet<DeletedVolume> = on_disk(|root| root.deleted()).await?.into_iter().collect();
        self.gone.retain(|deleted| all.contains(deleted));
        self.first_seen.retain(|deleted, _| all.contains(deleted));
        if all.is_empty() {
            return result;
        }
        let (age, now) = (age(self.shared).await?, Timestamp::now().as_second());
        for deleted in all {
            let by_date = Duration::from_secs(u64::try_from(now.saturating_sub(deleted.since)).unwrap_or(0));
            let (seen, at_first) =
                *self.first_seen.entry(deleted.clone()).or_insert((Instant::now(), by_date));
            let is_due = has_expired(age, by_date, at_first, seen.elapsed());
            if !is_due && self.gone.contains(&deleted) {
                continue;
            }
            match object_state(self.shared, &deleted).await {
                Ok(ObjectState::Gone) if is_due => {
                    result = result.and(remove(self.shared, deleted, SETTING.0).await)
                }
                Ok(ObjectState::Gone) => drop(self.gone.insert(deleted)),
                Ok(ObjectState::Terminating) => self.is_busy = true,
                Ok(ObjectState::Restored) => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }
}

/// Whether data is older than `age` both by the date and by the time that this process has `watched` it, so that a date that
/// jumps ahead removes nothing.
fn has_expired(age: Duration, by_date: Duration, at_first: Duration, watched: Duration) -> bool {
    by_date >= age && at_first + watched >= age && watched >= age.min(WATCHED_MIN)
}

/// Returns whether the name can leave the list. The controller takes that as the permission to delete a marked volume.
async fn set_aside(shared: &Shared, name: &str) -> io::Result<bool> {
    // The policy that the volume had at its end is unknown.
    let Some(volume) = volume(shared, name).await? else { return Ok(true) };
    if !rules::is_released(&volume, &shared.options.node_name) {
        let is_next = rules::goes_with_claim(&volume) && str_at(&volume, "status.phase") == "Released";
        return Ok(!rules::is_marked(&volume) && !is_next);
    }
    tracing::info!(volume = name, "setting aside the data of a deleted volume");
    let name = name.to_owned();
    on_disk(move |root| root.set_aside(&name, &volume, Timestamp::now().as_second())).await.map(|()| true)
}

/// Reads the volume of deleted data, and gives it the data back if it has been spared, undeleted or restored.
async fn object_state(shared: &Shared, deleted: &DeletedVolume) -> io::Result<ObjectState> {
    let volume =
        volume(shared, &deleted.name).await?.filter(|volume| rules::may_have(volume, &deleted.owner));
    let Some(volume) = volume else { return Ok(ObjectState::Gone) };
    if rules::is_released(&volume, &shared.options.node_name) {
        return Ok(ObjectState::Terminating);
    }
    let name = deleted.name.clone();
    on_disk(move |root| root.take_back(&name, &volume)).await.map(|()| ObjectState::Restored)
}

async fn remove(shared: &Shared, deleted: DeletedVolume, reason: &str) -> io::Result<()> {
    tracing::info!(volume = deleted.name, reason, "removing the data of a deleted volume");
    on_disk(move |root| root.remove(&deleted)).await?;
    patch(shared, json!({ "annotations": { KEPT: listing().await? } })).await
}

async fn volume(shared: &Shared, name: &str) -> io::Result<Option<Value>> {
    match shared.objects.client().get(&Resource::of::<PersistentVolume>(), "", name).await {
        Err(error) if failure::is_not_found(&error) && !failure::is_unserved(&error) => Ok(None),
        read => read.map(Some).map_err(io::Error::other),
    }
}

/// How long deleted data is kept.
async fn age(shared: &Shared) -> io::Result<Duration> {
    let settings = shared.objects.config_map("kube-system", SETTINGS).await.map_err(io::Error::other)?;
    let value = settings.and_then(|settings| settings.data?.remove(SETTING.0));
    let value = value.as_deref().unwrap_or(SETTING.1);
    rules::age(value)
        .ok_or_else(|| io::Error::other(format!("cannot read the setting {}={value}", SETTING.0)))
}

async fn listing() -> io::Result<Option<String>> {
    let deleted = on_disk(|root| root.deleted()).await?;
    Ok(rules::listing(deleted.iter().rev().map(|deleted| (deleted.name.as_str(), deleted.owner.as_str()))))
}

async fn patch(shared: &Shared, metadata: Value) -> io::Result<()> {
    let (place, patch) = (("", shared.options.node_name.as_str(), ""), json!({ "metadata": metadata }));
    match shared.objects.client().patch(&Resource::of::<Node>(), place, PatchKind::Merge, &patch).await {
        // The watch delivers the newer object.
        Err(error) if failure::is_conflict(&error) || failure::is_not_found(&error) => Ok(()),
        result => result.map(drop).map_err(io::Error::other),
    }
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce(VolumeRoot<'_>) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(move || work(VolumeRoot(Path::new(ROOT)))).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_expires_after_its_time_and_not_when_the_date_jumps() {
        let hours = Duration::from_hours;
        for (case, age, by_date, at_first, watched, expected) in [
            ("no time", 0, 0, 0, 0, true),
            ("before its time", 24, 23, 0, 23, false),
            ("after its time", 24, 24, 0, 24, true),
            ("after its time and a restart", 24, 24, 20, 4, true),
            ("the date jumps ahead", 24, 99, 0, 2, false),
            ("a start with a date that is ahead", 24, 99, 99, 0, false),
            ("that date is corrected", 24, 3, 99, 1, false),
            ("the host was off", 24, 100, 99, 1, true),
        ] {
            let found = has_expired(hours(age), hours(by_date), hours(at_first), hours(watched));
            assert_eq!(found, expected, "{case}");
        }
    }
}
