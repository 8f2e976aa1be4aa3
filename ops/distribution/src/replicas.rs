//! Keeps each pushed image on two nodes. The leader asks the nodes of each image in turn whether they still have it, and at once
//! when one of them is not Ready.
//!
//! The second replica lets pods start while one node is down. The blobs are on nodes because the store is in memory and too small
//! for them, and a server need not have containerd.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use api_objects::images::{ImageBlob, REPLICAS};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use jiff::Timestamp;
use raft_store::Revision;
use tokio::time::{Instant, MissedTickBehavior};

use crate::agents::NodeImageClient;
use crate::cluster::{ClusterAccess, RevisionObjects};
use crate::orphans::{self, ORPHANS_MAX, OrphanAction};
use crate::records::{self, StoredImageRecord};
use crate::refusal::EndpointError;

/// Number of nodes that are tried for a new replica, and that may take an upload.
pub(crate) const CANDIDATES_MAX: usize = 16;
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The time between two attempts for an image that lacks a replica, and between two checks of any other.
const RETRY_AFTER: Duration = Duration::from_secs(15);
const CHECK_AFTER: Duration = Duration::from_secs(60);
/// Number of checks that one look begins. With more than 96 images, each is checked less often.
const CHECKS_MAX: usize = 8;
/// Number of images that are checked or replicated at once.
const RUNNING_MAX: usize = 4;

/// What the leader knows about the records and their nodes. It decodes only those that have changed.
#[derive(Default)]
struct ReplicaSurvey {
    /// The records without their blobs, each with the time of its last check or change.
    images: BTreeMap<String, (StoredImageRecord, Instant)>,
    /// When this leader first saw the present version of each record.
    first_seen: BTreeMap<String, Instant>,
    nodes: BTreeMap<String, (Revision, bool)>,
    /// The records of deleted namespaces beyond [`ORPHANS_MAX`].
    surplus: BTreeSet<String>,
}

/// Runs while this server leads.
pub(crate) async fn lead(cluster: &ClusterAccess) {
    let mut survey = ReplicaSurvey::default();
    let mut waiting = VecDeque::new();
    let mut busy = BTreeSet::new();
    let mut running = FuturesUnordered::<BoxFuture<'_, String>>::new();
    let mut looks = tokio::time::interval(LOOK_EVERY);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        tokio::select! {
            _ = looks.tick() => waiting = survey.due(&cluster.state(), &busy, Instant::now()),
            Some(key) = running.next() => {
                busy.remove(&key);

                if let Some((_, checked)) = survey.images.get_mut(&key) {
                    *checked = Instant::now();
                }
            }
        }

        while running.len() < RUNNING_MAX
            && let Some(key) = waiting.pop_front()
        {
            busy.insert(key.clone());
            let is_surplus = survey.surplus.contains(&key);
            let watched = survey
                .first_seen
                .get(&key)
                .map_or(Duration::ZERO, Instant::elapsed);
            running.push(Box::pin(reconcile(cluster, key, is_surplus, watched)));
        }

        debug_assert_eq!(busy.len(), running.len(), "each busy record has exactly one task");
    }
}

/// Checks the replicas of an image, makes the missing ones, and records the nodes that have it.
pub(crate) async fn repair(
    cluster: &ClusterAccess,
    mut stored: StoredImageRecord,
) -> Result<StoredImageRecord, EndpointError> {
    let image = stored.record.image.clone();
    let blobs = &stored.record.blobs;
    let ready = cluster.state().ready(&image.nodes);
    let mut complete = Vec::new();
    let mut emptied = Vec::new();

    for node in &ready {
        let agent = NodeImageClient {
            api: &cluster.api,
            node,
        };

        match agent.keep(&image.digest, blobs).await {
            Ok(missing) if missing.is_empty() => complete.push(node.clone()),
            Ok(_) => match replicate(agent, &image.digest, blobs, |_| ready.clone()).await {
                Ok(()) => complete.push(node.clone()),
                Err(error) => {
                    tracing::warn!(image = image.name, node, %error, "a node has lost a pushed image");
                    emptied.push(node.clone());
                }
            },
            Err(error) => {
                tracing::debug!(image = image.name, %error, "cannot check a replica of a pushed image")
            }
        }
    }

    let lacks_replica = (1..REPLICAS).contains(&complete.len());

    let candidates = if lacks_replica {
        cluster.state().candidates(&image.namespace, CANDIDATES_MAX)
    } else {
        Vec::new()
    };

    for node in candidates.iter().filter(|node| !image.nodes.contains(node)) {
        let agent = NodeImageClient {
            api: &cluster.api,
            node,
        };

        match replicate(agent, &image.digest, blobs, |_| complete.clone()).await {
            Ok(()) => {
                tracing::info!(
                    image = image.name,
                    namespace = image.namespace,
                    node,
                    "copied a pushed image"
                );

                complete.push(node.clone());
                break;
            }
            Err(error) => tracing::warn!(image = image.name, %error, "failed to copy a pushed image"),
        }
    }

    let complete_count = complete.len();
    stored.record.image.nodes = next_nodes(&image.nodes, complete, &emptied);

    if cfg!(debug_assertions) {
        check_placement(&image.nodes, &stored.record.image.nodes, complete_count, &emptied);
    }

    if stored.record.image.nodes != image.nodes {
        stored.write(cluster).await?;
    }

    Ok(stored)
}

