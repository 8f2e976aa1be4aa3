//! The fields of HorizontalPodAutoscalers, their pods and metrics that the controller reads.

use std::collections::BTreeMap;

use jiff::Timestamp;
use json_tree::Value;
use runtime::{Metadata, View};
use serde::Deserialize;

use crate::views::pod::{self, Condition};

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Autoscaler {
    pub(crate) metadata: Metadata,
    pub(crate) spec: Spec,
}

impl View for Autoscaler {
    fn metadata(&self) -> &Metadata {
        &self.metadata
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Spec {
    pub(crate) scale_target_ref: ObjectReference,
    pub(crate) min_replicas: Option<i32>,
    pub(crate) max_replicas: i32,
    pub(crate) metrics: Vec<Metric>,
    pub(crate) behavior: Option<Behavior>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ObjectReference {
    pub(crate) api_version: String,
    pub(crate) kind: String,
    pub(crate) name: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Metric {
    pub(crate) r#type: String,
    pub(crate) resource: Option<ResourceMetric>,
    pub(crate) container_resource: Option<ResourceMetric>,
    pub(crate) pods: Option<OtherMetric>,
    pub(crate) object: Option<OtherMetric>,
    pub(crate) external: Option<OtherMetric>,
}

/// A metric of pods, of an object, or of a system outside the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct OtherMetric {
    pub(crate) metric: Identifier,
    pub(crate) target: MetricTarget,
    /// Only for the metric of an object.
    pub(crate) described_object: ObjectReference,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct Identifier {
    pub(crate) name: String,
    /// A `LabelSelector`.
    pub(crate) selector: Option<Value>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct ResourceMetric {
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
pub(crate) struct Behavior {
    pub(crate) scale_up: Rules,
    pub(crate) scale_down: Rules,
}

/// The server fills in everything except the window for scaling down and the tolerance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Rules {
    pub(crate) stabilization_window_seconds: Option<i64>,
    pub(crate) select_policy: String,
    pub(crate) policies: Vec<Policy>,
    pub(crate) tolerance: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Policy {
    pub(crate) r#type: String,
    pub(crate) value: i32,
    pub(crate) period_seconds: i64,
}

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
    pub(crate) containers: Vec<Container>,
    pub(crate) init_containers: Vec<Container>,
    pub(crate) overhead: BTreeMap<String, String>,
    pub(crate) resources: Resources,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Container {
    pub(crate) name: String,
    pub(crate) restart_policy: String,
    pub(crate) resources: Resources,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Resources {
    pub(crate) requests: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodStatus {
    pub(crate) phase: String,
    pub(crate) start_time: Option<Timestamp>,
    pub(crate) conditions: Vec<runtime::Shared<Condition>>,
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
    pub(crate) described_object: ObjectReference,
    pub(crate) value: String,
}

/// An object of metrics.k8s.io.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PodMetrics {
    pub(crate) metadata: Metadata,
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
