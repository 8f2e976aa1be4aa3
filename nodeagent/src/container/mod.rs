//! The configuration that the runtime gets for a container and its sandbox: environment, command, user, files.
//!
//! Everything here is pure. [`crate::pod::execute`] reads the referenced objects and passes them in.
//!
//! Upstream: `pkg/kubelet/kuberuntime`, `pkg/kubelet/container`.

pub mod config;
pub mod dns;
pub mod downward;
pub mod env;
pub mod env_file;
pub mod expand;
pub mod files;
pub mod isolation;
pub mod sandbox;
pub mod security;
pub mod sysctls;

/// Label with the name of the owning node, on every sandbox and container. The agent ignores all others.
pub const NODE_LABEL: &str = "io.kontiki.node";

/// Labels and annotations that log collectors and debugging tools read.
pub mod labels {
    pub const POD_NAME: &str = "io.kubernetes.pod.name";
    pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
    pub const POD_UID: &str = "io.kubernetes.pod.uid";
    pub const CONTAINER_NAME: &str = "io.kubernetes.container.name";
    /// Annotation with the path of the file for the termination message.
    pub const TERMINATION_MESSAGE_PATH: &str = "io.kubernetes.container.terminationMessagePath";
    /// Annotation that tells whether the end of the log replaces a missing termination message.
    pub const TERMINATION_MESSAGE_POLICY: &str = "io.kubernetes.container.terminationMessagePolicy";
    /// Annotation with the image as the pod's specification names it. A change restarts the container.
    pub const IMAGE: &str = "io.kontiki.image";
    /// Annotation of a container with a mount that is recursively read-only.
    pub const RECURSIVE_MOUNTS: &str = "io.kontiki.recursive-mounts";
    /// Annotation with the grace period of the pod in seconds, for a pod that is deleted while no agent runs.
    pub const GRACE_PERIOD: &str = "io.kubernetes.pod.terminationGracePeriod";
    /// Annotation with the preStop hook as JSON, for the same purpose.
    pub const PRE_STOP: &str = "io.kubernetes.container.preStopHandler";
    /// Annotation with the ports as JSON, because the hook may name one.
    pub const PORTS: &str = "io.kubernetes.container.ports";
    /// Annotation with the number of earlier containers of the same name.
    pub const RESTART_COUNT: &str = "io.kubernetes.container.restartCount";
}
