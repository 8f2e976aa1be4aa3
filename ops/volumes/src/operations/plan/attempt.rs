//! Decides the next step of an attempt, and builds the two transactions that end it: the switch and the rollback.
//!
//! The switch changes all volumes and the record together. With one write for each volume, a crash between two of them would
//! leave a pod with volumes on two nodes, or with data of two different times.

use std::collections::BTreeSet;
use std::time::Duration;

use api_objects::datasets::{self, LOCK};
use api_objects::directories::{self, USED, annotation};
use api_objects::kept::{self, FormerDataset};
use api_objects::provisioning::{self, SELECTED_NODE};
use api_objects::tree::{int_at, set, str_at};
use api_objects::volume_backups::{STATUS, VolumeBackupStatus};
use command::failure::{Failure, FailureCode};
use jiff::Timestamp;
use json_tree::{Value, json};
use volume_data::volume_commands::{CommandProgress, VolumeCommandOutcome};

use super::nodes::NodeLookup;
use super::pods::{self, PodDeletion, StopPodsAction};
use super::{room, volumes};
use crate::operations::objects::{self, CLAIMS, ConditionalWrite, ObjectLookup, VOLUMES, annotate};
use crate::operations::record::{
    ClaimEntry, DataOrigin, DatasetDisposal, DatasetPlacement, LeftoverDataset, OperationKind,
    OperationPhase, OperationRecord, OperationRequest, StoredOperation,
};

/// The attempts of one operation.
const ATTEMPTS_MAX: u32 = 3;
/// The shortest time between two writes of the progress, and the longest between two signs of life.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);
const BEAT_EVERY: Duration = Duration::from_secs(5);
/// How long a node may take to release a volume after the grace period of its pods.
const RELEASE_WAIT: Duration = Duration::from_mins(2);

/// How far the volume commands of an attempt are.
#[derive(Clone, Debug, Default)]
pub(crate) struct TransferStatus {
    pub(crate) stage: TransferStage,
    /// By the position of the claim.
    pub(crate) progress: Vec<CommandProgress>,
    /// The position of the claim whose new dataset has run out of space.
    pub(crate) overfull: Option<usize>,
}

#[derive(Clone, Debug, Default)]
pub(crate) enum TransferStage {
    #[default]
    Filling,
    /// All that can be copied while the pods run is copied. The volume commands wait for [`AttemptAction::Proceed`].
    Filled,
    /// The nodes wait until no pod has the old data.
    Draining,
    /// The rest is copied.
    Finishing,
    Complete(VolumeCommandOutcome),
    Failed(Failure),
}

/// What the server of an attempt knows, besides the objects.
pub(crate) struct AttemptInputs<'a> {
    pub(crate) now: Timestamp,
    pub(crate) transfer_status: &'a TransferStatus,
    pub(crate) since_write: Duration,
    /// The pods at the time of the lock, and the time since then.
    pub(crate) locked: Option<(&'a VolumeUsers, Duration)>,
    pub(crate) is_store_full: bool,
}

/// The pods that may have had the volumes when those were locked.
pub(crate) struct VolumeUsers {
    uids: BTreeSet<String>,
    grace: Duration,
}

#[derive(Debug)]
pub(crate) enum AttemptAction {
    Commit(Vec<ConditionalWrite>),
    /// A transaction after which the volumes name the new data.
    Switch(Vec<ConditionalWrite>),
    /// A transaction that ends the attempt and leaves each volume its data.
    End(Vec<ConditionalWrite>),
    DeletePods(Vec<PodDeletion>),
    /// The volumes are locked, so the volume commands go on.
    Proceed,
    Wait,
}

/// Why an attempt ends without a switch.
pub(crate) enum AbortReason {
    Cancel,
    Fail(Failure),
    /// Another attempt may succeed.
    Retry(Failure),
    /// The same, if this claim gets this size.
    Enlarge {
        failure: Failure,
        claim: String,
        bytes: u64,
    },
}

