//! The arguments of handlers: the state of the agent, and the parameters in a path.

use std::sync::Arc;

use serde::Deserialize;

use super::reply::HttpRefusal;
use crate::context::AgentContext;
use crate::pod_table::PodTable;
use crate::volume_commands::VolumeCommandExecutor;

/// The running agent, as handlers see it.
#[derive(Clone)]
pub struct RunningAgent {
    pub context: Arc<AgentContext>,
    pub pods: PodTable,
    pub orders: Arc<VolumeCommandExecutor>,
}

impl RunningAgent {
    /// Returns the id of the container that a path names, if it runs.
    pub async fn running_container(&self, path: &ContainerPath) -> Result<String, HttpRefusal> {
        let entry = self.pods.find_observed(&path.namespace, &path.pod).await;
        let entry = entry.ok_or_else(|| HttpRefusal::not_found("pod does not exist"))?;
        let observed = Arc::clone(&entry.observation.borrow().observed);

        match observed.latest(&path.container) {
            Some(latest) if latest.is_running() => Ok(latest.id.clone()),
            _ => Err(HttpRefusal::not_found(format!(
                "container not found ({:?})",
                path.container
            ))),
        }
    }
}

/// The pod that a path names.
#[derive(Debug, Deserialize)]
pub struct PodPath {
    pub namespace: String,
    pub pod: String,
}

/// The container that a path names.
#[derive(Debug, Deserialize)]
pub struct ContainerPath {
    pub namespace: String,
    pub pod: String,
    pub container: String,
}
