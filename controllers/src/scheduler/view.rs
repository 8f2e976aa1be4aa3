//! The fields of pods and nodes that the scheduler reads.

use std::collections::BTreeMap;

use api_objects::node_affinity::{NodeAffinity, NodeIdentity};
use jiff::Timestamp;
use runtime::{Key, LabelSelector, Metadata, Shared, View};
use serde::Deserialize;

use crate::views::node::Taint;
use crate::views::pod::{self, Condition, DeviceClaim, Toleration};

/// Quantities by the name of the resource, as in the object.
pub(crate) type ResourceList = BTreeMap<String, String>;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Pod {
    pub(crate) metadata: Metadata,
    pub(crate) spec: PodSpec,
    pub(crate) status: PodStatus,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodSpec {
    pub(crate) node_name: String,
    pub(crate) scheduler_name: String,
    pub(crate) priority: i32,
    pub(crate) preemption_policy: String,
    pub(crate) node_selector: BTreeMap<String, String>,
    pub(crate) affinity: Affinity,
    pub(crate) tolerations: Shared<Vec<Toleration>>,
    pub(crate) containers: Shared<Vec<Container>>,
    #[serde(deserialize_with = "runtime::exact")]
    pub(crate) init_containers: Vec<Container>,
    pub(crate) overhead: ResourceList,
    pub(crate) resources: Resources,
    pub(crate) scheduling_gates: Vec<Gate>,
    pub(crate) topology_spread_constraints: Vec<SpreadConstraint>,
    #[serde(deserialize_with = "runtime::exact")]
    pub(crate) volumes: Vec<Volume>,
    pub(crate) resource_claims: Vec<DeviceClaim>,
    pub(crate) scheduling_group: Option<Box<pod::SchedulingGroup>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Container {
    pub(crate) name: String,
    pub(crate) image: String,
    pub(crate) restart_policy: String,
    pub(crate) resources: Resources,
    #[serde(deserialize_with = "runtime::exact")]
    pub(crate) ports: Vec<Port>,
    restart_policy_rules: Vec<RestartRule>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default)]
struct RestartRule {
    action: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default)]
