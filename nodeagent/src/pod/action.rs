//! The actions that a plan can contain.

use super::kill::ContainerToKill;
use crate::model::spec::ContainerType;

/// One action. The executor makes no decisions of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PodAction {
    /// Create directories, cgroups and volumes.
    SetUp,
    /// Create a sandbox.
    RunSandbox {
        /// Number of earlier sandboxes.
        attempt: u32,
    },
    /// Stop a sandbox and disconnect it from the network.
    StopSandbox { id: String },
    /// Stop a sandbox that is no longer needed. If the runtime can delete it with the same request, it does.
    DiscardSandbox { id: String },
    /// Delete a sandbox and its containers.
    RemoveSandbox { id: String },
    /// Pull the image, create and start a container, and run its postStart hook.
    Start {
        sandbox: String,
        name: String,
        role: ContainerType,
        /// Number of earlier containers with this name, if the runtime has any of them.
        attempt: Option<u32>,
    },
    /// Stop several containers at the same time.
    Kill(Vec<ContainerToKill>),
    /// Stop containers whose resize demands new ones.
    Replace(Vec<ContainerToKill>),
    /// Change the limits of running containers and of the pod's cgroup.
    Resize,
    /// Delete a container.
    Remove { id: String },
    /// Unmount volumes and remove cgroups.
    TearDown,
    /// Remove the pod's directories and logs.
    RemoveDirectories,
}
