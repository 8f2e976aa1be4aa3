//! The feature gates that change what a node does.
//!
//! Upstream: `pkg/features`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The gates that are enabled. The fields are part of the stored format of the node's records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeGates {
    /// The changes of the next release of Kubernetes that have no gate of their own.
    pub is_preview: bool,
    /// `HugepageAwareEviction`.
    pub subtracts_huge_pages: bool,
    /// `MemoryQoS`.
    pub protects_memory: bool,
    /// `PodLevelResourcesFixKubeletQOSClass`.
    pub ignores_empty_pod_resources: bool,
    /// `PodsAPI`.
    pub serves_pods: bool,
}

impl NodeGates {
    /// Applies `featureGates` of a KubeletConfiguration, which takes precedence over the gates of the cluster. The class of
    /// a pod is left out, because the node and the API server must agree on it.
    #[must_use]
    pub fn with_own(self, own: &BTreeMap<String, bool>) -> NodeGates {
        let gate = |name: &str, of_cluster| own.get(name).copied().unwrap_or(of_cluster);

        NodeGates {
            subtracts_huge_pages: gate("HugepageAwareEviction", self.subtracts_huge_pages),
            protects_memory: gate("MemoryQoS", self.protects_memory),
            serves_pods: gate("PodsAPI", self.serves_pods),
            ..self
        }
    }
}
