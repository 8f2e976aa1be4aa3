//! What pods may reach on a host whose firewall is closed: the node's own services, and what the objects of the cluster publish
//! there. The other programs of the host stay behind the firewall.

use std::collections::BTreeSet;
use std::net::{IpAddr, UdpSocket};
use std::ops::RangeInclusive;

use controller_runtime::{Cache, CacheChange, Client, ObjectMetadata, ObjectView, ResourceType, WatchSource};
use json_tree::Value;
use serde::Deserialize;

use crate::model::{IpFamily, IpRange};
use crate::views::{CacheGroup, SERVICES, SLICES, items, port, text};

const PODS: ResourceType = ResourceType::namespaced("", "v1", "pods", "Pod");
/// The default range. It is open as a whole, so that most new Services change no rule.
const NODE_PORTS: RangeInclusive<u16> = 30_000..=32_767;
const DNS_PORT: u16 = 10_053;
/// Pods read the metrics of the node agent.
const AGENT_PORT: u16 = 10_250;

/// A part of the host that pods may connect to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostDestination {
    /// `None` for all addresses of the host.
    pub(super) addresses: Option<IpRange>,
    /// `None` for all packets.
    pub(super) ports: Option<PortRange>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PortRange {
    pub(super) protocol: &'static str,
    first: u16,
    last: u16,
}

/// Where a node reads what its pods may reach.
#[derive(Clone)]
pub struct DestinationSources {
    /// A client that may read Services, their endpoints, and Nodes.
    pub proxy: kube::Client,
    /// A client that may read the pods of the node.
    pub agent: kube::Client,
    /// The name of the node.
    pub node: String,
    /// The ranges of cluster IPs. With IPVS they are addresses of the host, at which the proxy refuses all other ports.
    pub services: Vec<IpRange>,
}

impl HostDestination {
    /// A TCP port at one address.
    pub fn tcp(address: IpAddr, port: u16) -> Self {
        Self::port(Some(address), "tcp", port)
    }

    fn port(address: Option<IpAddr>, protocol: &'static str, port: u16) -> Self {
        Self {
            addresses: address.map(IpRange::single),
            ports: Some(PortRange {
                protocol,
                first: port,
                last: port,
            }),
        }
    }

    /// The destinations of every node, followed by those of `published` that concern an address family.
    pub(super) fn all(published: Option<&BTreeSet<Self>>, family: IpFamily) -> Vec<Self> {
        let mut all = vec![
            Self::port(None, "udp", DNS_PORT),
            Self::port(None, "tcp", DNS_PORT),
            Self::port(None, "tcp", AGENT_PORT),
        ];

        all.extend(["tcp", "udp"].map(|protocol| Self {
            addresses: None,
            ports: Some(PortRange {
                protocol,
                first: *NODE_PORTS.start(),
                last: *NODE_PORTS.end(),
            }),
        }));

        for destination in published.into_iter().flatten() {
            let is_of_family = destination.addresses.is_none_or(|range| range.family() == family);

            if is_of_family && !all.contains(destination) {
                all.push(*destination);
            }
        }

        all
    }
}

impl PortRange {
    /// One number, or two with `separator` between them.
    pub(super) fn text(self, separator: char) -> String {
        if self.first == self.last {
            self.first.to_string()
        } else {
            format!("{}{separator}{}", self.first, self.last)
        }
    }
}

/// The ports that a Service, an EndpointSlice or a pod publishes, at whichever machine has their addresses.
#[derive(Debug, Default, Deserialize)]
#[serde(from = "PublishingFields")]
struct PublishedPorts {
    metadata: ObjectMetadata,
    /// The ports that are open at all addresses of a node.
    of_node: Vec<HostDestination>,
    addresses: Vec<IpAddr>,
    /// The ports at each of `addresses`.
    ports: Vec<(&'static str, u16)>,
}

/// The fields of all three kinds. Each has only its own.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PublishingFields {
    metadata: ObjectMetadata,
    spec: Value,
    status: Value,
    endpoints: Value,
    ports: Value,
}

impl From<PublishingFields> for PublishedPorts {
    fn from(fields: PublishingFields) -> Self {
        let spec = &fields.spec;
        let mut of_node = numbered(&spec["ports"], "nodePort");
        of_node.retain(|(protocol, port)| *protocol == "sctp" || !NODE_PORTS.contains(port));

        if spec["hostNetwork"].as_bool() == Some(true) {
            for container in items(&spec["containers"])
                .iter()
                .chain(items(&spec["initContainers"]))
            {
                of_node.extend(numbered(&container["ports"], "containerPort"));
            }
        }

        let balancers = items(&fields.status["loadBalancer"]["ingress"]);
        let endpoints = items(&fields.endpoints);

        let addresses = items(&spec["clusterIPs"])
            .iter()
            .chain(balancers.iter().map(|balancer| &balancer["ip"]))
            .chain(
                endpoints
                    .iter()
                    .flat_map(|endpoint| items(&endpoint["addresses"])),
            );

        Self {
            of_node: of_node
                .into_iter()
                .map(|(protocol, port)| HostDestination::port(None, protocol, port))
                .collect(),
            addresses: addresses
                .filter_map(|address| text(address).parse().ok())
                .collect(),
            ports: [numbered(&spec["ports"], "port"), numbered(&fields.ports, "port")].concat(),
            metadata: fields.metadata,
        }
    }
}

