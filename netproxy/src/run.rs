//! The proxy's loop: changes of the watched objects are collected for a moment and then applied to the kernel.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, OptionFuture};
use kube::Client;
use runtime::panics;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::balancer::{self, Exposures};
use crate::compile::nftables::{Networks, TABLE};
use crate::diff::Applied;
use crate::dns::{self, Clients, Resolver, Sockets, Zone};
use crate::foreign::{ForeignPods, PodSet};
use crate::health::Health;
use crate::host::{Fault, Mechanism, Verdict};
use crate::inputs::{COMPONENT, Inputs};
use crate::kernel::{self, Ipvs, Presence};
use crate::metrics::Metrics;
use crate::mode::{self, Choice, ProxyMode};
use crate::model::{Backends, Family, Frontend, Openings, Port, Protocol, Range, ServiceId, State};
use crate::plane::{IpvsPlane, NftablesPlane, Plane};
use crate::watches::Changes;

/// How long changes are collected before they are applied together: long enough for the burst of a rollout, and short
/// enough that the delay does not matter.
const COALESCE: Duration = Duration::from_millis(10);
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
        let plane = open_plane(&options)?;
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
        let proxying =
            panics::retrying(COMPONENT, || proxy(&options, client.clone(), resolver.clone(), first.take()));
        tokio::select! {
            result = resolving => result,
            result = proxying => result,
            () = stop.cancelled() => Ok(()),
        }
    })
}

fn empty_zone(options: &Options) -> Zone {
    Zone::new(&options.domain).served_at(Vec::from_iter(options.dns_address)).incomplete()
}

