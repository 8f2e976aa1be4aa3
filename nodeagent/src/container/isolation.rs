//! The settings from a pod's runtime class and user namespace, which its sandbox and its containers share.

/// How a pod is separated from the node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodIsolation {
    /// The runtime's configuration for the pod's runtime class; empty for the default one.
    pub handler: String,
    /// The user of the node that root has in the pod's own user namespace, if it has one.
    pub first_user: Option<u32>,
    /// Whether the handler can make a mount and everything below it read-only.
    pub recursive_read_only: bool,
    /// Whether the process of a new sandbox installs a seccomp filter of its own.
    pub is_pause_confined: bool,
}
