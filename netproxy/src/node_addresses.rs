//! A Node object of which only the addresses are decoded. The proxy watches all nodes, and most of each is its list of images.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, NodeAddress};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ClusterResourceScope, Metadata, Resource};
use serde::Deserialize;

/// A node reports its addresses itself, and every other node keeps them.
const ADDRESSES_MAX: usize = 64;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct NodeAddresses {
    metadata: ObjectMeta,
    status: NodeStatus,
}

#[derive(Debug, Default, Deserialize)]
struct NodeStatus {
    addresses: Option<Vec<NodeAddress>>,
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
