//! Starts the proxy and the resolver, and starts each again after a panic.

mod backlog;
mod reports;
mod sync;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use kube::Client;
use runtime::panics::{self, Quarantine};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::reports::Reports;
use self::sync::{Outputs, Proxy};
use crate::balancer::{self, Exposures};
use crate::calico;
use crate::compile::nftables::Networks;
use crate::dns::{self, Clients, Resolver, Sockets, Zone};
use crate::foreign::ForeignPods;
use crate::health::Health;
use crate::host::Verdict;
use crate::inputs::{COMPONENT, Inputs};
use crate::kernel::{self, Ipvs};
use crate::metrics::Metrics;
use crate::mode::{self, Choice, ProxyMode};
use crate::model::{
    Backends, Family, Frontend, Openings, Port, Protocol, Range, Reservations, ServiceId, State,
};
use crate::plane::{IpvsPlane, NftablesPlane};
use crate::watches::Changes;

/// Pause before the next attempt after the kernel rejected a command.
const RETRY: Duration = Duration::from_secs(1);

/// The configuration of the service proxy.
#[derive(Debug, Clone)]
pub struct Options {
    /// The name of this node, which determines the local backends.
    pub node: String,
    /// The addresses of this node, at most one per family.
    pub addresses: Vec<IpAddr>,
    /// Where node ports and the ports of load balancers open.
    pub openings: Openings,
    /// What no Service may take, besides the addresses and ports that the proxy finds itself.
    pub reservations: Reservations,
    /// The address and port that this node's DNS resolver listens on.
    pub dns_listen: SocketAddr,
    /// The cluster's DNS address, which is in the resolv.conf of pods. `None` leaves DNS to another program.
    pub dns_address: Option<IpAddr>,
    /// Whether Services get rules. If another proxy makes them, only the DNS address gets some.
    pub has_services: bool,
    /// The cluster's DNS domain, such as "cluster.local".
    pub domain: String,
    /// The ranges of all pods' addresses in the cluster in CIDR notation, one per address family.
    pub pod_cidrs: Vec<String>,
    /// Set if a CNI plugin may give the pods of this node other addresses.
    pub foreign_pods: Option<ForeignPods>,
    /// How Services are implemented.
    pub mode: ProxyMode,
    /// The resolvers for names outside the cluster; if empty, those in /etc/resolv.conf.
    pub upstreams: Vec<SocketAddr>,
    /// Where the proxy counts its work.
    pub metrics: Metrics,
    /// Learns whether the kernel accepts rules. `None` if this process has no node.
    pub verdict: Option<Verdict>,
}

/// Runs the service proxy and the DNS resolver until `stop`.
///
/// # Errors
/// The resolver cannot listen on its address, or the kernel does not support `options.mode`.
pub fn run(client: Client, options: Options, stop: CancellationToken) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        let plane = open_plane(&options).await?;
        let upstreams = if options.upstreams.is_empty() {
            dns::system_resolvers(options.dns_listen.ip())
        } else {
            options.upstreams.clone()
        };
        let pods = options.pod_cidrs.iter().filter_map(|range| Range::parse(range)).collect();
        let clients = match options.foreign_pods.clone() {
            Some(foreign) => Clients::Plugged(pods, foreign),
            None => Clients::Local(pods),
        };
        let resolver = Arc::new(
            Resolver::new(empty_zone(&options), upstreams)
                .only_for(clients)
                .counted_in(options.metrics.dns()),
        );
        let resolving = resolve(&options, resolver.clone(), stop.clone())?;
        let (client, mut first) = (runtime::Client::new(client), Some(plane));
        // The rules stay in the kernel and the resolver answers while the proxy waits for its next attempt.
        let quarantine = Quarantine::default();
        let proxying = panics::retrying(COMPONENT, || {
            proxy(&options, client.clone(), (resolver.clone(), quarantine.clone()), first.take())
        });
        tokio::select! {
            result = resolving => result,
            result = proxying => result,
            () = resolver.watch_nameservers() => Ok(()),
            () = stop.cancelled() => Ok(()),
        }
    })
}

fn empty_zone(options: &Options) -> Zone {
    Zone::new(&options.domain).served_at(Vec::from_iter(options.dns_address)).incomplete()
}

fn empty_state(options: &Options) -> State {
    let mut state = State::default();
    state.addresses.clone_from(&options.addresses);
    state.openings.clone_from(&options.openings);
    state.set_reservations(options.reservations.clone());
    dns_frontends(options).iter().for_each(|frontend| state.reserve(frontend));
    state
}