/// A claim of the operation with its objects.
struct CurrentClaim<'a> {
    claim: &'a ClaimEntry,
    object: Value,
    volume: Option<Value>,
}

impl VolumeUsers {
    pub(crate) fn of(objects: &dyn ObjectLookup, record: &OperationRecord) -> Self {
        let pods = pods::of(objects, record);

        let fields = [
            "spec.terminationGracePeriodSeconds",
            "metadata.deletionGracePeriodSeconds",
        ];

        let longest = pods
            .iter()
            .flat_map(|pod| fields.map(|path| int_at(pod, path)))
            .flatten()
            .max();

        Self {
            uids: pods.iter().map(|pod| objects::uid(pod).to_owned()).collect(),
            grace: Duration::from_secs(longest.unwrap_or(0).unsigned_abs()),
        }
    }
}

/// The next step of the server that executes the attempt of this record.
pub(crate) fn next(
    objects: &dyn ObjectLookup,
    operation: &StoredOperation,
    inputs: &AttemptInputs<'_>,
) -> AttemptAction {
    advance(objects, operation, inputs)
        .unwrap_or_else(|abort| AttemptAction::End(roll_back(objects, operation, abort, inputs.now)))
}

fn advance(
    objects: &dyn ObjectLookup,
    operation: &StoredOperation,
    inputs: &AttemptInputs<'_>,
) -> Result<AttemptAction, AbortReason> {
    let record = &operation.record;
    check_transfer(objects, operation, inputs)?;

    if record.kind() == OperationKind::Backup {
        return Ok(match &inputs.transfer_status.stage {
            TransferStage::Complete(outcome) => AttemptAction::End(vec![
                operation.write(backed_up(record, outcome, inputs.now), inputs.now),
            ]),
            _ => beat(operation, inputs),
        });
    }

    let current = record
        .claims
        .iter()
        .map(|claim| current(objects, operation, claim))
        .collect::<Result<Vec<_>, _>>()?;

    let Some((users, since_lock)) = inputs.locked else {
        return match inputs.transfer_status.stage {
            TransferStage::Filled => lock(objects, operation, current, inputs).map(AttemptAction::Commit),
            _ => Ok(beat(operation, inputs)),
        };
    };

    // A pod that came later cannot have the volume. On the right node it just waits for the switch.
    let mut bound = if record.kind() == OperationKind::Clone {
        Vec::new()
    } else {
        pods::of(objects, record)
    };

    bound.retain(|pod| {
        !str_at(pod, "spec.nodeName").is_empty()
            && (users.uids.contains(objects::uid(pod)) || pods::is_misplaced(pod, record))
    });

    match (
        pods::stop(&bound, record).map_err(AbortReason::Fail)?,
        &inputs.transfer_status.stage,
    ) {
        (_, TransferStage::Filled) => Ok(AttemptAction::Proceed),
        (_, TransferStage::Draining) if since_lock > users.grace.saturating_add(RELEASE_WAIT) => {
            Err(AbortReason::Fail(
                Failure::new(FailureCode::TimedOut, "the pods have not released the volumes")
                    .fix("see `kubectl describe pod`"),
            ))
        }
        (StopPodsAction::Save(saved), _) => {
            Ok(AttemptAction::Commit(vec![operation.write(*saved, inputs.now)]))
        }
        (StopPodsAction::Delete(deletions), _) if inputs.since_write < BEAT_EVERY => {
            Ok(AttemptAction::DeletePods(deletions))
        }
        (StopPodsAction::Nothing, TransferStage::Complete(outcome)) => {
            switch(objects, operation, current, (outcome, inputs)).map(AttemptAction::Switch)
        }
        _ => Ok(beat(operation, inputs)),
    }
}

