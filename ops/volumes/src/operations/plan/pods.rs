//! Finds the pods of claims, and decides how one is stopped and whether it must be created again.
//!
//! A pod without a controller is saved in the record before it is deleted. Otherwise a server that crashes after the deletion
//! would lose the only definition of that pod.

use std::collections::BTreeSet;

use api_objects::directories::annotation;
use api_objects::tree::{int_at, list_at, remove, str_at};
use command::failure::{Failure, FailureCode};
use json_tree::{Value, json};

use crate::inventory::claims_of;
use crate::operations::objects::{self, ObjectLookup, PODS};
use crate::operations::record::OperationRecord;

/// The size of the pods that one record saves. A ConfigMap holds 1 MiB, and the quotes in them are escaped.
const SAVED_BYTES_MAX: usize = 512 << 10;

/// The deletion of one pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PodDeletion {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    /// Its node is lost, and will not confirm that it has ended.
    pub(crate) is_forced: bool,
}

/// The next step to stop some pods.
pub(super) enum StopPodsAction {
    /// Write this record first.
    Save(Box<OperationRecord>),
    Delete(Vec<PodDeletion>),
    Nothing,
}

/// Divides claims into groups, such that no pod has claims of two groups.
pub fn groups(objects: &dyn ObjectLookup, namespace: &str, claims: &[String]) -> Vec<Vec<String>> {
    restore_plan::groups(&claims_of_each(objects, namespace), claims)
}

/// The claims of each unfinished pod of a namespace.
pub fn claims_of_each(objects: &dyn ObjectLookup, namespace: &str) -> Vec<Vec<String>> {
    unfinished(objects, namespace).iter().map(claims_of).collect()
}

/// The pods of a namespace that have claims and have not ended.
pub(super) fn unfinished(objects: &dyn ObjectLookup, namespace: &str) -> Vec<Value> {
    let mut pods = objects.list(PODS, namespace, "claimName");
    pods.retain(|pod| !matches!(str_at(pod, "status.phase"), "Succeeded" | "Failed"));
    pods
}

/// The unfinished pods that have a claim of the operation.
pub(super) fn of(objects: &dyn ObjectLookup, record: &OperationRecord) -> Vec<Value> {
    let mut pods = unfinished(objects, &record.namespace);
    pods.retain(|pod| claims_of(pod).iter().any(|claim| record.has_claim(claim)));
    pods
}

/// Whether a pod is bound to a node that one of its volumes does not have after the operation.
pub(super) fn is_misplaced(pod: &Value, record: &OperationRecord) -> bool {
    let node = str_at(pod, "spec.nodeName");
    let own = claims_of(pod);

    let mut targets = record
        .claims
        .iter()
        .filter(|claim| own.contains(&claim.name))
        .flat_map(|claim| &claim.to);

    !node.is_empty() && targets.any(|to| to.node != node)
}

/// Whether the author of a pod has chosen its node. A binding by a scheduler has no field manager.
pub(super) fn is_pinned(pod: &Value) -> bool {
    list_at(pod, "metadata.managedFields")
        .iter()
        .any(|one| !one["fieldsV1"]["f:spec"]["f:nodeName"].is_null())
}

pub(crate) fn has_controller(pod: &Value) -> bool {
    list_at(pod, "metadata.ownerReferences")
        .iter()
        .any(|owner| owner["controller"] == true)
}

/// Refuses pods that cannot be stopped and started.
pub(super) fn check(pods: &[Value]) -> Result<(), Failure> {
    if let Some(pod) = pods
        .iter()
        .find(|pod| annotation(pod, "kubernetes.io/config.mirror").is_some())
    {
        return Err(Failure::new(
            FailureCode::Conflict,
            format!("cannot stop the pod {}", objects::name(pod)),
        )
        .why("it is a static pod")
        .fix("remove its manifest from the node for the time of the operation"));
    }

    let bare = pods.iter().filter(|pod| !has_controller(pod));
    check_size(bare.map(|pod| saved(pod).to_string().len()).sum())
}

fn check_size(bytes: usize) -> Result<(), Failure> {
    if bytes <= SAVED_BYTES_MAX {
        return Ok(());
    }

    Err(Failure::new(
        FailureCode::Conflict,
        "cannot save the pods that have no controller",
    )
    .why(format!(
        "they have {bytes} bytes together, and an operation keeps {SAVED_BYTES_MAX}"
    ))
    .fix("delete some of them, and repeat the command"))
}

/// Stops pods that are bound to nodes. One without a controller is deleted only when the record has it.
pub(super) fn stop(pods: &[Value], record: &OperationRecord) -> Result<StopPodsAction, Failure> {
    let is_known = |pod: &Value| {
        record
            .pods
            .iter()
            .any(|saved| objects::uid(saved) == objects::uid(pod))
    };

    let unsaved = pods
        .iter()
        .filter(|pod| !has_controller(pod) && !objects::is_being_deleted(pod) && !is_known(pod));

    let mut all: Vec<Value> = unsaved.map(saved).collect();

    if !all.is_empty() {
        let names: BTreeSet<String> = all.iter().map(|pod| objects::name(pod).to_owned()).collect();

        all.extend(
            record
                .pods
                .iter()
                .filter(|pod| !names.contains(objects::name(pod)))
                .cloned(),
        );

        check_size(all.iter().map(|pod| pod.to_string().len()).sum())?;

        return Ok(StopPodsAction::Save(Box::new(OperationRecord {
            pods: all,
            ..record.clone()
        })));
    }

    let deletions: Vec<PodDeletion> = pods
        .iter()
        .filter_map(|pod| deletion(pod, is_on_lost_node(pod, record)))
        .collect();

    Ok(if deletions.is_empty() {
        StopPodsAction::Nothing
    } else {
        StopPodsAction::Delete(deletions)
    })
}

/// `None` if the pod has been deleted in this way already.
pub(crate) fn deletion(pod: &Value, is_forced: bool) -> Option<PodDeletion> {
    let has_grace = int_at(pod, "metadata.deletionGracePeriodSeconds") != Some(0);

    (!objects::is_being_deleted(pod) || (is_forced && has_grace)).then(|| PodDeletion {
        namespace: objects::namespace(pod).to_owned(),
        name: objects::name(pod).to_owned(),
        uid: objects::uid(pod).to_owned(),
        is_forced,
    })
}

pub(super) fn is_on_lost_node(pod: &Value, record: &OperationRecord) -> bool {
    let mut lost = record
        .claims
        .iter()
        .filter(|claim| claim.is_lost)
        .flat_map(|claim| &claim.from);

    lost.any(|from| from.node == str_at(pod, "spec.nodeName"))
}

/// What is needed to create a pod again, and its uid.
fn saved(pod: &Value) -> Value {
    let mut saved = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {}, "spec": pod["spec"]});

    for field in [
        "namespace",
        "name",
        "uid",
        "labels",
        "annotations",
        "ownerReferences",
        "finalizers",
    ] {
        if !pod["metadata"][field].is_null() {
            saved["metadata"][field] = pod["metadata"][field].clone();
        }
    }

    // A new pod may not have the first, and admission computes the others.
    for path in [
        "spec.ephemeralContainers",
        "spec.priority",
        "spec.preemptionPolicy",
        "spec.overhead",
    ] {
        remove(&mut saved, path);
    }

    if !is_pinned(pod) {
        remove(&mut saved, "spec.nodeName");
    }

    saved
}
