//! The HTTP proxy of a node. This file watches the API. `accept` serves connections on the `workers`, `routing` finds the rule of a request in the `table`,
//! `relay` applies the rule with the help of `edit`, and `pool` sends the request to one of the `endpoints`.
//!
//! `effort` limits the work for a request, and `memory` counts what it holds. `datagrams` serves UDP, and
//! `clients` keeps other machines from internal Gateways.
//!
//! It uses hyper without axum: its routes are data, and it passes bodies on unread.

mod accept;
mod backend_stream;
mod backend_tls;
mod basic_auth;
mod body;
mod client_tls;
mod clients;
mod cors;
mod counts;
mod datagrams;
mod drain;
mod edit;
pub(crate) mod effort;
mod endpoints;
mod forwarded;
mod http1;
mod http2;
mod limits;
mod loader;
mod memory;
mod observed;
mod opening;
mod pool;
mod refusal;
mod relay;
mod resolver;
mod routing;
mod rule;
mod stream;
pub(crate) mod table;
#[cfg(test)]
mod tests;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{Client, WatchSource};
use futures::future::BoxFuture;
use netproxy::balancer::has_own_address;
use netproxy::held_sockets;
use netproxy::model::{INGRESS_NAMESPACE, IpRange, SHARED_PROTOCOL};
use netproxy::views::{CacheGroup, EndpointSlice, SERVICES, SLICES, UntypedObject, items, port};
use node_problems::{NodeProblem, NodeProblems};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::config::{ListenerAddress, SECRETS, is_udp, udp_address};
use clients::AdmittedClients;
pub use http1::decode_response;
use loader::ConfigLoader;
use relay::IngressProxy;
use tasks::retry;
use workers::ProxyWorkers;

const PORT_NOTED_EVERY: Duration = Duration::from_secs(2);

/// The configuration of the proxy.
pub struct IngressProxyOptions {
    /// The addresses of this node. Only backends of their families are used.
    pub addresses: Vec<IpAddr>,
    /// The addresses at which its node ports answer.
    pub node_ports: netproxy::model::OpenRanges,
    /// The ranges of all pods. They can use the Gateways that are only for the cluster.
    pub pod_ranges: Arc<[IpRange]>,
    /// Whether each request is logged.
    pub logs_requests: bool,
    /// The page that shows the metrics.
    pub metrics: netproxy::ProxyMetrics,
    /// Where the proxy reports a port that another program has.
    pub problems: NodeProblems,
}

/// One port of an entrance on this node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct NodePortListener {
    node_port: u16,
    address: ListenerAddress,
    clients: AdmittedClients,
}

/// What outlasts the watch of the API while the connections are drained.
#[derive(Default)]
struct ProxyTasks {
    listeners: BTreeMap<NodePortListener, AbortOnDropHandle<()>>,
    workers: Option<Arc<ProxyWorkers>>,
}

/// Runs the proxy until `stop`, and then lets the requests in progress finish.
pub fn serve(
    client: Client,
    options: IngressProxyOptions,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let proxy = Arc::new(IngressProxy::new(Arc::default(), options.logs_requests));
        let mut serving = ProxyTasks::default();

        stop.run_until_cancelled(run(client, options, &proxy, &mut serving))
            .await;

        proxy.drain.run(serving.listeners, drain::DRAIN_MAX).await;
        drop(serving.workers);
    })
}

