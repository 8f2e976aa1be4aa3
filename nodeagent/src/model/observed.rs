//! The state of one pod in the runtime, as [`crate::pod::observe`] reads it.

use jiff::Timestamp;

/// State of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RuntimeContainerState {
    /// Created but never started.
    Created,
    Running,
    Exited,
    /// The runtime does not know the state.
    Unknown,
}

/// The user that a container's main process runs as.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedUser {
    pub uid: i64,
    pub gid: i64,
    /// Supplementary groups.
    pub groups: Vec<i64>,
}

/// A container of the pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedContainer {
    pub id: String,
    /// Name in the pod's specification.
    pub name: String,
    /// Id of the sandbox.
    pub sandbox: String,
    /// Number of earlier containers with the same name.
    pub attempt: u32,
    pub state: RuntimeContainerState,
    pub created: Timestamp,
    pub started: Option<Timestamp>,
    pub finished: Option<Timestamp>,
    pub exit_code: i32,
    /// Reason for the end, as the runtime reports it.
    pub reason: String,
    /// Details of the reason, and the termination message.
    pub message: String,
    pub image: String,
    /// The image in the specification that the container was created from. Earlier versions did not record it.
    pub spec_image: Option<String>,
    /// Digest of the image.
    pub image_ref: String,
    /// User of the main process, if the runtime reports it.
    pub user: Option<ObservedUser>,
    /// Path of the log file.
    pub log_path: String,
    /// Whether mounts that ask for it are recursively read-only. Earlier versions did not record it.
    pub has_recursive_mounts: bool,
}

impl ObservedContainer {
    pub fn is_running(&self) -> bool {
        self.state == RuntimeContainerState::Running
    }

    /// Whether the specification has got another image since the container was created.
    pub fn is_outdated(&self, container: &k8s_openapi::api::core::v1::Container) -> bool {
        let wanted = container.image.as_deref().unwrap_or_default();
        self.spec_image.as_deref().is_some_and(|image| image != wanted)
    }

    /// Returns the time at which the container ended, or its start if the runtime does not know the end.
    pub fn ended(&self) -> Timestamp {
        self.finished.or(self.started).unwrap_or(self.created)
    }
}

/// A sandbox of the pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedSandbox {
    pub id: String,
    /// Number of earlier sandboxes of the pod.
    pub attempt: u32,
    /// Whether the pause process runs.
    pub ready: bool,
    pub created: Timestamp,
    /// Addresses of the pod; none in the node's network.
    pub ips: Vec<String>,
}

/// All sandboxes and containers of the pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuntimePod {
    /// Newest first.
    pub sandboxes: Vec<ObservedSandbox>,
    /// Newest first.
    pub containers: Vec<ObservedContainer>,
}

impl RuntimePod {
    /// Returns the newest container with this name.
    pub fn latest(&self, name: &str) -> Option<&ObservedContainer> {
        self.containers.iter().find(|container| container.name == name)
    }

    /// Returns the newest container with this name in a sandbox.
    pub fn latest_in(&self, sandbox: &str, name: &str) -> Option<&ObservedContainer> {
        self.containers
            .iter()
            .find(|container| container.name == name && container.sandbox == sandbox)
    }

    /// Returns the container before the newest one.
    pub fn previous(&self, name: &str) -> Option<&ObservedContainer> {
        self.containers
            .iter()
            .filter(|container| container.name == name)
            .nth(1)
    }

    pub fn running(&self) -> impl Iterator<Item = &ObservedContainer> {
        self.containers.iter().filter(|container| container.is_running())
    }

    /// Returns the sandbox in which containers can start: the newest one, if no other is ready and its network is set
    /// up.
    pub fn usable_sandbox(&self, host_network: bool) -> Option<&ObservedSandbox> {
        let newest = self.sandboxes.first()?;
        let ready = self.sandboxes.iter().filter(|sandbox| sandbox.ready).count();
        let connected = host_network || !newest.ips.is_empty();
        (newest.ready && ready == 1 && connected).then_some(newest)
    }
}
