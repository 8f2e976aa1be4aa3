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

use controller_runtime::panics::{self, Quarantine};
use futures::future::{BoxFuture, OptionFuture};
use kube::Client;
use node_problems::NodeProblems;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::reports::ServiceReporter;
use self::sync::{ServiceProxy, SyncOutputs};
use crate::balancer::{self, ServiceExposures};
use crate::calico;
use crate::compile::nftables::ClusterNetworks;
use crate::description::ProxyDescription;
use crate::dns::{self, AllowedClients, DnsResolver, DnsSockets, DnsZone};
use crate::dns_fallback::DnsFallback;
use crate::foreign::ForeignPods;
use crate::health::HealthServers;
use crate::held_sockets;
use crate::host::NetworkReadiness;
use crate::inputs::{COMPONENT, ProxyInputs};
use crate::kernel::{self, Ipvs};
use crate::metrics::ProxyMetrics;
use crate::mode::{self, ProxyMode, SelectedMode};
use crate::model::{
    Frontend, FrontendBackends, HostReservations, IpFamily, IpRange, NodeExposure, Protocol, ServiceId,
    ServiceModel, ServicePort,
};
use crate::proxier::{IpvsProxier, NftablesProxier};
use crate::settings::{IpvsScheduler, ServiceProxySettings};
use crate::watches::InputChanges;

/// Pause before the next attempt after the kernel rejected a command.
const RETRY: Duration = Duration::from_secs(1);
/// How long queries wait for the zone after a start. Without the API, the resolver then serves only names outside the cluster.
const LOADING_MAX: Duration = Duration::from_secs(10);
/// How much longer than for the zone they wait for settings and pods, which a proxy may have no permission to read.
const SETTINGS_MAX: Duration = Duration::from_secs(3);
/// The time for the queries that have arrived before a stop.
const LAST_ANSWERS: Duration = Duration::from_millis(100);

/// The configuration of the service proxy.
#[derive(Debug, Clone)]
pub struct ServiceProxyOptions {
    /// The name of this node, which determines the local backends.
    pub node: String,
    /// The addresses of this node, at most one per family.
    pub addresses: Vec<IpAddr>,
    /// Where node ports and the ports of load balancers open.
    pub openings: NodeExposure,
    /// What no Service may take, besides the addresses and ports that the proxy finds itself.
    pub reservations: HostReservations,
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
    /// What the flags of kube-proxy would set.
    pub settings: ServiceProxySettings,
    /// The resolvers for names outside the cluster.
    pub upstreams: dns::DnsUpstreams,
    /// Where the proxy counts its work.
    pub metrics: ProxyMetrics,
    /// Where it reports the failures that last.
    pub problems: NodeProblems,
    /// Learns whether the kernel accepts rules. `None` if this process has no node.
    pub verdict: Option<NetworkReadiness>,
}

/// Runs the service proxy and the DNS resolver until `stop`.
///
/// # Errors
/// The resolver cannot listen on its address, or the kernel does not support `options.mode`.
pub fn run(
    client: Client,
    options: ServiceProxyOptions,
    stop: CancellationToken,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        let proxier = open_proxier(&options).await?;

        let own = dns::OwnDnsAddresses {
            cluster: options.dns_address,
            node: Some(options.dns_listen.ip()),
        };

        let upstreams = options.upstreams.current(own);

        let pods = options
            .pod_cidrs
            .iter()
            .filter_map(|range| IpRange::parse(range))
            .collect();

        let clients = match options.foreign_pods.clone() {
            Some(foreign) => AllowedClients::Plugged(pods, foreign),
            None => AllowedClients::Local(pods),
        };

        let resolver = Arc::new(
            DnsResolver::new(empty_zone(&options), upstreams)
                .only_for(clients)
                .confined_by(options.upstreams.confinement.clone())
                .reporting_to(options.problems.clone())
                .counted_in(options.metrics.dns()),
        );

        let mut resolving = resolve(&options, resolver.clone())?;
        let client = controller_runtime::Client::new(client);
        let mut first = Some(proxier);

        // The rules stay in the kernel and the resolver answers while the proxy waits for its next attempt.
        let quarantine = Quarantine::default();

        let proxying = panics::retrying(COMPONENT, || {
            proxy(
                &options,
                client.clone(),
                (resolver.clone(), quarantine.clone()),
                first.take(),
            )
        });

        tokio::select! {
            result = &mut resolving => return result,
            result = proxying => return result,
            () = resolver.watch_nameservers() => {}
            () = options.upstreams.follow(own, &resolver), if own.cluster.is_some() => {}
            () = stop.cancelled() => {}
        }

        // Other components need seconds to stop. Without a second node, queries would wait for those and for the next start.
        if held_sockets::is_active() {
            tasks::spawn(resolving);
        } else {
            let _ = tokio::time::timeout(LAST_ANSWERS, resolving).await;
        }

        Ok(())
    })
}