async fn run(
    client: Client,
    options: IngressProxyOptions,
    proxy: &Arc<IngressProxy>,
    serving: &mut ProxyTasks,
) {
    let mut caches = CacheGroup::new(client);

    let entrances =
        caches.follow::<UntypedObject>(WatchSource::all(&SERVICES).namespace(INGRESS_NAMESPACE), |_| true);

    // Before the first entrance, nodes may not read configurations.
    caches.changed().await;
    let workers = serving.workers.insert(start_workers().await);
    let counted = proxy.clone();
    let configured = proxy.clone();
    let located = proxy.clone();
    let own_addresses = options.addresses.clone();

    options
        .metrics
        .include(Box::new(move |out| counted.counts.write(out)));

    let loader = Arc::new(ConfigLoader::default());
    let loading = loader.clone();

    caches.follow::<UntypedObject>(
        WatchSource::all(&SECRETS).namespace(INGRESS_NAMESPACE),
        move |change| {
            configured.challenges.on_change(change);
            loading.on_change(change);
            false
        },
    );

    caches.follow::<EndpointSlice>(WatchSource::all(&SLICES), move |change| {
        located.endpoints.replace(
            change.old.map(Arc::as_ref),
            change.new.map(Arc::as_ref),
            &options.addresses,
        );

        false
    });

    caches.listed().await;
    loader.catch_up(&proxy.table).await;
    let _loading = AbortOnDropHandle::new(tasks::spawn(loader.run(proxy.table.clone())));
    let open = &mut serving.listeners;
    let mut sweeps = tokio::time::interval(pool::SWEEP);

    loop {
        let services = entrances.all();
        let wanted: BTreeSet<_> = services
            .iter()
            .flat_map(|service| listeners_of(service, &options.pod_ranges))
            .collect();
        proxy.table.share(
            services
                .iter()
                .flat_map(|service| shared_addresses(service))
                .collect(),
        );

        // A task that has ended with a panic starts again.
        open.retain(|listener, task| wanted.contains(listener) && !task.is_finished());
        let of_tcp = wanted.iter().filter(|listener| !is_udp(&listener.address));
        held_sockets::keep_listeners(&of_tcp.map(|listener| listener.node_port).collect());

        for listener in wanted {
            let shared = (proxy.clone(), workers.clone());
            let entry = open.entry(listener.clone());
            let ranges = options.node_ports.clone();
            let own = own_addresses.clone();
            let problems = options.problems.clone();

            let serving = async move {
                let NodePortListener {
                    node_port,
                    address,
                    clients,
                } = listener;

                if is_udp(&address) {
                    datagrams::listen((own, node_port), shared, address, clients, &problems).await;
                } else {
                    let socket = open_port(node_port, &problems).await;
                    accept::serve(socket, ranges, shared, address, clients).await;
                }
            };

            entry.or_insert_with(|| AbortOnDropHandle::new(tasks::spawn(serving)));
        }

        tokio::select! {
            () = caches.changed() => {}
            _ = sweeps.tick() => {
                proxy.capacity.limit_bytes(memory::room_bytes());
                proxy.capacity.expel();
                proxy.resolver.forget_expired();
                proxy.counts.retain(|service| proxy.endpoints.has(service));
            }
        }
    }
}

/// Listens on a node port, and reports that as a problem for as long as it waits for it.
async fn open_port(port: u16, problems: &NodeProblems) -> tokio::net::TcpListener {
    if let Some(held) = held_sockets::listener(port)
        && held.set_nonblocking(true).is_ok()
        && let Ok(listener) = tokio::net::TcpListener::from_std(held)
    {
        return listener;
    }

    let mut listening = std::pin::pin!(netproxy::listen::on(port, "ingress"));

    loop {
        match tokio::time::timeout(PORT_NOTED_EVERY, &mut listening).await {
            Ok(listener) => {
                held_sockets::add_listener(&listener);
                return listener;
            }
            Err(_) => problems.note(NodeProblem::IngressPort, port),
        }
    }
}

async fn start_workers() -> Arc<ProxyWorkers> {
    let starting = retry::until_ok(retry::every(pool::SWEEP), ProxyWorkers::start, |error| {
        tracing::warn!(%error, "cannot start the threads of the ingress proxy, retrying");
    });

    Arc::new(starting.await)
}

fn listeners_of(service: &UntypedObject, pod_ranges: &Arc<[IpRange]>) -> Vec<NodePortListener> {
    let ports = items(&service.spec["ports"])
        .iter()
        .filter(|_| service.spec["selector"].is_null());

    let of_port = |entry: &json_tree::Value| {
        let name = &service.metadata.name;
        let number = port(&entry["port"])?;

        let address = if entry["protocol"] == "UDP" {
            udp_address(name, number)
        } else {
            (name.clone(), number)
        };

        Some(NodePortListener {
            node_port: port(&entry["nodePort"])?,
            address,
            clients: AdmittedClients::of(service, pod_ranges),
        })
    };

    ports.filter_map(of_port).collect()
}

/// The ports that an entrance shares with others. One that waits for its address counts too: the kernel can send it the
/// connections of the others before this task has seen that address.
fn shared_addresses(service: &UntypedObject) -> Vec<ListenerAddress> {
    if has_own_address(service) {
        return Vec::new();
    }

    let ports = items(&service.spec["ports"]).iter();

    ports
        .filter(|entry| entry["appProtocol"] == SHARED_PROTOCOL)
        .filter_map(|entry| Some((service.metadata.name.clone(), port(&entry["port"])?)))
        .collect()
}
