//! The reasons for which the node rejects a pod or makes it fail, whatever its containers do.

use std::fmt;

/// The cause of a phase `Failed` that does not follow from the containers: a deadline, an eviction, or a rejection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodFailure {
    pub reason: PodFailureReason,
    /// Explanation for users.
    pub message: String,
}

/// The reason of a failure. It prints as upstream's word in the pod's status and in events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodFailureReason {
    AppArmor,
    DeadlineExceeded,
    Evicted,
    Infeasible,
    NodeAffinity,
    NodePorts,
    NodeShutdown,
    /// The node has too little of this resource.
    OutOf(&'static str),
    PodOsNotSupported,
    PodOsSelectorNodeLabelDoesNotMatch,
    Preempting,
    SupplementalGroupsPolicyNotSupported,
    SysctlForbidden,
    TaintToleration,
    Terminated,
    TopologyAffinityError,
    UnexpectedAdmissionError,
    VolumeAttachmentLimitExceeded,
}

impl fmt::Display for PodFailureReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PodFailureReason::AppArmor => "AppArmor",
            PodFailureReason::DeadlineExceeded => "DeadlineExceeded",
            PodFailureReason::Evicted => "Evicted",
            PodFailureReason::Infeasible => "Infeasible",
            PodFailureReason::NodeAffinity => "NodeAffinity",
            PodFailureReason::NodePorts => "NodePorts",
            PodFailureReason::NodeShutdown => "NodeShutdown",
            PodFailureReason::OutOf(resource) => return write!(f, "OutOf{resource}"),
            PodFailureReason::PodOsNotSupported => "PodOSNotSupported",
            PodFailureReason::PodOsSelectorNodeLabelDoesNotMatch => "PodOSSelectorNodeLabelDoesNotMatch",
            PodFailureReason::Preempting => "Preempting",
            PodFailureReason::SupplementalGroupsPolicyNotSupported => "SupplementalGroupsPolicyNotSupported",
            PodFailureReason::SysctlForbidden => "SysctlForbidden",
            PodFailureReason::TaintToleration => "TaintToleration",
            PodFailureReason::Terminated => "Terminated",
            PodFailureReason::TopologyAffinityError => "TopologyAffinityError",
            PodFailureReason::UnexpectedAdmissionError => "UnexpectedAdmissionError",
            PodFailureReason::VolumeAttachmentLimitExceeded => "VolumeAttachmentLimitExceeded",
        })
    }
}
