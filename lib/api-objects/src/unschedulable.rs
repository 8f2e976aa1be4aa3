//! Why a pod has no node.
//!
//! Kubernetes has no field for this. A scheduler says it only in the message of the condition `PodScheduled`, and the pod may
//! belong to upstream's scheduler or to one that is built from it. So upstream's texts are a protocol, which only this module reads.

/// The node of a bound volume cannot take the pod.
pub const VOLUME_AFFINITY: &str = "node(s) didn't match PersistentVolume's node affinity";
/// The labels of a node do not fit.
pub const NODE_AFFINITY: &str = "node(s) didn't match Pod's node affinity/selector";
/// The name of a resource follows.
pub const INSUFFICIENT: &str = "Insufficient";

/// A kind of reason for which nodes were rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnschedulableReason {
    /// A volume of the pod is on a node that cannot take it.
    VolumeAffinity,
    /// A claim is missing, unbound, or in use.
    Claim,
    /// The labels of nodes do not fit.
    Labels,
    /// Nodes have too little of a resource.
    Resources,
    /// Nodes have taints.
    Taints,
}

impl UnschedulableReason {
    /// Whether a message names this obstacle. It can name one for each node.
    pub fn is_in(self, message: &str) -> bool {
        let texts: &[&str] = match self {
            Self::VolumeAffinity => &[VOLUME_AFFINITY, "VolumeBinding"],
            Self::Claim => &["PersistentVolumeClaim", "persistentvolumeclaim"],
            Self::Labels => &[NODE_AFFINITY],
            Self::Resources => &[INSUFFICIENT],
            Self::Taints => &["untolerated taint"],
        };

        texts.iter().any(|text| message.contains(text))
    }
}

#[cfg(test)]
mod tests {
    use super::UnschedulableReason::{Claim, Labels, Resources, Taints, VolumeAffinity};

    #[test]
    fn a_message_names_its_obstacles() {
        for (message, expected) in [
            (
                "1 Insufficient cpu, 2 node(s) had untolerated taint(s).",
                &[Resources, Taints][..],
            ),
            ("pod has unbound immediate PersistentVolumeClaims.", &[Claim]),
            (r#"persistentvolumeclaim "tainted" not found"#, &[Claim]),
            (
                r#"running PreBind plugin "VolumeBinding": binding volumes: timed out"#,
                &[VolumeAffinity],
            ),
            (super::VOLUME_AFFINITY, &[VolumeAffinity]),
            (super::NODE_AFFINITY, &[Labels]),
        ] {
            let found = [VolumeAffinity, Claim, Labels, Resources, Taints]
                .into_iter()
                .filter(|one| one.is_in(message));

            assert_eq!(found.into_iter().collect::<Vec<_>>(), expected, "{message}");
        }
    }
}