/// Fills the zone and the kernel from the beginning. Only the first attempt is given a plane.
async fn proxy(
    options: &Options,
    client: runtime::Client,
    resolver: Arc<Resolver>,
    plane: Option<Choice<IpvsPlane>>,
) -> io::Result<()> {
    let plane = plane.map_or_else(|| open_plane(options), Ok)?;
    resolver.update(|zone| *zone = empty_zone(options));
    let settings =
        options.dns_address.map(|_| dns::follow_settings(client.clone(), resolver.clone(), &options.domain));
    let pods = options.foreign_pods.as_ref().map(|pods| pods.follow(client.clone(), &options.node));
    let changes = Changes::watch(&client, &options.node);
    let (mode, exposures) = (plane.mode(), Exposures::default());
    let (node, address, exposed) = (options.node.clone(), options.addresses[0], exposures.clone());
    let announce = move || balancer::announce(client.clone(), node.clone(), address, mode, exposed.clone());
    // A task of its own, so that a large change of the rules does not delay its heartbeats.
    let _announcing = AbortOnDropHandle::new(tokio::spawn(panics::retrying("load-balancer", announce)));
    let outputs = (
        options
            .has_services
            .then(|| Health::serve(mode, options.openings.ranges.clone(), options.metrics.clone())),
        exposures,
    );
    let proxying = async {
        match plane {
            Choice::Ipvs(plane) => Proxy::new(options, resolver, plane, outputs).follow(changes).await,
            Choice::Nftables => {
                let plane = NftablesPlane::open(networks(options, kernel::Nft.has_slots().await))?;
                Proxy::new(options, resolver, plane, outputs).follow(changes).await;
            }
        }
        Ok(())
    };
    tokio::select! {
        result = proxying => result,
        Some(()) = OptionFuture::from(settings) => Ok(()),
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
fn open_plane(options: &Options) -> io::Result<Choice<IpvsPlane>> {
    // The IPVS objects may be those of kube-proxy, which uses the same device.
    if !options.has_services {
        return Ok(Choice::Nftables);
    }
    let (choice, reason) = mode::choose(options.mode, || IpvsPlane::open(networks(options, false)))?;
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

struct Proxy<P> {
    node: String,
    inputs: Inputs,
    /// Frontends that belong to no Service object.
    fixed: Vec<Frontend>,
    applied: Applied,
    plane: P,
    pod_set: Option<PodSet>,
    /// Whether the kernel has what `applied` says.
    is_applied: bool,
    /// `None` if another proxy implements Services, and has the ports.
    health: Option<Health>,
    family: Family,
    exposures: Exposures,
    metrics: Metrics,
    verdict: Option<Verdict>,
}

impl<P: Plane> Proxy<P> {
    fn new(
        options: &Options,
        resolver: Arc<Resolver>,
        plane: P,
        (health, exposures): (Option<Health>, Exposures),
    ) -> Self {
        let (mut state, fixed) = (State::default(), dns_frontends(options));
        state.addresses.clone_from(&options.addresses);
        state.openings.clone_from(&options.openings);
        fixed.iter().for_each(|frontend| state.reserve(frontend));
        Self {
            node: options.node.clone(),
            inputs: Inputs::new(state, resolver),
            fixed,
            health,
            family: Family::of(options.addresses[0]),
            exposures,
            applied: Applied::default(),
            plane,
            pod_set: options.foreign_pods.clone().map(PodSet::new),
            is_applied: false,
            metrics: options.metrics.clone(),
            verdict: options.verdict.clone(),
        }
    }

    async fn follow(mut self, mut watched: Changes) {
        let mut table = Presence::of(TABLE, self.family);
        loop {
            let result = tokio::select! {
                is_open = watched.apply_next(&mut self.inputs) => {
                    if !is_open {
                        return;
                    }
                    tokio::time::sleep(COALESCE).await;
                    watched.apply_waiting(&mut self.inputs);
                    if !watched.are_complete() {
                        continue;
                    }
                    self.inputs.complete();
                    self.apply_changes().await
                }
                error = table.lost(), if self.is_applied => Err(error),
                Some(()) = OptionFuture::from(self.pod_set.as_mut().map(PodSet::changed)), if self.is_applied => {
                    self.apply_pods().await
                }
                () = self.plane.wait_for_work(), if self.is_applied => self.plane.maintain().await,
            };
            if let Err(error) = result {
                self.recover(error, &mut watched).await;
            }
        }
    }

    /// Applies everything again until the kernel accepts it. Each attempt has the newest objects, so that the deletion of a
    /// Service that the kernel rejects ends the failure.
    async fn recover(&mut self, mut error: io::Error, watched: &mut Changes) {
        loop {
            tracing::warn!(%error, "failed to apply service rules, retrying");
            self.is_applied = false;
            self.metrics.failed();
            if let Some(verdict) = &self.verdict {
                let fault = self.plane.probe().await.err().map(|error| Fault::of_probe(&error));
                verdict.report_attempt(Mechanism::Services, fault, Instant::now());
            }
            self.applied = Applied::default();
            self.inputs.mark_all_changed();
            tokio::time::sleep(RETRY).await;
            watched.apply_waiting(&mut self.inputs);
            match self.apply_changes().await {
                Ok(()) => return,
                Err(next) => error = next,
            }
        }
    }

    async fn apply_pods(&mut self) -> io::Result<()> {
        OptionFuture::from(self.pod_set.as_mut().map(PodSet::apply)).await.unwrap_or(Ok(()))
    }

    async fn apply_changes(&mut self) -> io::Result<()> {
        let began = Instant::now();
        let frontends = |id: &ServiceId| match self.health {
            Some(_) => {
                let computed = || self.inputs.frontends(id, &self.node);
                panics::contain(COMPONENT, format_args!("{}/{}", id.namespace, id.name), computed)
                    .unwrap_or_else(|| self.applied.of(id))
            }
            None => Vec::new(),
        };
        let changes = self.applied.changes(self.inputs.changed(), frontends);
        if self.is_applied {
            self.plane.change(&changes).await?;
        } else {
            self.plane.reset(&self.fixed, &changes).await?;
            self.apply_pods().await?;
            // Before the first rules, the kernel may not have connection tracking.
            kernel::tune_connection_tracking();
            if let Some(verdict) = &self.verdict {
                verdict.report_attempt(Mechanism::Services, None, Instant::now());
            }
        }
        self.metrics.synced(began.elapsed(), changes.len());
        self.health.iter().for_each(|health| health.set_leaving(self.inputs.is_leaving));
        for id in self.inputs.changed() {
            let exposure = self.inputs.exposure(id);
            let local = exposure.nodes.as_ref().and_then(|nodes| nodes.get(&self.node));
            if let Some(health) = &mut self.health {
                health.set(id, exposure.health_port, local.copied().unwrap_or(0));
            }
            self.exposures.set(id, exposure);
        }
        for age in self.inputs.take_ages() {
            self.metrics.changed(age);
        }
        self.is_applied = true;
        self.inputs.clear_changed();
        self.applied.record(changes);
        Ok(())
    }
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
        hosted: None,
        external_ips: Vec::new(),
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diff::Change;

    /// A kernel that accepts nothing.
    struct Rejecting;

    impl Plane for Rejecting {
        fn reset(&mut self, _: &[Frontend], _: &[Change]) -> impl Future<Output = io::Result<()>> + Send {
            self.probe()
        }

        fn change(&mut self, _: &[Change]) -> impl Future<Output = io::Result<()>> + Send {
            self.probe()
        }

        fn probe(&mut self) -> impl Future<Output = io::Result<()>> + Send {
            std::future::ready(Err(io::Error::other("rejected")))
        }

        fn sent_bytes(&self) -> u64 {
            0
        }
    }

    #[tokio::test(start_paused = true)]
    async fn changes_are_read_while_the_kernel_rejects_the_rules() {
        let options = Options {
            node: "a".into(),
            addresses: vec![[10, 0, 0, 1].into()],
            openings: Openings::default(),
            dns_listen: ([127, 0, 0, 1], 0).into(),
            dns_address: None,
            has_services: true,
            domain: "cluster.local".into(),
            pod_cidrs: Vec::new(),
            foreign_pods: None,
            mode: ProxyMode::Nftables,
            upstreams: Vec::new(),
            metrics: Metrics::default(),
            verdict: None,
        };
        let resolver = Arc::new(Resolver::new(empty_zone(&options), Vec::new()));
        let mut proxy = Proxy::new(&options, resolver, Rejecting, (None, Exposures::default()));
        let mut watched = Changes::with_one(|inputs| inputs.is_leaving = true);
        let recovering = proxy.recover(io::Error::other("rejected"), &mut watched);
        tokio::time::timeout(RETRY * 2, recovering).await.expect_err("nothing is accepted");
        assert!(proxy.inputs.is_leaving);
    }
}
