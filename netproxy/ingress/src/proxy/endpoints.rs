//! The addresses behind the ports of Services. The ports of a slice share its addresses, so the two lists do not multiply.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, RwLock};

use netproxy::model::stored_address;
use netproxy::views::{EndpointSlice, items, port, text};

use crate::config::BackendConfig;

/// Number of endpoints of a Service among which that of an affinity cookie is searched.
const PINNED_MAX: usize = 16_384;
const FNV_PRIME: u64 = 0x100_0000_01b3;
/// Its inverse modulo 2^64.
const FNV_INVERSE: u64 = 0xce96_5057_aff6_957b;

/// By `NAMESPACE/NAME`.
#[derive(Default)]
pub struct EndpointTable(RwLock<HashMap<String, ServiceBackends>>);

#[derive(Default)]
struct ServiceBackends {
    /// The names of the ports of each slice.
    slices: BTreeMap<Arc<str>, Vec<String>>,
    /// By the name of the port: the ready endpoints, and those that are terminating but still serve.
    ports: BTreeMap<String, [Arc<SliceAddresses>; 2]>,
    turn: AtomicUsize,
}

/// Lists of addresses with their port, by the name of their slice.
#[derive(Default, Clone)]
struct SliceAddresses {
    lists: BTreeMap<Arc<str>, (Arc<[IpAddr]>, u16)>,
    count: usize,
}

/// The addresses of a backend, and the position of the one whose turn it is.
pub struct BackendAddresses(Arc<SliceAddresses>, usize);

/// The value of an affinity cookie for an endpoint. It is FNV-1a, so that all nodes and versions agree.
pub fn fingerprint(backend: &BackendConfig, address: SocketAddr) -> u64 {
    backend.service.bytes().fold(hash_of(address), mixed)
}

fn hash_of(address: SocketAddr) -> u64 {
    let octets = match address.ip() {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    };

    octets
        .into_iter()
        .chain(address.port().to_be_bytes())
        .fold(0xcbf2_9ce4_8422_2325, mixed)
}

fn mixed(hash: u64, byte: u8) -> u64 {
    (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME)
}

impl BackendAddresses {
    pub fn of(all: Arc<[IpAddr]>, port: u16) -> Option<Self> {
        let sockets = SliceAddresses {
            count: all.len(),
            lists: [(Arc::default(), (all, port))].into(),
        };

        (sockets.count > 0).then(|| Self(Arc::new(sockets), 0))
    }

    /// Begins with the endpoint that has this [`fingerprint`], if there is one.
    pub fn beginning_at(self, backend: &BackendConfig, wanted: u64) -> Option<Self> {
        // The name of the Service is taken out of the value once, instead of being added to each address.
        let unmixed = |hash: u64, byte: u8| hash.wrapping_mul(FNV_INVERSE) ^ u64::from(byte);
        let wanted = backend.service.bytes().rev().fold(wanted, unmixed);

        let first = self
            .0
            .from(0)
            .take(PINNED_MAX)
            .position(|address| hash_of(address) == wanted)?;

        Some(Self(self.0, first))
    }

    /// The addresses without an end.
    pub fn in_turn(&self) -> impl Iterator<Item = SocketAddr> {
        (self.1..).filter_map(|turn| self.0.from(turn % self.0.count).next())
    }
}

impl SliceAddresses {
    /// The addresses after the first `skipped`.
    fn from(&self, mut skipped: usize) -> impl Iterator<Item = SocketAddr> {
        self.lists.values().flat_map(move |(addresses, port)| {
            let first = skipped.min(addresses.len());
            skipped -= first;

            addresses[first..]
                .iter()
                .map(|address| SocketAddr::new(*address, *port))
        })
    }

    fn set(&mut self, slice: &Arc<str>, list: Option<(Arc<[IpAddr]>, u16)>) {
        self.count -= self
            .lists
            .remove(slice)
            .map_or(0, |(addresses, _)| addresses.len());

        self.count += list.as_ref().map_or(0, |(addresses, _)| addresses.len());
        self.lists.extend(list.map(|list| (slice.clone(), list)));
    }
}

impl ServiceBackends {
    fn remove(&mut self, slice: &Arc<str>) {
        for name in self.slices.remove(slice).unwrap_or_default() {
            let Some(both) = self.ports.get_mut(&name) else {
                continue;
            };

            both.iter_mut()
                .for_each(|sockets| Arc::make_mut(sockets).set(slice, None));

            if both.iter().all(|sockets| sockets.count == 0) {
                self.ports.remove(&name);
            }
        }
    }

    fn insert(&mut self, name: &Arc<str>, slice: &EndpointSlice, serving: &[Arc<[IpAddr]>; 2]) {
        let names = self.slices.entry(name.clone()).or_default();

        for entry in items(&slice.ports) {
            let Some(number) = port(&entry["port"]) else {
                continue;
            };

            names.push(text(&entry["name"]).to_owned());
            let both = self.ports.entry(text(&entry["name"]).to_owned()).or_default();

            for (sockets, addresses) in both.iter_mut().zip(serving).filter(|(_, list)| !list.is_empty()) {
                Arc::make_mut(sockets).set(name, Some((addresses.clone(), number)));
            }
        }
    }
}

