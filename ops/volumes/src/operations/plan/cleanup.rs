//! Decides what follows an attempt: pods come back, nodes get their last volume commands, and records and locks go.
//!
//! This work is listed in the record instead of being done by the server of the attempt. That server may crash right after the
//! switch, and a node that must retire or discard data may be away for a long time.

use std::time::Duration;

use api_objects::datasets::{Dataset, LOCK, OPERATION};
use api_objects::directories::annotation;
use api_objects::tree::{remove, str_at};
use jiff::Timestamp;
use json_tree::Value;
use raft_store::Key;

use super::nodes::NodeLookup;
use super::pods::{self, PodDeletion, StopPodsAction};
use crate::operations::objects::{
    self, CONFIG_MAPS, ConditionalWrite, ObjectLookup, PODS, VOLUMES, annotate,
};
use crate::operations::record::{
    LeftoverDataset, NAMESPACE, OperationKind, OperationPhase, OperationRecord, StoredOperation,
};

/// The time in which a scheduler has bound a pod for which it chose the old node before the lock.
const SETTLE: Duration = Duration::from_secs(1);
/// After this time an operation is done although a pod is not back. The pod remains a part of its cleanup.
const START_WAIT: Duration = Duration::from_secs(30);
/// The same for a misplaced pod whose deletion is refused. It includes the time in which no server could act.
const DELETION_WAIT: Duration = Duration::from_mins(10);
/// How long a finished record stays. Like all times here, it counts from when this server first saw that version, because the
/// date may jump.
const KEEP: Duration = Duration::from_hours(24);
/// The same for those that no user looks up later. A failed automatic operation is repeated when its record is gone.
const KEEP_BRIEFLY: Duration = Duration::from_mins(5);
/// How long a record waits for a node that was removed from the cluster.
const ABSENCE_MAX: Duration = Duration::from_hours(30 * 24);

#[derive(Debug)]
pub(crate) enum AttemptCleanupAction {
    Commit(Vec<ConditionalWrite>),
    DeletePods(Vec<PodDeletion>),
    CreatePod(Value),
}

/// The next step for a record without a running attempt, other than a volume command.
pub(crate) fn next(
    objects: &dyn ObjectLookup,
    operation: &StoredOperation,
    unchanged: Duration,
    now: Timestamp,
) -> Option<AttemptCleanupAction> {
    let record = &operation.record;
    let commit = |record| Some(AttemptCleanupAction::Commit(vec![operation.write(record, now)]));

    if record.phase == OperationPhase::Starting {
        let mut misplaced = pods::of(objects, record);

        // The successor of a pod with a `nodeName` would be misplaced again.
        misplaced.retain(|pod| pods::is_misplaced(pod, record) && !pods::is_pinned(pod));

        // An undo finds the old data only after its retirement.
        let is_retiring = record.undo_revision().is_some() && !due(objects, record).is_empty();

        let wait = if record.pods.is_empty() && !is_retiring {
            SETTLE
        } else {
            START_WAIT
        };

        match pods::stop(&misplaced, record) {
            Ok(StopPodsAction::Save(saved)) => return commit(*saved),
            Ok(StopPodsAction::Delete(deletions)) if unchanged < DELETION_WAIT => {
                return Some(AttemptCleanupAction::DeletePods(deletions));
            }
            _ if unchanged >= wait => return commit(record.clone().ended(OperationPhase::Done, None, now)),
            _ => {}
        }
    }

    let mut rest = record.clone();
    rest.pods.retain(|saved| !is_settled(objects, saved));

    rest.leftovers
        .retain(|leftover| !is_obsolete(objects, record, leftover, unchanged));

    if rest.pods.len() + rest.leftovers.len() < record.pods.len() + record.leftovers.len() {
        return commit(rest);
    }

    let is_clean = record.pods.is_empty() && record.leftovers.is_empty();

    if is_clean && record.phase.is_finished() && unchanged >= keep(record) {
        return Some(AttemptCleanupAction::Commit(vec![operation.delete()]));
    }

    record
        .pods
        .iter()
        .find_map(|saved| replace(objects, record, saved))
}

