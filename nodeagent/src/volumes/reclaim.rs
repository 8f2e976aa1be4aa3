//! Sets aside the data of deleted volumes, and removes it later. `api_objects::directories` describes the order. The same
//! task unmounts idle volume files, enlarges volumes when the controller asks for it, and reports the room on the disk.
//!
//! The list in the Node object may be old, so the agent reads each volume before it acts. Without an answer it keeps the
//! data.

mod ages;
mod pending;
mod report;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::controller_runtime::{ResourceType, TypedWatcher, WatchSource, WatcherEvent};
use api_objects::datasets::{Dataset, RESIZED};
use api_objects::directories::{self as rules, KEPT, ROOT, SETTING, UNUSED};
use api_objects::ids::VolumeName;
use api_objects::kept;
use api_objects::tree::str_at;
use futures::FutureExt as _;
use json_tree::json;
use k8s_openapi::api::core::v1::Node;
use tokio_util::sync::CancellationToken;

use self::ages::KeptDataAges;
use self::pending::{UnusedVolumes, VolumeReadQueue};
use self::report::VolumeDiskReporter;
pub use self::report::first_space;
use super::datasets::deleted::{
    self, DeletedVolume, VolumeObjectState, listing, object_state, patch_node, remove,
};
use super::{datasets, expansion};
use crate::context::AgentContext;

/// Pause while the controller is about to act.
const PAUSE_BUSY: Duration = Duration::from_secs(1);
/// Pause otherwise. It delays the effect of a changed setting.
const PAUSE: Duration = Duration::from_secs(10);

struct Reclaimer<'a> {
    shared: &'a AgentContext,
    unused: UnusedVolumes,
    reads: VolumeReadQueue,
    /// With the time of the last count. `None` until the disk with the volumes is there.
    ages: Option<(KeptDataAges, Instant)>,
    is_busy: bool,
    /// The last value of [`RESIZED`].
    resized: Option<String>,
    /// The volumes that it has named since the last enlargement. `None` if versions of the Node were missed.
    to_enlarge: Option<BTreeSet<String>>,
}

/// Follows the Node object until `shutdown`.
pub async fn run(shared: Arc<AgentContext>, shutdown: CancellationToken) {
    let own = format!("metadata.name={}", shared.options.node_name);
    let source = WatchSource::all(&ResourceType::of::<Node>()).fields(&own);
    let mut nodes = TypedWatcher::<Node>::new(shared.objects.client().clone(), source);

    let mut reclaimer = Reclaimer {
        shared: &shared,
        unused: UnusedVolumes::default(),
        reads: VolumeReadQueue::default(),
        ages: None,
        is_busy: false,
        resized: None,
        to_enlarge: Some(BTreeSet::new()),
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
            () = shutdown.cancelled() => break,
            () = tokio::time::sleep(pause) => {}
            event = nodes.next() => node = reclaimer.follow(event),
        }

        // Only the newest version can be written.
        while let Some(event) = nodes.next().now_or_never() {
            node = reclaimer.follow(event);
        }

        let Some(node) = &node else { continue };

        // A report that fails is repeated with the next look.
        if !report::has_disk(&shared, node).await.unwrap_or(false) {
            reclaimer.ages = None;
            continue;
        }

        let result = reclaimer.sync_node(node).await.and(reclaimer.expire().await);
        reclaimer.expand().await;

        let result = result
            .and(datasets::sweep(&shared).await)
            .and(reporter.sync(&shared, node).await);

        if let Some(error) = result.as_ref().err().filter(|_| !has_failed) {
            tracing::warn!(%error, "failed to maintain the data of volumes, retrying");
        }

        has_failed = result.is_err();
    }

    if let Some((ages, _)) = &mut reclaimer.ages {
        save(ages).await;
    }
}