fn check_transfer(
    objects: &dyn ObjectLookup,
    operation: &StoredOperation,
    inputs: &AttemptInputs<'_>,
) -> Result<(), AbortReason> {
    if operation.is_cancelled() {
        return Err(AbortReason::Cancel);
    }

    if inputs.is_store_full {
        return Err(AbortReason::Fail(
            Failure::new(FailureCode::Conflict, "the disk of the servers is full")
                .fix("see `kontiki status`"),
        ));
    }

    let OperationRecord {
        namespace, claims, ..
    } = &operation.record;

    let kind = &operation.record.kind();
    let has_failed = matches!(inputs.transfer_status.stage, TransferStage::Failed(_));
    let mut advice = None;

    for (claim, CommandProgress { total, .. }) in claims.iter().zip(&inputs.transfer_status.progress) {
        let fix = || {
            format!(
                "enlarge the claim {namespace}/{}, and repeat the command",
                claim.name
            )
        };

        let is_converted =
            *kind == OperationKind::Move && claim.from.as_ref().is_some_and(|from| from.dataset_id.is_none());

        if is_converted && *total > claim.bytes && claim.file_system.as_deref() != Some("directory") {
            let files = volumes::size(*total);
            let size = volumes::size(claim.bytes);

            let failure = Failure::new(
                FailureCode::Conflict,
                format!("the files of {} do not fit into its size", claim.name),
            );

            return Err(AbortReason::Fail(
                failure
                    .why(format!("they have {files}, and the claim has {size}"))
                    .fix(fix()),
            ));
        }

        if has_failed && *kind != OperationKind::Backup && *total > claim.bytes / 5 * 4 {
            advice = Some(format!("if the volume ran out of space, {}", fix()));
        }
    }

    if let TransferStage::Failed(failure) = &inputs.transfer_status.stage
        && let Some(index) = inputs.transfer_status.overfull
        // A directory has no limit, so the disk is full.
        && let Some(claim) = claims.get(index).filter(|claim| claim.file_system.as_deref() != Some("directory"))
    {
        let progress = inputs.transfer_status.progress.get(index);
        let data_bytes = progress.map_or(0, |progress| progress.total);
        let fix = format!(
            "enlarge the claim {namespace}/{}, and repeat the command",
            claim.name
        );

        return Err(
            match room::larger_size(objects, &operation.record, claim, data_bytes) {
                Some(bytes) => AbortReason::Enlarge {
                    failure: failure.clone().or_fix(fix),
                    claim: claim.name.clone(),
                    bytes,
                },
                None => AbortReason::Fail(failure.clone().fix(format!(
                    "raise the quota or the LimitRange of the namespace, {fix}"
                ))),
            },
        );
    }

    match (&inputs.transfer_status.stage, advice) {
        (TransferStage::Failed(failure), _) if operation.record.request.cluster().is_some() => {
            Err(AbortReason::Retry(failure.clone()))
        }
        (TransferStage::Failed(failure), Some(advice)) => {
            Err(AbortReason::Fail(failure.clone().or_fix(advice)))
        }
        (TransferStage::Failed(failure), None) => Err(AbortReason::Fail(failure.clone())),
        _ => Ok(()),
    }
}

/// Reads the objects of a claim, which must be as the attempt has found them.
fn current<'a>(
    objects: &dyn ObjectLookup,
    operation: &StoredOperation,
    claim: &'a ClaimEntry,
) -> Result<CurrentClaim<'a>, AbortReason> {
    let record = &operation.record;
    let name = &claim.name;

    let is_same =
        |object: &Value| objects::uid(object) == claim.uid.as_str() && !objects::is_being_deleted(object);

    let object = objects.get(CLAIMS, &record.namespace, name).filter(is_same);

    let object = object.ok_or_else(|| {
        AbortReason::Fail(Failure::new(
            FailureCode::Conflict,
            format!("the claim {name} was deleted"),
        ))
    })?;

    let volume = objects.get(VOLUMES, "", &claim.volume);
    let lock = (record.phase == OperationPhase::Stopping).then_some(operation.id.as_str());

    let is_unchanged = match (&volume, &claim.from) {
        (Some(volume), Some(from)) => {
            volumes::names(volume, from)
                && directories::claim_uid(volume) == claim.uid.as_str()
                && datasets::bytes(volume) == claim.present_bytes()
                && annotation(volume, LOCK) == lock
        }
        (None, None) => {
            volumes::requested(&object) == claim.present_bytes()
                && ["", claim.volume.as_str()].contains(&str_at(&object, "spec.volumeName"))
        }
        _ => false,
    };

    let retry = |what: String| Err(AbortReason::Retry(Failure::new(FailureCode::Conflict, what)));

    match claim
        .from
        .as_ref()
        .filter(|from| claim.is_lost && NodeLookup::of(objects, record).is_alive(&from.node))
    {
        Some(from) => retry(format!("the node {} is back", from.node)),
        None if !is_unchanged => retry(format!("the volume of {name} was changed")),
        None => Ok(CurrentClaim {
            claim,
            object,
            volume,
        }),
    }
}

