//! Copies pushed images from the backups to a node, whenever no Ready node has them.
//!
//! That is the only way in which blobs come back. An undelete, a restore and a copy of a cluster just write the record, and the
//! loss of both nodes of an image needs no command at all. Every server tries, because a directory may exist on only one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use api_objects::images::{PushedImageRecord, REPLICAS};
use axum::body::Body;
use command::failure::{Failure, FailureContext as _};
use futures::StreamExt as _;
use kontiki_backup::images::{self, ImageBackups, ImageRestoreNote, StoredBlobs};
use kontiki_backup::schedule::BackupSchedule;
use tokio::time::Instant;

use crate::agents::NodeImageClient;
use crate::cluster::{ClusterAccess, RevisionObjects};
use crate::records::{ImageRecordCache, StoredImageRecord};
use crate::refusal::EndpointError;
use crate::replicas::CANDIDATES_MAX;
use crate::saving::blocking;

/// The time between two looks at the nodes of the images.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The other servers leave an image to the leader for this long, so that they rarely copy it twice.
const LEADER_FIRST: Duration = Duration::from_secs(15);
/// The pause after an attempt doubles up to this. Each lists the destination, for which an object store charges.
const PAUSE_MAX: Duration = Duration::from_mins(5);

struct ImageRestorer<'a> {
    cluster: &'a ClusterAccess,
    /// The backups from which this cluster was restored, and the records that are still to be taken from them. The status of the
    /// nodes is that of the backup at first, so it does not show which images are missing.
    restored: Option<(ImageBackups, BTreeSet<String>)>,
    /// When each missing image is tried next, and the pause after that.
    missing: BTreeMap<String, (Instant, Duration)>,
}

/// The destinations that one look has listed, by their folders.
type DestinationListings = BTreeMap<PathBuf, Result<StoredBlobs, Failure>>;

/// Runs for as long as it is polled. `server_dir` may have the note of `kontiki restore --cluster`.
pub(crate) async fn follow(cluster: &ClusterAccess, server_dir: &Path) {
    let mut known = ImageRecordCache::default();

    let restored = ImageRestoreNote::read(server_dir).unwrap_or_else(|failure| {
        tracing::warn!(
            failure = failure.summary(),
            "cannot restore the pushed images of the cluster"
        );

        None
    });

    let restored = restored.map(|note| (ImageBackups::new(&note.destination, note.key), note.records));

    let mut returner = ImageRestorer {
        cluster,
        restored,
        missing: BTreeMap::new(),
    };

    loop {
        let seen = known.refresh(&cluster.state());
        returner.look(&known).await;

        if returner.restored.take_if(|(_, open)| open.is_empty()).is_some() {
            ImageRestoreNote::remove(server_dir);
        }

        cluster
            .await_change(seen, known.all().next().map(|_| LOOK_EVERY))
            .await;
    }
}

