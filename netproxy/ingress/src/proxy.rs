//! The HTTP proxy of a node. This file watches the API. `accept` serves connections, `table` finds the rule of a request,
//! `relay` applies the rule with the help of `edit`, and `pool` sends the request to one of the `endpoints`.
//!
//! It uses hyper without axum: its routes are data, and it passes bodies on unread.

mod accept;
mod body;
mod counts;
mod edit;
mod endpoints;
mod pool;
mod relay;
pub(crate) mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use netproxy::model::INGRESS_NAMESPACE;
use netproxy::views::{Caches, Object, SERVICES, SLICES, Slice, items, port};
use runtime::{Client, Source};
use tokio_util::task::AbortOnDropHandle;

use crate::config::{CompiledConfig, ListenerAddress, SECRETS};
use relay::Proxy;

/// The configuration of the proxy.
pub struct Options {
    /// The addresses of this node. Only backends of their families are used.
    pub addresses: Vec<IpAddr>,
    /// The addresses at which its node ports answer.
    pub node_ports: netproxy::model::OpenRanges,
    /// Whether each request is logged.
    pub logs_requests: bool,
    /// The page that shows the metrics.
    pub metrics: netproxy::Metrics,
}

/// Runs the proxy until the result is dropped.
pub fn serve(client: Client, options: Options) -> BoxFuture<'static, ()> {
    Box::pin(run(client, options))
}

async fn run(client: Client, options: Options) {
    let mut caches = Caches::new(client);
    let entrances = caches.follow::<Object>(Source::all(&SERVICES).namespace(INGRESS_NAMESPACE), |_| true);
    // Before the first entrance, nodes may not read configurations.
    caches.changed().await;
    let proxy = Arc::new(Proxy::new(options.logs_requests));
    let (counted, configured, located) = (proxy.clone(), proxy.clone(), proxy.clone());
    options.metrics.include(Box::new(move |out| counted.counts.write(out)));
    caches.follow::<Object>(Source::all(&SECRETS).namespace(INGRESS_NAMESPACE), move |change| {
        let [old, new] = [change.old, change.new]
            .map(|secret| secret.and_then(|secret| CompiledConfig::decode(secret)).unwrap_or_default());
        configured.table.replace(&change.latest().metadata.name, &old, new);
        false
    });
    caches.follow::<Slice>(Source::all(&SLICES), move |change| {
        located.endpoints.replace(
            change.old.map(Arc::as_ref),
            change.new.map(Arc::as_ref),
            &options.addresses,
        );
        false
    });
    caches.listed().await;
    let (mut open, mut sweeps) = (BTreeMap::new(), tokio::time::interval(pool::IDLE_MAX));
    loop {
        let wanted: BTreeSet<(u16, ListenerAddress)> =
            entrances.all().iter().flat_map(|service| listener_addresses(service)).collect();
        open.retain(|address, _| wanted.contains(address));
        for (node_port, address) in wanted {
            let (proxy, entry) = (proxy.clone(), open.entry((node_port, address.clone())));
            let ranges = options.node_ports.clone();
            let serving = async move {
                accept::serve(netproxy::listen::on(node_port, true, "ingress").await, ranges, proxy, address)
                    .await
            };
            entry.or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(serving)));
        }
        tokio::select! {
            () = caches.changed() => {}
            _ = sweeps.tick() => {
                proxy.pool.close_idle();
                proxy.counts.retain(|service| proxy.endpoints.has(service));
            }
        }
    }
}

/// The ports of an entrance with their node ports.
fn listener_addresses(service: &Object) -> Vec<(u16, ListenerAddress)> {
    let ports = items(&service.spec["ports"]).iter().filter(|_| service.spec["selector"].is_null());
    ports
        .filter_map(|entry| {
            Some((port(&entry["nodePort"])?, (service.metadata.name.clone(), port(&entry["port"])?)))
        })
        .collect()
}
