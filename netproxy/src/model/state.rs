//! All Services and EndpointSlices that the proxy knows, and the frontends that follow from them.
//!
//! Upstream: `pkg/proxy`.

mod check;
mod conflicts;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::budget::NamespaceBudgets;
use super::hosts::ClusterHosts;
use super::limits::{affinity, backends_max, limit_addresses, weight};
use super::ports::PortIndex;
use super::{
    EndpointHints, Frontend, FrontendBackends, IpFamily, IpRange, NodeExposure, PortEndpoint, Protocol,
    Service, ServiceId, ServicePort, SliceEndpoints, SourceRestriction,
};

type ServiceSocket = (IpAddr, Protocol, u16);

/// Why a Service wants an address. Addresses that were allocated precede those that a user has written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AddressClaim {
    Fixed,
    Cluster,
    Balancer,
    External,
}

/// Services and their EndpointSlices.
#[derive(Debug, Default)]
pub struct ServiceModel {
    /// The addresses of this node, at most one per family. They are set before the first Service.
    pub addresses: Vec<IpAddr>,
    /// Where this node serves load balancers. It is set before the first Service.
    pub openings: NodeExposure,
    /// The zone of this node.
    pub zone: String,
    /// Whether this node is excluded from load balancers. It then has no ingress proxy, and leaves the packets for the addresses
    /// of Ingresses to the nodes that have them.
    pub is_excluded: bool,
    services: BTreeMap<ServiceId, Service>,
    /// The Services that do not fit the budget of their namespace. They claim no address.
    left_out: BTreeMap<ServiceId, Service>,
    budgets: NamespaceBudgets,
    /// The Services of which addresses were left out.
    shortened: BTreeSet<ServiceId>,
    slices: BTreeMap<ServiceId, BTreeMap<String, SliceEndpoints>>,
    /// The number of endpoints in all slices of a Service.
    backend_counts: BTreeMap<ServiceId, usize>,
    /// The API lets several Services have the same external address and port. The first one gets the packets.
    claims: BTreeMap<ServiceSocket, Vec<(AddressClaim, ServiceId)>>,
    hosts: ClusterHosts,
    ports: PortIndex,
}

/// What load balancers need to know about a Service.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ServiceExposure {
    /// The addresses that one of the nodes announces.
    pub announced: Vec<IpAddr>,
    /// With `externalTrafficPolicy: Local`, the nodes with ready backends and the number of these.
    pub nodes: Option<BTreeMap<String, usize>>,
    /// The port at which each node says whether it has backends.
    pub health_port: Option<u16>,
}

impl ServiceModel {
    /// Keeps Services away from the addresses of a frontend that belongs to none of them.
    pub fn reserve(&mut self, frontend: &Frontend) {
        for address in &frontend.cluster {
            let socket = (*address, frontend.port.protocol, frontend.port.port);
            self.claims
                .insert(socket, vec![(AddressClaim::Fixed, ServiceId::default())]);
        }
    }

    /// Adds or replaces a Service; `None` removes it. Returns the Services whose frontends may have changed.
    pub fn set_service(&mut self, id: ServiceId, service: Option<Service>) -> BTreeSet<ServiceId> {
        let mut changed = BTreeSet::from([id.clone()]);
        self.withdraw(&id, &mut changed);
        self.left_out.remove(&id);
        self.shortened.remove(&id);

        if let Some(mut service) = service {
            service.hosted = self.openings.served(&self.addresses, &service.hosted);
            service.external.extend(&service.hosted);
            service.balancer.extend(&service.hosted);

            if limit_addresses(&mut service) {
                self.shortened.insert(id.clone());
            }

            // The Service is served as soon as `weigh` finds that it fits the budget.
            self.left_out.insert(id.clone(), service);
        }

        changed.append(&mut self.weigh(&id));
        changed
    }

    /// Serves the Services that fit after the change of one. Returns those whose frontends may have changed.
    fn weigh(&mut self, id: &ServiceId) -> BTreeSet<ServiceId> {
        let backends = self.backend_counts.get(id).copied().unwrap_or(0);

        let service = self.services.get(id).or(self.left_out.get(id));
        let weight = service.map(|service| weight(service, backends));

        let mut changed = BTreeSet::new();

        for name in self.budgets.set(&id.namespace, &id.name, weight) {
            let id = ServiceId {
                namespace: id.namespace.clone(),
                name,
            };

            if self.budgets.is_left_out(&id.namespace, &id.name) {
                self.withdraw(&id, &mut changed);
            } else {
                self.serve(&id, &mut changed);
            }

            changed.insert(id);
        }

        // Each change of a Service or of a slice ends here.
        if cfg!(debug_assertions) && self.is_small() {
            self.check();
        }

        changed
    }

