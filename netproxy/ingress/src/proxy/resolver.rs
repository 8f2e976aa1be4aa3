//! The addresses of hosts outside the cluster, from the resolver of the node.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use tokio::sync::Semaphore;

use super::endpoints::Addresses;

/// How long an answer is used, and a failure.
const VALID_FOR: [Duration; 2] = [Duration::from_secs(30), Duration::from_secs(2)];
/// Each lookup blocks a thread.
static LOOKUPS: Semaphore = Semaphore::const_new(16);

/// The hosts come from rules, and never from requests, which bounds their number.
type Lookups = HashMap<(String, u16), (Instant, Shared<BoxFuture<'static, Arc<[SocketAddr]>>>)>;

pub struct Resolver {
    lookups: Mutex<Lookups>,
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

impl Resolver {
    pub fn new(is_allowed: fn(IpAddr) -> bool) -> Self {
        Self { lookups: Mutex::default(), is_allowed }
    }

    fn lookups(&self) -> MutexGuard<'_, Lookups> {
        self.lookups.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub async fn resolve(&self, host: &(String, u16)) -> Option<Addresses> {
        let start = || {
            let task = tokio::spawn(look_up(host.clone(), self.is_allowed));
            (Instant::now(), task.map(Result::unwrap_or_default).boxed().shared())
        };
        let lookup = self.lookups().entry(host.clone()).or_insert_with(start).1.clone();
        Addresses::new(lookup.await, 0)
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

async fn look_up(host: (String, u16), is_allowed: fn(IpAddr) -> bool) -> Arc<[SocketAddr]> {
    let _permit = LOOKUPS.acquire().await;
    let resolving = tokio::task::spawn_blocking(move || {
        let found = host.to_socket_addrs();
        let error =
            found.as_ref().err().map_or("it has only local addresses".to_owned(), ToString::to_string);
        let allowed: Arc<[_]> =
            found.into_iter().flatten().filter(|address| is_allowed(address.ip())).collect();
        if allowed.is_empty() {
            tracing::warn!(host = host.0, error, "cannot resolve the external name of an ingress rule");
        }
        allowed
    });
    resolving.await.unwrap_or_default()
}
