//! The fields of HorizontalPodAutoscalers, their pods and metrics that the controller reads.

use std::collections::BTreeMap;

use controller_runtime::{ObjectMetadata, ObjectView};
use jiff::Timestamp;
use json_tree::Value;
use serde::Deserialize;

use crate::views::pod::{self, Condition};

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct HorizontalPodAutoscaler {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) spec: AutoscalerSpec,
}

impl ObjectView for HorizontalPodAutoscaler {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct AutoscalerSpec {
    pub(crate) scale_target_ref: CrossVersionObjectReference,
    pub(crate) min_replicas: Option<i32>,
    pub(crate) max_replicas: i32,
    pub(crate) metrics: Vec<MetricSpec>,
    pub(crate) behavior: Option<ScalingBehavior>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct CrossVersionObjectReference {
    pub(crate) api_version: String,
    pub(crate) kind: String,
    pub(crate) name: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct MetricSpec {
    pub(crate) r#type: String,
    pub(crate) resource: Option<ResourceMetricSource>,
    pub(crate) container_resource: Option<ResourceMetricSource>,
    pub(crate) pods: Option<CustomMetricSource>,
    pub(crate) object: Option<CustomMetricSource>,
    pub(crate) external: Option<CustomMetricSource>,
}

/// A metric of pods, of an object, or of a system outside the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct CustomMetricSource {
    pub(crate) metric: MetricIdentifier,
    pub(crate) target: MetricTarget,
    /// Only for the metric of an object.
    pub(crate) described_object: CrossVersionObjectReference,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct MetricIdentifier {
    pub(crate) name: String,
    /// A `LabelSelector`.
    pub(crate) selector: Option<Value>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct ResourceMetricSource {
    pub(crate) name: String,
    /// Empty for the metric of a whole pod.
    pub(crate) container: String,
    pub(crate) target: MetricTarget,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct MetricTarget {
    pub(crate) r#type: String,
    pub(crate) value: Option<String>,
    pub(crate) average_value: Option<String>,
    pub(crate) average_utilization: Option<i64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ScalingBehavior {
    pub(crate) scale_up: ScalingRules,
    pub(crate) scale_down: ScalingRules,
}

/// The server fills in everything except the window for scaling down and the tolerance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ScalingRules {
    pub(crate) stabilization_window_seconds: Option<i64>,
    pub(crate) select_policy: String,
    pub(crate) policies: Vec<ScalingPolicy>,
    pub(crate) tolerance: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ScalingPolicy {
    pub(crate) r#type: String,
    pub(crate) value: i32,
    pub(crate) period_seconds: i64,
}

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
    pub(crate) containers: Vec<Container>,
    pub(crate) init_containers: Vec<Container>,
    pub(crate) overhead: BTreeMap<String, String>,
    pub(crate) resources: ResourceRequirements,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Container {
    pub(crate) name: String,
    pub(crate) restart_policy: String,
    pub(crate) resources: ResourceRequirements,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ResourceRequirements {
    pub(crate) requests: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodStatus {
    pub(crate) phase: String,
    pub(crate) start_time: Option<Timestamp>,
    pub(crate) conditions: Vec<controller_runtime::Interned<Condition>>,
}

impl Pod {
    pub(crate) fn ready_condition(&self) -> Option<&Condition> {
        pod::condition(&self.status.conditions, "Ready")
    }
}

/// A value of custom.metrics.k8s.io or external.metrics.k8s.io.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct MetricValue {
    pub(crate) described_object: CrossVersionObjectReference,
    pub(crate) value: String,
}

/// An object of metrics.k8s.io.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PodMetrics {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) timestamp: Option<Timestamp>,
    pub(crate) window: String,
    pub(crate) containers: Vec<ContainerMetrics>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ContainerMetrics {
    pub(crate) name: String,
    pub(crate) usage: BTreeMap<String, String>,
}
