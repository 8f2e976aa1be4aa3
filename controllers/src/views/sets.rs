//! StatefulSets and DaemonSets. Controllers update whole objects of both, so caches keep them as [`super::WithText`].

use std::collections::BTreeMap;

use controller_runtime::{LabelSelector, ObjectMetadata, ObjectView};
use json_tree::Value;
use serde::{Deserialize, Serialize};

use super::pod::{Affinity, Toleration};
use super::workload::{IntOrPercent, UpdateStrategy};

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StatefulSet {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) spec: StatefulSetSpec,
    pub(crate) status: StatefulSetStatus,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct StatefulSetSpec {
    pub(crate) replicas: i32,
    pub(crate) selector: Option<LabelSelector>,
    pub(crate) min_ready_seconds: i64,
    pub(crate) pod_management_policy: String,
    pub(crate) update_strategy: StatefulSetUpdateStrategy,
    pub(crate) revision_history_limit: Option<i32>,
    pub(crate) ordinals: StatefulSetOrdinals,
    #[serde(rename = "persistentVolumeClaimRetentionPolicy")]
    pub(crate) retention: ClaimRetentionPolicy,
    pub(crate) volume_claim_templates: Vec<ClaimTemplate>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct StatefulSetUpdateStrategy {
    pub(crate) r#type: String,
    pub(crate) rolling_update: Option<StatefulSetRollingUpdate>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct StatefulSetRollingUpdate {
    /// Pods below this index keep the old template.
    pub(crate) partition: i32,
    pub(crate) max_unavailable: Option<IntOrPercent>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StatefulSetOrdinals {
    pub(crate) start: i32,
}

/// `Retain` or `Delete`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ClaimRetentionPolicy {
    pub(crate) when_deleted: String,
    pub(crate) when_scaled: String,
}

/// A claim template. Controllers take the rest from the whole object.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ClaimTemplate {
    pub(crate) metadata: ObjectMetadata,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct StatefulSetStatus {
    pub(crate) observed_generation: i64,
    pub(crate) replicas: i32,
    pub(crate) ready_replicas: i32,
    pub(crate) available_replicas: i32,
    pub(crate) current_replicas: i32,
    pub(crate) updated_replicas: i32,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) current_revision: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) update_revision: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) collision_count: Option<i32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) conditions: Vec<Value>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DaemonSet {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) spec: DaemonSetSpec,
    pub(crate) status: DaemonSetStatus,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct DaemonSetSpec {
    pub(crate) selector: Option<LabelSelector>,
    pub(crate) min_ready_seconds: i64,
    pub(crate) update_strategy: UpdateStrategy,
    pub(crate) revision_history_limit: Option<i32>,
    pub(crate) template: DaemonPodTemplate,
}

/// The fields of a pod template that determine the nodes of its pods.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct DaemonPodTemplate {
    pub(crate) spec: DaemonPodSpec,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct DaemonPodSpec {
    pub(crate) node_name: String,
    pub(crate) node_selector: BTreeMap<String, String>,
    pub(crate) affinity: Affinity,
    pub(crate) tolerations: Vec<Toleration>,
    pub(crate) host_network: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct DaemonSetStatus {
    pub(crate) observed_generation: i64,
    pub(crate) desired_number_scheduled: i32,
    pub(crate) current_number_scheduled: i32,
    pub(crate) number_misscheduled: i32,
    pub(crate) number_ready: i32,
    pub(crate) updated_number_scheduled: i32,
    pub(crate) number_available: i32,
    pub(crate) number_unavailable: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) collision_count: Option<i32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) conditions: Vec<Value>,
}

impl ObjectView for StatefulSet {
    fn required_labels(&self) -> Option<&controller_runtime::Labels> {
        Some(&self.spec.selector.as_ref()?.match_labels)
    }

    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

impl ObjectView for DaemonSet {
    fn required_labels(&self) -> Option<&controller_runtime::Labels> {
        Some(&self.spec.selector.as_ref()?.match_labels)
    }

    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}
