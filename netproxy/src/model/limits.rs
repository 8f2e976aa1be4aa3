//! Bounds what one Service or EndpointSlice costs. Their lists multiply: each port has each address, and each of these has each
//! backend, in the memory of the proxy and in the kernel of every node.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::Service;

/// Addresses times ports, of a Service or of a slice. A slice with 1,000 endpoints and 100 ports fits, and so does a Service
/// with 10,000 ports and ten addresses.
const SOCKETS_MAX: usize = 100_000;
/// Addresses times ports times backends of a Service. One with 5,000 pods can have 100 addresses and ports.
const PATHS_MAX: usize = 500_000;
/// The same with affinity, without the addresses. Each has a set of clients, and the kernel searches a list of all sets.
const AFFINITIES_MAX: usize = 10_000;
/// External addresses of a Service: one for each node of the largest cluster. Those of one port are applied in one step.
const ADDRESSES_MAX: usize = 5000;
/// Source ranges of a Service. Each is a rule that packets pass, and all of one port are applied in one step.
const SOURCE_RANGES_MAX: usize = 10_000;
/// What a set for session affinity counts in the budget of a namespace, which so has room for twice [`AFFINITIES_MAX`].
const AFFINITY_WEIGHT: usize = 50;
/// What an address and port of a slice counts. It takes about 150 bytes, several times as much as an element.
const ENDPOINT_WEIGHT: usize = 4;
/// A slice with at most this many ports takes memory in proportion to its stored size, which the store shares by namespace.
const NARROW_PORTS_MAX: usize = 10;

/// Removes the external addresses that do not fit, those of load balancers last. Returns whether there were any.
pub(super) fn limit_addresses(service: &mut Service) -> bool {
    let ports = service.ports.len().max(1);

    let room = (SOCKETS_MAX / ports)
        .saturating_sub(service.cluster.len())
        .min(ADDRESSES_MAX);

    // An address without all of its source ranges would admit other clients than the Service names.
    let ranges = service.source_ranges.len().max(1);

    let guarded = if ranges > SOURCE_RANGES_MAX {
        0
    } else {
        room.min(SOCKETS_MAX / ports / ranges)
    };

    let mut seen = BTreeSet::<IpAddr>::new();
    let mut kept = BTreeSet::new();

    for (addresses, room) in [(&service.balancer, guarded), (&service.external, room)] {
        for address in addresses {
            if seen.insert(*address) && kept.len() < room {
                kept.insert(*address);
            }
        }
    }

    for addresses in [&mut service.balancer, &mut service.external, &mut service.hosted] {
        let mut left = kept.clone();
        addresses.retain(|address| left.remove(address));
    }

    if service.balancer.is_empty() {
        service.source_ranges.clear();
    }

    kept.len() < seen.len()
}

/// The number of backends that each port of a Service can have.
pub(super) fn backends_max(service: &Service) -> usize {
    let ports = service.ports.len().max(1);
    let max = PATHS_MAX / ports / (service.cluster.len() + service.external.len()).max(1);

    service
        .affinity
        .map_or(max, |_| max.min(AFFINITIES_MAX / ports))
        .max(1)
}

/// The affinity that needs sets. With more ports than sets, each port has only one backend.
pub(super) fn affinity(service: &Service) -> Option<Duration> {
    service.affinity.filter(|_| service.ports.len() <= AFFINITIES_MAX)
}

/// What a Service counts in the budget of its namespace. `backends` is the sum over its ports.
pub(super) fn weight(service: &Service, backends: usize) -> usize {
    let ports = service.ports.len();
    let addresses = service.cluster.len() + service.external.len();
    let backends = backends.min(ports * backends_max(service));
    let sets = if affinity(service).is_some() { backends } else { 0 };
    addresses * (backends + ports) + sets * AFFINITY_WEIGHT + ports * service.source_ranges.len()
}

/// What a slice counts in the budget of its namespace, if it has many ports.
pub fn weight_of_slice(slice: &EndpointSlice) -> Option<usize> {
    let ports = slice
        .ports
        .as_ref()
        .map(Vec::len)
        .filter(|ports| *ports > NARROW_PORTS_MAX)?;

    let addresses: usize = slice
        .endpoints
        .iter()
        .flatten()
        .map(|endpoint| endpoint.addresses.len())
        .sum();

    Some((addresses * ports).min(SOCKETS_MAX) * ENDPOINT_WEIGHT)
}

