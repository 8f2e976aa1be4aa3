//! A Node object of which only the addresses, ranges and conditions are decoded. The proxy watches all nodes, and most of each is its list of images.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, NodeAddress};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, Resource};
use serde::Deserialize;

use crate::dns_fallback::ResolverNode;
use crate::model::IpRange;
use crate::routes::WIREGUARD_KEY;
use crate::views::decoded_host_addresses;

/// A node reports its addresses itself, and every other node keeps them.
const ADDRESSES_MAX: usize = 64;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct NodeAddresses {
    metadata: ObjectMeta,
    spec: NodeSpec,
    status: NodeStatus,
}

#[derive(Debug, Default, Deserialize)]
struct NodeSpec {
    #[serde(rename = "podCIDRs")]
    pod_cidrs: Option<Vec<String>>,
}

#[derive(Debug, Default, Deserialize)]
struct NodeStatus {
    addresses: Option<Vec<NodeAddress>>,
    conditions: Option<Vec<NodeCondition>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NodeCondition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
}

impl NodeAddresses {
    /// The internal and external IP addresses.
    pub fn all(&self) -> BTreeSet<IpAddr> {
        let entries = self.status.addresses.iter().flatten();

        entries
            .filter_map(|entry| entry.address.parse().ok())
            .take(ADDRESSES_MAX)
            .collect()
    }

    pub fn resolver(&self) -> ResolverNode {
        let entries = decoded_host_addresses(self.status.addresses.as_deref().unwrap_or_default());
        let ranges = self.spec.pod_cidrs.iter().flatten();
        let mut conditions = self.status.conditions.iter().flatten();
        let annotations = self.metadata.annotations.as_ref();

        ResolverNode {
            internal_addresses: entries
                .filter_map(|entry| entry.address.parse().ok())
                .take(ADDRESSES_MAX)
                .collect(),
            pod_ranges: ranges.filter_map(|range| IpRange::parse(range)).collect(),
            is_ready: conditions.any(|condition| condition.kind == "Ready" && condition.status == "True"),
            encrypts: annotations.is_some_and(|annotations| annotations.contains_key(WIREGUARD_KEY)),
        }
    }
}

impl Resource for NodeAddresses {
    const API_VERSION: &'static str = Node::API_VERSION;
    const GROUP: &'static str = Node::GROUP;
    const KIND: &'static str = Node::KIND;
    const VERSION: &'static str = Node::VERSION;
    const URL_PATH_SEGMENT: &'static str = Node::URL_PATH_SEGMENT;
    type Scope = ClusterResourceScope;
}

impl Metadata for NodeAddresses {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
