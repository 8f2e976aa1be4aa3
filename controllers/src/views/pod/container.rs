//! The containers of a pod, and what their node reports of them.

use std::collections::BTreeMap;

use controller_runtime::Internable;
use jiff::Timestamp;
use serde::Deserialize;

/// Quantities by the name of the resource, as in the object.
pub(crate) type ResourceList = BTreeMap<String, String>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Container {
    pub(crate) name: String,
    pub(crate) image: String,
    pub(crate) restart_policy: String,
    pub(crate) resources: ResourceRequirements,
    #[serde(deserialize_with = "controller_runtime::exact")]
    pub(crate) ports: Vec<ContainerPort>,
    restart_policy_rules: Vec<RestartRule>,
}

impl Container {
    pub(super) fn restarts_all(&self) -> bool {
        self.restart_policy_rules
            .iter()
            .any(|rule| rule.action == "RestartAllContainers")
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default)]
struct RestartRule {
    action: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default)]
pub(crate) struct ResourceRequirements {
    pub(crate) requests: ResourceList,
}

impl Internable for ResourceRequirements {
    fn empty() -> &'static Self {
        const {
            &Self {
                requests: ResourceList::new(),
            }
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ContainerPort {
    pub(crate) name: String,
    pub(crate) container_port: i32,
    pub(crate) host_port: i32,
    #[serde(rename = "hostIP")]
    pub(crate) host_ip: String,
    pub(crate) protocol: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ContainerStatus {
    pub(crate) name: String,
    pub(crate) restart_count: i32,
    pub(crate) state: ContainerState,
    pub(crate) resources: Option<AppliedResources>,
    pub(crate) allocated_resources: ResizableResources,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default)]
pub(crate) struct ContainerState {
    pub(crate) running: Option<ContainerStateRunning>,
    pub(crate) terminated: Option<ContainerStateTerminated>,
}

/// It lacks the time of the start, so that pods can share their statuses.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Deserialize)]
pub(crate) struct ContainerStateRunning {}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ContainerStateTerminated {
    pub(crate) exit_code: i32,
    pub(crate) started_at: Option<Timestamp>,
    pub(crate) finished_at: Option<Timestamp>,
}

/// The resources with which a container or a pod runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default)]
pub(crate) struct AppliedResources {
    pub(crate) requests: ResizableResources,
}

/// The quantities that a resize can change. A [`ResourceList`] would take several times the memory for each pod.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default)]
pub(crate) struct ResizableResources {
    pub(crate) cpu: Option<Box<str>>,
    pub(crate) memory: Option<Box<str>>,
}

impl Internable for ResizableResources {
    fn empty() -> &'static Self {
        const {
            &Self {
                cpu: None,
                memory: None,
            }
        }
    }
}