pub(crate) struct Resources {
    pub(crate) requests: ResourceList,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Port {
    pub(crate) host_port: i32,
    #[serde(rename = "hostIP")]
    pub(crate) host_ip: String,
    pub(crate) protocol: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Gate {
    pub(crate) name: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Volume {
    pub(crate) name: String,
    pub(crate) persistent_volume_claim: Option<ClaimSource>,
    pub(crate) ephemeral: Option<serde::de::IgnoredAny>,
    image: Option<Box<ImageSource>>,
    iscsi: Option<Box<Disk>>,
    rbd: Option<Box<Disk>>,
    gce_persistent_disk: Option<Box<Disk>>,
    aws_elastic_block_store: Option<Box<Disk>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct ImageSource {
    reference: String,
}

/// The fields that identify a disk which a pod names without a claim. Each type has only some of them.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Disk {
    #[serde(alias = "iqn", alias = "image", alias = "pdName", alias = "volumeID")]
    name: String,
    lun: i32,
    pool: String,
    monitors: Vec<String>,
    read_only: bool,
}

impl Volume {
    pub(crate) fn is_disk(&self) -> bool {
        self.disks().iter().any(Option::is_some)
    }

    /// Whether both volumes name one disk, and cannot share it on a node. Even readers cannot share an EBS volume.
    pub(crate) fn conflicts(&self, other: &Volume) -> bool {
        let mut pairs = self.disks().into_iter().zip(other.disks()).filter_map(|(one, other)| one.zip(other));
        pairs.any(|(mine, theirs)| {
            (&mine.name, mine.lun, &mine.pool) == (&theirs.name, theirs.lun, &theirs.pool)
                && (self.rbd.is_none() || mine.monitors.iter().any(|one| theirs.monitors.contains(one)))
                && !(mine.read_only && theirs.read_only && self.aws_elastic_block_store.is_none())
        })
    }

    fn disks(&self) -> [Option<&Disk>; 4] {
        [&self.iscsi, &self.rbd, &self.gce_persistent_disk, &self.aws_elastic_block_store]
            .map(Option::as_deref)
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ClaimSource {
    pub(crate) claim_name: String,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Affinity {
    pub(crate) node_affinity: NodeAffinity,
    pub(crate) pod_affinity: PodAffinity,
    pub(crate) pod_anti_affinity: PodAffinity,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct PodAffinity {
    #[serde(rename = "requiredDuringSchedulingIgnoredDuringExecution")]
    pub(crate) required: Vec<PodAffinityTerm>,
    #[serde(rename = "preferredDuringSchedulingIgnoredDuringExecution")]
    pub(crate) preferred: Vec<PreferredPods>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PreferredPods {
    pub(crate) weight: i64,
    pub(crate) pod_affinity_term: PodAffinityTerm,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodAffinityTerm {
    pub(crate) label_selector: Option<LabelSelector>,
    pub(crate) namespaces: Vec<String>,
    pub(crate) namespace_selector: Option<LabelSelector>,
    pub(crate) topology_key: String,
    pub(crate) match_label_keys: Vec<String>,
    pub(crate) mismatch_label_keys: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct SpreadConstraint {
    pub(crate) max_skew: i64,
    pub(crate) topology_key: String,
    pub(crate) when_unsatisfiable: String,
    pub(crate) label_selector: Option<LabelSelector>,
    pub(crate) min_domains: Option<i64>,
    pub(crate) node_affinity_policy: Option<String>,
    pub(crate) node_taints_policy: Option<String>,
    pub(crate) match_label_keys: Vec<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodStatus {
    pub(crate) phase: String,
    pub(crate) nominated_node_name: String,
    pub(crate) start_time: Option<Timestamp>,
    pub(crate) resource_claim_statuses: Vec<DeviceClaim>,
    pub(crate) extended_resource_claim_status: Option<Box<DeviceClaim>>,
    #[serde(deserialize_with = "runtime::exact")]
    pub(crate) conditions: Vec<Condition>,
    #[serde(deserialize_with = "runtime::exact")]
    pub(crate) container_statuses: Vec<ContainerStatus>,
    #[serde(deserialize_with = "runtime::exact")]
    pub(crate) init_container_statuses: Vec<ContainerStatus>,
    pub(crate) resources: Option<AppliedResources>,
    pub(crate) allocated_resources: Resizable,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ContainerStatus {
    pub(crate) name: String,
    pub(crate) resources: Option<AppliedResources>,
    pub(crate) allocated_resources: Resizable,
}

/// The resources with which a container or a pod runs.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AppliedResources {
    pub(crate) requests: Resizable,
}

/// The quantities that a resize can change. A [`ResourceList`] would take several times the memory for each pod.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Resizable {
    pub(crate) cpu: Option<Box<str>>,
    pub(crate) memory: Option<Box<str>>,
}

impl SpreadConstraint {
    pub(crate) fn is_hard(&self) -> bool {
        self.when_unsatisfiable == "DoNotSchedule"
    }
}

impl Pod {
    /// The key of the pod's PodGroup.
    pub(crate) fn group(&self) -> Option<Key> {
        self.spec.scheduling_group.as_ref().map(|group| group.key(&self.metadata))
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
                resource_claims: _,
            } = &pod.spec;
            let identity = (
                &pod.metadata.namespace,
                &pod.metadata.labels,
                pod.metadata.controller(),
                scheduler_name,
                priority,
            );
            let places = (node_name, node_selector, affinity, tolerations, topology_spread_constraints);
            (identity, places, containers, init_containers, overhead, resources)
        }
        compared(self) == compared(other) && self.volume_images().eq(other.volume_images())
    }

    /// The images that the pod mounts as volumes.
    pub(crate) fn volume_images(&self) -> impl Iterator<Item = &String> {
        self.spec.volumes.iter().filter_map(|volume| Some(&volume.image.as_ref()?.reference))
    }

    /// Whether the exit of a container can restart all containers.
    pub(crate) fn restarts_all(&self) -> bool {
        let containers = self.spec.init_containers.iter().chain(&self.spec.containers);
        containers.flat_map(|one| &one.restart_policy_rules).any(|rule| rule.action == "RestartAllContainers")
    }

    /// Whether the controller has created a ResourceClaim for each template.
    pub(crate) fn knows_device_claims(&self) -> bool {
        self.spec
            .resource_claims
            .iter()
            .all(|claim| claim.resolve(&self.status.resource_claim_statuses).is_some())
    }

    /// The ResourceClaims of the pod, and whether each was created for it.
    pub(crate) fn device_claims(&self) -> impl Iterator<Item = (Key, bool)> {
        self.spec.resource_claims.iter().filter_map(|claim| {
            let name = claim.resolve(&self.status.resource_claim_statuses).filter(|name| !name.is_empty())?;
            Some((Key::new(self.metadata.namespace.as_str(), name), claim.resource_claim_name.is_empty()))
        })
    }

    pub(crate) fn terminal(&self) -> bool {
        pod::is_terminal(&self.status.phase)
    }

    pub(crate) fn condition(&self, kind: &str) -> Option<&Condition> {
        pod::condition(&self.status.conditions, kind)
    }

    /// The claims that the pod's volumes refer to.
    pub(crate) fn claims(&self) -> impl Iterator<Item = Key> {
        self.volume_claims().map(|(claim, _)| claim)
    }

    /// The claims that the pod's volumes refer to, and whether the volume is ephemeral. Such a claim has a derived
    /// name.
    pub(crate) fn volume_claims(&self) -> impl Iterator<Item = (Key, bool)> {
        let (namespace, pod) = (&self.metadata.namespace, &self.metadata.name);
        self.spec.volumes.iter().filter_map(move |volume| {
            let (name, is_ephemeral) = match (&volume.persistent_volume_claim, &volume.ephemeral) {
                (Some(source), _) => (source.claim_name.clone(), false),
                (None, Some(_)) => (format!("{pod}-{}", volume.name), true),
                (None, None) => return None,
            };
            Some((Key::new(namespace.clone(), name), is_ephemeral))
        })
    }
}

/// A VolumeAttachment.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Attachment {
    pub(crate) metadata: Metadata,
    pub(crate) spec: AttachmentSpec,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct AttachmentSpec {
    pub(crate) node_name: String,
    pub(crate) source: AttachmentSource,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct AttachmentSource {
    pub(crate) persistent_volume_name: String,
}

impl View for Attachment {
    fn metadata(&self) -> &Metadata {
        &self.metadata
    }
}

/// A disruption budget.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Budget {
    pub(crate) metadata: Metadata,
    pub(crate) spec: BudgetSpec,
    pub(crate) status: BudgetStatus,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct BudgetSpec {
    pub(crate) selector: Option<LabelSelector>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct BudgetStatus {
    pub(crate) disruptions_allowed: i64,
    pub(crate) disrupted_pods: BTreeMap<String, serde::de::IgnoredAny>,
}

impl View for Budget {
    fn metadata(&self) -> &Metadata {
        &self.metadata
    }
}

impl View for Pod {
    fn metadata(&self) -> &Metadata {
        &self.metadata
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Node {
    pub(crate) metadata: Metadata,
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
    pub(crate) images: Vec<Image>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Image {
    pub(crate) names: Vec<String>,
    pub(crate) size_bytes: i64,
}

impl Node {
    /// The parts that node selectors read.
    pub(crate) fn identity(&self) -> NodeIdentity<'_> {
        NodeIdentity { name: &self.metadata.name, labels: &self.metadata.labels }
    }
}

impl View for Node {
    fn metadata(&self) -> &Metadata {
        &self.metadata
    }
}
