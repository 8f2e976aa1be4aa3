//! Whose packets the firewall of a host has to accept: those of pods, and those of the cluster's hosts for the ports of a node.

use std::collections::BTreeSet;
use std::net::IpAddr;

use controller_runtime::{Cache, Client, ObjectMetadata, ObjectView, ResourceType, WatchSource};
use json_tree::Value;
use serde::Deserialize;

use super::destinations::HostDestination;
use crate::model::{IpFamily, IpRange};
use crate::views::{CacheGroup, NODES, host_addresses, items, text};

const ENDPOINTS: ResourceType = ResourceType::namespaced("", "v1", "endpoints", "Endpoints");

/// The node agent, VXLAN, the heartbeats of load balancers, WireGuard, and DNS for a node whose process is down.
pub(super) const PORTS: [(&str, u16); 6] = [
    ("tcp", 10_250),
    ("udp", 8472),
    ("udp", 10_256),
    ("udp", 51_820),
    ("tcp", 10_053),
    ("udp", 10_053),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AllowedSources {
    pub(super) pods: Vec<IpRange>,
    /// `None` until a server has answered.
    pub(super) hosts: Option<BTreeSet<IpAddr>>,
    /// What the objects of the cluster open for pods. `None` until a server has answered.
    pub(super) destinations: Option<BTreeSet<HostDestination>>,
}

impl AllowedSources {
    /// Until then, the rules of the last run stay.
    pub(super) fn is_known(&self) -> bool {
        self.hosts.is_some() && self.destinations.is_some()
    }

    pub(super) fn hosts_in(&self, family: IpFamily) -> Option<BTreeSet<IpAddr>> {
        Some(
            self.hosts
                .as_ref()?
                .iter()
                .copied()
                .filter(|host| IpFamily::of(*host) == family)
                .collect(),
        )
    }
}

/// The addresses in a Node object, or those of the servers in the endpoints of the Service `kubernetes`.
#[derive(Debug, Default, Deserialize)]
#[serde(from = "ClusterHostFields")]
struct ClusterHost {
    metadata: ObjectMetadata,
    addresses: Vec<IpAddr>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ClusterHostFields {
    metadata: ObjectMetadata,
    status: Value,
    subsets: Value,
}

impl From<ClusterHostFields> for ClusterHost {
    fn from(
        ClusterHostFields {
            metadata,
            status,
            subsets,
        }: ClusterHostFields,
    ) -> Self {
        // A node writes its own status, and has at most one address of each family.
        let internal = host_addresses(&status);

        let servers = items(&subsets)
            .iter()
            .flat_map(|subset| items(&subset["addresses"]));

        let all = internal
            .take(2)
            .map(|found| &found["address"])
            .chain(servers.map(|found| &found["ip"]));

        Self {
            metadata,
            addresses: all.filter_map(|address| text(address).parse().ok()).collect(),
        }
    }
}

impl ObjectView for ClusterHost {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

/// Follows the hosts of the cluster until it is dropped.
pub(super) struct ClusterHostWatch {
    caches: CacheGroup,
    followed: [Cache<ClusterHost>; 2],
    is_listed: bool,
}

impl ClusterHostWatch {
    pub(super) fn follow(client: Client) -> Self {
        let mut caches = CacheGroup::new(client);

        let servers =
            WatchSource::all(&ENDPOINTS).fields("metadata.namespace=default,metadata.name=kubernetes");

        let followed = [WatchSource::all(&NODES), servers].map(|source| {
            caches.follow::<ClusterHost>(source, |change| {
                change.old.map(|old| &old.addresses) != change.new.map(|new| &new.addresses)
            })
        });

        Self {
            caches,
            followed,
            is_listed: false,
        }
    }

    /// Waits until the addresses may have changed. The future can be dropped at any time.
    pub(super) async fn changed(&mut self) {
        if self.is_listed {
            return self.caches.changed().await;
        }

        futures::future::join_all(self.followed.iter().map(Cache::synced)).await;
        self.is_listed = true;
    }

    pub(super) fn addresses(&self) -> Option<BTreeSet<IpAddr>> {
        let members = self.followed.iter().flat_map(Cache::all);

        self.is_listed
            .then(|| members.flat_map(|member| member.addresses.clone()).collect())
    }
}
