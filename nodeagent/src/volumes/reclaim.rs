//! Sets aside the data of deleted volumes, and removes it later. `api_objects::directories` describes the order. The same
//! task unmounts idle volume files, enlarges volumes when the controller asks for it, and reports the room on the disk.
//!
//! The list in the Node object may be old, so the agent reads each volume before it acts. Without an answer it keeps the
//! data.

mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::controller_runtime::{ResourceType, TypedWatcher, WatchSource, WatcherEvent};
use api_objects::datasets::{Dataset, RESIZED};
use api_objects::directories::{self as rules, KEPT, SETTING, UNUSED};
use api_objects::ids::VolumeName;
use api_objects::kept;
use api_objects::tree::str_at;
use jiff::Timestamp;
use json_tree::json;
use k8s_openapi::api::core::v1::Node;
use tokio_util::sync::CancellationToken;

use self::report::VolumeDiskReporter;
pub use self::report::first_space;
use super::datasets::deleted::{
    self, DeletedVolume, VolumeObjectState, listing, object_state, patch_node, remove,
};
use super::{datasets, expansion};
use crate::context::AgentContext;

/// The ConfigMap in kube-system with the settings of the cluster.
const SETTINGS: &str = "kontiki-settings";
/// Pause while the controller is about to act.
const PAUSE_BUSY: Duration = Duration::from_secs(1);
/// Pause otherwise. It delays the effect of a changed setting.
const PAUSE: Duration = Duration::from_secs(10);
/// How long a new process waits before it believes that data has expired. A host may start with a wrong date.
const WATCHED_MIN: Duration = Duration::from_hours(1);

struct Reclaimer<'a> {
    shared: &'a AgentContext,
    /// The deleted volumes whose objects were seen to be gone. They are read again before their removal.
    gone: BTreeSet<DeletedVolume>,
    /// When this process first saw each deleted volume, and its age by the date of that moment.
    first_seen: BTreeMap<DeletedVolume, (Instant, Duration)>,
    is_busy: bool,
    /// The value of [`RESIZED`] that was last acted on.
    resized: Option<String>,
}

/// Follows the Node object until `shutdown`.
pub async fn run(shared: Arc<AgentContext>, shutdown: CancellationToken) {
    let own = format!("metadata.name={}", shared.options.node_name);
    let source = WatchSource::all(&ResourceType::of::<Node>()).fields(&own);
    let mut nodes = TypedWatcher::<Node>::new(shared.objects.client().clone(), source);

    let mut reclaimer = Reclaimer {
        shared: &shared,
        gone: BTreeSet::new(),
        first_seen: BTreeMap::new(),
        is_busy: false,
        resized: None,
    };

    let mut node = None;
    let mut has_failed = false;
    let mut reporter = VolumeDiskReporter::default();

    loop {
        let pause = if std::mem::take(&mut reclaimer.is_busy) {
            PAUSE_BUSY
        } else {
            PAUSE
        };

        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
            event = nodes.next() => node = match event {
                WatcherEvent::Listed(nodes) => nodes.into_iter().next(),
                WatcherEvent::Applied(node) => Some(node),
                WatcherEvent::Deleted(_) => None,
            },
        }

        let Some(node) = &node else { continue };

        // A report that fails is repeated with the next look.
        if !report::has_disk(&shared, node).await.unwrap_or(false) {
            continue;
        }

        let result = reclaimer.sync_node(node).await.and(reclaimer.expire().await);
        reclaimer.expand(node).await;

        let result = result
            .and(datasets::sweep(&shared).await)
            .and(reporter.sync(&shared, node).await);

        if let Some(error) = result.as_ref().err().filter(|_| !has_failed) {
            tracing::warn!(%error, "failed to maintain the data of volumes, retrying");
        }

        has_failed = result.is_err();
    }
}