/// Makes a node keep an image, and gives it the blobs that it lacks. `sources` returns the nodes that have a blob.
pub(crate) async fn replicate(
    agent: NodeImageClient<'_>,
    image: &str,
    blobs: &[ImageBlob],
    sources: impl Fn(&ImageBlob) -> Vec<String>,
) -> Result<(), EndpointError> {
    let lacks = |blob: &ImageBlob| {
        EndpointError::unavailable(format!("node {} does not have {}", agent.node, blob.digest))
    };

    let missing = agent.keep(image, blobs).await?;

    if missing.is_empty() {
        return Ok(());
    }

    let missing_bytes = missing
        .iter()
        .fold(0, |sum: u64, blob| sum.saturating_add(blob.size));
    agent.check_room(missing_bytes).await?;

    for blob in missing {
        let mut result = Err(lacks(blob));

        for source in sources(blob).iter().filter(|source| *source != agent.node) {
            result = agent.copy_from(source, blob).await;

            if result.is_ok() {
                break;
            }
        }

        // The request of the user was valid.
        result.map_err(|error| EndpointError::unavailable(error.message))?;
    }

    match agent.keep(image, blobs).await?.first() {
        Some(blob) => Err(lacks(blob)),
        None => Ok(()),
    }
}

/// `watched` is the time for which this leader has seen the record unchanged.
async fn reconcile(cluster: &ClusterAccess, key: String, is_surplus: bool, watched: Duration) -> String {
    let checking = async {
        let state = cluster.state();

        let Some(mut stored) = StoredImageRecord::read(&state, &key) else {
            return Ok(());
        };

        let is_orphan = stored.is_orphan(&state);

        // Pods need the present image of a namespace that exists, so only the others give way.
        let mut spare = stored.record.kept().skip(usize::from(!is_orphan));
        let is_in_the_way = spare.any(|(_, nodes)| nodes.iter().any(|node| state.lacks_space(node)));
        drop(spare);

        let blob_age = if is_in_the_way {
            Duration::ZERO
        } else {
            state.blob_age()
        };
        drop(state);

        let action = if is_orphan && is_surplus {
            Some(OrphanAction::Delete)
        } else {
            orphans::fate(&stored.record, is_orphan, blob_age, watched)
        };

        match action {
            Some(OrphanAction::Mark) => stored.record.orphaned = Some(Timestamp::now()),
            Some(OrphanAction::Unmark) => stored.record.orphaned = None,
            Some(OrphanAction::Release) => {
                stored.record.image.nodes.clear();
                stored.record.replaced.clear();
            }
            Some(OrphanAction::Delete) => return stored.delete(cluster).await,
            Some(OrphanAction::ReleaseReplaced) => stored.record.replaced.clear(),
            None if is_orphan => return Ok(()),
            None => return repair(cluster, stored).await.map(drop),
        }

        stored.write(cluster).await
    };

    if let Err(error) = checking.await {
        tracing::warn!(record = key, %error, "failed to update the record of a pushed image");
    }

    key
}

/// A node that may still have the image stays in the record until enough others are known to have it.
fn next_nodes(recorded: &[String], mut complete: Vec<String>, emptied: &[String]) -> Vec<String> {
    if complete.len() >= REPLICAS {
        complete.truncate(REPLICAS);
        return complete;
    }

    recorded
        .iter()
        .filter(|node| !emptied.contains(node))
        .cloned()
        .collect()
}

/// A node removes the blobs that no record assigns to it, so a wrong change of the nodes can lose an image.
fn check_placement(before: &[String], after: &[String], complete_count: usize, emptied: &[String]) {
    if complete_count >= REPLICAS {
        assert_eq!(
            after.len(),
            REPLICAS,
            "a repaired image has the wanted number of replicas"
        );
        return;
    }

    for node in before {
        assert!(
            after.contains(node) || emptied.contains(node),
            "the replica on {node} is given up before it is replaced"
        );
    }
}