impl ImageRestorer<'_> {
    async fn look(&mut self, known: &ImageRecordCache) {
        let mut listings = DestinationListings::new();

        for (stored, sources) in self.due(known) {
            match self.bring_back(stored, &sources, &mut listings).await {
                Ok(()) => self
                    .restored
                    .iter_mut()
                    .for_each(|(_, open)| open.retain(|key| *key != stored.key)),
                Err(failure) => tracing::warn!(
                    image = stored.record.label(),
                    failure = failure.summary(),
                    "cannot restore a pushed image, retrying"
                ),
            }
        }
    }

    /// The missing images whose turn it is, each with the backups that may have it.
    fn due<'k>(&mut self, known: &'k ImageRecordCache) -> Vec<(&'k StoredImageRecord, Vec<ImageBackups>)> {
        let state = self.cluster.state();
        let now = Instant::now();
        let mut is_ready = BTreeMap::new();

        let mut has_node = |record: &'k PushedImageRecord| {
            record
                .image
                .nodes
                .iter()
                .any(|node| *is_ready.entry(node).or_insert_with(|| state.is_ready(node)))
        };

        // A state that is still being loaded has no records yet.
        if let Some((_, open)) = self.restored.as_mut().filter(|_| state.view.revision().0 > 0) {
            open.retain(|key| known.get(key).is_some_and(|one| !one.is_orphan(&state)));
        }

        let is_open = |key: &String| self.restored.as_ref().is_some_and(|(_, open)| open.contains(key));

        let missing = known
            .all()
            .filter(|one| !one.is_orphan(&state) && (is_open(&one.key) || !has_node(&one.record)));

        let missing: Vec<_> = missing.into_iter().collect();
        let mut before = std::mem::take(&mut self.missing);

        let first = if self.cluster.store.term().is_some() {
            now
        } else {
            now + LEADER_FIRST
        };

        // The pauses begin when a node could take an image.
        let can_begin = !missing.is_empty() && !state.candidates("", 1).is_empty();
        let mut due = Vec::new();

        for stored in missing.into_iter().filter(|_| can_begin) {
            let (mut at, mut pause) = before.remove(&stored.key).unwrap_or((first, LOOK_EVERY));

            if at <= now {
                at = now + pause;
                pause = (pause * 2).min(PAUSE_MAX);
                due.push((stored, self.sources(&state, stored)));
            }

            self.missing.insert(stored.key.clone(), (at, pause));
        }

        due
    }

    fn sources(&self, state: &RevisionObjects, stored: &StoredImageRecord) -> Vec<ImageBackups> {
        let restored = self.restored.iter().map(|(backups, _)| backups.clone());

        let scheduled = BackupSchedule::of(&state.view)
            .ok()
            .flatten()
            .map(|schedule| schedule.directory);

        let destinations = stored.record.backup.clone().into_iter().chain(scheduled);
        let key = state.image_key();

        restored
            .chain(destinations.filter_map(|dir| Some(ImageBackups::new(&dir, key.clone()?))))
            .collect()
    }

    /// It is no failure if no destination has the image. The finding `ImageLost` reports that.
    async fn bring_back(
        &self,
        stored: &StoredImageRecord,
        sources: &[ImageBackups],
        listings: &mut DestinationListings,
    ) -> Result<(), Failure> {
        let mut result = Ok(());

        for backups in sources {
            if !listings.contains_key(backups.folder()) {
                let own = backups.clone();
                listings.insert(backups.folder().to_owned(), blocking(move || own.stored()).await);
            }

            match &listings[backups.folder()] {
                Ok(listed) if listed.has_image(&stored.record) => match self.fill_node(stored, backups).await
                {
                    Ok(()) => return Ok(()),
                    Err(refusal) => result = Err(refusal).step("cannot copy it to a node"),
                },
                Ok(_) => {}
                Err(failure) => result = Err(failure.clone()),
            }
        }

        result
    }

    /// The leader makes the second replica from this one.
    async fn fill_node(
        &self,
        stored: &StoredImageRecord,
        backups: &ImageBackups,
    ) -> Result<(), EndpointError> {
        let PushedImageRecord { image, .. } = &stored.record;
        let mut candidates = self.cluster.state().candidates(&image.namespace, CANDIDATES_MAX);
        candidates.sort_by_key(|node| !image.nodes.contains(node));
        let mut result = Err(EndpointError::unavailable("no node is Ready"));

        for node in candidates {
            result = fill(
                NodeImageClient {
                    api: &self.cluster.api,
                    node: &node,
                },
                &stored.record,
                backups,
            )
            .await
            .map(|()| node);

            if result.is_ok() {
                break;
            }
        }

        let node = result?;
        let current = StoredImageRecord::read(&self.cluster.current().await?, &stored.key);

        let Some(mut current) = current.filter(|current| current.record.image.digest == image.digest) else {
            return Ok(());
        };

        let nodes = &mut current.record.image.nodes;

        if !nodes.contains(&node) {
            tracing::info!(
                image = stored.record.label(),
                node,
                "restored a pushed image from a backup"
            );

            // The earlier nodes may come back with it.
            nodes.truncate(REPLICAS);
            nodes.insert(0, node);
            current.write(self.cluster).await?;
        }

        Ok(())
    }
}

/// Makes a node keep an image, and sends it the blobs that it lacks. The node compares each with its digest.
async fn fill(
    agent: NodeImageClient<'_>,
    record: &PushedImageRecord,
    backups: &ImageBackups,
) -> Result<(), EndpointError> {
    let missing = agent.keep(&record.image.digest, &record.blobs).await?;

    if missing.is_empty() {
        return Ok(());
    }

    agent
        .check_room(
            missing
                .iter()
                .fold(0, |sum: u64, blob| sum.saturating_add(blob.size)),
        )
        .await?;

    for blob in missing {
        let backups = backups.clone();
        let own = blob.clone();

        let read = move |number| {
            let backups = backups.clone();
            let blob = own.clone();

            async move {
                let part = blocking(move || backups.read(&blob, number))
                    .await
                    .map_err(|failure| failure.summary());

                part.inspect_err(|failure| {
                    tracing::warn!(failure, "cannot read the backup of a pushed image")
                })
            }
        };

        agent
            .receive(
                blob,
                Body::from_stream(futures::stream::iter(0..images::parts(blob)).then(read)),
            )
            .await?;
    }

    Ok(())
}
