//! The arguments of handlers: the state of the agent, and the parameters in a path.

use std::sync::Arc;

use serde::Deserialize;

use crate::orders::Orders;
use crate::pod_table::Pods;
use crate::shared::Shared;

/// The running agent, as handlers see it.
#[derive(Clone)]
pub struct Agent {
    pub shared: Arc<Shared>,
    pub pods: Pods,
    pub orders: Arc<Orders>,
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
