//! What the simulator keeps of nodes and pods.

use api_objects::simulated::LABEL;
use api_objects::tree::{at, list_at, list_at_mut, str_at};
use controller_runtime::{ObjectMetadata, ObjectView};
use json_tree::Value;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use crate::views::pod::on_node;
use crate::views::{MetadataOnly, WithTree};

/// The field managers that write the status of pods in a cluster. The statuses in a copy of a cluster are those of its agents.
const COMPONENTS: [&str; 4] = [
    super::USER_AGENT,
    "kube-controller-manager",
    "kube-scheduler",
    "kubelet",
];

/// A client that sets one of these fields of a status, or one of these conditions, takes the status over.
const FIELDS: [&str; 4] = [
    "f:phase",
    "f:podIP",
    "f:containerStatuses",
    "f:initContainerStatuses",
];

const CONDITIONS: [&str; 3] = [
    r#"k:{"type":"Ready"}"#,
    r#"k:{"type":"ContainersReady"}"#,
    r#"k:{"type":"Initialized"}"#,
];

/// The fields of a container that its status depends on.
const OF_CONTAINER: [&str; 5] = ["name", "image", "resources", "resizePolicy", "restartPolicy"];

pub(super) type Node = WithTree<MetadataOnly>;

pub(super) fn is_simulated(node: &Node) -> bool {
    node.metadata.labels.contains_key(LABEL)
}

pub(super) struct Pod {
    pub(super) metadata: ObjectMetadata,
    pub(super) spec: Value,
    pub(super) status: Value,
    /// Whether a deletion has no grace period left.
    pub(super) is_removed: bool,
    /// Whether a test has written the status.
    pub(super) is_taken_over: bool,
}

impl Pod {
    pub(super) fn node(&self) -> &str {
        str_at(&self.spec, "nodeName")
    }

    pub(super) fn is_terminal(&self) -> bool {
        matches!(str_at(&self.status, "phase"), "Succeeded" | "Failed")
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        list_at(&self.status, "podIPs")
            .iter()
            .map(|one| str_at(one, "ip").to_owned())
            .collect()
    }

    /// The group of the pods that have an address, or had it and have ended.
    pub(super) fn with_address(address: &str, is_terminal: bool) -> String {
        format!("{}={address}", if is_terminal { "had" } else { "has" })
    }
}

impl ObjectView for Pod {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }

    fn groups(&self) -> Vec<String> {
        let addresses = self
            .addresses()
            .into_iter()
            .map(|one| Self::with_address(&one, self.is_terminal()));

        addresses.chain([on_node(self.node())]).collect()
    }
}

impl<'de> Deserialize<'de> for Pod {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut tree = Value::deserialize(deserializer)?;

        for list in ["spec.initContainers", "spec.containers"] {
            for container in list_at_mut(&mut tree, list)
                .iter_mut()
                .filter_map(Value::as_object_mut)
            {
                container.retain(|field, _| OF_CONTAINER.iter().any(|kept| field == *kept));
            }
        }

        Ok(Self {
            metadata: ObjectMetadata::deserialize(&tree["metadata"]).map_err(D::Error::custom)?,
            is_removed: tree["metadata"]["deletionGracePeriodSeconds"].as_i64() == Some(0),
            is_taken_over: list_at(&tree, "metadata.managedFields").iter().any(takes_over),
            spec: tree["spec"].take(),
            status: tree["status"].take(),
        })
    }
}

fn takes_over(entry: &Value) -> bool {
    let Some(owned) = at(entry, "fieldsV1.f:status") else {
        return false;
    };

    !COMPONENTS.contains(&str_at(entry, "manager"))
        && (FIELDS.iter().any(|field| owned.get(*field).is_some())
            || CONDITIONS
                .iter()
                .any(|key| owned["f:conditions"][*key].get("f:status").is_some()))
}