    fn serve(&mut self, id: &ServiceId, changed: &mut BTreeSet<ServiceId>) {
        let Some((id, service)) = self.left_out.remove_entry(id) else {
            return;
        };

        for (socket, claim) in claims(&service) {
            let claimants = self.claims.entry(socket).or_insert_with(|| Vec::with_capacity(1));

            // The present owner may lose the socket.
            if let Some((_, owner)) = claimants.first() {
                changed.insert(owner.clone());
            }

            claimants.push((claim, id.clone()));
            claimants.sort();
        }

        changed.extend(self.ports.rivals(&service));
        self.ports.add(&service);
        self.services.insert(id, service);
    }

    fn withdraw(&mut self, id: &ServiceId, changed: &mut BTreeSet<ServiceId>) {
        let Some((id, service)) = self.services.remove_entry(id) else {
            return;
        };

        for (socket, _) in claims(&service) {
            let claimants = self.claims.entry(socket).or_default();
            claimants.retain(|(_, claimant)| *claimant != id);

            if let Some((_, next_owner)) = claimants.first() {
                changed.insert(next_owner.clone());
            } else {
                self.claims.remove(&socket);
            }
        }

        self.ports.remove(&service);
        changed.extend(self.ports.rivals(&service));
        self.left_out.insert(id, service);
    }

    /// Returns what load balancers need to know about a Service.
    pub fn exposure(&self, id: &ServiceId) -> ServiceExposure {
        let Some(service) = self.services.get(id) else {
            return ServiceExposure::default();
        };

        let nodes = if service.external_local {
            Some(self.ready_pods_by_node(id, service))
        } else {
            None
        };

        ServiceExposure {
            announced: self.announced(service),
            nodes,
            health_port: service.health_port,
        }
    }

    /// Counts only the addresses of the first family, so that a pod with two addresses counts once.
    fn ready_pods_by_node(&self, id: &ServiceId, service: &Service) -> BTreeMap<String, usize> {
        let family = service.cluster.first().copied().map(IpFamily::of);

        // A pod has one endpoint for each port.
        let mut pods = BTreeSet::new();

        for endpoint in self.endpoints(id) {
            let address = endpoint.address.ip();

            if endpoint.ready
                && Some(IpFamily::of(address)) == family
                && let Some(node) = &endpoint.node
            {
                pods.insert((node, address));
            }
        }

        let mut counts = BTreeMap::new();

        for (node, _) in pods {
            *counts.entry(node.clone()).or_default() += 1;
        }

        counts
    }

