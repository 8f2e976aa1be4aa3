//! The fields of nodes and their leases that the node controllers read.

use controller_runtime::{Interned, ObjectMetadata, ObjectView};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::pod::{self, Condition};

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Node {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) spec: NodeSpec,
    pub(crate) status: NodeStatus,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct NodeSpec {
    #[serde(rename = "podCIDR")]
    pub(crate) pod_cidr: String,
    #[serde(rename = "podCIDRs")]
    pub(crate) pod_cidrs: Vec<String>,
    pub(crate) unschedulable: bool,
    pub(crate) taints: Vec<Taint>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Taint {
    pub(crate) key: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) value: String,
    pub(crate) effect: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) time_added: Option<String>,
}

impl Taint {
    /// Whether key and effect are equal, which identify a taint on a node.
    pub(crate) fn is_same(&self, other: &Taint) -> bool {
        self.key == other.key && self.effect == other.effect
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct NodeStatus {
    pub(crate) allocatable: NodeAllocatable,
    pub(crate) conditions: Vec<Interned<Condition>>,
    pub(crate) volumes_in_use: Vec<String>,
    pub(crate) volumes_attached: Vec<json_tree::Value>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeAllocatable {
    /// A quantity, or null.
    pub(crate) cpu: json_tree::Value,
}

impl Node {
    /// Cache group of the nodes that are not ready. The group of a range of pod addresses has its name.
    pub(crate) const NOT_READY: &str = "not-ready";

    pub(crate) fn is_ready(&self) -> bool {
        self.condition("Ready")
            .is_some_and(|ready| ready.status == "True")
    }

    /// Whether an administrator has declared that the node is switched off.
    pub(crate) fn is_out_of_service(&self) -> bool {
        self.spec
            .taints
            .iter()
            .any(|taint| taint.key == "node.kubernetes.io/out-of-service")
    }

    pub(crate) fn condition(&self, kind: &str) -> Option<&Condition> {
        pod::condition(&self.status.conditions, kind)
    }
}

impl ObjectView for Node {
    fn groups(&self) -> Vec<String> {
        self.spec
            .pod_cidrs
            .iter()
            .cloned()
            .chain((!self.is_ready()).then(|| Node::NOT_READY.to_owned()))
            .collect()
    }

    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Lease {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) spec: LeaseSpec,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct LeaseSpec {
    pub(crate) renew_time: Option<Timestamp>,
    pub(crate) lease_duration_seconds: Option<i64>,
}

impl ObjectView for Lease {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}
