//! Finds the workloads whose latest change has not reached all their pods, by the rules of `kubectl rollout status`.

use controller_runtime::ResourceType;
use netproxy::views::UntypedObject;

use super::outcome::{CheckOutput, FindingObject};
use super::sources::{CheckError, CheckSources};
use crate::status::catalog::FindingName;

const KINDS: [ResourceType; 3] = [
    ResourceType::namespaced("apps", "v1", "deployments", "Deployment"),
    ResourceType::namespaced("apps", "v1", "statefulsets", "StatefulSet"),
    ResourceType::namespaced("apps", "v1", "daemonsets", "DaemonSet"),
];

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let mut findings = Vec::new();

    for resource in KINDS {
        let kind = resource.kind.to_lowercase();

        let judge = |workload: UntypedObject| {
            let state = remaining(&kind, &workload)?;
            let about = FindingObject::new(&kind, &workload.metadata);

            Some(about.finding(FindingName::NotSettled, state, about.rollout_status()))
        };

        findings.extend(sources.list(&resource, "", "", judge).await?);
    }

    Ok(CheckOutput::of(findings))
}

/// What a workload still lacks.
fn remaining(kind: &str, workload: &UntypedObject) -> Option<String> {
    let UntypedObject {
        metadata,
        spec,
        status,
        ..
    } = workload;
    let count = |field: &str| status[field].as_u64().unwrap_or(0);

    if metadata.deleting() {
        return None;
    }

    if status["observedGeneration"].as_i64() < Some(metadata.generation) {
        return Some("has a change that its controller has not seen yet".to_owned());
    }

    let [wanted, present, updated, available] = match kind {
        "daemonset" => [
            "desiredNumberScheduled",
            "currentNumberScheduled",
            "updatedNumberScheduled",
            "numberAvailable",
        ]
        .map(count),
        _ => [
            spec["replicas"].as_u64().unwrap_or(1),
            count("replicas"),
            count("updatedReplicas"),
            count("availableReplicas"),
        ],
    };

    // Its author has asked that some pods keep an earlier template.
    let strategy = &spec["updateStrategy"];
    let partition = strategy["rollingUpdate"]["partition"].as_u64().unwrap_or(0);
    let is_held = spec["paused"] == true || strategy["type"] == "OnDelete";

    if !is_held && updated + partition < wanted.max(present) {
        return Some(format!(
            "has the new template in {updated} of {} pods",
            wanted.max(present)
        ));
    }

    (available < wanted).then(|| format!("has {available} of {wanted} pods available"))
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn a_workload_has_settled_when_all_its_pods_are_new_and_available() {
        let plain = json!({"replicas": 2});
        let paused = json!({"replicas": 2, "paused": true});
        let partitioned = json!({"replicas": 2, "updateStrategy": {"rollingUpdate": {"partition": 1}}});

        for (spec, [observed, present, updated, available], expected) in [
            (&plain, [7, 2, 2, 2], None),
            (
                &plain,
                [6, 2, 2, 2],
                Some("has a change that its controller has not seen yet"),
            ),
            (&plain, [7, 3, 2, 2], Some("has the new template in 2 of 3 pods")),
            (&plain, [7, 2, 2, 1], Some("has 1 of 2 pods available")),
            (&paused, [7, 2, 0, 2], None),
            (&partitioned, [7, 2, 1, 2], None),
            (
                &partitioned,
                [7, 2, 0, 2],
                Some("has the new template in 0 of 2 pods"),
            ),
        ] {
            let mut workload = UntypedObject {
                spec: spec.clone(),
                status: json!({
                    "observedGeneration": observed, "replicas": present, "updatedReplicas": updated, "availableReplicas": available,
                }),
                ..UntypedObject::default()
            };

            workload.metadata.generation = 7;
            assert_eq!(remaining("deployment", &workload).as_deref(), expected, "{spec}");
        }
    }
}
