//! Finds the workloads whose pods a quota or a policy refuses. Only events say so for most kinds. An event outlasts its cause, so
//! it counts only while the workload lacks a pod.

use controller_runtime::{ObjectKey, ResourceType};
use netproxy::views::UntypedObject;

use super::outcome::{CheckOutput, FindingObject, SHORT_GRACE, quoted, word};
use super::sources::{CheckError, CheckSources, condition, has_lasted};
use crate::status::catalog::FindingName;

const KINDS: [ResourceType; 5] = [
    ResourceType::namespaced("apps", "v1", "replicasets", "ReplicaSet"),
    ResourceType::namespaced("apps", "v1", "statefulsets", "StatefulSet"),
    ResourceType::namespaced("apps", "v1", "daemonsets", "DaemonSet"),
    ResourceType::namespaced("batch", "v1", "jobs", "Job"),
    ResourceType::namespaced("", "v1", "replicationcontrollers", "ReplicationController"),
];

/// Workloads that are read one by one. The list of a kind with more refusals is cheaper.
const SINGLE_READS_MAX: usize = 50;

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let warnings = sources.warnings().await?;
    let mut findings = Vec::new();

    let refusal = |uid: &str| {
        warnings
            .0
            .get(uid)?
            .iter()
            .find(|warning| warning.reason == "FailedCreate")
    };

    for resource in KINDS {
        let refused = warnings
            .0
            .keys()
            .filter_map(|uid| refusal(uid))
            .map(|warning| &warning.involved_object);

        let refused = refused.filter(|object| object.kind == resource.kind);

        let keys: Vec<_> = refused
            .map(|object| ObjectKey::new(&object.namespace, &object.name))
            .collect();

        let mut workloads = Vec::new();

        if keys.len() > SINGLE_READS_MAX {
            let keep = |workload: UntypedObject| refusal(&workload.metadata.uid).map(|_| workload);
            workloads = sources.list(&resource, "", "", keep).await?;
        } else {
            for key in keys.iter().filter(|key| is_path(key)) {
                workloads.extend(sources.get::<UntypedObject>(&resource, key).await?);
            }
        }

        let kind = resource.kind.to_lowercase();

        findings.extend(
            workloads
                .iter()
                .filter(|workload| lacks_pods(&kind, workload))
                .filter_map(|workload| {
                    let about = FindingObject::new(&kind, &workload.metadata);
                    let metadata = &workload.metadata;

                    let is_due = !metadata.deleting()
                        && has_lasted(metadata.creation_timestamp, SHORT_GRACE, sources.now());

                    let why = &refusal(&metadata.uid).filter(|_| is_due)?.message;

                    Some(about.finding(
                        FindingName::PodCreationRefused,
                        format!("cannot create its pods: {}", quoted(why)),
                        about.describe(),
                    ))
                }),
        );
    }

    Ok(CheckOutput::of(findings))
}

/// The author of an event can put any text into its reference, and must not make the check fail with it.
fn is_path(ObjectKey { namespace, name }: &ObjectKey) -> bool {
    [namespace, name].iter().all(|part| word(part) == part.as_str())
}

/// Whether the controller of a workload would create a pod now.
fn lacks_pods(kind: &str, UntypedObject { spec, status, .. }: &UntypedObject) -> bool {
    let count = |field: &str| status[field].as_u64().unwrap_or(0);

    match kind {
        "statefulset" => {
            let is_next =
                spec["podManagementPolicy"] == "Parallel" || count("readyReplicas") == count("replicas");

            is_next && count("replicas") < spec["replicas"].as_u64().unwrap_or(1)
        }
        "daemonset" => count("currentNumberScheduled") < count("desiredNumberScheduled"),
        "job" => {
            let has_ended = ["Complete", "Failed"]
                .iter()
                .any(|kind| condition(status, kind)["status"] == "True");

            let left = spec["completions"]
                .as_u64()
                .map_or(u64::from(count("succeeded") == 0), |all| {
                    all.saturating_sub(count("succeeded"))
                });

            !has_ended
                && spec["suspend"] != true
                && count("active") < spec["parallelism"].as_u64().unwrap_or(1).min(left)
        }
        _ => condition(status, "ReplicaFailure")["reason"] == "FailedCreate",
    }
}