    fn endpoints<'a>(&'a self, id: &ServiceId) -> impl Iterator<Item = &'a PortEndpoint> + use<'a> {
        let slices = self.slices.get(id).into_iter().flat_map(BTreeMap::values);
        slices.flat_map(|slice| &slice.endpoints)
    }

    /// Adds or replaces an EndpointSlice. Returns the Services whose frontends may have changed.
    pub fn set_slice(&mut self, mut slice: SliceEndpoints) -> BTreeSet<ServiceId> {
        let mut changed = BTreeSet::new();

        if slice.service.is_of_api() {
            let added = self
                .hosts
                .add_servers(slice.endpoints.iter().map(|endpoint| endpoint.address));

            changed = self.services_at(added);
        }

        self.openings.shorten(&mut slice);
        let service = slice.service.clone();
        let count = self.backend_counts.entry(service.clone()).or_default();
        *count += slice.endpoints.len();

        let slices = self.slices.entry(service.clone()).or_default();

        if let Some(replaced) = slices.insert(slice.name.clone(), slice) {
            *count -= replaced.endpoints.len();
        }

        changed.append(&mut self.weigh(&service));
        changed
    }

    /// Removes an EndpointSlice. Returns the Services whose frontends may have changed.
    pub fn remove_slice(&mut self, service: &ServiceId, name: &str) -> BTreeSet<ServiceId> {
        if let Some(slices) = self.slices.get_mut(service) {
            if let Some(removed) = slices.remove(name)
                && let Some(count) = self.backend_counts.get_mut(service)
            {
                *count -= removed.endpoints.len();
            }

            if slices.is_empty() {
                self.slices.remove(service);
                self.backend_counts.remove(service);
            }
        }

        self.weigh(service)
    }

    /// All Services that the proxy handles.
    pub fn services(&self) -> impl Iterator<Item = &ServiceId> {
        self.services.keys()
    }

    /// Returns the frontends of one Service on `node`, one per port and address family. An unknown Service has none.
    pub fn frontends(&self, id: &ServiceId, node: &str) -> Vec<Frontend> {
        let Some(service) = self.services.get(id) else {
            return Vec::new();
        };

        if service.is_ingress && self.is_excluded {
            return Vec::new();
        }

        let by_port = self.by_port(id);
        let mut frontends = Vec::new();

        for port in &service.ports {
            for family in [IpFamily::V4, IpFamily::V6] {
                let key = (port.name.as_str(), port.protocol, family);
                let endpoints = by_port.get(&key).map(Vec::as_slice).unwrap_or_default();

                if let Some(frontend) = self.frontend(service, port, family, endpoints, node) {
                    frontends.push(frontend);
                }
            }
        }

        frontends
    }

    /// Says which parts of a Service are beyond the limits, or are left to the hosts.
    pub fn omissions(&self, id: &ServiceId) -> Vec<String> {
        const LEFT_OUT: &str = "the Service is not served, because the Services of its namespace together have too many \
                                addresses, ports and backends; use fewer, or another namespace";

        if self.left_out.contains_key(id) {
            return vec![LEFT_OUT.to_owned()];
        }

        let Some(service) = self.services.get(id) else {
            return Vec::new();
        };

        let mut omissions = Vec::new();

        if self.shortened.contains(id) {
            let addresses = service.external.len();

            omissions.push(format!(
                "only {addresses} external addresses are served; use fewer addresses, ports or source ranges"
            ));
        }

        let backends = backends_max(service);

        if self
            .by_port(id)
            .values()
            .any(|endpoints| endpoints.len() > backends)
        {
            omissions.push(format!(
                "only {backends} backends of each port are used; use fewer addresses or ports"
            ));
        }

        if let Some(conflict) = self.first_conflict(service) {
            omissions.push(conflict);
        }

        omissions
    }

    fn by_port(&self, id: &ServiceId) -> BTreeMap<(&str, Protocol, IpFamily), Vec<&PortEndpoint>> {
        let mut by_port = BTreeMap::<_, Vec<&PortEndpoint>>::new();

        for endpoint in self.endpoints(id) {
            let key = (
                endpoint.port_name.as_str(),
                endpoint.protocol,
                IpFamily::of(endpoint.address.ip()),
            );

            by_port.entry(key).or_default().push(endpoint);
        }

        by_port
    }

    fn frontend(
        &self,
        service: &Service,
        port: &ServicePort,
        family: IpFamily,
        endpoints: &[&PortEndpoint],
        node: &str,
    ) -> Option<Frontend> {
        let owned = |addresses: &[IpAddr], wanted: &[AddressClaim]| {
            self.owned(service, port, family, addresses, wanted)
        };

        if !service
            .cluster
            .iter()
            .any(|address| IpFamily::of(*address) == family)
        {
            return None;
        }

        let (all, local) = self.backends(service, port, family, endpoints, node);

        let cluster_backends = || {
            if all.is_empty() {
                FrontendBackends::Reject
            } else {
                FrontendBackends::To(all.clone())
            }
        };

        let backends_for = |is_local_policy: bool| {
            if !is_local_policy || all.is_empty() {
                cluster_backends()
            } else if local.is_empty() {
                FrontendBackends::Drop
            } else {
                FrontendBackends::To(local.clone())
            }
        };

        let mut external = owned(
            &service.external,
            &[AddressClaim::Balancer, AddressClaim::External],
        );

        // A rule that rejects would close the port for a program on the host. Without such a program, the host itself rejects.
        if all.is_empty() {
            external.retain(|address| !self.hosts.is_in_use(*address));
        }

        let node_port = port
            .node_port
            .filter(|number| !service.is_ingress && !self.hosts.needs(port.protocol, *number));

        let announced = owned(&self.announced(service), &[AddressClaim::Balancer]);

        let balancer = owned(&service.balancer, &[AddressClaim::Balancer]);
        let mut restriction = source_restriction(service, balancer, family);

        // A host that has the destination address also sends from it.
        if let Some(restriction) = &mut restriction
            && self.addresses.iter().any(|own| restriction.admits(*own))
        {
            for address in &restriction.addresses {
                if announced.contains(address) || self.hosts.local.has(*address) {
                    restriction.sources.push(IpRange::single(*address));
                }
            }
        }

        Some(Frontend {
            service: service.id.clone(),
            port: ServicePort {
                node_port,
                ..port.clone()
            },
            family,
            cluster: owned(&service.cluster, &[AddressClaim::Cluster]),
            external,
            announced,
            guard: restriction,
            affinity: affinity(service),
            internal: backends_for(service.internal_local),
            outside: backends_for(service.external_local),
            anywhere: cluster_backends(),
            serving: serving(service, port, endpoints),
            external_local: service.external_local,
        })
    }

    /// Returns those of `addresses` at which the Service gets the packets for a port, by one of the `wanted` claims.
    fn owned(
        &self,
        service: &Service,
        port: &ServicePort,
        family: IpFamily,
        addresses: &[IpAddr],
        wanted: &[AddressClaim],
    ) -> Vec<IpAddr> {
        let owns = |address: &IpAddr| {
            let (claim, owner) = &self.claims[&(*address, port.protocol, port.port)][0];

            let conflict = match claim {
                AddressClaim::Fixed | AddressClaim::Cluster => self.hosts.cluster_ip_conflict(*address),
                AddressClaim::Balancer | AddressClaim::External => self.external_conflict(*address, port),
            };

            wanted.contains(claim) && *owner == service.id && conflict.is_none()
        };

        addresses
            .iter()
            .copied()
            .filter(|address| IpFamily::of(*address) == family)
            .filter(owns)
            .collect()
    }

    /// Returns the backends for the traffic policies `Cluster` and `Local`.
    fn backends(
        &self,
        service: &Service,
        port: &ServicePort,
        family: IpFamily,
        endpoints: &[&PortEndpoint],
        node: &str,
    ) -> (Vec<SocketAddr>, Vec<SocketAddr>) {
        if service.is_ingress {
            let own = self
                .addresses
                .iter()
                .copied()
                .find(|address| IpFamily::of(*address) == family);

            let proxy = match (own, port.node_port) {
                (Some(address), Some(node_port)) => vec![SocketAddr::new(address, node_port)],
                _ => Vec::new(),
            };

            return (proxy.clone(), proxy);
        }

        let local: Vec<&PortEndpoint> = endpoints
            .iter()
            .copied()
            .filter(|endpoint| endpoint.node.as_deref() == Some(node))
            .collect();

        let near = hinted(endpoints, node, |hints| &hints.nodes)
            .or_else(|| hinted(endpoints, &self.zone, |hints| &hints.zones));

        let limited = |endpoints| {
            let mut backends = usable(endpoints);
            backends.truncate(backends_max(service));

            // The frontend keeps this list for as long as the kernel has it.
            backends.shrink_to_fit();
            backends
        };

        (limited(near.as_deref().unwrap_or(endpoints)), limited(&local))
    }
}

