//! The fields of pods that controllers read.

use std::collections::BTreeMap;

use api_objects::node_affinity::{NAME_FIELD, NodeAffinity};
use api_objects::tree::str_at;
use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use runtime::{Metadata, Shared, View};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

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
    pub(crate) hostname: String,
    pub(crate) subdomain: String,
    /// The only node that the required node affinity allows by name, as for pods of DaemonSets.
    #[serde(rename = "affinity", deserialize_with = "single_node")]
    pub(crate) single_node: Option<Box<str>>,
    pub(crate) containers: Shared<Vec<Container>>,
    #[serde(deserialize_with = "runtime::exact")]
    pub(crate) init_containers: Vec<Container>,
    pub(crate) tolerations: Shared<Vec<Toleration>>,
    /// Only the volumes with claims.
    #[serde(deserialize_with = "claimed")]
    pub(crate) volumes: Box<[ClaimVolume]>,
    pub(crate) resource_claims: Box<[DeviceClaim]>,
    pub(crate) scheduling_group: Option<Box<SchedulingGroup>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct SchedulingGroup {
    pod_group_name: String,
}

impl SchedulingGroup {
    /// The key of the PodGroup of a pod.
    pub(crate) fn key(&self, pod: &Metadata) -> runtime::Key {
        runtime::Key::new(pod.namespace.clone(), self.pod_group_name.clone())
    }
}

#[derive(Debug, Clone)]
pub(crate) enum ClaimVolume {
    /// The name of a claim.
    Persistent(String),
    /// The name of a volume that has a claim of its own.
    Ephemeral(String),
}

/// A reference to a ResourceClaim in the specification or the status of a pod.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct DeviceClaim {
    pub(crate) name: String,
    pub(crate) resource_claim_name: String,
    pub(crate) resource_claim_template_name: String,
}

impl DeviceClaim {
    /// The name of the ResourceClaim; empty if none is needed, and `None` until it was created from its template.
    pub(crate) fn resolve<'a>(&'a self, statuses: &'a [DeviceClaim]) -> Option<&'a str> {
        let named = if self.resource_claim_name.is_empty() {
            statuses.iter().find(|status| status.name == self.name)?
        } else {
            self
        };
        Some(&named.resource_claim_name)
    }
}

/// The part of `spec.affinity` that concerns nodes.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Affinity {
    pub(crate) node_affinity: NodeAffinity,
}

impl Affinity {
    /// The name of the node to which the controller of a DaemonSet has bound a pod.
    fn single_node(&self) -> Option<&str> {
        let terms = self.node_affinity.required.iter().flat_map(|required| &required.node_selector_terms);
        let mut fields = terms.flat_map(|term| &term.match_fields);
        let field = fields.find(|field| field.key == NAME_FIELD && field.operator == "In")?;
        match field.values.as_slice() {
            [name] => Some(name),
            _ => None,
        }
    }
}

fn single_node<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<str>>, D::Error> {
    let affinity = Option::<Affinity>::deserialize(deserializer)?;
    Ok(affinity.and_then(|affinity| affinity.single_node().map(Box::from)))
}