fn empty_zone(options: &ServiceProxyOptions) -> DnsZone {
    DnsZone::new(&options.domain)
        .served_at(options.dns_address.into_iter().collect::<Vec<_>>())
        .incomplete()
}

fn empty_state(options: &ServiceProxyOptions) -> ServiceModel {
    let mut state = ServiceModel::default();
    state.addresses.clone_from(&options.addresses);
    state.openings.clone_from(&options.openings);

    let mut reservations = options.reservations.clone();

    for address in [options.settings.health_address, options.settings.metrics_address] {
        if !address.ip().is_loopback() {
            reservations.ports.push((Protocol::Tcp, address.port()));
        }
    }

    state.set_reservations(reservations);

    dns_frontends(options)
        .iter()
        .for_each(|frontend| state.reserve(frontend));

    state
}

/// Fills the zone and the kernel from the beginning. Only the first attempt is given a proxier.
async fn proxy(
    options: &ServiceProxyOptions,
    client: controller_runtime::Client,
    (resolver, quarantine): (Arc<DnsResolver>, Quarantine),
    proxier: Option<SelectedMode<IpvsProxier>>,
) -> io::Result<()> {
    let proxier = match proxier {
        Some(proxier) => proxier,
        None => open_proxier(options).await?,
    };

    resolver.update(|zone| *zone = empty_zone(options));
    resolver.nodes.clear();
    let fallback = keep_fallback(options, resolver.clone());

    let settings = options
        .dns_address
        .map(|_| dns::follow_settings(client.clone(), resolver.clone(), &options.domain));

    let pods = options
        .foreign_pods
        .as_ref()
        .map(|pods| pods.follow(client.clone(), &options.node));

    let changes = InputChanges::watch(&client, &options.node);
    let reports = ServiceReporter::new(client.clone(), &options.node);
    let mode = proxier.mode();
    let exposures = ServiceExposures::default();
    let node = options.node.clone();
    let address = options.addresses[0];
    let exposed = exposures.clone();
    let problems = options.problems.clone();
    let announce = move || {
        balancer::announce(
            client.clone(),
            node.clone(),
            address,
            mode,
            exposed.clone(),
            problems.clone(),
        )
    };

    // A task of its own, so that a large change of the rules does not delay its heartbeats.
    let _announcing = AbortOnDropHandle::new(tasks::spawn(panics::retrying("load-balancer", announce)));
    let calico = (mode == ProxyMode::Ipvs).then(|| calico::report_egress_gap(&options.problems));

    let outputs = SyncOutputs {
        health: options
            .has_services
            .then(|| serve_health(options, mode, &reports)),
        exposures,
        reports,
    };

    let inputs = ProxyInputs::new(empty_state(options), resolver, quarantine);

    let proxying = async {
        match proxier {
            SelectedMode::Ipvs(proxier) => {
                ServiceProxy::new(options, inputs, proxier, outputs)
                    .follow(changes)
                    .await
            }
            SelectedMode::Nftables => {
                let proxier = NftablesProxier::open(networks(options, kernel::Nft.has_slots().await))?;

                ServiceProxy::new(options, inputs, proxier, outputs)
                    .follow(changes)
                    .await;
            }
        }

        Ok(())
    };

    tokio::select! {
        result = proxying => result,
        () = fallback => Ok(()),
        Some(()) = OptionFuture::from(settings) => Ok(()),
        Some(()) = OptionFuture::from(calico) => Ok(()),
        Some(()) = OptionFuture::from(pods) => Ok(()),
    }
}

/// Reports the start of the proxy, and opens its ports.
fn serve_health(options: &ServiceProxyOptions, mode: ProxyMode, reports: &ServiceReporter) -> HealthServers {
    let events = reports.events();
    events.started(mode);

    let description = ProxyDescription {
        node: options.node.clone(),
        mode,
        pod_cidrs: options.pod_cidrs.clone(),
        node_ports: options.openings.ranges.clone(),
        settings: options.settings,
        started: jiff::Timestamp::now(),
    };

    HealthServers::serve(description, options.metrics.clone(), events)
}