impl Reclaimer<'_> {
    /// Sets aside the volumes that the Node object lists, and reports which data the node has.
    async fn sync_node(&mut self, node: &Node) -> io::Result<()> {
        let annotation = |key: &str| node.metadata.annotations.as_ref().and_then(|all| all.get(key));
        let names = annotation(UNUSED).map_or("", String::as_str).split(',');
        let mut open = Vec::new();
        let mut result = Ok(());

        for name in names.filter(|name| rules::is_name(name)) {
            let answered = set_aside(self.shared, name).await;
            self.is_busy |= answered.is_ok();
            open.extend((!matches!(answered, Ok(true))).then_some(name));
            result = result.and(answered.map(drop));
        }

        let unused = (!open.is_empty()).then(|| open.join(","));
        let deleted = listing().await?;
        let kept_datasets = deleted::kept_datasets().await?;

        if [unused.as_ref(), deleted.as_ref(), kept_datasets.as_ref()]
            != [UNUSED, KEPT, kept::DATASETS].map(annotation)
        {
            let annotations = json!({ UNUSED: unused, KEPT: deleted, kept::DATASETS: kept_datasets });
            let version = &node.metadata.resource_version;

            patch_node(
                self.shared,
                json!({ "resourceVersion": version, "annotations": annotations }),
            )
            .await?;
        }

        result
    }

    /// Enlarges the volumes at once. The periodic update of their pods repeats what fails, and reports it.
    async fn expand(&mut self, node: &Node) {
        let resized = node
            .metadata
            .annotations
            .as_ref()
            .and_then(|all| all.get(RESIZED))
            .cloned();

        if std::mem::replace(&mut self.resized, resized.clone()) == resized {
            return;
        }

        // The annotation names only the last of several volumes.
        for dataset in datasets::list()
            .unwrap_or_default()
            .iter()
            .filter(|dataset| dataset.place.dataset_id.is_some())
        {
            if let Ok(Some(volume)) = deleted::volume(self.shared, &dataset.place.volume).await
                && Dataset::of(&volume).as_ref() == Some(&dataset.place)
                && let Err(error) = expansion::of_requested(self.shared, &dataset.place, &volume).await
            {
                tracing::debug!(%error, volume = %dataset.place.volume, "failed to enlarge a volume");
            }
        }
    }

    /// Removes the deleted volumes whose time has passed, and takes back those that are needed again.
    async fn expire(&mut self) -> io::Result<()> {
        let mut result = Ok(());
        let all: BTreeSet<DeletedVolume> = deleted::all().await?.into_iter().collect();
        self.gone.retain(|deleted| all.contains(deleted));
        self.first_seen.retain(|deleted, _| all.contains(deleted));

        if all.is_empty() {
            return result;
        }

        let age = age(self.shared).await?;
        let now = Timestamp::now().as_second();

        for deleted in all {
            let by_date = Duration::from_secs(u64::try_from(now.saturating_sub(deleted.since)).unwrap_or(0));

            let (seen, at_first) = *self
                .first_seen
                .entry(deleted.clone())
                .or_insert((Instant::now(), by_date));

            let is_due = has_expired(age, by_date, at_first, seen.elapsed());

            if !is_due && self.gone.contains(&deleted) {
                continue;
            }

            match object_state(self.shared, &deleted).await {
                Ok(VolumeObjectState::Gone) if is_due => {
                    result = result.and(remove(self.shared, deleted, SETTING.0).await)
                }
                Ok(VolumeObjectState::Gone) => drop(self.gone.insert(deleted)),
                Ok(VolumeObjectState::Terminating) => self.is_busy = true,
                Ok(VolumeObjectState::Restored) => {}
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
async fn set_aside(shared: &AgentContext, name: &str) -> io::Result<bool> {
    // The policy that the volume had at its end is unknown.
    let Some(volume) = deleted::volume(shared, name).await? else {
        return Ok(true);
    };

    if !rules::is_released(&volume, &shared.options.node_name) {
        let is_next = rules::goes_with_claim(&volume) && str_at(&volume, "status.phase") == "Released";
        return Ok(!rules::is_marked(&volume) && !is_next);
    }

    tracing::info!(volume = name, "setting aside the data of a deleted volume");

    let place = Dataset::of(&volume).unwrap_or_else(|| Dataset {
        volume: VolumeName::new(name),
        dataset_id: None,
    });

    datasets::lock(shared, &place)
        .await
        .set_aside(volume)
        .await
        .map(|()| true)
        .map_err(io::Error::other)
}

/// How long deleted data is kept.
async fn age(shared: &AgentContext) -> io::Result<Duration> {
    let settings = shared
        .objects
        .config_map("kube-system", SETTINGS)
        .await
        .map_err(io::Error::other)?;

    let value = settings.and_then(|settings| settings.data?.remove(SETTING.0));
    let value = value.as_deref().unwrap_or(SETTING.1);

    rules::age(value)
        .ok_or_else(|| io::Error::other(format!("cannot read the setting {}={value}", SETTING.0)))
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
