//! The fields of objects that policies, load balancers and the ingress proxy read, and the caches that follow them.
#![allow(missing_docs, reason = "types and fields are named as in the API")]

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use controller_runtime::{Cache, CacheChange, Client, ObjectMetadata, ObjectView, ResourceType, WatchSource};
use futures::future::BoxFuture;
use json_tree::Value;
use k8s_openapi::api::core::v1::NodeAddress;
use serde::Deserialize;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::model::{BALANCER_ADDRESSES, IpFamily};

pub const NAMESPACES: ResourceType = ResourceType::cluster("", "v1", "namespaces", "Namespace");
/// The label of a node that has no load balancers and serves no Ingresses.
pub const EXCLUDED_FROM_BALANCERS: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

pub const NODES: ResourceType = ResourceType::cluster("", "v1", "nodes", "Node");
pub const SERVICES: ResourceType = ResourceType::namespaced("", "v1", "services", "Service");

pub const SLICES: ResourceType =
    ResourceType::namespaced("discovery.k8s.io", "v1", "endpointslices", "EndpointSlice");

/// Selects one ConfigMap of kube-system.
pub fn settings(name: &str) -> WatchSource {
    let all = WatchSource::all(&ResourceType::namespaced("", "v1", "configmaps", "ConfigMap"));

    all.namespace("kube-system")
        .fields(&format!("metadata.name={name}"))
}

/// Caches whose changes one loop waits for. They are filled until this is dropped.
pub struct CacheGroup {
    client: Client,
    tasks: JoinSet<()>,
    unlisted: Vec<BoxFuture<'static, ()>>,
    changed: Arc<Notify>,
}

impl CacheGroup {
    pub fn new(client: Client) -> Self {
        Self {
            client,
            tasks: JoinSet::new(),
            unlisted: Vec::new(),
            changed: Arc::default(),
        }
    }

    /// Starts a cache. `matters` sees each change, and says whether it ends [`Self::changed`].
    pub fn follow<T: ObjectView>(
        &mut self,
        source: WatchSource,
        matters: impl Fn(&CacheChange<'_, T>) -> bool + Send + Sync + 'static,
    ) -> Cache<T> {
        let cache = Cache::new();
        let changed = self.changed.clone();

        cache.on_change(move |change| {
            if matters(change) {
                changed.notify_one();
            }
        });

        self.tasks
            .spawn(cache.follow(self.client.clone(), source, CancellationToken::new()));

        self.unlisted.push(cache.synced());
        cache
    }

    /// Waits until all caches have read the existing objects.
    pub async fn listed(&mut self) {
        while let Some(synced) = self.unlisted.pop() {
            synced.await;
        }
    }

    /// Waits until something has changed since the last call.
    pub fn changed(&self) -> tokio::sync::futures::Notified<'_> {
        self.changed.notified()
    }
}

/// An object of any kind.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct UntypedObject {
    pub metadata: ObjectMetadata,
    pub spec: Value,
    pub status: Value,
    pub data: BTreeMap<String, String>,
}

impl ObjectView for UntypedObject {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

/// The items of a list; none if the value is something else.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// A string; empty if the value is something else.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// A port number.
pub fn port(value: &Value) -> Option<u16> {
    value.as_u64()?.try_into().ok()
}

/// The entries in the status of a node at which the other hosts reach it.
pub fn host_addresses(status: &Value) -> impl Iterator<Item = &Value> {
    let all = items(&status["addresses"]).iter();
    let wanted = host_address_type(all.clone().map(|entry| text(&entry["type"])));
    all.filter(move |entry| entry["type"] == wanted)
}

/// Like [`host_addresses`], for a decoded list.
pub fn decoded_host_addresses(all: &[NodeAddress]) -> impl Iterator<Item = &NodeAddress> {
    let wanted = host_address_type(all.iter().map(|entry| entry.type_.as_str()));
    all.iter().filter(move |entry| entry.type_ == wanted)
}

/// A cloud-controller-manager lists only external addresses for a machine without a private network.
///
/// Upstream: `GetNodeHostIPs`.
fn host_address_type<'a>(mut listed: impl Iterator<Item = &'a str>) -> &'static str {
    if listed.any(|kind| kind == "InternalIP") {
        "InternalIP"
    } else {
        "ExternalIP"
    }
}