/// Lets other nodes answer DNS queries whenever this future does not run.
async fn keep_fallback(options: &ServiceProxyOptions, resolver: Arc<DnsResolver>) {
    let Some(address) = options.dns_address else {
        return std::future::pending().await;
    };

    let pods = match options.foreign_pods {
        Some(_) => None,
        None => options.pod_cidrs.first().and_then(|range| IpRange::parse(range)),
    };

    let fallback = DnsFallback {
        node: &options.node,
        domain: &options.domain,
        address,
        listen: options.dns_listen,
        pods,
        nodes: &resolver.nodes,
    };

    fallback.run().await;
}

/// Waits until the resolver knows all that its replies depend on. Before that, it would deny names and refuse pods.
async fn loaded(resolver: &DnsResolver, foreign_pods: Option<&ForeignPods>) {
    resolver.zone_loaded.cancelled().await;

    let routes = resolver.routes_loaded.cancelled();
    let pods = OptionFuture::from(foreign_pods.map(ForeignPods::listed));
    let _ = tokio::time::timeout(SETTINGS_MAX, futures::future::join(routes, pods)).await;
}

/// Answers DNS queries, unless another program does.
fn resolve(
    options: &ServiceProxyOptions,
    resolver: Arc<DnsResolver>,
) -> io::Result<BoxFuture<'static, io::Result<()>>> {
    if options.dns_address.is_none() {
        return Ok(Box::pin(std::future::pending()));
    }

    let address = options.dns_listen;
    let mut first = Some(DnsSockets::bind_held(address)?);
    let foreign_pods = options.foreign_pods.clone();

    Ok(Box::pin(panics::retrying("dns", move || {
        let resolver = resolver.clone();
        let foreign_pods = foreign_pods.clone();
        let mut sockets = first.take();

        async move {
            // Queries of the last attempt keep its socket until they are answered.
            while sockets.is_none() {
                tokio::time::sleep(RETRY).await;

                sockets = DnsSockets::bind_held(address)
                    .inspect_err(|error| tracing::warn!(%error, "cannot listen for DNS queries, retrying"))
                    .ok();
            }

            let sockets = sockets.expect("the loop ends with sockets");
            let _ = tokio::time::timeout(LOADING_MAX, loaded(&resolver, foreign_pods.as_ref())).await;

            dns::serve(resolver, sockets, CancellationToken::new()).await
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
async fn open_proxier(options: &ServiceProxyOptions) -> io::Result<SelectedMode<IpvsProxier>> {
    // The IPVS objects may be those of kube-proxy, which uses the same device.
    if !options.has_services {
        return Ok(SelectedMode::Nftables);
    }

    let has_slots = kernel::Nft.has_slots().await;
    let scheduler = options.settings.scheduler;
    let open_ipvs = || IpvsProxier::open(networks(options, has_slots), scheduler);
    let (choice, reason) = mode::choose(options.mode, open_ipvs)?;
    tracing::info!(requested = %options.mode, mode = %choice.mode(), reason, "selected proxy mode");

    if matches!(choice, SelectedMode::Nftables) {
        if scheduler != IpvsScheduler::default() {
            tracing::warn!(%scheduler, reason, "--ipvs-scheduler has no effect in nftables mode");
        }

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
fn networks(options: &ServiceProxyOptions, has_slots: bool) -> Vec<ClusterNetworks> {
    let networks = options.pod_cidrs.iter().map(|pods| ClusterNetworks {
        family: if pods.contains(':') {
            IpFamily::V6
        } else {
            IpFamily::V4
        },
        pods: pods.clone(),
        has_slots,
        node_ports: options.openings.ranges.clone(),
        has_foreign_pods: options.foreign_pods.is_some(),
        masquerades_all: options.settings.masquerades_all,
    });

    networks.collect()
}

/// The frontends that send DNS queries for the cluster's DNS address to this node's resolver.
fn dns_frontends(options: &ServiceProxyOptions) -> Vec<Frontend> {
    let Some(address) = options.dns_address else {
        return Vec::new();
    };

    let backends = FrontendBackends::To(vec![options.dns_listen]);

    let frontend = |protocol: Protocol| Frontend {
        service: ServiceId {
            namespace: "kube-system".to_owned(),
            name: "node-dns".to_owned(),
        },
        port: ServicePort {
            name: "dns".to_owned(),
            protocol,
            port: 53,
            node_port: None,
        },
        family: IpFamily::of(address),
        cluster: vec![address],
        external: Vec::new(),
        announced: Vec::new(),
        guard: None,
        affinity: None,
        internal: backends.clone(),
        outside: backends.clone(),
        anywhere: backends.clone(),
        serving: Vec::new(),
        external_local: false,
    };

    vec![frontend(Protocol::Udp), frontend(Protocol::Tcp)]
}
