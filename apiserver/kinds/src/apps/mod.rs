//! Kinds of the apps group, one per file. Shared code is in [`amount`] and `core::workload`.
//!
//! Upstream: `pkg/registry/apps`, `pkg/apis/apps`.

pub(crate) mod amount;
mod collisions;
mod controllerrevision;
mod daemonset;
pub(crate) mod deployment;
mod replicaset;
pub mod scale;
mod statefulset;

use crate::Strategy;

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![
        &controllerrevision::ControllerRevisionStrategy,
        &daemonset::DaemonSetStrategy,
        &deployment::DeploymentStrategy,
        &replicaset::ReplicaSetStrategy,
        &statefulset::StatefulSetStrategy,
    ]
}

#[cfg(test)]
mod tests;