fn claims(service: &Service) -> Vec<(ServiceSocket, AddressClaim)> {
    let lists = [
        (&service.cluster, AddressClaim::Cluster),
        (&service.balancer, AddressClaim::Balancer),
        (&service.external, AddressClaim::External),
    ];

    let mut claims = Vec::new();

    for (addresses, claim) in lists {
        for port in &service.ports {
            claims.extend(
                addresses
                    .iter()
                    .map(|address| ((*address, port.protocol, port.port), claim)),
            );
        }
    }

    claims
}

/// Returns the ready backends whose hints name `own`. Hints count only if every ready backend has some, and one fits.
fn hinted<'a>(
    endpoints: &[&'a PortEndpoint],
    own: &str,
    names: fn(&EndpointHints) -> &Vec<String>,
) -> Option<Vec<&'a PortEndpoint>> {
    let ready = || endpoints.iter().copied().filter(|endpoint| endpoint.ready);

    if ready().any(|endpoint| names(&endpoint.hints).is_empty()) {
        return None;
    }

    let near: Vec<_> = ready()
        .filter(|endpoint| names(&endpoint.hints).iter().any(|name| name == own))
        .collect();

    if near.is_empty() { None } else { Some(near) }
}

/// Source ranges of the other address family restrict nothing here, as in upstream's proxy.
fn source_restriction(
    service: &Service,
    addresses: Vec<IpAddr>,
    family: IpFamily,
) -> Option<SourceRestriction> {
    let sources: Vec<_> = service
        .source_ranges
        .iter()
        .copied()
        .filter(|range| range.family() == family)
        .collect();

    if sources.is_empty() || addresses.is_empty() {
        return None;
    }

    Some(SourceRestriction { addresses, sources })
}

/// Returns the endpoints that may keep their UDP flows.
fn serving(service: &Service, port: &ServicePort, endpoints: &[&PortEndpoint]) -> Vec<SocketAddr> {
    if port.protocol != Protocol::Udp {
        return Vec::new();
    }

    let serving: BTreeSet<SocketAddr> = endpoints
        .iter()
        .filter(|endpoint| endpoint.ready || endpoint.serving_while_terminating)
        .map(|endpoint| endpoint.address)
        .collect();

    serving.into_iter().take(backends_max(service)).collect()
}

