//! The addresses of hosts outside the cluster, from the resolver of the node.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use netproxy::shares::FairSemaphore;
use parking_lot::{Mutex, MutexGuard};

use super::endpoints::BackendAddresses;

/// How long an answer is used, and a failure.
const VALID_FOR: [Duration; 2] = [Duration::from_secs(30), Duration::from_secs(2)];
/// Lookups at a time, in all and for one namespace. Each blocks a thread.
const LOOKUPS_MAX: (usize, usize) = (32, 8);

/// By namespace and host. The hosts come from rules, and never from requests, which bounds their number.
type HostLookups = HashMap<(Arc<str>, String), (Instant, Shared<BoxFuture<'static, Arc<[IpAddr]>>>)>;

pub struct ExternalResolver {
    lookups: Mutex<HostLookups>,
    semaphore: FairSemaphore,
    is_allowed: fn(IpAddr) -> bool,
}

/// Excludes the addresses at which services trust the node itself: its loopback interface, and the metadata of clouds.
pub fn is_remote(address: IpAddr) -> bool {
    const METADATA_OF_AWS: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);
    let address = address.to_canonical();

    let is_of_link = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local() || address == METADATA_OF_AWS,
    };

    !(is_of_link || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}

impl ExternalResolver {
    pub fn new(is_allowed: fn(IpAddr) -> bool) -> Self {
        Self {
            lookups: Mutex::default(),
            semaphore: FairSemaphore::new(LOOKUPS_MAX.0, LOOKUPS_MAX.1),
            is_allowed,
        }
    }

    fn lookups(&self) -> MutexGuard<'_, HostLookups> {
        self.lookups.lock()
    }

    pub async fn resolve(
        &self,
        namespace: &Arc<str>,
        (host, port): &(String, u16),
    ) -> Option<BackendAddresses> {
        let key = (namespace.clone(), host.clone());

        let start = || {
            let task = tasks::spawn(look_up(self.semaphore.clone(), key.clone(), self.is_allowed));

            (
                Instant::now(),
                task.map(Result::unwrap_or_default).boxed().shared(),
            )
        };

        let lookup = self.lookups().entry(key.clone()).or_insert_with(start).1.clone();
        BackendAddresses::of(lookup.await, *port)
    }

    pub fn forget_expired(&self) {
        self.lookups().retain(|_, (began, lookup)| {
            lookup
                .clone()
                .now_or_never()
                .is_none_or(|found| began.elapsed() < VALID_FOR[usize::from(found.is_empty())])
        });
    }
}

async fn look_up(
    semaphore: FairSemaphore,
    (namespace, host): (Arc<str>, String),
    is_allowed: fn(IpAddr) -> bool,
) -> Arc<[IpAddr]> {
    let _turn = semaphore.take(&namespace, Ipv6Addr::UNSPECIFIED.into()).await;

    let resolving = tasks::spawn_blocking(move || {
        let found = (host.as_str(), 0).to_socket_addrs();

        let error = found
            .as_ref()
            .err()
            .map_or("it has only local addresses".to_owned(), ToString::to_string);

        let allowed: Arc<[_]> = found
            .into_iter()
            .flatten()
            .map(|address| address.ip())
            .filter(|address| is_allowed(*address))
            .collect();

        if allowed.is_empty() {
            tracing::warn!(host, error, "cannot resolve the external name of an ingress rule");
        }

        allowed
    });

    resolving.await.unwrap_or_default()
}