/// The leftovers whose nodes can take a volume command now.
pub(crate) fn due(objects: &dyn ObjectLookup, record: &OperationRecord) -> Vec<LeftoverDataset> {
    let is_due = |one: &&LeftoverDataset| {
        NodeLookup::of(objects, record).is_ready(&one.node) && !is_named(objects, record, one)
    };

    record.leftovers.iter().filter(is_due).cloned().collect()
}

/// Unlocks a volume whose operation is gone or has no attempt. A record that cannot be read keeps its lock.
pub(crate) fn release(objects: &dyn ObjectLookup, volume: &str) -> Option<Vec<ConditionalWrite>> {
    let mut volume = objects.get(VOLUMES, "", volume)?;
    let name = format!("{OPERATION}{}", annotation(&volume, LOCK)?);

    let condition = match objects.get(CONFIG_MAPS, NAMESPACE, &name) {
        Some(object) if StoredOperation::of(object.clone())?.record.phase == OperationPhase::Stopping => {
            return None;
        }
        Some(object) => ConditionalWrite::unchanged(CONFIG_MAPS, &object),
        None => ConditionalWrite::absent(Key::new(CONFIG_MAPS, NAMESPACE, name)),
    };

    annotate(&mut volume, LOCK, None);
    Some(vec![condition, ConditionalWrite::put(VOLUMES, volume)])
}

fn keep(record: &OperationRecord) -> Duration {
    let is_repeated = record.is_automatic && record.phase == OperationPhase::Failed;

    if record.is_dry_run
        || is_repeated
        || matches!(record.kind(), OperationKind::Backup | OperationKind::Clone)
    {
        KEEP_BRIEFLY
    } else {
        KEEP
    }
}

/// Whether a saved pod has a successor, or can have none.
fn is_settled(objects: &dyn ObjectLookup, saved: &Value) -> bool {
    let namespace = objects::namespace(saved);
    let name = objects::name(saved);

    objects
        .get("namespaces", "", namespace)
        .as_ref()
        .is_none_or(objects::is_being_deleted)
        || objects
            .get(PODS, namespace, name)
            .is_some_and(|pod| objects::uid(&pod) != objects::uid(saved))
}

/// A saved pod is replaced also if it still runs, because the server of the attempt may be about to delete it.
fn replace(
    objects: &dyn ObjectLookup,
    record: &OperationRecord,
    saved: &Value,
) -> Option<AttemptCleanupAction> {
    let Some(pod) = objects.get(PODS, objects::namespace(saved), objects::name(saved)) else {
        let mut pod = saved.clone();
        remove(&mut pod, "metadata.uid");
        return Some(AttemptCleanupAction::CreatePod(pod));
    };

    let is_silent = !NodeLookup::of(objects, record).is_alive(str_at(&pod, "spec.nodeName"));

    pods::deletion(&pod, is_silent && pods::is_on_lost_node(&pod, record))
        .map(|one| AttemptCleanupAction::DeletePods(vec![one]))
}

fn is_obsolete(
    objects: &dyn ObjectLookup,
    record: &OperationRecord,
    leftover: &LeftoverDataset,
    unchanged: Duration,
) -> bool {
    let is_old = record.phase.is_finished() && unchanged >= ABSENCE_MAX;

    is_named(objects, record, leftover)
        || (is_old && NodeLookup::of(objects, record).named(&leftover.node).is_none())
}

/// A volume that was restored from a backup of the objects may name a dataset again.
fn is_named(objects: &dyn ObjectLookup, record: &OperationRecord, leftover: &LeftoverDataset) -> bool {
    let Some(volume) = objects.get(VOLUMES, "", &leftover.place.volume) else {
        return false;
    };

    Dataset::of(&volume).as_ref() == Some(&leftover.place)
        && NodeLookup::of(objects, record)
            .location(&volume)
            .is_some_and(|named| named.node == leftover.node)
}
