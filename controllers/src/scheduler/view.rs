//! The fields of objects that only the scheduler reads, and what it derives from pods.

use std::collections::BTreeMap;

use api_objects::node_affinity::NodeIdentity;
use controller_runtime::{LabelSelector, ObjectKey, ObjectMetadata, ObjectView};
use serde::Deserialize;

use crate::views::node::Taint;
pub(crate) use crate::views::pod::Pod;
use crate::views::pod::PodSpec;
pub(crate) use crate::views::pod::container::{Container, ContainerStatus, ResizableResources, ResourceList};
pub(crate) use crate::views::pod::placement::{PodAffinityTerm, TopologySpreadConstraint};
pub(crate) use crate::views::pod::volume::Volume;

impl Pod {
    /// The key of the pod's PodGroup.
    pub(crate) fn group(&self) -> Option<ObjectKey> {
        self.spec
            .scheduling_group
            .as_ref()
            .map(|group| group.key(&self.metadata))
    }

    /// Whether filters and scores treat two waiting pods equally, apart from their volumes and devices.
    pub(crate) fn is_like(&self, other: &Pod) -> bool {
        // A new field does not compile until it is compared or left out here.
        fn compared(pod: &Pod) -> impl PartialEq {
            let PodSpec {
                scheduler_name,
                priority,
                node_selector,
                affinity,
                tolerations,
                containers,
                init_containers,
                overhead,
                resources,
                topology_spread_constraints,
                node_name,
                preemption_policy: _,
                scheduling_gates: _,
                scheduling_group: _,
                volumes: _,
                hostname: _,
                subdomain: _,
                resource_claims: _,
            } = &pod.spec;

            let identity = (
                &pod.metadata.namespace,
                &pod.metadata.labels,
                pod.metadata.controller(),
                scheduler_name,
                priority,
            );

            let places = (
                node_name,
                node_selector,
                affinity,
                tolerations,
                topology_spread_constraints,
            );

            (identity, places, containers, init_containers, overhead, resources)
        }

        compared(self) == compared(other) && self.volume_images().eq(other.volume_images())
    }

    /// Whether the controller has created a ResourceClaim for each template.
    pub(crate) fn knows_device_claims(&self) -> bool {
        self.spec
            .resource_claims
            .iter()
            .all(|claim| claim.resolve(&self.status.resource_claim_statuses).is_some())
    }

    /// The ResourceClaims of the pod, and whether each was created for it.
    pub(crate) fn device_claims(&self) -> impl Iterator<Item = (ObjectKey, bool)> {
        self.spec.resource_claims.iter().filter_map(|claim| {
            let name = claim
                .resolve(&self.status.resource_claim_statuses)
                .filter(|name| !name.is_empty())?;

            Some((
                ObjectKey::new(self.metadata.namespace.as_str(), name),
                claim.resource_claim_name.is_empty(),
            ))
        })
    }
}

/// A VolumeAttachment.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct VolumeAttachment {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) spec: VolumeAttachmentSpec,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct VolumeAttachmentSpec {
    pub(crate) node_name: String,
    pub(crate) source: VolumeAttachmentSource,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct VolumeAttachmentSource {
    pub(crate) persistent_volume_name: String,
}

impl ObjectView for VolumeAttachment {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

/// A disruption budget.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PodDisruptionBudget {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) spec: DisruptionBudgetSpec,
    pub(crate) status: DisruptionBudgetStatus,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DisruptionBudgetSpec {
    pub(crate) selector: Option<LabelSelector>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct DisruptionBudgetStatus {
    pub(crate) disruptions_allowed: i64,
    pub(crate) disrupted_pods: BTreeMap<String, serde::de::IgnoredAny>,
}

impl ObjectView for PodDisruptionBudget {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Node {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) spec: NodeSpec,
    pub(crate) status: NodeStatus,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct NodeSpec {
    pub(crate) unschedulable: bool,
    pub(crate) taints: Vec<Taint>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct NodeStatus {
    pub(crate) declared_features: Vec<String>,
    pub(crate) allocatable: ResourceList,
    pub(crate) images: Vec<ContainerImage>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ContainerImage {
    pub(crate) names: Vec<String>,
    pub(crate) size_bytes: i64,
}

impl Node {
    /// The parts that node selectors read.
    pub(crate) fn identity(&self) -> NodeIdentity<'_> {
        NodeIdentity {
            name: &self.metadata.name,
            labels: &self.metadata.labels,
        }
    }
}

impl ObjectView for Node {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}
