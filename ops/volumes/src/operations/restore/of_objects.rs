//! Decides the writes of the records of a restore. All functions are pure.
//!
//! The record of the objects has no claims. It is running from the start and names no server, so no dispatcher executes it. If
//! the server of the restore stops its signs of life, the leader ends it as it ends any silent attempt.
//! While a journal has the objects, that shows the progress instead, and its last part ends this record.
//!
//! If deleted claims come back, the revision that undoes the restore is known only after the transaction. The records of the
//! volumes are then written as running too, and released with that revision. After a crash, the leader releases them without it.

use command::failure::{Failure, FailureCode};
use jiff::Timestamp;
use json_tree::Value;
use kontiki_backup::restore::{ServerRestoreRequest, journal_name};
use values::command_line;

use crate::operations::objects::{CONFIG_MAPS, ConditionalWrite, ObjectLookup};
use crate::operations::record::{
    NAMESPACE, OperationPhase, OperationRecord, OperationRequest, RestoreParams, StoredOperation,
};

/// The end of the id of the record of the objects. Those of the volumes count from 1.
pub const OF_OBJECTS: &str = "-0";

/// Writes the record of the objects. A dry run has none.
pub(super) fn begin(
    objects: &dyn ObjectLookup,
    request: &ServerRestoreRequest,
) -> Result<Vec<ConditionalWrite>, Failure> {
    let is_used = |end: &&str| StoredOperation::read(objects, &format!("{}{end}", request.id)).is_some();

    if ["", OF_OBJECTS, "-1"].iter().any(is_used) {
        return Err(used(&request.id));
    }

    if request.dry_run {
        return Ok(Vec::new());
    }

    let restore = OperationRequest::Restore(RestoreParams::default());

    let record = OperationRecord {
        phase: OperationPhase::Copying,
        // No attempt is left, so the leader lets it fail instead of beginning again.
        attempt: u32::MAX,
        ..OperationRecord::new(restore, &request.namespace, [])
    };

    let config_map = record.config_map(&format!("{}{OF_OBJECTS}", request.id));
    Ok(vec![ConditionalWrite::put(CONFIG_MAPS, config_map)])
}

/// The refusal of a request that has been sent before.
pub(super) fn used(id: &str) -> Failure {
    Failure::new(
        FailureCode::Conflict,
        format!("the operation {id} exists already"),
    )
    .fix(format!(
        "see its result with `{}`, or choose another id",
        command_line!("kontiki volume wait {}", id)
    ))
}

/// A sign of life with the progress, or the end that a user has asked for.
pub(super) fn beat(
    objects: &dyn ObjectLookup,
    id: &str,
    progress: &str,
    now: Timestamp,
) -> Vec<ConditionalWrite> {
    let Some(operation) = unfinished(objects, id) else {
        return Vec::new();
    };

    let mut record = operation.record.clone();

    if operation.is_cancelled() {
        record = record.ended(OperationPhase::Cancelled, None, now);
    } else {
        record.beat = record.beat.saturating_add(1);
        progress.clone_into(&mut record.message);
    }

    vec![operation.write(record, now)]
}

/// The record of the objects, unless the restore must not go on. A dry run has none.
pub(super) fn running(
    objects: &dyn ObjectLookup,
    request: &ServerRestoreRequest,
) -> Result<Option<StoredOperation>, Failure> {
    if request.dry_run {
        return Ok(None);
    }

    let id = &request.id;

    match StoredOperation::read(objects, &format!("{id}{OF_OBJECTS}")) {
        Some(operation) if operation.record.phase.is_running() && !operation.is_cancelled() => {
            Ok(Some(operation))
        }
        ended => Err(ended
            .and_then(|operation| operation.record.failure)
            .unwrap_or_else(|| {
                Failure::new(FailureCode::Conflict, format!("the operation {id} was cancelled"))
            })),
    }
}

/// The records of the volumes with their ids, held back if their undo is not known yet.
pub(super) fn numbered(
    request: &ServerRestoreRequest,
    records: Vec<OperationRecord>,
) -> Vec<(String, OperationRecord)> {
    let is_single = records.len() == 1;
    let mut numbered = Vec::new();

    for (mut record, number) in records.into_iter().zip(1..) {
        if request.writes_objects() && record.undo_revision().is_none() {
            record.phase = OperationPhase::Copying;
        }

        let id = if is_single {
            request.id.clone()
        } else {
            format!("{}-{number}", request.id)
        };

        numbered.push((id, record));
    }

    numbered
}

/// What is committed together with the objects: the ConfigMaps of the volumes' records, and the end of that of the objects.
pub(super) fn finish(
    objects: &dyn ObjectLookup,
    request: &ServerRestoreRequest,
    config_maps: Vec<Value>,
    untouched: &[String],
    now: Timestamp,
) -> Result<Vec<ConditionalWrite>, Failure> {
    let creation = |config_map| ConditionalWrite::put(CONFIG_MAPS, config_map);
    let mut writes: Vec<_> = config_maps.into_iter().map(creation).collect();

    if let Some(operation) = running(objects, request)? {
        let mut record = operation.record.clone().ended(OperationPhase::Done, None, now);

        if let Some(search) = record.request.search_mut() {
            search.skipped = untouched.to_vec();
        }

        writes.push(operation.write(record, now));
    }

    Ok(writes)
}

/// Lets the operations begin that [`numbered`] has held back.
pub(super) fn release(
    objects: &dyn ObjectLookup,
    ids: &[String],
    undo_revision: Option<u64>,
    now: Timestamp,
) -> Vec<ConditionalWrite> {
    let mut writes = Vec::new();

    for operation in ids.iter().filter_map(|id| StoredOperation::read(objects, id)) {
        let mut record = operation.record.clone();

        // The admission counts each attempt that it begins.
        if record.phase != OperationPhase::Copying || record.attempt > 0 {
            continue;
        }

        if let Some(search) = record.request.search_mut() {
            search.undo_revision = undo_revision;
        }

        record.phase = OperationPhase::Pending;
        writes.push(operation.write(record, now));
    }

    writes
}

/// Ends the record of the objects. The transaction of the objects requires its present version, so none can follow.
pub(super) fn fail(
    objects: &dyn ObjectLookup,
    id: &str,
    failure: &Failure,
    now: Timestamp,
) -> Vec<ConditionalWrite> {
    let Some(operation) = unfinished(objects, id) else {
        return Vec::new();
    };

    let record = operation.record.clone();

    let ended = if operation.is_cancelled() {
        record.ended(OperationPhase::Cancelled, None, now)
    } else {
        record.ended(OperationPhase::Failed, Some(failure.clone()), now)
    };

    vec![operation.write(ended, now)]
}

/// Whether a journal is about to end the operation with this id. A write of its record would keep it from that.
pub(in crate::operations) fn is_in_journal(objects: &dyn ObjectLookup, operation: &str) -> bool {
    let name = operation.strip_suffix(OF_OBJECTS).map(journal_name);
    name.is_some_and(|name| objects.get(CONFIG_MAPS, NAMESPACE, &name).is_some())
}

fn unfinished(objects: &dyn ObjectLookup, id: &str) -> Option<StoredOperation> {
    StoredOperation::read(objects, &format!("{id}{OF_OBJECTS}"))
        .filter(|one| one.record.phase.is_running() && !is_in_journal(objects, &one.id))
}