fn claimed<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<[ClaimVolume]>, D::Error> {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase", default)]
    struct Volume {
        name: String,
        ephemeral: Option<IgnoredAny>,
        persistent_volume_claim: Value,
    }
    let claimed = |volume: Volume| match volume.persistent_volume_claim["claimName"].as_str() {
        Some(claim) => Some(ClaimVolume::Persistent(claim.to_owned())),
        None => volume.ephemeral.map(|_| ClaimVolume::Ephemeral(volume.name)),
    };
    Ok(Option::<Vec<Volume>>::deserialize(deserializer)?.into_iter().flatten().filter_map(claimed).collect())
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Container {
    #[serde(deserialize_with = "runtime::exact")]
    pub(crate) ports: Vec<ContainerPort>,
    pub(crate) restart_policy: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ContainerPort {
    pub(crate) name: String,
    pub(crate) protocol: String,
    pub(crate) container_port: i32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Toleration {
    pub(crate) key: String,
    pub(crate) operator: String,
    pub(crate) value: String,
    pub(crate) effect: String,
    pub(crate) toleration_seconds: Option<i64>,
}

impl Toleration {
    /// Whether the pod tolerates a taint.
    pub(crate) fn tolerates(&self, key: &str, value: &str, effect: &str) -> bool {
        if !self.effect.is_empty() && self.effect != effect {
            return false;
        }
        if self.key.is_empty() {
            return self.operator == "Exists";
        }
        if self.key != key {
            return false;
        }
        match self.operator.as_str() {
            "" | "Equal" => self.value == value,
            "Exists" => true,
            "Lt" | "Gt" => match (self.value.parse::<i64>(), value.parse::<i64>()) {
                (Ok(bound), Ok(value)) if self.operator == "Lt" => value < bound,
                (Ok(bound), Ok(value)) => value > bound,
                _ => false,
            },
            _ => false,
        }
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodStatus {
    pub(crate) phase: String,
    pub(crate) reason: Box<str>,
    pub(crate) resource_claim_statuses: Box<[DeviceClaim]>,
    #[serde(deserialize_with = "runtime::exact")]
    pub(crate) conditions: Vec<Condition>,
    #[serde(rename = "podIP")]
    pub(crate) pod_ip: String,
    #[serde(rename = "podIPs", deserialize_with = "runtime::exact")]
    pub(crate) pod_ips: Vec<PodIp>,
    #[serde(deserialize_with = "runtime::exact")]
    pub(crate) container_statuses: Vec<ContainerStatus>,
    #[serde(deserialize_with = "runtime::exact")]
    pub(crate) init_container_statuses: Vec<ContainerStatus>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PodIp {
    pub(crate) ip: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ContainerStatus {
    pub(crate) name: String,
    pub(crate) restart_count: i32,
    pub(crate) state: ContainerState,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ContainerState {
    pub(crate) terminated: Option<Terminated>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Terminated {
    pub(crate) exit_code: i32,
    pub(crate) finished_at: Option<Timestamp>,
}

/// A condition of a pod or node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Condition {
    pub(crate) r#type: String,
    pub(crate) status: String,
    pub(crate) reason: String,
    pub(crate) message: String,
    pub(crate) last_transition_time: Option<Timestamp>,
    pub(crate) last_heartbeat_time: Option<Timestamp>,
}

impl Pod {
    /// Cache group of the pods that have ended.
    pub(crate) const TERMINAL: &str = "terminal";

    /// The names of the claims of the pod's volumes.
    pub(crate) fn claims(&self) -> impl Iterator<Item = String> {
        self.spec.volumes.iter().map(|volume| match volume {
            ClaimVolume::Persistent(claim) => claim.clone(),
            ClaimVolume::Ephemeral(volume) => format!("{}-{volume}", self.metadata.name),
        })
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
        self.condition("Ready").is_some_and(|condition| condition.status == "True")
    }

    /// The time since which the pod has been ready.
    pub(crate) fn ready_since(&self) -> Option<Timestamp> {
        let ready = self.condition("Ready").filter(|condition| condition.status == "True")?;
        ready.last_transition_time
    }

    /// The time from which the pod counts as available. `None` if it is not ready.
    pub(crate) fn available_at(&self, min_ready_seconds: i64) -> Option<Timestamp> {
        if min_ready_seconds == 0 {
            return self.ready().then_some(Timestamp::MIN);
        }
        self.ready_since()?.checked_add(SignedDuration::from_secs(min_ready_seconds)).ok()
    }

    /// The highest number of restarts among the containers, and among the sidecars. Nodes report init containers in the
    /// order of the specification.
    pub(crate) fn restarts(&self) -> (i32, i32) {
        let containers = self.status.container_statuses.iter().map(|status| status.restart_count);
        let init = self.spec.init_containers.iter().zip(&self.status.init_container_statuses);
        let sidecars = init.filter(|(container, _)| container.restart_policy == "Always");
        (containers.max().unwrap_or(0), sidecars.map(|(_, status)| status.restart_count).max().unwrap_or(0))
    }

    /// The pod's addresses, the primary one first.
    pub(crate) fn addresses(&self) -> Vec<&str> {
        if self.status.pod_ips.is_empty() && !self.status.pod_ip.is_empty() {
            return vec![&self.status.pod_ip];
        }
        self.status.pod_ips.iter().map(|address| address.ip.as_str()).collect()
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
pub(crate) fn condition<'a>(conditions: &'a [Condition], kind: &str) -> Option<&'a Condition> {
    conditions.iter().find(|condition| condition.r#type == kind)
}

/// Cache group of the objects that a controller owns, by its uid.
pub(crate) fn controlled_by(uid: &str) -> String {
    format!("controller={uid}")
}

/// Cache group of the objects of a namespace without a controller.
pub(crate) fn orphans_of(namespace: &str) -> String {
    format!("orphans={namespace}")
}

/// Whether a toleration of a ResourceClaim tolerates a taint of a device.
pub(crate) fn tolerates_device(toleration: &Value, taint: &Value) -> bool {
    let [key, operator, value, effect] =
        ["key", "operator", "value", "effect"].map(|field| str_at(toleration, field).to_owned());
    Toleration { key, operator, value, effect, toleration_seconds: None }.tolerates(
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
    format!("node={name}")
}

impl View for Pod {
    fn metadata(&self) -> &Metadata {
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
            groups.push(naming_devices(namespace, name.unwrap_or(&claim.resource_claim_template_name)));
        }
        groups
    }
}
