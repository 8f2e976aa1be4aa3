//! All Services and EndpointSlices that the proxy knows, and the frontends that follow from them.
//!
//! Upstream: `pkg/proxy`.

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
    pub fn reserve(&mut self, Frontend { cluster, port, .. }: &Frontend) {
        for address in cluster {
            self.claims.insert(
                (*address, port.protocol, port.port),
                vec![(AddressClaim::Fixed, ServiceId::default())],
            );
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

            self.shortened
                .extend(limit_addresses(&mut service).then(|| id.clone()));

            self.left_out.insert(id.clone(), service);
        }

        changed.append(&mut self.weigh(&id));
        changed
    }

    /// Serves the Services that fit after the change of one. Returns those whose frontends may have changed.
    fn weigh(&mut self, id: &ServiceId) -> BTreeSet<ServiceId> {
        let backends = self.backend_counts.get(id).copied().unwrap_or(0);

        let weight = self
            .services
            .get(id)
            .or(self.left_out.get(id))
            .map(|service| weight(service, backends));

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

        changed
    }

    fn serve(&mut self, id: &ServiceId, changed: &mut BTreeSet<ServiceId>) {
        let Some((id, service)) = self.left_out.remove_entry(id) else {
            return;
        };

        for (socket, claim) in claims(&service) {
            let all = self.claims.entry(socket).or_insert_with(|| Vec::with_capacity(1));
            changed.extend(all.first().map(|(_, owner)| owner.clone()));
            all.push((claim, id.clone()));
            all.sort();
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
            let all = self.claims.entry(socket).or_default();
            all.retain(|(_, owner)| *owner != id);

            match all.first() {
                Some((_, owner)) => drop(changed.insert(owner.clone())),
                None => drop(self.claims.remove(&socket)),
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

        let nodes = service.external_local.then(|| {
            let endpoints = self
                .slices
                .get(id)
                .into_iter()
                .flat_map(BTreeMap::values)
                .flat_map(|slice| &slice.endpoints);

            let family = service.cluster.first().copied().map(IpFamily::of);

            let ready = endpoints
                .filter(|endpoint| endpoint.ready && Some(IpFamily::of(endpoint.address.ip())) == family);

            let pods: BTreeSet<_> = ready
                .filter_map(|endpoint| Some((endpoint.node.as_ref()?, endpoint.address.ip())))
                .collect();

            let mut nodes = BTreeMap::new();

            pods.into_iter()
                .for_each(|(node, _)| *nodes.entry(node.clone()).or_default() += 1);

            nodes
        });

        ServiceExposure {
            announced: self.announced(service),
            nodes,
            health_port: service.health_port,
        }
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

        let before = self
            .slices
            .entry(service.clone())
            .or_default()
            .insert(slice.name.clone(), slice);

        *count -= before.map_or(0, |slice| slice.endpoints.len());

        changed.append(&mut self.weigh(&service));
        changed
    }

    /// Removes an EndpointSlice. Returns the Services whose frontends may have changed.
    pub fn remove_slice(&mut self, service: &ServiceId, name: &str) -> BTreeSet<ServiceId> {
        if let Some(slices) = self.slices.get_mut(service) {
            let removed = slices.remove(name).map_or(0, |slice| slice.endpoints.len());

            self.backend_counts
                .entry(service.clone())
                .and_modify(|count| *count -= removed);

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

        let by_port = self.by_port(id);
        let mut frontends = Vec::new();

        for port in &service.ports {
            for family in [IpFamily::V4, IpFamily::V6] {
                let endpoints = by_port
                    .get(&(port.name.as_str(), port.protocol, family))
                    .map_or(&[][..], Vec::as_slice);

                frontends.extend(self.frontend(service, (port, family), endpoints, node));
            }
        }

        frontends
    }

    /// Says which parts of a Service are beyond the limits, or are left to the hosts.
    pub fn omissions(&self, id: &ServiceId) -> Vec<String> {
        const LEFT_OUT: &str = "the Service is not served, because the Services of its namespace together have too many \
                                addresses, ports and backends; use fewer, or another namespace";

        let Some(service) = self.services.get(id) else {
            return self
                .left_out
                .contains_key(id)
                .then(|| LEFT_OUT.to_owned())
                .into_iter()
                .collect::<Vec<_>>();
        };

        let addresses = service.external.len();
        let backends = backends_max(service);

        let addresses = self.shortened.contains(id).then(|| {
            format!(
                "only {addresses} external addresses are served; use fewer addresses, ports or source ranges"
            )
        });

        let backends = self
            .by_port(id)
            .values()
            .any(|endpoints| endpoints.len() > backends)
            .then(|| format!("only {backends} backends of each port are used; use fewer addresses or ports"));

        addresses
            .into_iter()
            .chain(backends)
            .chain(self.first_conflict(service))
            .collect()
    }

    fn by_port(&self, id: &ServiceId) -> BTreeMap<(&str, Protocol, IpFamily), Vec<&PortEndpoint>> {
        let mut by_port = BTreeMap::<_, Vec<&PortEndpoint>>::new();

        for endpoint in self
            .slices
            .get(id)
            .into_iter()
            .flat_map(BTreeMap::values)
            .flat_map(|slice| &slice.endpoints)
        {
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
        (port, family): (&ServicePort, IpFamily),
        endpoints: &[&PortEndpoint],
        node: &str,
    ) -> Option<Frontend> {
        let owned = |addresses: &[IpAddr], wanted: &[AddressClaim]| {
            self.owned(service, (port, family), addresses, wanted)
        };

        service
            .cluster
            .iter()
            .find(|address| IpFamily::of(**address) == family)?;

        let (all, local) = self.backends(service, (port, family), endpoints, node);

        let chosen = |only_local: bool| match (only_local, all.is_empty(), local.is_empty()) {
            (_, true, _) => FrontendBackends::Reject,
            (false, false, _) => FrontendBackends::To(all.clone()),
            (true, false, true) => FrontendBackends::Drop,
            (true, false, false) => FrontendBackends::To(local.clone()),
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

        let mut guard = guard(
            service,
            owned(&service.balancer, &[AddressClaim::Balancer]),
            family,
        );

        // A host that has the destination address also sends from it.
        if let Some(guard) = &mut guard
            && self.addresses.iter().any(|own| guard.admits(*own))
        {
            let is_local = |address: &IpAddr| announced.contains(address) || self.hosts.local.has(*address);

            guard.sources.extend(
                guard
                    .addresses
                    .iter()
                    .copied()
                    .filter(is_local)
                    .map(IpRange::single),
            );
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
            guard,
            affinity: affinity(service),
            internal: chosen(service.internal_local),
            outside: chosen(service.external_local),
            anywhere: chosen(false),
            external_local: service.external_local,
        })
    }

    /// Returns those of `addresses` at which the Service gets the packets for a port, by one of the `wanted` claims.
    fn owned(
        &self,
        service: &Service,
        (port, family): (&ServicePort, IpFamily),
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
        (port, family): (&ServicePort, IpFamily),
        endpoints: &[&PortEndpoint],
        node: &str,
    ) -> (Vec<SocketAddr>, Vec<SocketAddr>) {
        if service.is_ingress {
            let own = self
                .addresses
                .iter()
                .copied()
                .find(|address| IpFamily::of(*address) == family);

            let own: Vec<_> = own
                .zip(port.node_port)
                .map(SocketAddr::from)
                .into_iter()
                .collect();

            return (own.clone(), own);
        }

        let local: Vec<&PortEndpoint> = endpoints
            .iter()
            .copied()
            .filter(|endpoint| endpoint.node.as_deref() == Some(node))
            .collect();

        let near = hinted(endpoints, node, |hints| &hints.nodes)
            .or_else(|| hinted(endpoints, &self.zone, |hints| &hints.zones));

        let limited = |endpoints| {
            usable(endpoints)
                .into_iter()
                .take(backends_max(service))
                .collect::<Box<[_]>>()
                .into_vec()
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

    (!near.is_empty()).then_some(near)
}

/// Source ranges of the other address family restrict nothing here, as in upstream's proxy.
fn guard(service: &Service, addresses: Vec<IpAddr>, family: IpFamily) -> Option<SourceRestriction> {
    let sources: Vec<_> = service
        .source_ranges
        .iter()
        .copied()
        .filter(|range| range.family() == family)
        .collect();

    (!sources.is_empty() && !addresses.is_empty()).then_some(SourceRestriction { addresses, sources })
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

    /// Checks the backends for external traffic on node `a`. Each endpoint is a node letter and the last octet of its
    /// address, followed by `!` if it is not ready, or by `~` if it is terminating and still serving. The expected
    /// result lists last octets, or is `reject` or `drop`.
    fn check(endpoints: &str, local: bool, wanted: &str) {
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

        let mut state = ServiceModel::default();

        let service = Service {
            id: id.clone(),
            cluster: vec!["10.96.0.7".parse().expect("an address")],
            external: vec![],
            balancer: vec![],
            source_ranges: vec![],
            ports: vec![port],
            affinity: None,
            internal_local: false,
            external_local: local,
            ..Service::default()
        };

        state.set_service(id.clone(), Some(service));

        let endpoints = endpoints.split_whitespace().map(|text| {
            let octet: u8 = text[1..].trim_end_matches(['!', '~']).parse().expect("an octet");

            PortEndpoint {
                port_name: "http".into(),
                protocol: Protocol::Tcp,
                address: SocketAddr::from(([10, 244, 0, octet], 8080)),
                node: Some(text[..1].to_owned()),
                hints: EndpointHints::default(),
                ready: !text.ends_with(['!', '~']),
                serving_while_terminating: text.ends_with('~'),
            }
        });

        state.set_slice(SliceEndpoints {
            service: id.clone(),
            name: "web-1".into(),
            endpoints: endpoints.collect(),
        });

        let frontends = state.frontends(&id, "a");
        assert_eq!(frontends.len(), 1);

        let shown = match &frontends[0].outside {
            FrontendBackends::Reject => "reject".to_owned(),
            FrontendBackends::Drop => "drop".to_owned(),
            FrontendBackends::To(to) => {
                let octets: Vec<String> = to
                    .iter()
                    .map(|to| {
                        to.ip()
                            .to_string()
                            .rsplit('.')
                            .next()
                            .unwrap_or_default()
                            .to_owned()
                    })
                    .collect();

                octets.join(" ")
            }
        };

        assert_eq!(shown, wanted, "local={local}");
    }

    #[test]
    fn backends_depend_on_readiness_and_node() {
        check("", false, "reject");
        check("a1 b2", false, "1 2");
        check("a1! b2", false, "2");
        check("a1! b2!", false, "reject");
        check("a1~ b2~", false, "1 2");
        check("a1~ b2", false, "2");
        check("a1 b2", true, "1");
        check("b2", true, "drop");
        check("a1~ b2", true, "1");
        check("a1!", true, "reject");
    }
}