/// Fills the zone and the kernel from the beginning. Only the first attempt is given a plane.
async fn proxy(
    options: &Options,
    client: runtime::Client,
    (resolver, quarantine): (Arc<Resolver>, Quarantine),
    plane: Option<Choice<IpvsPlane>>,
) -> io::Result<()> {
    let plane = match plane {
        Some(plane) => plane,
        None => open_plane(options).await?,
    };
    resolver.update(|zone| *zone = empty_zone(options));
    let settings =
        options.dns_address.map(|_| dns::follow_settings(client.clone(), resolver.clone(), &options.domain));
    let pods = options.foreign_pods.as_ref().map(|pods| pods.follow(client.clone(), &options.node));
    let changes = Changes::watch(&client, &options.node);
    let reports = Reports::new(client.clone(), &options.node);
    let (mode, exposures) = (plane.mode(), Exposures::default());
    let (node, address, exposed) = (options.node.clone(), options.addresses[0], exposures.clone());
    let announce = move || balancer::announce(client.clone(), node.clone(), address, mode, exposed.clone());
    // A task of its own, so that a large change of the rules does not delay its heartbeats.
    let _announcing = AbortOnDropHandle::new(tokio::spawn(panics::retrying("load-balancer", announce)));
    let calico = (mode == ProxyMode::Ipvs).then(calico::report_egress_gap);
    let serve_health = || Health::serve(mode, options.openings.ranges.clone(), options.metrics.clone());
    let outputs = Outputs { health: options.has_services.then(serve_health), exposures, reports };
    let inputs = Inputs::new(empty_state(options), resolver, quarantine);
    let proxying = async {
        match plane {
            Choice::Ipvs(plane) => Proxy::new(options, inputs, plane, outputs).follow(changes).await,
            Choice::Nftables => {
                let plane = NftablesPlane::open(networks(options, kernel::Nft.has_slots().await))?;
                Proxy::new(options, inputs, plane, outputs).follow(changes).await;
            }
        }
        Ok(())
    };
    tokio::select! {
        result = proxying => result,
        Some(()) = OptionFuture::from(settings) => Ok(()),
        Some(()) = OptionFuture::from(calico) => Ok(()),
        Some(()) = OptionFuture::from(pods) => Ok(()),
    }
}

/// Answers DNS queries, unless another program does.
fn resolve(
    options: &Options,
    resolver: Arc<Resolver>,
    stop: CancellationToken,
) -> io::Result<BoxFuture<'static, io::Result<()>>> {
    if options.dns_address.is_none() {
        return Ok(Box::pin(std::future::pending()));
    }
    let (address, mut first) = (options.dns_listen, Some(Sockets::bind(options.dns_listen)?));
    Ok(Box::pin(panics::retrying("dns", move || {
        let (resolver, stop) = (resolver.clone(), stop.clone());
        let mut sockets = first.take();
        async move {
            // Queries of the last attempt keep its socket until they are answered.
            while sockets.is_none() {
                tokio::time::sleep(RETRY).await;
                sockets = Sockets::bind(address)
                    .inspect_err(|error| tracing::warn!(%error, "cannot listen for DNS queries, retrying"))
                    .ok();
            }
            dns::serve(resolver, sockets.expect("the loop ends with sockets"), stop).await
        }
    })))
}

/// Checks whether this machine supports `mode`, so that a server can report it before it starts other components.
///
/// # Errors
/// The kernel does not support the mode.
pub fn usable(mode: ProxyMode) -> io::Result<()> {
    match mode {
        ProxyMode::Ipvs => mode::choose(mode, Ipvs::open).map(drop),
        ProxyMode::Auto | ProxyMode::Nftables | ProxyMode::Iptables => Ok(()),
    }
}

/// Selects how Services are implemented, and removes what an earlier run in the other mode has left in the kernel. The
/// nftables table is replaced in both modes; IPVS objects are recognized by their dummy device.
async fn open_plane(options: &Options) -> io::Result<Choice<IpvsPlane>> {
    // The IPVS objects may be those of kube-proxy, which uses the same device.
    if !options.has_services {
        return Ok(Choice::Nftables);
    }
    let has_slots = kernel::Nft.has_slots().await;
    let (choice, reason) = mode::choose(options.mode, || IpvsPlane::open(networks(options, has_slots)))?;
    tracing::info!(requested = %options.mode, mode = %choice.mode(), reason, "selected proxy mode");
    if matches!(choice, Choice::Nftables) {
        match Ipvs::has_leftovers() {
            Ok(false) => {}
            Ok(true) => {
                Ipvs::open().and_then(Ipvs::remove_all)?;
                tracing::info!("removed the IPVS virtual servers of an earlier run");
            }
            Err(error) => {
                tracing::warn!(%error, "failed to check for IPVS virtual servers of an earlier run")
            }
        }
    }
    Ok(choice)
}

/// The address ranges of pods, one per address family.
fn networks(options: &Options, has_slots: bool) -> Vec<Networks> {
    let networks = options.pod_cidrs.iter().map(|pods| Networks {
        family: if pods.contains(':') { Family::V6 } else { Family::V4 },
        pods: pods.clone(),
        has_slots,
        node_ports: options.openings.ranges.clone(),
        has_foreign_pods: options.foreign_pods.is_some(),
    });
    networks.collect()
}

/// The frontends that send DNS queries for the cluster's DNS address to this node's resolver.
fn dns_frontends(options: &Options) -> Vec<Frontend> {
    let Some(address) = options.dns_address else { return Vec::new() };
    let backends = Backends::To(vec![options.dns_listen]);
    let frontend = |protocol: Protocol| Frontend {
        service: ServiceId { namespace: "kube-system".to_owned(), name: "node-dns".to_owned() },
        port: Port { name: "dns".to_owned(), protocol, port: 53, node_port: None },
        family: Family::of(address),
        cluster: vec![address],
        external: Vec::new(),
        announced: Vec::new(),
        guard: None,
        affinity: None,
        internal: backends.clone(),
        outside: backends.clone(),
        anywhere: backends.clone(),
        external_local: false,
    };
    vec![frontend(Protocol::Udp), frontend(Protocol::Tcp)]
}