/// The protocol of each entry in a list of ports, with the number in its field `key`.
fn numbered(ports: &Value, key: &str) -> Vec<(&'static str, u16)> {
    let mut numbered = Vec::new();

    for entry in items(ports) {
        let protocol = match text(&entry["protocol"]) {
            "UDP" => "udp",
            "SCTP" => "sctp",
            _ => "tcp",
        };

        if let Some(number @ 1..) = port(&entry[key]) {
            numbered.push((protocol, number));
        }
    }

    numbered
}

impl ObjectView for PublishedPorts {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

impl PublishedPorts {
    /// The addresses in `ignored` are those of pods and Services, which need no rules of their own.
    fn destinations(&self, ignored: &[IpRange], is_of_host: impl Fn(IpAddr) -> bool) -> Vec<HostDestination> {
        let mut destinations = self.of_node.clone();

        for &address in &self.addresses {
            if ignored.iter().any(|range| range.contains(address)) || !is_of_host(address) {
                continue;
            }

            for &(protocol, port) in &self.ports {
                destinations.push(HostDestination::port(Some(address), protocol, port));
            }
        }

        destinations
    }
}

/// Follows what the cluster publishes on this host until it is dropped.
pub(super) struct DestinationWatch {
    of_proxy: CacheGroup,
    of_agent: CacheGroup,
    followed: [Cache<PublishedPorts>; 3],
    services: Vec<IpRange>,
    /// The ranges of pods and of Services.
    ignored: Vec<IpRange>,
    is_listed: bool,
}

impl DestinationWatch {
    pub(super) fn follow(sources: &DestinationSources, pods: &[IpRange]) -> Self {
        let ignored = [pods, &sources.services].concat();
        let ranges = ignored.clone();

        // Most changes are those of the endpoints of ordinary pods.
        let matters = move |change: &CacheChange<'_, PublishedPorts>| {
            let [old, new] = [change.old, change.new].map(|object| {
                object
                    .map(|object| object.destinations(&ranges, |_| true))
                    .unwrap_or_default()
            });

            old != new
        };

        let mut of_proxy = CacheGroup::new(Client::new(sources.proxy.clone()));
        let mut of_agent = CacheGroup::new(Client::new(sources.agent.clone()));
        let own_pods = WatchSource::all(&PODS).fields(&format!("spec.nodeName={}", sources.node));

        let followed = [
            of_proxy.follow(WatchSource::all(&SERVICES), matters.clone()),
            of_proxy.follow(WatchSource::all(&SLICES), matters.clone()),
            of_agent.follow(own_pods, matters),
        ];

        Self {
            of_proxy,
            of_agent,
            followed,
            services: sources.services.clone(),
            ignored,
            is_listed: false,
        }
    }

    /// Waits until the destinations may have changed. The future can be dropped at any time.
    pub(super) async fn changed(&mut self) {
        if self.is_listed {
            tokio::select! {
                () = self.of_proxy.changed() => {}
                () = self.of_agent.changed() => {}
            }

            return;
        }

        futures::future::join_all(self.followed.iter().map(Cache::synced)).await;
        self.is_listed = true;
    }

    /// `None` until a server has answered.
    pub(super) fn destinations(&self) -> Option<BTreeSet<HostDestination>> {
        if !self.is_listed {
            return None;
        }

        let mut destinations = BTreeSet::new();

        destinations.extend(self.services.iter().map(|range| HostDestination {
            addresses: Some(*range),
            ports: None,
        }));

        // Only an address of this host can be bound.
        let is_of_host = |address: IpAddr| UdpSocket::bind((address, 0)).is_ok();

        for object in self.followed.iter().flat_map(Cache::all) {
            destinations.extend(object.destinations(&self.ignored, is_of_host));
        }

        Some(destinations)
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    /// The host has the addresses 10.0.0.1 and 10.244.0.1, and that of a pool, 10.0.0.80.
    #[track_caller]
    fn check(object: Value, expected: &[&str]) {
        let published: PublishedPorts = json_tree::from_value(object).expect("an object");
        let ignored = ["10.244.0.0/16", "10.96.0.0/12"].map(|range| IpRange::parse(range).expect("a range"));
        let is_of_host =
            |address: IpAddr| ["10.0.0.1", "10.244.0.1", "10.0.0.80"].contains(&&*address.to_string());
        let mut found = Vec::new();

        for destination in published.destinations(&ignored, is_of_host) {
            let address = destination
                .addresses
                .map_or("*".to_owned(), |range| range.first().to_string());
            let ports = destination.ports.expect("an object opens single ports");
            found.push(format!("{} {address}:{}", ports.protocol, ports.text('-')));
        }

        assert_eq!(found, expected);
    }

    #[test]
    fn objects_open_only_what_they_publish_on_this_host() {
        let ports =
            json!([{"port": 53, "protocol": "UDP", "nodePort": 8053}, {"port": 80, "nodePort": 30080}]);
        let status = json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.80"}, {"hostname": "a"}]}});

        check(
            json!({"spec": {"clusterIPs": ["10.96.0.7"], "ports": ports}, "status": status}),
            &["udp *:8053", "udp 10.0.0.80:53", "tcp 10.0.0.80:80"],
        );

        let endpoints = ["10.0.0.1", "10.0.0.2", "10.244.0.1"].map(|address| json!({"addresses": [address]}));

        check(
            json!({"endpoints": endpoints, "ports": [{"port": 9100}, {"name": "all"}]}),
            &["tcp 10.0.0.1:9100"],
        );

        let containers = json!([{"ports": [{"containerPort": 9100}]}]);
        check(json!({"spec": {"containers": containers}}), &[]);
        check(
            json!({"spec": {"containers": containers, "hostNetwork": true}}),
            &["tcp *:9100"],
        );
    }
}