impl ReplicaSurvey {
    /// The records to work on, the urgent ones first.
    fn due(&mut self, state: &RevisionObjects, busy: &BTreeSet<String>, now: Instant) -> VecDeque<String> {
        let Self {
            images: mut known_images,
            first_seen,
            nodes: mut known_nodes,
            ..
        } = std::mem::take(self);

        let mut urgent = Vec::new();
        let mut others = Vec::new();
        let wanted = REPLICAS.min(state.view.count("nodes", None));
        let blob_age = LazyCell::new(|| state.blob_age());
        let mut orphaned = Vec::new();

        for entry in records::entries(state) {
            let known = known_images.remove(&*entry.object.key.name);
            let unchanged = known.filter(|(stored, _)| stored.revision == Some(entry.revision));
            let seen = unchanged
                .as_ref()
                .and_then(|(stored, _)| first_seen.get(&stored.key));
            let seen = seen.copied().unwrap_or(now);

            // A new record waits, too, because its push makes the second replica.
            let read = || Some((StoredImageRecord::of(state, entry)?, now));

            let Some((mut stored, checked)) = unchanged.or_else(read) else {
                continue;
            };

            stored.record.blobs = Vec::new();
            let nodes = stored.record.image.nodes.iter();

            let ready = nodes
                .filter(|node| self.is_ready(state, node, &mut known_nodes))
                .count();

            let is_older = |age| !busy.contains(&stored.key) && now.duration_since(checked) >= age;
            let is_orphan = stored.is_orphan(state);
            let fate = orphans::fate(&stored.record, is_orphan, *blob_age, now.duration_since(seen));
            orphaned.extend(stored.record.orphaned.map(|since| (since, stored.key.clone())));

            if (fate.is_some() || (!is_orphan && (1..wanted).contains(&ready))) && is_older(RETRY_AFTER) {
                urgent.push((checked, stored.key.clone()));
            } else if ready > 0 && is_older(CHECK_AFTER) {
                others.push((checked, stored.key.clone()));
            }

            self.first_seen.insert(stored.key.clone(), seen);
            self.images.insert(stored.key.clone(), (stored, checked));
        }

        urgent.sort();
        others.sort();
        others.truncate(CHECKS_MAX);
        orphaned.sort();

        self.surplus = orphaned
            .into_iter()
            .rev()
            .skip(ORPHANS_MAX)
            .map(|(_, key)| key)
            .collect();

        let checks = urgent
            .into_iter()
            .chain(others)
            .map(|(_, key)| key)
            .filter(|key| !self.surplus.contains(key));

        let due = checks.chain(self.surplus.difference(busy).cloned()).collect();

        if cfg!(debug_assertions) {
            self.check(&due, busy);
        }

        due
    }

    /// Asserts the invariants of the survey, and of the queue that it has produced.
    fn check(&self, due: &VecDeque<String>, busy: &BTreeSet<String>) {
        for (key, (stored, _)) in &self.images {
            assert_eq!(*key, stored.key, "a record is filed under its own name");
            assert!(
                stored.record.blobs.is_empty(),
                "the survey keeps the blobs of {key}"
            );
        }

        for key in &self.surplus {
            let is_marked = self
                .images
                .get(key)
                .is_some_and(|(stored, _)| stored.record.orphaned.is_some());
            assert!(is_marked, "{key} is surplus without being marked as an orphan");
        }

        let mut queued = BTreeSet::new();

        for key in due {
            assert!(self.images.contains_key(key), "{key} is due without a record");
            assert!(!busy.contains(key), "{key} is due while its task runs");
            assert!(queued.insert(key), "{key} is due twice");
        }
    }

    fn is_ready(
        &mut self,
        state: &RevisionObjects,
        node: &str,
        known: &mut BTreeMap<String, (Revision, bool)>,
    ) -> bool {
        let Some(entry) = state.view.find("nodes", "", node) else {
            return false;
        };

        let read = || {
            let unchanged = known
                .remove(node)
                .filter(|(revision, _)| *revision == entry.revision);

            unchanged.unwrap_or_else(|| (entry.revision, state.is_ready(node)))
        };

        self.nodes.entry(node.to_owned()).or_insert_with(read).1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_node_stays_until_two_others_have_the_image() {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();

        for (recorded, complete, emptied, expected) in [
            ("a b", "a b", "", "a b"),
            ("a b", "b c", "", "b c"),
            ("a b", "b", "", "a b"),
            ("a b", "", "", "a b"),
            ("a b", "", "a", "b"),
            ("a", "", "a", ""),
        ] {
            assert_eq!(
                next_nodes(&words(recorded), words(complete), &words(emptied)),
                words(expected)
            );
        }
    }

    #[test]
    #[should_panic(expected = "the replica on b is given up before it is replaced")]
    fn the_check_finds_a_replica_that_is_given_up_too_early() {
        let before = ["a".to_owned(), "b".to_owned()];
        let complete_count = 1;

        check_placement(&before, &before[..1], complete_count, &[]);
    }

    #[test]
    #[should_panic(expected = "web is surplus without being marked as an orphan")]
    fn the_check_finds_a_surplus_record_that_is_no_orphan() {
        let mut survey = ReplicaSurvey::default();
        survey.surplus.insert("web".to_owned());

        survey.check(&VecDeque::new(), &BTreeSet::new());
    }
}