fn beat(operation: &StoredOperation, inputs: &AttemptInputs<'_>) -> AttemptAction {
    let record = with_progress(&operation.record, inputs);

    let wait = if record.progress == operation.record.progress {
        BEAT_EVERY
    } else {
        PROGRESS_EVERY
    };

    if inputs.since_write < wait {
        AttemptAction::Wait
    } else {
        AttemptAction::Commit(vec![operation.write(record, inputs.now)])
    }
}

fn with_progress(record: &OperationRecord, inputs: &AttemptInputs<'_>) -> OperationRecord {
    let sum = |part: fn(&CommandProgress) -> u64| {
        inputs
            .transfer_status
            .progress
            .iter()
            .map(part)
            .fold(0, u64::saturating_add)
    };

    let progress = CommandProgress {
        bytes: sum(|one| one.bytes),
        total: sum(|one| one.total),
    };

    OperationRecord {
        progress,
        beat: record.beat.saturating_add(1),
        ..record.clone()
    }
}

fn backed_up(record: &OperationRecord, outcome: &VolumeCommandOutcome, now: Timestamp) -> OperationRecord {
    let mut record = record.clone();

    for (claim, snapshot) in record.claims.iter_mut().zip(&outcome.snapshots) {
        claim.origin = DataOrigin::Backup {
            snapshot: snapshot.id.clone(),
            time: snapshot.time,
        };
    }

    let bytes = outcome
        .snapshots
        .iter()
        .map(|snapshot| snapshot.bytes)
        .fold(0, u64::saturating_add);

    record.warnings.extend(outcome.warnings.iter().cloned());

    OperationRecord {
        progress: CommandProgress { bytes, total: bytes },
        ..record.ended(OperationPhase::Done, None, now)
    }
}

fn lock(
    objects: &dyn ObjectLookup,
    operation: &StoredOperation,
    all: Vec<CurrentClaim<'_>>,
    inputs: &AttemptInputs<'_>,
) -> Result<Vec<ConditionalWrite>, AbortReason> {
    let record = &operation.record;
    check_targets(objects, record)?;

    // Pods may have come since the admission.
    let pods = if record.kind() == OperationKind::Clone {
        Vec::new()
    } else {
        pods::of(objects, record)
    };

    pods::check(&pods).map_err(AbortReason::Fail)?;

    let is_leaving = |claim: &&ClaimEntry| {
        claim.from.as_ref().map(|from| &from.node) != claim.to.as_ref().map(|to| &to.node)
    };

    let to = record
        .claims
        .iter()
        .find(is_leaving)
        .and_then(|claim| NodeLookup::of(objects, record).named(&claim.to.as_ref()?.node));

    if let Some((node, why)) = to
        .as_ref()
        .and_then(|node| Some((node, pods.iter().find_map(|pod| node.refusal_of(pod))?)))
    {
        return Err(AbortReason::Retry(
            Failure::new(
                FailureCode::Conflict,
                format!("the node {} no longer fits", node.name()),
            )
            .why(why),
        ));
    }

    let mut writes = vec![operation.write(
        OperationRecord {
            phase: OperationPhase::Stopping,
            ..with_progress(record, inputs)
        },
        inputs.now,
    )];

    for mut volume in all.into_iter().filter_map(|current| current.volume) {
        annotate(&mut volume, LOCK, Some(&operation.id));
        writes.push(ConditionalWrite::put(VOLUMES, volume));
    }

    Ok(writes)
}

