//! The addresses behind the ports of Services.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, RwLock};

use netproxy::views::{Slice, items, port, text};

use crate::config::Backend;

/// Number of addresses with a port that one slice contributes. Its ports times its endpoints can be 20 million.
const SOCKETS_MAX: usize = 100_000;

/// By `NAMESPACE/NAME`.
#[derive(Default)]
pub struct Endpoints(RwLock<HashMap<String, Service>>);

#[derive(Default)]
struct Service {
    /// The serving endpoints of each slice: the name of the port, whether the endpoint is not ready, and its address.
    slices: BTreeMap<String, Vec<(String, bool, SocketAddr)>>,
    ports: BTreeMap<String, Arc<[SocketAddr]>>,
    turn: AtomicUsize,
}

/// The addresses of a backend, and the position of the one whose turn it is.
pub struct Addresses(Arc<[SocketAddr]>, usize);

/// The value of an affinity cookie for an endpoint. It is FNV-1a, so that all nodes and versions agree.
pub fn fingerprint(backend: &Backend, address: SocketAddr) -> u64 {
    let octets = match address.ip() {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    };
    let bytes = octets.into_iter().chain(address.port().to_be_bytes()).chain(backend.service.bytes());
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

impl Addresses {
    pub fn new(all: Arc<[SocketAddr]>, turn: usize) -> Option<Self> {
        turn.checked_rem(all.len()).map(|first| Self(all, first))
    }

    /// Begins with the endpoint that has this [`fingerprint`], if there is one.
    pub fn beginning_at(self, backend: &Backend, wanted: u64) -> Option<Self> {
        self.0
            .iter()
            .position(|address| fingerprint(backend, *address) == wanted)
            .map(|first| Self(self.0, first))
    }

    /// The addresses without an end.
    pub fn in_turn(&self) -> impl Iterator<Item = SocketAddr> {
        (self.1..).map(|turn| self.0[turn % self.0.len()])
    }
}

impl Service {
    /// Terminating endpoints are used only for a port without ready ones.
    fn compute_ports(&mut self) {
        let mut all: Vec<_> = self.slices.values().flatten().collect();
        all.sort();
        all.dedup();
        let ports = all.chunk_by(|one, next| one.0 == next.0);
        self.ports = ports
            .map(|port| {
                (
                    port[0].0.clone(),
                    port.iter().filter(|found| found.1 == port[0].1).map(|found| found.2).collect(),
                )
            })
            .collect();
    }
}

impl Endpoints {
    /// Replaces a slice. Only addresses of the families of `own` are used.
    pub fn replace(&self, old: Option<&Slice>, new: Option<&Slice>, own: &[IpAddr]) {
        let mut services = self.0.write().expect("no writer panics");
        for (slice, is_new) in [(old, false), (new, true)] {
            let Some(slice) = slice else { continue };
            let service = services.entry(slice.service().to_string()).or_default();
            service.slices.remove(&slice.metadata.name);
            service.slices.extend(is_new.then(|| (slice.metadata.name.clone(), serving(slice, own))));
            service.compute_ports();
            if service.slices.is_empty() {
                services.remove(&slice.service().to_string());
            }
        }
    }

    pub fn has(&self, service: &str) -> bool {
        self.0.read().expect("no writer panics").contains_key(service)
    }

    pub fn of(&self, backend: &Backend) -> Option<Addresses> {
        let services = self.0.read().expect("no writer panics");
        let service = services.get(&backend.service)?;
        Addresses::new(service.ports.get(&backend.port)?.clone(), service.turn.fetch_add(1, Relaxed))
    }
}

fn serving(slice: &Slice, own: &[IpAddr]) -> Vec<(String, bool, SocketAddr)> {
    let mut found = Vec::new();
    for endpoint in slice.endpoints.iter().flatten() {
        if found.len() >= SOCKETS_MAX {
            tracing::warn!(
                limit = SOCKETS_MAX,
                "an EndpointSlice has too many ports and endpoints, ignoring the rest"
            );
            break;
        }
        let is_unready = endpoint.conditions.ready == Some(false);
        let Some(Ok(address)) = endpoint.addresses.first().map(|text| text.parse::<IpAddr>()) else {
            continue;
        };
        if (!is_unready || endpoint.conditions.serving == Some(true))
            && own.iter().any(|own| own.is_ipv4() == address.is_ipv4())
        {
            let ports = items(&slice.ports).iter();
            found.extend(ports.filter_map(|entry| {
                Some((
                    text(&entry["name"]).to_owned(),
                    is_unready,
                    SocketAddr::new(address, port(&entry["port"])?),
                ))
            }));
        }
    }
    found
}
