//! Reads how many replicas the workloads of pods want.

use std::collections::{BTreeMap, BTreeSet};

use controller_runtime::{Client, ObjectMetadata, ObjectPath, OwnerReference, ResourceType, failure};
use serde::Deserialize;

use crate::ownership::resource_of;
use crate::resources;
use crate::views::Pod;

/// The fields that a workload and its scale subresource share.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ScalableWorkload {
    metadata: ObjectMetadata,
    spec: WorkloadSpec,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct WorkloadSpec {
    replicas: i32,
}

/// The sum of the replicas of the pods' workloads. It is an error if one of them is unknown, because a sum that is too
/// low allows too many evictions.
pub(super) async fn total(client: &Client, pods: &[&Pod]) -> Result<i32, String> {
    let mut seen = BTreeSet::new();
    let mut replicas = BTreeMap::new();

    for pod in pods {
        let Some(owner) = pod.metadata.controller() else {
            continue;
        };

        if !seen.insert(owner.uid.as_str()) {
            continue;
        }

        let workload = workload(client, &pod.metadata.namespace, owner).await?;

        let workload =
            workload.ok_or_else(|| format!("found no controllers for pod {:?}", pod.metadata.name))?;

        replicas.insert(workload.metadata.uid, workload.spec.replicas);
    }

    Ok(replicas.into_values().fold(0, i32::saturating_add))
}

/// A Deployment counts in place of its ReplicaSets.
async fn workload(
    client: &Client,
    namespace: &str,
    owner: &OwnerReference,
) -> Result<Option<ScalableWorkload>, String> {
    if names(owner, &resources::REPLICA_SETS) {
        let Some(set) = read(client, (&resources::REPLICA_SETS, ""), namespace, owner).await? else {
            return Ok(None);
        };

        let deployment = match set
            .metadata
            .controller()
            .filter(|above| names(above, &resources::DEPLOYMENTS))
        {
            Some(above) => read(client, (&resources::DEPLOYMENTS, ""), namespace, above).await?,
            None => None,
        };

        return Ok(deployment.or(Some(set)));
    }

    for resource in [&resources::STATEFUL_SETS, &resources::REPLICATION_CONTROLLERS] {
        if names(owner, resource) {
            return read(client, (resource, ""), namespace, owner).await;
        }
    }

    let (resource, has_scale) = resource_of(client, &owner.api_version, &owner.kind).await?;

    if !has_scale {
        let name = format!("{}.{}", resource.plural, resource.group);

        return Err(format!(
            "{} does not implement the scale subresource",
            name.trim_end_matches('.')
        ));
    }

    read(client, (&resource, "scale"), namespace, owner).await
}

/// Whether the pod belongs to a workload of a kind that is not built in.
pub(super) fn has_custom_owner(pod: &Pod) -> bool {
    let built_in = [
        &resources::REPLICA_SETS,
        &resources::STATEFUL_SETS,
        &resources::REPLICATION_CONTROLLERS,
    ];

    pod.metadata
        .controller()
        .is_some_and(|owner| !built_in.iter().any(|resource| names(owner, resource)))
}

fn names(owner: &OwnerReference, resource: &ResourceType) -> bool {
    let group = owner.api_version.split_once('/').map_or("", |(group, _)| group);
    resource.kind == owner.kind && resource.group == group
}

/// `None` if the owner is gone, also if a later object has its name.
async fn read(
    client: &Client,
    (resource, subresource): (&ResourceType, &str),
    namespace: &str,
    owner: &OwnerReference,
) -> Result<Option<ScalableWorkload>, String> {
    match client
        .get_path::<ScalableWorkload>(
            &resource.path(ObjectPath::namespaced(namespace, &owner.name).subresource(subresource)),
        )
        .await
    {
        Ok(workload) => Ok((workload.metadata.uid == owner.uid).then_some(workload)),
        Err(error) if failure::is_not_found(&error) => Ok(None),
        Err(error) => Err(failure::message(&error)),
    }
}