/// Returns a copy of a slice with the endpoints that fit, the ready ones first. `None` if all fit.
pub fn limited(slice: &EndpointSlice) -> Option<EndpointSlice> {
    let mut room = (SOCKETS_MAX / slice.ports.as_ref().map_or(0, Vec::len).max(1)).max(1);

    if slice
        .endpoints
        .iter()
        .flatten()
        .map(|endpoint| endpoint.addresses.len())
        .sum::<usize>()
        <= room
    {
        return None;
    }

    let mut limited = slice.clone();
    let endpoints = limited.endpoints.get_or_insert_default();

    endpoints.sort_by_key(|endpoint| {
        endpoint
            .conditions
            .as_ref()
            .is_some_and(|conditions| conditions.ready == Some(false))
    });

    endpoints.retain_mut(|endpoint| {
        endpoint.addresses.truncate(room);
        room -= endpoint.addresses.len();
        !endpoint.addresses.is_empty()
    });

    Some(limited)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use json_tree::json;

    use super::*;
    use crate::model::{
        FrontendBackends, IpRange, Protocol, ServiceId, ServiceModel, ServicePort, SliceEndpoints, slice,
    };

    fn addresses(first: u32, count: u32) -> Vec<IpAddr> {
        (first..first + count)
            .map(|number| Ipv4Addr::from(0x0a00_0000 + number).into())
            .collect()
    }

    fn service(ports: u16, external: u32) -> Service {
        let port = |port| ServicePort {
            name: format!("p{port}"),
            protocol: Protocol::Tcp,
            port,
            node_port: None,
        };

        let id = ServiceId {
            namespace: "a".into(),
            name: "web".into(),
        };

        let cluster = addresses(0, 1);
        let external = addresses(1, external);
        let ports = (1..=ports).map(port).collect();

        Service {
            id,
            cluster,
            external,
            ports,
            ..Service::default()
        }
    }

    /// The first endpoint is not ready.
    fn endpoints(ports: u16, count: u32) -> EndpointSlice {
        let ports: Vec<_> = (1..=ports)
            .map(|port| json!({"name": format!("p{port}"), "port": port}))
            .collect();

        let endpoint = |(at, address)| json!({"addresses": [address], "conditions": {"ready": at > 0}});

        let endpoints: Vec<_> = addresses(1 << 16, count)
            .into_iter()
            .enumerate()
            .map(endpoint)
            .collect();

        let metadata =
            json!({"name": "web-1", "namespace": "a", "labels": {"kubernetes.io/service-name": "web"}});

        json_tree::from_value(
            json!({"metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": endpoints}),
        )
        .unwrap()
    }

    #[test]
    fn the_lists_of_a_service_do_not_multiply_without_bound() {
        for (ports, external, pods, seconds, expected, omissions) in [
            (10, 9, 1000, None, (9, 999), 0),
            (100, 50_000, 1000, None, (999, 5), 2),
            (1, 6000, 3, None, (5000, 2), 1),
            (20, 1, 1000, Some(60), (1, 500), 1),
        ] {
            let service = Service {
                affinity: seconds.map(Duration::from_secs),
                ..service(ports, external)
            };

            let mut state = ServiceModel::default();
            let id = service.id.clone();
            state.set_service(id.clone(), Some(service));
            state.set_slice(slice(&endpoints(ports, pods)).unwrap());
            assert_eq!(state.omissions(&id).len(), omissions);
            let frontends = state.frontends(&id, "node");

            let FrontendBackends::To(backends) = &frontends[0].outside else {
                panic!("no backends")
            };

            assert_eq!(
                (frontends.len(), (frontends[0].external.len(), backends.len())),
                (ports.into(), expected)
            );
        }
    }

    #[test]
    fn a_namespace_beyond_its_budget_loses_its_largest_service() {
        let mut state = ServiceModel::default();

        let id = |namespace: &str, name: &str| ServiceId {
            namespace: namespace.into(),
            name: name.into(),
        };

        let mut first = 0;

        let mut add = |state: &mut ServiceModel, id: ServiceId, pods: u32| {
            first += 1000;
            let cluster = addresses(first, 1);
            let external = addresses(first + 1, 499);

            state.set_service(
                id.clone(),
                Some(Service {
                    id: id.clone(),
                    cluster,
                    external,
                    ..service(1, 0)
                }),
            );

            state.set_slice(SliceEndpoints {
                service: id,
                ..slice(&endpoints(1, pods)).unwrap()
            })
        };

        let large = id("a", "large");
        let other = id("b", "large");

        for (id, pods) in [
            (large.clone(), 900),
            (other.clone(), 900),
            (id("a", "second"), 800),
        ] {
            add(&mut state, id, pods);
        }

        assert!(add(&mut state, id("a", "third"), 700).contains(&large));

        assert_eq!(
            (
                state.frontends(&large, "node").len(),
                state.omissions(&large).len()
            ),
            (0, 1)
        );

        assert_eq!(
            (state.frontends(&other, "node").len(), state.services().count()),
            (1, 3)
        );

        assert!(state.remove_slice(&id("a", "third"), "web-1").contains(&large));

        assert_eq!(
            (
                state.frontends(&large, "node")[0].external.len(),
                state.omissions(&large).len()
            ),
            (499, 0)
        );
    }

    #[test]
    fn an_address_is_never_served_without_its_source_ranges() {
        let mut service = service(1000, 2);
        service.balancer = addresses(2, 1);

        service.source_ranges = addresses(0, 101)
            .into_iter()
            .map(|address| IpRange::around(address, 32))
            .collect();

        assert!(limit_addresses(&mut service));

        assert_eq!(
            (service.external, service.balancer),
            (addresses(1, 1), Vec::new())
        );
    }

    #[test]
    fn a_large_slice_keeps_ready_endpoints() {
        assert!(limited(&endpoints(100, 1000)).is_none());
        let kept = limited(&endpoints(20_000, 1000)).unwrap().endpoints.unwrap();
        assert_eq!(kept.len(), 5);

        assert!(
            kept.iter()
                .all(|endpoint| endpoint.conditions.as_ref().unwrap().ready == Some(true))
        );
    }
}