impl EndpointTable {
    /// Replaces a slice. Only addresses of the families of `own` are used.
    pub fn replace(&self, old: Option<&EndpointSlice>, new: Option<&EndpointSlice>, own: &[IpAddr]) {
        let addresses = new.map(|slice| [true, false].map(|is_ready| serving(slice, own, is_ready)));
        let mut services = self.0.write().expect("no writer panics");

        for (slice, addresses) in [(old, None), (new, addresses)] {
            let Some(slice) = slice else { continue };
            let key = slice.service().to_string();
            let name = slice.metadata.name.as_str().into();
            let service = services.entry(key.clone()).or_default();
            service.remove(&name);

            addresses
                .iter()
                .for_each(|addresses| service.insert(&name, slice, addresses));

            if service.slices.is_empty() {
                services.remove(&key);
            }
        }
    }

    pub fn has(&self, service: &str) -> bool {
        self.0.read().expect("no writer panics").contains_key(service)
    }

    /// Terminating endpoints are used only for a port without ready ones.
    pub fn of(&self, backend: &BackendConfig) -> Option<BackendAddresses> {
        let services = self.0.read().expect("no writer panics");
        let service = services.get(&backend.service)?;

        let sockets = service
            .ports
            .get(&backend.port)?
            .iter()
            .find(|sockets| sockets.count > 0)?;

        Some(BackendAddresses(
            sockets.clone(),
            service.turn.fetch_add(1, Relaxed) % sockets.count,
        ))
    }
}

fn serving(slice: &EndpointSlice, own: &[IpAddr], is_ready: bool) -> Arc<[IpAddr]> {
    // The API does not check such addresses, so they could lead to the loopback interface of the node.
    if slice.address_type == "FQDN" {
        return Arc::default();
    }

    let endpoints = slice
        .endpoints
        .iter()
        .flatten()
        .filter(|endpoint| match endpoint.conditions.ready {
            Some(false) => !is_ready && endpoint.conditions.serving == Some(true),
            _ => is_ready,
        });

    let mut found: Vec<IpAddr> = endpoints
        .filter_map(|endpoint| stored_address(endpoint.addresses.first()?))
        .collect();

    found.retain(|address| own.iter().any(|own| own.is_ipv4() == address.is_ipv4()));
    found.sort();
    found.dedup();
    found.into()
}

#[cfg(test)]
mod tests {
    use json_tree::{Value, json};

    use super::*;

    fn slice(name: &str, hosts: std::ops::Range<u32>, is_ready: bool) -> EndpointSlice {
        let endpoint = |host: u32| json!({"addresses": [IpAddr::from(host.to_be_bytes()).to_string()], "conditions": {"ready": is_ready, "serving": true}});

        let ports: Vec<Value> = (1..=200)
            .map(|port| json!({"name": format!("p{port}"), "port": port}))
            .collect();

        let metadata =
            json!({"namespace": "a", "name": name, "labels": {"kubernetes.io/service-name": "web"}});

        let endpoints: Vec<Value> = hosts.map(endpoint).collect();
        json_tree::from_value(json!({"metadata": metadata, "ports": ports, "endpoints": endpoints})).unwrap()
    }

    #[test]
    fn all_ports_have_all_endpoints_and_terminating_ones_come_last() {
        let endpoints = EndpointTable::default();
        let own = [[127, 0, 0, 1].into()];

        let backend = BackendConfig {
            service: "a/web".to_owned(),
            port: "p200".to_owned(),
            ..BackendConfig::default()
        };

        let slices = [
            slice("x", 0..1000, true),
            slice("y", 1000..1002, true),
            slice("z", 2000..2001, false),
        ];

        slices
            .iter()
            .for_each(|slice| endpoints.replace(None, Some(slice), &own));

        let last = "0.0.3.233:200".parse().unwrap();

        let pinned = endpoints
            .of(&backend)
            .unwrap()
            .beginning_at(&backend, fingerprint(&backend, last))
            .unwrap();

        assert_eq!(
            pinned.in_turn().take(2).collect::<Vec<_>>(),
            [last, "0.0.0.0:200".parse().unwrap()]
        );

        for (slice, left) in slices.iter().zip([Some(2), Some(1), None]) {
            endpoints.replace(Some(slice), None, &own);
            assert_eq!(endpoints.of(&backend).map(|addresses| addresses.0.count), left);
        }

        assert!(!endpoints.has("a/web"));
    }

    #[test]
    fn a_name_that_looks_like_an_address_is_no_endpoint() {
        let names = EndpointSlice {
            address_type: "FQDN".to_owned(),
            ..slice("x", 1..2, true)
        };

        assert!(serving(&names, &[[192, 0, 2, 1].into()], true).is_empty());
    }
}
