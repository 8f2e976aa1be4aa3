//! Finds the requests on claims that have failed: a larger size, other attributes, and the operations on their volumes.
//!
//! A finding ends when the request is withdrawn, or a later one takes its place.

use std::collections::BTreeMap;

use api_objects::datasets::OPERATION;
use api_objects::tree::str_at;
use api_objects::volume_operations::OperationSummary;
use netproxy::views::{UntypedObject, text};
use values::command_line;

use super::claims::CLAIMS;
use super::outcome::{CheckOutput, FindingObject, quoted, word};
use super::sources::{CheckError, CheckSources, condition, said};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

const SYSTEM: &str = "kube-system";
/// The records of operations that are read. They stay for a day.
const OPERATIONS_MAX: usize = 2000;

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let has_request = |claim: UntypedObject| (is_growing(&claim) || is_modified(&claim)).then_some(claim);
    let mut findings = Vec::new();

    // The records of all operations are in one namespace.
    if sources.namespace().is_none() {
        findings = failed_operations(sources).await?;
    }

    for claim in sources.list_rare(&CLAIMS, "", has_request).await? {
        let reasons = ["VolumeResizeFailed", "VolumeModifyFailed", "ExternalExpanding"];
        let warning = sources.warning(&claim.metadata.uid, &reasons).await;

        findings.extend(failed_request(&claim, warning.map(|warning| &*warning.message)));
    }

    Ok(CheckOutput::of(findings))
}

/// Whether a bound claim requests more than it has.
fn is_growing(UntypedObject { spec, status, .. }: &UntypedObject) -> bool {
    let requested = values::quantity::whole(str_at(spec, "resources.requests.storage"));
    let capacity = values::quantity::whole(str_at(status, "capacity.storage"));

    status["phase"] == "Bound" && capacity.is_some() && requested > capacity
}

fn is_modified(UntypedObject { spec, status, .. }: &UntypedObject) -> bool {
    let target = &status["modifyVolumeStatus"]["targetVolumeAttributesClassName"];
    !target.is_null() && *target == spec["volumeAttributesClassName"]
}

/// Older drivers report a failure only in an event, which is `warning`.
fn failed_request(claim: &UntypedObject, warning: Option<&str>) -> Option<HealthFinding> {
    let UntypedObject {
        metadata,
        spec,
        status,
        ..
    } = claim;

    let (request, errors, phase) = if is_growing(claim) {
        (
            format!("the size {}", str_at(spec, "resources.requests.storage")),
            &["ControllerResizeError", "NodeResizeError"][..],
            str_at(status, "allocatedResourceStatuses.storage"),
        )
    } else {
        (
            format!("the attributes {}", text(&spec["volumeAttributesClassName"])),
            &["ModifyVolumeError"][..],
            str_at(status, "modifyVolumeStatus.status"),
        )
    };

    // An event outlasts its cause, and the node has the request only after the controller has succeeded.
    let is_with_node = phase.starts_with("Node") || !condition(status, "FileSystemResizePending").is_null();

    let why = errors
        .iter()
        .find_map(|error| said(condition(status, error)))
        .or(phase.ends_with("Infeasible").then_some("its driver refuses that"))
        .or(if is_with_node { None } else { warning })?;

    let about = FindingObject::new("persistentvolumeclaim", metadata);
    let fix = format!(
        "remove the obstacle, or change the request: {}",
        about.kubectl("edit")
    );

    (!metadata.deleting()).then(|| {
        let state = format!("has not got {request}: {}", quoted(why));
        about.finding(FindingName::ClaimRequestFailed, state, fix)
    })
}

/// The claims whose last move, restore, recovery or clone has failed. Backups have their own findings.
async fn failed_operations(sources: &CheckSources) -> Result<Vec<HealthFinding>, CheckError> {
    let view = sources.view().await?;
    let objects = sources.objects.with_own_budget();

    let mut records: Vec<_> = view
        .list("configmaps", Some(SYSTEM), Some((SYSTEM, OPERATION)))
        .take_while(|entry| entry.object.key.name.starts_with(OPERATION))
        .take(OPERATIONS_MAX)
        .collect();

    records.sort_by_key(|entry| entry.created);
    let mut failed = BTreeMap::new();

    for entry in records {
        let operation = objects
            .decode(&entry.object)
            .as_ref()
            .and_then(OperationSummary::of);

        let Some(operation) = operation.filter(|operation| operation.kind != "backup") else {
            continue;
        };

        for claim in &operation.claims {
            let subject = format!("persistentvolumeclaim/{}/{}", operation.namespace, claim.name);
            let present = view.find("persistentvolumeclaims", &operation.namespace, &claim.name);

            if operation.phase == "failed" && present.is_some_and(|present| present.created < entry.created) {
                failed.insert(subject.clone(), of_operation(&operation, &claim.name, subject));
            } else {
                failed.remove(&subject);
            }
        }
    }

    Ok(failed.into_values().collect())
}

fn of_operation(operation: &OperationSummary, claim: &str, subject: String) -> HealthFinding {
    let OperationSummary {
        kind,
        namespace,
        message,
        ..
    } = operation;

    let what = format!(
        "the operation {kind} has failed for the claim {namespace}/{claim}: {}",
        quoted(message)
    );
    let list = command_line!("kontiki volume list -n {}", word(namespace));
    let fix = format!("remove the obstacle and repeat it; no volume was changed: {list}");

    HealthFinding::new(FindingName::VolumeOperationFailed, subject, what, fix)
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn a_request_has_failed_until_it_is_met_or_withdrawn() {
        let error = json!([{"type": "ControllerResizeError", "message": "no room"}]);
        let pending = json!([{"type": "FileSystemResizePending"}]);

        for (requested, conditions, phase, warning, expected) in [
            ("2Gi", &error, "", None, Some("no room")),
            ("1Gi", &error, "", None, None),
            ("2Gi", &json!([]), "ControllerResizeInProgress", None, None),
            (
                "2Gi",
                &json!([]),
                "NodeResizeInfeasible",
                None,
                Some("its driver refuses that"),
            ),
            ("2Gi", &json!([]), "", Some("no driver"), Some("no driver")),
            ("2Gi", &pending, "NodeResizePending", Some("no room"), None),
        ] {
            let claim = UntypedObject {
                spec: json!({"resources": {"requests": {"storage": requested}}}),
                status: json!({
                    "phase": "Bound", "capacity": {"storage": "1Gi"}, "conditions": conditions,
                    "allocatedResourceStatuses": {"storage": phase},
                }),
                ..UntypedObject::default()
            };

            let found = failed_request(&claim, warning).map(|finding| finding.what);
            let why = found
                .as_deref()
                .and_then(|what| what.split_once("has not got the size 2Gi: "));

            assert_eq!(why.map(|(_, why)| why), expected, "{claim:?}");
            assert_eq!(found.is_some(), expected.is_some());
        }
    }
}