/// Returns the ready backends. If there are none, it returns the terminating backends that still accept connections, so
/// that a Service keeps working while its last pod terminates.
fn usable(endpoints: &[&PortEndpoint]) -> Vec<SocketAddr> {
    let addresses = |wanted: fn(&PortEndpoint) -> bool| {
        let mut found: Vec<SocketAddr> = endpoints
            .iter()
            .filter(|endpoint| wanted(endpoint))
            .map(|endpoint| endpoint.address)
            .collect();

        found.sort();
        found.dedup();
        found
    };

    let ready = addresses(|endpoint| endpoint.ready);

    if ready.is_empty() {
        addresses(|endpoint| endpoint.serving_while_terminating)
    } else {
        ready
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THIS_NODE: &str = "a";
    const OTHER_NODE: &str = "b";

    #[derive(Debug, Clone, Copy, PartialEq)]
    enum TrafficPolicy {
        Cluster,
        Local,
    }

    fn address_of(pod: u8) -> SocketAddr {
        SocketAddr::from(([10, 244, 0, pod], 8080))
    }

    fn ready(pod: u8, node: &str) -> PortEndpoint {
        PortEndpoint {
            port_name: "http".into(),
            protocol: Protocol::Tcp,
            address: address_of(pod),
            node: Some(node.to_owned()),
            hints: EndpointHints::default(),
            ready: true,
            serving_while_terminating: false,
        }
    }

    fn unready(pod: u8, node: &str) -> PortEndpoint {
        PortEndpoint {
            ready: false,
            ..ready(pod, node)
        }
    }

    /// A pod that is terminating and still serves.
    fn terminating(pod: u8, node: &str) -> PortEndpoint {
        PortEndpoint {
            serving_while_terminating: true,
            ..unready(pod, node)
        }
    }

    fn to_pods(pods: &[u8]) -> FrontendBackends {
        FrontendBackends::To(pods.iter().copied().map(address_of).collect())
    }

    /// Checks the backends for external traffic on this node.
    #[track_caller]
    fn check(policy: TrafficPolicy, endpoints: &[PortEndpoint], wanted: &FrontendBackends) {
        let id = ServiceId {
            namespace: "ns".into(),
            name: "web".into(),
        };

        let port = ServicePort {
            name: "http".into(),
            protocol: Protocol::Tcp,
            port: 80,
            node_port: Some(30080),
        };

        let mut model = ServiceModel::default();

        let service = Service {
            id: id.clone(),
            cluster: vec!["10.96.0.7".parse().expect("an address")],
            external: vec![],
            balancer: vec![],
            source_ranges: vec![],
            ports: vec![port],
            affinity: None,
            internal_local: false,
            external_local: policy == TrafficPolicy::Local,
            ..Service::default()
        };

        model.set_service(id.clone(), Some(service));

        model.set_slice(SliceEndpoints {
            service: id.clone(),
            name: "web-1".into(),
            endpoints: endpoints.to_vec(),
        });

        let frontends = model.frontends(&id, THIS_NODE);
        assert_eq!(frontends.len(), 1);
        assert_eq!(&frontends[0].outside, wanted);
    }

    #[test]
    fn backends_depend_on_readiness_and_node() {
        use FrontendBackends::{Drop, Reject};
        use TrafficPolicy::{Cluster, Local};

        check(Cluster, &[], &Reject);
        check(
            Cluster,
            &[ready(1, THIS_NODE), ready(2, OTHER_NODE)],
            &to_pods(&[1, 2]),
        );
        check(
            Cluster,
            &[unready(1, THIS_NODE), ready(2, OTHER_NODE)],
            &to_pods(&[2]),
        );
        check(Cluster, &[unready(1, THIS_NODE), unready(2, OTHER_NODE)], &Reject);
        check(
            Cluster,
            &[terminating(1, THIS_NODE), terminating(2, OTHER_NODE)],
            &to_pods(&[1, 2]),
        );
        check(
            Cluster,
            &[terminating(1, THIS_NODE), ready(2, OTHER_NODE)],
            &to_pods(&[2]),
        );

        check(
            Local,
            &[ready(1, THIS_NODE), ready(2, OTHER_NODE)],
            &to_pods(&[1]),
        );
        check(Local, &[ready(2, OTHER_NODE)], &Drop);
        check(
            Local,
            &[terminating(1, THIS_NODE), ready(2, OTHER_NODE)],
            &to_pods(&[1]),
        );
        check(Local, &[unready(1, THIS_NODE)], &Reject);
    }
}
