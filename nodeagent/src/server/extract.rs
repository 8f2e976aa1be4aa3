//! The arguments of handlers: the state of the agent, and the parameters in a path.

use std::sync::Arc;

use serde::Deserialize;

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