/// Returns a condition. It keeps the transition time that it has in `old`, a list, unless its status has changed.
pub fn condition(
    old: &Value,
    kind: &str,
    (is_true, reason, message): (bool, &str, &str),
    now: jiff::Timestamp,
) -> Value {
    let status = if is_true { "True" } else { "False" };

    let same = items(old)
        .iter()
        .find(|old| old["type"] == kind && old["status"] == status);

    let since = same.map_or_else(
        || format!("{now:.0}").into(),
        |same| same["lastTransitionTime"].clone(),
    );

    json_tree::json!({"type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": since})
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EndpointSlice {
    pub metadata: ObjectMetadata,
    pub address_type: String,
    pub ports: Value,
    pub endpoints: Option<Vec<Endpoint>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Endpoint {
    pub addresses: Vec<String>,
    pub node_name: String,
    pub conditions: EndpointConditions,
}

#[derive(Debug, Default, Deserialize)]
pub struct EndpointConditions {
    pub ready: Option<bool>,
    pub serving: Option<bool>,
}

impl EndpointSlice {
    /// The Service that it belongs to.
    pub fn service(&self) -> controller_runtime::ObjectKey {
        let name = self.metadata.labels.get("kubernetes.io/service-name");
        controller_runtime::ObjectKey::new(&self.metadata.namespace, name.cloned().unwrap_or_default())
    }
}

impl ObjectView for EndpointSlice {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }

    fn groups(&self) -> Vec<String> {
        vec![self.service().to_string()]
    }
}

/// A node as load balancers see it.
#[derive(Debug, Default, Deserialize)]
#[serde(from = "UntypedObject")]
pub struct Node {
    pub metadata: ObjectMetadata,
    /// Empty if the node is not Ready, or excluded from load balancers.
    pub addresses: Vec<IpAddr>,
}

impl From<UntypedObject> for Node {
    fn from(UntypedObject { metadata, status, .. }: UntypedObject) -> Self {
        let is_ready = items(&status["conditions"])
            .iter()
            .any(|found| found["type"] == "Ready" && found["status"] == "True");

        let is_used = is_ready && !metadata.labels.contains_key(EXCLUDED_FROM_BALANCERS);

        let mut internal = Vec::new();

        if is_used {
            internal.extend(host_addresses(&status));
        }

        Self {
            metadata,
            addresses: internal
                .into_iter()
                .filter_map(|found| text(&found["address"]).parse().ok())
                .collect(),
        }
    }
}

impl Node {
    /// The address in a family that load balancers at the addresses of nodes have on this one.
    pub fn balancer_address(&self, family: IpFamily) -> Option<IpAddr> {
        let is_of_family = |address: &IpAddr| IpFamily::of(*address) == family;
        let own = self.addresses.iter().copied().find(is_of_family)?;

        let Some(chosen) = self.metadata.annotations.get(BALANCER_ADDRESSES) else {
            return Some(own);
        };

        chosen
            .split(',')
            .filter_map(|address| address.parse().ok())
            .find(is_of_family)
    }

    /// Whether a change concerns load balancers.
    pub fn matters(change: &CacheChange<'_, Self>) -> bool {
        let [old, new] = [change.old, change.new]
            .map(|node| node.map(|node| (&node.addresses, &node.metadata.annotations)));

        old != new
    }
}

impl ObjectView for Node {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    /// After a cloud-controller-manager had listed the address of each node as external, the nodes had no routes to each other.
    #[test]
    fn a_node_is_reached_at_an_external_address_only_if_it_has_no_internal_one() {
        let name = json!({"type": "Hostname", "address": "a"});
        let internal = json!({"type": "InternalIP", "address": "10.0.0.1"});
        let external = json!({"type": "ExternalIP", "address": "192.0.2.1"});

        for (listed, expected) in [
            (json!([name, external, internal]), &["10.0.0.1"][..]),
            (json!([name, external]), &["192.0.2.1"]),
            (json!([name]), &[]),
        ] {
            let status = json!({"addresses": listed});
            let found: Vec<_> = host_addresses(&status)
                .map(|entry| text(&entry["address"]))
                .collect();
            assert_eq!(found, expected);

            let decoded: Vec<NodeAddress> = json_tree::from_value(listed).unwrap();
            let found: Vec<_> = decoded_host_addresses(&decoded)
                .map(|entry| entry.address.as_str())
                .collect();
            assert_eq!(found, expected);
        }
    }
}
