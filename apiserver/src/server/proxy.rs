//! Sends the server's requests to token issuers and webhooks through an HTTP proxy, unless they stay in the cluster.

use crate::remote::proxy::OF_SERVER;
use crate::resources::storage::objects::StoredObjectView;
use crate::server::ApiServer;
use crate::state::ApiServerState;
use dialer::proxy::{ClusterAddresses, NoProxy};
use kinds::tree::{list_at, str_at};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

pub use crate::remote::proxy::{EgressProxy, EgressRoute};

/// How long a list of the nodes is used. It is made only when a connection is opened that may need the proxy.
const LIST_AGE_MAX: Duration = Duration::from_secs(5);

/// Sets the proxy of this process, and the hosts that it reaches directly: `exceptions` in the format of `NO_PROXY`, and
/// the nodes, servers and ranges of Services that `server` knows at the time of a connection.
pub fn set(server: &ApiServer, proxy: Option<EgressProxy>, exceptions: String) {
    let state = Arc::downgrade(&server.inner);
    let known: Mutex<Option<(Instant, Arc<ClusterAddresses>)>> = Mutex::default();

    let cluster = move || {
        let mut known = known.lock();
        known.take_if(|(at, _)| at.elapsed() > LIST_AGE_MAX);
        let list = || Arc::new(state.upgrade().map(|state| cluster(&state)).unwrap_or_default());
        known.get_or_insert_with(|| (Instant::now(), list())).1.clone()
    };

    NoProxy {
        listed: exceptions,
        cluster: Box::new(cluster),
    }
    .install();

    OF_SERVER.store(proxy.map(Arc::new));
}

fn cluster(state: &ApiServerState) -> ClusterAddresses {
    let view = state.store.view();
    let catalog = state.catalog.load();

    let objects = StoredObjectView {
        codec: &state.codec,
        catalog: &catalog,
        view: &view,
    };

    let mut cluster = ClusterAddresses::default();

    let mut add = |host: &str| {
        let host = host
            .parse::<IpAddr>()
            .map_or_else(|_| host.to_ascii_lowercase(), |ip| ip.to_string());

        cluster.hosts.insert(host);
    };

    for node in objects.all("", "nodes") {
        add(str_at(&node, "metadata.name"));

        list_at(&node, "status.addresses")
            .iter()
            .for_each(|address| add(str_at(address, "address")));
    }

    let servers = objects
        .core("endpoints", "default", "kubernetes")
        .unwrap_or_default();

    let servers = list_at(&servers, "subsets")
        .iter()
        .flat_map(|subset| list_at(subset, "addresses"));

    servers.for_each(|address| add(str_at(address, "ip")));

    for ranges in objects.all("networking.k8s.io", "servicecidrs") {
        let ranges = list_at(&ranges, "spec.cidrs")
            .iter()
            .filter_map(|range| range.as_str());

        cluster.ranges.extend(ranges.map(str::to_owned));
    }

    cluster
}