fn check_targets(objects: &dyn ObjectLookup, record: &OperationRecord) -> Result<(), AbortReason> {
    record
        .claims
        .iter()
        .try_for_each(|claim| NodeLookup::of(objects, record).check_kept(claim))
        .map_err(AbortReason::Fail)?;

    let mut targets = record.claims.iter().flat_map(|claim| &claim.to);

    match targets.find(|to| !NodeLookup::of(objects, record).is_ready(&to.node)) {
        Some(to) => Err(AbortReason::Retry(Failure::new(
            FailureCode::Unavailable,
            format!("the node {} is not Ready", to.node),
        ))),
        None => Ok(()),
    }
}

fn switch(
    objects: &dyn ObjectLookup,
    operation: &StoredOperation,
    all: Vec<CurrentClaim<'_>>,
    (outcome, inputs): (&VolumeCommandOutcome, &AttemptInputs<'_>),
) -> Result<Vec<ConditionalWrite>, AbortReason> {
    check_targets(objects, &operation.record)?;
    let mut record = with_progress(&operation.record, inputs);
    let mut writes = Vec::new();

    for CurrentClaim {
        claim,
        mut object,
        volume,
    } in all
    {
        let Some(to) = &claim.to else { continue };
        let mut volume = volume.unwrap_or_else(|| new_volume(objects, claim, &object));
        name_new_dataset(&mut volume, (claim, to), operation, inputs.now);
        let is_enlarged = claim.enlarged_from.is_some();

        // Quotas count the request of the claim, so that grows too.
        if is_enlarged {
            set(
                &mut volume,
                "spec.capacity.storage",
                datasets::quantity(claim.bytes),
            );
            provisioning::take_size(&mut object, &volume);
        }

        writes.push(ConditionalWrite::put(VOLUMES, volume));

        if !is_enlarged && annotation(&object, SELECTED_NODE) == Some(&to.node) {
            writes.push(ConditionalWrite::unchanged(CLAIMS, &object));
        } else {
            annotate(&mut object, SELECTED_NODE, Some(&to.node));
            writes.push(ConditionalWrite::put(CLAIMS, object));
        }

        record.leftovers.extend(
            claim
                .reachable()
                .map(|from| leftover(claim, from, DatasetDisposal::Retire)),
        );
    }

    record.warnings.extend(outcome.warnings.iter().cloned());
    record.progress.bytes = record.progress.bytes.max(record.progress.total);

    let record = match record.kind() {
        OperationKind::Clone => record.ended(OperationPhase::Done, None, inputs.now),
        _ => OperationRecord {
            phase: OperationPhase::Starting,
            ..record
        },
    };

    writes.push(operation.write(record, inputs.now));
    Ok(writes)
}

/// The old data is recorded and retired, not removed: it has the writes since the last backup, and the undo needs them.
fn name_new_dataset(
    volume: &mut Value,
    (claim, to): (&ClaimEntry, &DatasetPlacement),
    operation: &StoredOperation,
    now: Timestamp,
) {
    assert_eq!(objects::name(volume), claim.volume.as_str());

    assert_eq!(
        directories::claim_uid(volume),
        claim.uid.as_str(),
        "a claim gets only its own data"
    );

    if let Some(from) = &claim.from {
        assert_ne!(
            from.dataset_id, to.dataset_id,
            "the old copy is retired after the switch"
        );

        assert!(
            volumes::names(volume, from),
            "the copy that is retired is the one that was released"
        );

        assert_eq!(
            annotation(volume, LOCK),
            Some(&*operation.id),
            "no pod may have the old copy"
        );

        assert_eq!(
            datasets::bytes(volume),
            claim.present_bytes(),
            "the volume has the size that the admission has seen"
        );

        let rewound_to = claim.origin.time();
        let undo_revision = operation.record.undo_revision();

        kept::record_former(
            volume,
            FormerDataset {
                at: from.at(),
                until: now,
                rewound_to,
                undo_revision,
            },
        );
    }

    claim.place(to).assign(volume, &to.host);
    annotate(volume, LOCK, None);
    annotate(volume, USED, Some("yes"));
    directories::record_owner(volume, &claim.uid);
    forget_backup_attempts(volume);
}

/// The attempts were those for the old dataset, whose node may be lost. The new one has had none.
fn forget_backup_attempts(volume: &mut Value) {
    let last = VolumeBackupStatus::of(volume).last;

    let status = last.map(|last| VolumeBackupStatus {
        last: Some(last),
        ..VolumeBackupStatus::default()
    });

    let text = status.map(|status| json!(status).to_string());
    annotate(volume, STATUS, text.as_deref());
}

/// A volume as the API server would store it after its creation.
fn new_volume(objects: &dyn ObjectLookup, claim: &ClaimEntry, object: &Value) -> Value {
    let unknown = || json!({"metadata": {"name": str_at(object, "spec.storageClassName")}});

    let mut volume = provisioning::volume(
        object,
        &volumes::class(objects, object).unwrap_or_else(unknown),
        "",
        None,
    );

    set(&mut volume, "metadata.name", claim.volume.as_str());

    set(
        &mut volume,
        "metadata.finalizers",
        json!(["kubernetes.io/pv-protection"]),
    );

    set(&mut volume, "status.phase", "Pending");
    volume
}

/// The transaction that ends an attempt before its switch: the volumes are unlocked, and the new data will be removed.
pub(crate) fn roll_back(
    objects: &dyn ObjectLookup,
    operation: &StoredOperation,
    abort: AbortReason,
    now: Timestamp,
) -> Vec<ConditionalWrite> {
    let mut record = operation.record.clone();
    let mut writes = Vec::new();
    let chosen = record.claims.iter().filter_map(|claim| claim.origin.time()).max();

    for claim in &mut record.claims {
        let volume = objects.get(VOLUMES, "", &claim.volume);
        let is_filled = claim.target().is_some();

        let unnamed = claim
            .to
            .take()
            .filter(|to| !volume.as_ref().is_some_and(|volume| volumes::names(volume, to)));

        record.leftovers.extend(
            unnamed
                .filter(|_| is_filled)
                .map(|to| leftover(claim, &to, DatasetDisposal::Discard)),
        );

        if let Some(mut volume) = volume.filter(|volume| annotation(volume, LOCK) == Some(&operation.id)) {
            annotate(&mut volume, LOCK, None);
            writes.push(ConditionalWrite::put(VOLUMES, volume));
        }

        claim.origin = DataOrigin::default();
    }

    if let AbortReason::Enlarge { claim, bytes, .. } = &abort {
        record.larger_sizes.insert(claim.clone(), *bytes);
    }

    let record = match abort {
        _ if operation.is_cancelled() => record.ended(OperationPhase::Cancelled, None, now),
        AbortReason::Cancel => record.ended(OperationPhase::Cancelled, None, now),
        AbortReason::Retry(failure) | AbortReason::Enlarge { failure, .. }
            if record.attempt < ATTEMPTS_MAX =>
        {
            // The schedule may have backed up the unwanted data during this attempt, and the next one must not choose that.
            if let OperationRequest::Restore(restore) = &mut record.request {
                restore.moment.at = restore.moment.at.or(chosen);
            }

            OperationRecord {
                phase: OperationPhase::Pending,
                message: format!("beginning again: {}", failure.summary()),
                ..record
            }
        }
        AbortReason::Fail(failure) | AbortReason::Retry(failure) | AbortReason::Enlarge { failure, .. } => {
            record.ended(OperationPhase::Failed, Some(failure), now)
        }
    };

    writes.push(operation.write(record, now));
    writes
}

fn leftover(claim: &ClaimEntry, location: &DatasetPlacement, disposal: DatasetDisposal) -> LeftoverDataset {
    LeftoverDataset {
        node: location.node.clone(),
        place: claim.place(location),
        disposal,
    }
}
