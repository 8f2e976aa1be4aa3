//! Decides which operations the servers request themselves: clones, and the recovery of nodes that are out of service.
//!
//! The id of such an operation is derived from the claim or the volume, so a repeated plan finds the existing record instead
//! of requesting a second operation. A node that is only not Ready is never recovered automatically: its pods may still
//! write, and only the taint of an administrator says that the host is off.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use api_objects::datasets::Dataset;
use api_objects::directories::{PROVISIONER, annotation};
use api_objects::provisioning::{self, SELECTED_NODE};
use api_objects::tree::str_at;
use api_objects::volume_backups::VolumeBackupStatus;
use json_tree::Value;

use super::admission::{self, NotAdmitted};
use super::nodes::{NodeLookup, is_out_of_service};
use super::{pods, volumes};
use crate::operations::objects::{self, CONFIG_MAPS, ConditionalWrite, ObjectLookup};
use crate::operations::record::{
    OperationKind, OperationPhase, OperationRecord, OperationRequest, RecoverParams, StoredOperation,
};

/// The unfinished clones of a cluster. A namespace has one.
const CLONES_MAX: usize = 8;
/// The records of clones in a namespace, with those that have ended in the last minutes. It bounds the work that a tenant causes.
const CLONE_RECORDS_MAX: usize = 20;

/// What follows for a claim.
#[derive(Debug)]
pub(crate) enum ClaimAction {
    Request(ConditionalWrite),
    /// Tell the owner of the claim.
    Note(String),
    Warn(String),
    Nothing,
}

/// Whether a claim waits for the data of another one, on a node that the scheduler has chosen.
pub(crate) fn awaits_clone(claim: &Value) -> bool {
    provisioning::clone_source(claim).is_some()
        && annotation(claim, SELECTED_NODE).is_some()
        && str_at(claim, "spec.volumeName").is_empty()
        && !objects::is_being_deleted(claim)
}

pub(crate) fn clone(
    objects: &dyn ObjectLookup,
    claim: &Value,
    operations: &[StoredOperation],
) -> ClaimAction {
    let namespace = objects::namespace(claim);
    let id = format!("clone-{}", objects::uid(claim));

    // The volume controller reports these.
    let is_accepted =
        |class: Value| class["provisioner"] == PROVISIONER && provisioning::refusal(claim, &class).is_none();

    let has_source = |name| volumes::bound(objects, namespace, name).is_some();

    if !awaits_clone(claim)
        || !volumes::class(objects, claim).is_some_and(is_accepted)
        || !provisioning::clone_source(claim).is_some_and(has_source)
    {
        return ClaimAction::Nothing;
    }

    if let Some(own) = operations.iter().find(|one| one.id == id) {
        return report(own);
    }

    if let Err(NotAdmitted::Refuse(failure)) = admission::original(objects, claim) {
        return ClaimAction::Warn(format!(
            "{}; create it again with the size of its source",
            failure.summary()
        ));
    }

    let clones = || {
        operations
            .iter()
            .map(|one| &one.record)
            .filter(|record| record.kind() == OperationKind::Clone)
    };

    let near = || clones().filter(|record| record.namespace == namespace);
    let is_unfinished = |record: &&OperationRecord| !record.phase.is_finished();

    if near().any(|record| is_unfinished(&record))
        || near().count() >= CLONE_RECORDS_MAX
        || clones().filter(is_unfinished).count() >= CLONES_MAX
    {
        return ClaimAction::Note("waiting for other clones".to_owned());
    }

    request(
        OperationRecord::new(
            OperationRequest::Clone,
            namespace,
            [objects::name(claim).to_owned()],
        ),
        &id,
    )
}

/// The steps for the claims of a node, with the namespace and name of the claim that an event is about.
pub(crate) fn recover(
    objects: &dyn ObjectLookup,
    name: &str,
    operations: &[StoredOperation],
) -> Vec<(String, String, ClaimAction)> {
    let node = NodeLookup {
        objects,
        cluster: None,
    }
    .named(name);

    let Some(node) = node.filter(|node| !node.is_ready && is_out_of_service(&node.object)) else {
        return Vec::new();
    };

    let mut steps = Vec::new();

    for (namespace, claims) in volumes::claims_on(objects, Some(node.host())) {
        for group in pods::groups(objects, &namespace, &claims) {
            let step = recover_group(objects, (name, &namespace, &group), operations);

            steps.extend(
                group
                    .first()
                    .map(|first| (namespace.clone(), first.clone(), step)),
            );
        }
    }

    steps
}

/// The volumes of a pod are recovered only together, because it could not start with a part of them.
fn recover_group(
    objects: &dyn ObjectLookup,
    (node, namespace, group): (&str, &str, &[String]),
    operations: &[StoredOperation],
) -> ClaimAction {
    let all: Vec<_> = group
        .iter()
        .filter_map(|claim| Some((claim, volumes::bound(objects, namespace, claim)?)))
        .collect();

    let opts_in = |volume: &Value| {
        volumes::class(objects, volume)
            .as_ref()
            .is_some_and(provisioning::recovers)
    };

    let Some(first) = all
        .iter()
        .find(|(_, volume)| opts_in(volume))
        .and_then(|(_, volume)| Dataset::of(volume))
    else {
        return ClaimAction::Nothing;
    };

    let obstacle =
        all.iter().find_map(
            |(claim, volume)| match (opts_in(volume), VolumeBackupStatus::of(volume).last) {
                (false, _) => Some(format!("the class of the claim {claim} does not allow it")),
                (true, None) => Some(format!("the claim {claim} has no backup")),
                (true, Some(_)) => None,
            },
        );

    if let Some(obstacle) = obstacle {
        return ClaimAction::Warn(format!(
            "the volume is not recovered from the node {node} automatically: {obstacle}"
        ));
    }

    let id = format!(
        "recover-{:016x}",
        BuildHasherDefault::<DefaultHasher>::default().hash_one(first.directory())
    );

    let is_busy = |StoredOperation { record, .. }: &StoredOperation| {
        !record.phase.is_finished()
            && record.namespace == namespace
            && group.iter().any(|claim| record.has_claim(claim))
    };

    match operations.iter().find(|one| one.id == id) {
        Some(own) => report(own),
        None if operations.iter().any(is_busy) => ClaimAction::Nothing,
        None => {
            let recover = OperationRequest::Recover(RecoverParams {
                lost: node.to_owned(),
                ..RecoverParams::default()
            });

            request(OperationRecord::new(recover, namespace, group.to_vec()), &id)
        }
    }
}

fn request(record: OperationRecord, id: &str) -> ClaimAction {
    ClaimAction::Request(ConditionalWrite::put(
        CONFIG_MAPS,
        OperationRecord {
            is_automatic: true,
            ..record
        }
        .config_map(id),
    ))
}

fn report(StoredOperation { id, record, .. }: &StoredOperation) -> ClaimAction {
    match record.phase {
        OperationPhase::Failed => ClaimAction::Warn(format!(
            "the operation {id} has failed, and is repeated in 5 minutes: {}",
            record.message
        )),
        OperationPhase::Cancelled => ClaimAction::Warn(format!("the operation {id} was cancelled")),
        OperationPhase::Done => ClaimAction::Nothing,
        _ => ClaimAction::Note(format!("the operation {id} copies the data")),
    }
}