impl Reclaimer<'_> {
    /// Notes what a version of the Node asks for, and returns that version.
    fn follow(&mut self, event: WatcherEvent<Node>) -> Option<Node> {
        let has_missed_versions = !matches!(event, WatcherEvent::Applied(_));

        let node = match event {
            WatcherEvent::Listed(nodes) => nodes.into_iter().next(),
            WatcherEvent::Applied(node) => Some(node),
            WatcherEvent::Deleted(_) => None,
        };

        if has_missed_versions {
            self.unused = UnusedVolumes::default();
        }

        let node = node?;
        self.unused
            .follow(annotation(&node, UNUSED).map_or("", String::as_str));
        let resized = annotation(&node, RESIZED);

        if resized != self.resized.as_ref() {
            self.resized = resized.cloned();

            match (
                &mut self.to_enlarge,
                resized.and_then(|value| value.split_once('/')),
            ) {
                (Some(names), Some((name, _size))) if !has_missed_versions => {
                    names.insert(name.to_owned());
                }
                _ => self.to_enlarge = None,
            }
        }

        Some(node)
    }

    /// Sets aside the volumes that the Node object lists, and reports which data the node has.
    async fn sync_node(&mut self, node: &Node) -> io::Result<()> {
        let mut result = Ok(());

        if !self.unused.is_empty() {
            self.is_busy = true;

            for place in deleted::present().await? {
                self.unused.reopen(&place.volume);
            }
        }

        for name in self.unused.open() {
            match set_aside(self.shared, &name).await {
                Ok(true) => self.unused.answer(name),
                Ok(false) => {}
                Err(error) => {
                    self.is_busy = false;
                    result = Err(error);
                }
            }
        }

        let open = self.unused.open();
        let unused = (!open.is_empty()).then(|| open.join(","));
        let deleted = listing().await?;
        let kept_datasets = deleted::kept_datasets().await?;

        if [unused.as_ref(), deleted.as_ref(), kept_datasets.as_ref()]
            != [UNUSED, KEPT, kept::DATASETS].map(|key| annotation(node, key))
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
    async fn expand(&mut self) {
        let names = self.to_enlarge.replace(BTreeSet::new());

        if names.as_ref().is_some_and(BTreeSet::is_empty) {
            return;
        }

        let is_asked = |place: &Dataset| {
            place.dataset_id.is_some()
                && names
                    .as_ref()
                    .is_none_or(|names| names.contains(place.volume.as_str()))
        };

        for place in deleted::present().await.unwrap_or_default() {
            if is_asked(&place)
                && let Ok(Some(volume)) = deleted::volume(self.shared, &place.volume).await
                && Dataset::of(&volume).as_ref() == Some(&place)
                && let Err(error) = expansion::of_requested(self.shared, &place, &volume).await
            {
                tracing::debug!(%error, volume = %place.volume, "failed to enlarge a volume");
            }
        }
    }

    /// Removes the deleted volumes whose time has passed, and takes back those that are needed again.
    async fn expire(&mut self) -> io::Result<()> {
        let (ages, counted) = self
            .ages
            .get_or_insert_with(|| (KeptDataAges::read(Path::new(ROOT)), Instant::now()));

        let kept = deleted::all_with_borrowed().await?;
        let now = Instant::now();
        ages.count(&kept, now - *counted);
        *counted = now;

        if ages.is_save_due() {
            save(ages).await;
        }

        if kept.is_empty() {
            return Ok(());
        }

        let age = age(self.shared).await?;
        let is_due = |deleted: &DeletedVolume| ages.of(deleted) >= age;
        let mut result = Ok(());
        self.reads.refill(&deleted::all().await?, is_due);

        while let Some(deleted) = self.reads.pop() {
            match object_state(self.shared, &deleted).await? {
                VolumeObjectState::Gone if is_due(&deleted) => {
                    result = result.and(remove(self.shared, deleted, SETTING.0).await);
                }
                VolumeObjectState::Gone => self.reads.note_gone(deleted),
                VolumeObjectState::Restored => {}
                VolumeObjectState::Terminating => {
                    self.is_busy = true;
                    break;
                }
            }
        }

        result
    }
}

/// A full disk must not keep data from expiring, so a failure only leaves the earlier counts in the file.
async fn save(ages: &mut KeptDataAges) {
    if let Ok(Err(error)) = tasks::spawn_blocking(ages.save()).await {
        tracing::debug!(%error, "failed to record the ages of old data");
    }
}

fn annotation<'a>(node: &'a Node, key: &str) -> Option<&'a String> {
    node.metadata.annotations.as_ref()?.get(key)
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
        .cluster_settings()
        .await
        .map_err(io::Error::other)?;

    let value = settings.get(SETTING.0).map_or(SETTING.1, String::as_str);

    rules::age(value)
        .ok_or_else(|| io::Error::other(format!("cannot read the setting {}={value}", SETTING.0)))
}
