//! The fields of pods that the controllers and the scheduler read. They use the same decoded pods.

pub(crate) mod container;
pub(crate) mod placement;
pub(crate) mod volume;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use api_objects::tree::str_at;
use controller_runtime::{Internable, Interned, Labels, ObjectKey, ObjectMetadata, ObjectView};
use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use serde::Deserialize;

use self::container::{AppliedResources, ResizableResources, ResourceList, ResourceRequirements};
pub(crate) use self::container::{Container, ContainerStatus};
pub(crate) use self::placement::{Affinity, Toleration};
use self::placement::{PodSchedulingGate, TopologySpreadConstraint};
use self::volume::Volume;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Pod {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) spec: PodSpec,
    pub(crate) status: PodStatus,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodSpec {
    pub(crate) node_name: String,
    pub(crate) hostname: Box<str>,
    pub(crate) subdomain: Box<str>,
    pub(crate) scheduler_name: String,
    pub(crate) priority: i32,
    pub(crate) preemption_policy: PreemptionPolicy,
    pub(crate) node_selector: Interned<Labels>,
    pub(crate) affinity: Interned<Affinity>,
    pub(crate) tolerations: Interned<Vec<Toleration>>,
    pub(crate) containers: Interned<Vec<Container>>,
    pub(crate) init_containers: Interned<Vec<Container>>,
    pub(crate) overhead: Interned<ResourceList>,
    pub(crate) resources: Interned<ResourceRequirements>,
    pub(crate) scheduling_gates: Interned<Vec<PodSchedulingGate>>,
    pub(crate) topology_spread_constraints: Interned<Vec<TopologySpreadConstraint>>,
    #[serde(deserialize_with = "volume::relevant")]
    pub(crate) volumes: Box<[Volume]>,
    pub(crate) resource_claims: Interned<Vec<PodResourceClaim>>,
    pub(crate) scheduling_group: Option<Box<SchedulingGroup>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub(crate) enum PreemptionPolicy {
    Never,
    #[default]
    #[serde(other)]
    PreemptLowerPriority,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct SchedulingGroup {
    pod_group_name: String,
}

impl SchedulingGroup {
    /// The key of the PodGroup of a pod.
    pub(crate) fn key(&self, pod: &ObjectMetadata) -> ObjectKey {
        ObjectKey::new(pod.namespace.clone(), self.pod_group_name.clone())
    }
}

/// A reference to a ResourceClaim in the specification or the status of a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodResourceClaim {
    pub(crate) name: String,
    pub(crate) resource_claim_name: String,
    pub(crate) resource_claim_template_name: String,
}

impl PodResourceClaim {
    /// The name of the ResourceClaim; empty if none is needed, and `None` until it was created from its template.
    pub(crate) fn resolve<'a>(&'a self, statuses: &'a [PodResourceClaim]) -> Option<&'a str> {
        let named = if self.resource_claim_name.is_empty() {
            statuses.iter().find(|status| status.name == self.name)?
        } else {
            self
        };

        Some(&named.resource_claim_name)
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodStatus {
    pub(crate) phase: String,
    pub(crate) reason: Box<str>,
    pub(crate) resource_claim_statuses: Box<[PodResourceClaim]>,
    #[serde(deserialize_with = "controller_runtime::exact")]
    pub(crate) conditions: Vec<Interned<Condition>>,
    #[serde(rename = "podIP")]
    pub(crate) pod_ip: String,
    #[serde(rename = "podIPs", deserialize_with = "controller_runtime::exact")]
    pub(crate) pod_ips: Vec<PodIp>,
    pub(crate) container_statuses: Interned<Vec<ContainerStatus>>,
    pub(crate) init_container_statuses: Interned<Vec<ContainerStatus>>,
    pub(crate) nominated_node_name: String,
    pub(crate) start_time: Option<Timestamp>,
    pub(crate) extended_resource_claim_status: Option<Box<PodResourceClaim>>,
    pub(crate) resources: Option<Box<AppliedResources>>,
    pub(crate) allocated_resources: Interned<ResizableResources>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PodIp {
    pub(crate) ip: String,
}

/// A condition of a pod or node. Its times have whole seconds, so those that start together share it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Condition {
    pub(crate) r#type: String,
    pub(crate) status: String,
    pub(crate) reason: String,
    pub(crate) message: String,
    pub(crate) last_transition_time: Option<Timestamp>,
    pub(crate) last_heartbeat_time: Option<Timestamp>,
}

impl Internable for Condition {
    fn empty() -> &'static Self {
        static EMPTY: LazyLock<Condition> = LazyLock::new(Condition::default);
        &EMPTY
    }
}

impl Pod {
    /// Cache group of the pods that have ended.
    pub(crate) const TERMINAL: &str = "terminal";

    /// The names of the claims of the pod's volumes.
    pub(crate) fn claims(&self) -> impl Iterator<Item = String> {
        self.claim_keys().map(|claim| claim.name)
    }

    /// The claims that the pod's volumes refer to.
    pub(crate) fn claim_keys(&self) -> impl Iterator<Item = ObjectKey> {
        self.volume_claims().map(|(claim, _)| claim)
    }

    /// The claims that the pod's volumes refer to, and whether the volume is ephemeral. Such a claim has a derived
    /// name.
    pub(crate) fn volume_claims(&self) -> impl Iterator<Item = (ObjectKey, bool)> {
        let namespace = &self.metadata.namespace;
        let pod = &self.metadata.name;

        self.spec.volumes.iter().filter_map(move |volume| {
            let (name, is_ephemeral) = match (&volume.persistent_volume_claim, &volume.ephemeral) {
                (Some(source), _) => (source.claim_name.clone(), false),
                (None, Some(_)) => (format!("{pod}-{}", volume.name), true),
                (None, None) => return None,
            };

            Some((ObjectKey::new(namespace.clone(), name), is_ephemeral))
        })
    }

    /// The images that the pod mounts as volumes.
    pub(crate) fn volume_images(&self) -> impl Iterator<Item = &String> {
        self.spec.volumes.iter().filter_map(Volume::image)
    }

    /// Whether the exit of a container can restart all containers.
    pub(crate) fn restarts_all(&self) -> bool {
        self.spec
            .init_containers
            .iter()
            .chain(&self.spec.containers)
            .any(Container::restarts_all)
    }

    /// Neither terminal nor being deleted.
    pub(crate) fn active(&self) -> bool {
        !self.terminal() && !self.metadata.deleting()
    }

    /// Whether the pod has ended and will not run again.
    pub(crate) fn terminal(&self) -> bool {
        is_terminal(&self.status.phase)
    }

    pub(crate) fn condition(&self, kind: &str) -> Option<&Condition> {
        condition(&self.status.conditions, kind)
    }

    pub(crate) fn ready(&self) -> bool {
        self.condition("Ready")
            .is_some_and(|condition| condition.status == "True")
    }

    /// The time since which the pod has been ready.
    pub(crate) fn ready_since(&self) -> Option<Timestamp> {
        let ready = self
            .condition("Ready")
            .filter(|condition| condition.status == "True")?;

        ready.last_transition_time
    }

    /// The time from which the pod counts as available. `None` if it is not ready.
    pub(crate) fn available_at(&self, min_ready_seconds: i64) -> Option<Timestamp> {
        if min_ready_seconds == 0 {
            return self.ready().then_some(Timestamp::MIN);
        }

        self.ready_since()?
            .checked_add(SignedDuration::from_secs(min_ready_seconds))
            .ok()
    }

    /// The highest number of restarts among the containers, and among the sidecars. Nodes report init containers in the
    /// order of the specification.
    pub(crate) fn restarts(&self) -> (i32, i32) {
        let containers = self
            .status
            .container_statuses
            .iter()
            .map(|status| status.restart_count);

        let init = self
            .spec
            .init_containers
            .iter()
            .zip(&self.status.init_container_statuses);

        let sidecars = init.filter(|(container, _)| container.restart_policy == "Always");

        (
            containers.max().unwrap_or(0),
            sidecars
                .map(|(_, status)| status.restart_count)
                .max()
                .unwrap_or(0),
        )
    }

    /// The pod's addresses, the primary one first.
    pub(crate) fn addresses(&self) -> Vec<&str> {
        if self.status.pod_ips.is_empty() && !self.status.pod_ip.is_empty() {
            return vec![&self.status.pod_ip];
        }

        self.status
            .pod_ips
            .iter()
            .map(|address| address.ip.as_str())
            .collect()
    }

    pub(crate) fn labels(&self) -> &BTreeMap<String, String> {
        &self.metadata.labels
    }
}

/// Whether a pod in this phase will never run again.
pub(crate) fn is_terminal(phase: &str) -> bool {
    phase == "Succeeded" || phase == "Failed"
}

/// The condition of a type.
pub(crate) fn condition<'a>(conditions: &'a [Interned<Condition>], kind: &str) -> Option<&'a Condition> {
    conditions
        .iter()
        .map(|condition| &**condition)
        .find(|condition| condition.r#type == kind)
}

/// Cache group of the objects that a controller owns, by its uid.
pub(crate) fn controlled_by(uid: &str) -> String {
    ["controller=", uid].concat()
}

/// Cache group of the objects of a namespace without a controller.
pub(crate) fn orphans_of(namespace: &str) -> String {
    ["orphans=", namespace].concat()
}

/// Whether a toleration of a ResourceClaim tolerates a taint of a device.
pub(crate) fn tolerates_device(toleration: &Value, taint: &Value) -> bool {
    let [key, operator, value, effect] =
        ["key", "operator", "value", "effect"].map(|field| str_at(toleration, field).to_owned());

    Toleration {
        key,
        operator,
        value,
        effect,
        toleration_seconds: None,
    }
    .tolerates(
        str_at(taint, "key"),
        str_at(taint, "value"),
        str_at(taint, "effect"),
    )
}

/// Cache group of the pods with a volume of a claim.
pub(crate) fn using_claim(namespace: &str, name: &str) -> String {
    format!("claim={namespace}/{name}")
}

/// Cache group of the pods that use a ResourceClaim, or wait for one from a template, of this name.
pub(crate) fn naming_devices(namespace: &str, name: &str) -> String {
    format!("devices={namespace}/{name}")
}

/// Cache group of the pods of a node.
pub(crate) fn on_node(name: &str) -> String {
    ["node=", name].concat()
}

impl ObjectView for Pod {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }

    fn groups(&self) -> Vec<String> {
        let mut groups = vec![match self.metadata.controller() {
            Some(owner) => controlled_by(&owner.uid),
            None => orphans_of(&self.metadata.namespace),
        }];

        if !self.spec.node_name.is_empty() {
            groups.push(on_node(&self.spec.node_name));
        }

        groups.extend(self.terminal().then(|| Pod::TERMINAL.to_owned()));
        let namespace = &self.metadata.namespace;
        groups.extend(self.claims().map(|claim| using_claim(namespace, &claim)));

        for claim in &self.spec.resource_claims {
            let name = claim.resolve(&self.status.resource_claim_statuses);

            groups.push(naming_devices(
                namespace,
                name.unwrap_or(&claim.resource_claim_template_name),
            ));
        }

        groups
    }
}

/// With its reference counts, a pod then takes a block of 640 bytes. The next size of the allocator is 768.
#[test]
fn a_decoded_pod_is_small() {
    assert!(size_of::<Pod>() <= 624, "{}", size_of::<Pod>());
}
