//! Routes between the pods of different nodes.
//!
//! Each node has a range of pod addresses, and each host of the cluster routes to the ranges of the other nodes. If a node
//! shares a network with this host, its address is the gateway. Otherwise the packets travel through a VXLAN device. Both
//! hosts make the same choice, because nodes publish their networks in an annotation. If the cluster encrypts packets between
//! pods, all of them travel through a WireGuard device instead.
//!
//! Packets between pods keep their addresses. Those that leave the cluster get the address of the node.
//!
//! A node writes its own Node object, so no value in one may stop the routes to the others: values are checked, [`claims`]
//! decides between nodes, and a route that the kernel rejects is tried again while everything else is applied.
//!
//! The loop remembers what the kernel has for each node, so that an event costs as much as the change that it contains.

mod claims;
mod link;
mod masquerade;
mod overlay;
mod probe;
mod reach;
mod replies;
mod senders;
mod table;
mod underlay;
mod wireguard;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use controller_runtime::{ObjectPath, PatchKind, ResourceType, TypedWatcher, WatchSource, WatcherEvent};
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Endpoints, Node};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::host::NetworkReadiness;
use crate::kernel::{Nft, TableMonitor};
use crate::model::{IpFamily, IpRange};
pub(crate) use masquerade::TABLE as MASQUERADE_TABLE;
use overlay::{VxlanEntry, VxlanOverlay};
pub(crate) use reach::{KEY as WIREGUARD_KEY, NETWORKS};
use reach::{NodeRouting, PodRoute, PodTransport, RoutingView};
use senders::SenderFilter;
pub(crate) use senders::TABLE as SENDERS_TABLE;
use table::{KernelRouteTable, TunnelDevices};
use underlay::Underlay;
use wireguard::WireGuard;

/// Pause before the next attempt after the kernel rejected a change.
const RETRY: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Interval between two checks for routes and devices that another program has removed.
const CHECK: Duration = Duration::from_secs(10);

/// What the routes of a host depend on, apart from the Node objects.
#[derive(Clone)]
pub struct RouteOptions {
    /// The node on this host. A host without pods has none.
    pub node: Option<OwnNodeHandle>,
    /// The address at which the other hosts reach this one.
    pub address: IpAddr,
    /// The ranges of all pods' addresses in the cluster in CIDR notation, one per address family.
    pub pod_cidrs: Vec<String>,
    /// Whether packets between the pods of different nodes are encrypted.
    pub encrypts: bool,
    /// Whether the network drops packets with the addresses of pods even between neighbours, which then use VXLAN.
    pub always_tunnels: bool,
}

/// The Node object of this host.
#[derive(Clone)]
pub struct OwnNodeHandle {
    /// The name tells this node from the others in the watch of all nodes.
    pub name: String,
    /// A client that may change the object, to publish the networks and the key of this host.
    pub client: kube::Client,
    /// Learns whether the kernel accepts routes.
    pub verdict: Option<NetworkReadiness>,
}

/// Keeps the routes of this machine up to date until `stop`. They remain afterwards, so that pods can still be reached.
pub fn run(client: kube::Client, options: RouteOptions, stop: CancellationToken) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let source = WatchSource::all(&ResourceType::of::<Node>());
        let client = controller_runtime::Client::new(client);
        let nodes = TypedWatcher::<Node>::new(client.clone(), source);

        let source = WatchSource::all(&ResourceType::of::<Endpoints>())
            .fields("metadata.namespace=default,metadata.name=kubernetes");

        let servers = TypedWatcher::<Endpoints>::new(client, source);

        let Some(Some(routes)) = stop.run_until_cancelled(PodRoutes::open(options)).await else {
            return;
        };

        stop.run_until_cancelled(routes.follow(nodes, servers)).await;
    })
}

/// The size of the largest packet on the device with this address.
///
/// # Errors
/// The kernel rejected a request.
pub fn mtu(address: IpAddr) -> io::Result<u32> {
    Underlay::read(address).map(|underlay| underlay.mtu)
}

/// Removes the routes and the devices of earlier runs.
///
/// # Errors
/// The kernel rejected a request.
pub(crate) fn remove() -> io::Result<()> {
    remove_vxlan()?;
    wireguard::remove()?;
    replies::route_to(TunnelDevices::default(), &BTreeSet::new())?;

    let mut table = KernelRouteTable::open(TunnelDevices::default())?;
    let present = table.list()?;
    table.change(&present, &[])
}

/// The routes of this machine.
pub struct PodRoutes {
    own: Option<OwnNodeHandle>,
    underlay: Underlay,
    /// The addresses of all pods.
    ranges: Vec<IpRange>,
    /// What each Node object asks for.
    nodes: BTreeMap<String, NodeRouting>,
    /// The nodes that get no routes, each with the node that has its range or its key.
    losers: BTreeMap<String, String>,
    /// The nodes that the last list lacks because they cannot be decoded. They keep their routes.
    unreadable: BTreeSet<String>,
    encrypts: bool,
    always_tunnels: bool,
    servers: BTreeSet<IpAddr>,
    senders: SenderFilter,
    /// The servers in other networks. Without a node, they send packets to the VXLAN device.
    far_servers: BTreeSet<IpAddr>,
    /// The devices that exist now.
    devices: TunnelDevices,
    wireguard: Option<WireGuard>,
    /// Whether the kernel has the routes of `nodes`.
    is_applied: bool,
    /// Whether the kernel has rejected some of them.
    is_partial: bool,
    /// Whether the Node object says what other hosts need to know.
    is_published: bool,
}

impl PodRoutes {
    /// Reads the addresses of this machine.
    ///
    /// # Errors
    /// The kernel rejected a request.
    pub fn new(options: RouteOptions) -> io::Result<Self> {
        Ok(Self {
            underlay: read_underlay(options.address, options.always_tunnels)?,
            ranges: options
                .pod_cidrs
                .iter()
                .filter_map(|range| IpRange::parse(range))
                .collect(),
            nodes: BTreeMap::new(),
            losers: BTreeMap::new(),
            unreadable: BTreeSet::new(),
            // Servers without a node have no key.
            encrypts: options.encrypts && options.node.is_some(),
            always_tunnels: options.always_tunnels,
            servers: BTreeSet::new(),
            senders: SenderFilter::new(IpFamily::of(options.address)),
            far_servers: BTreeSet::new(),
            devices: TunnelDevices::default(),
            wireguard: None,
            is_applied: false,
            is_partial: false,
            is_published: false,
            own: options.node,
        })
    }

    async fn follow(mut self, mut nodes: TypedWatcher<Node>, mut servers: TypedWatcher<Endpoints>) {
        let mut pause = RETRY;
        let mut retry = Instant::now();
        let mut check = tokio::time::interval(CHECK);

        let family = self.ranges.first().map_or(IpFamily::V4, |range| range.family());
        let mut masquerade_table = TableMonitor::of(MASQUERADE_TABLE, family);

        loop {
            let result = tokio::select! {
                event = nodes.next() => {
                    if matches!(event, WatcherEvent::Listed(_)) {
                        self.unreadable = nodes.unreadable().keys().map(|key| key.name.clone()).collect();
                    }

                    self.on(event).await
                }
                event = servers.next(), if self.own.is_some() => match event {
                    WatcherEvent::Listed(found) => self.set_servers(&found).await,
                    WatcherEvent::Applied(found) => self.set_servers(&[found]).await,
                    WatcherEvent::Deleted(_) => Ok(()),
                },
                _ = masquerade_table.lost(), if self.own.is_some() && self.is_applied => self.replace_all().await,
                _ = check.tick(), if self.is_applied && !self.is_partial => self.repair().await.map(drop),
                () = tokio::time::sleep_until(retry), if self.is_incomplete() => {
                    self.replace_all().await
                }
            };

            match &result {
                Ok(()) if self.is_incomplete() => {}
                Ok(()) => pause = RETRY,
                Err(_) => {
                    retry = Instant::now() + pause;
                    pause = (pause * 2).min(RETRY_MAX);
                }
            }

            self.report(&result).await;

            if self.gives_up(&result) {
                return;
            }

            self.finish(result);
        }
    }

    /// Replaces everything if a route, a rule, an address or a device is missing, and returns whether that was so. Routes go
    /// when systemd-networkd restarts or a link goes down, and the WireGuard device when the program that provides it ends.
    ///
    /// # Errors
    /// The kernel rejected a request.
    pub async fn repair(&mut self) -> io::Result<bool> {
        if self.is_whole()? {
            return Ok(false);
        }

        tracing::warn!("routes or devices for the pods of other nodes were removed, creating them again");
        self.replace_all().await?;
        Ok(true)
    }

    fn is_whole(&self) -> io::Result<bool> {
        if self.encrypts && !wireguard::exists()? {
            return Ok(false);
        }

        if self.devices.vxlan.is_some() {
            let Some(mut overlay) = VxlanOverlay::find()? else {
                return Ok(false);
            };

            let present: BTreeSet<VxlanEntry> = overlay.list()?.into_iter().collect();

            if !self.wanted_entries().is_subset(&present) || self.senders.is_lost()? {
                return Ok(false);
            }
        }

        for device in self.devices.vxlan.into_iter().chain(self.devices.wireguard) {
            if !link::has_addresses(device, self.first_addresses())? {
                return Ok(false);
            }
        }

        if self.own.is_some() && !replies::is_whole(self.devices, &self.far_servers)? {
            return Ok(false);
        }

        let wanted = self.wanted_routes();

        if wanted.is_empty() {
            return Ok(true);
        }

        let mut table = self.table()?;
        let listed: BTreeSet<PodRoute> = table.list()?.into_iter().collect();
        let present = &wanted & &listed;

        Ok(present == table.permitted(wanted)?)
    }

    /// A server without a node may share its host with a kubelet, whose pods depend on the routes of their network plugin.
    fn table(&self) -> io::Result<KernelRouteTable> {
        let shared_ranges: &[IpRange] = if self.own.is_none() { &self.ranges } else { &[] };
        let table = KernelRouteTable::open(self.devices)?;
        Ok(table.sharing(shared_ranges))
    }

    fn wanted_routes(&self) -> BTreeSet<PodRoute> {
        let mut wanted: BTreeSet<PodRoute> = self
            .reached()
            .flat_map(|routing| routing.routes.iter().copied())
            .collect();

        if self.encrypts {
            // Packets are never sent in plain text: not for nodes without a key, and not while the device is missing.
            for range in &self.ranges {
                for transport in [PodTransport::WireGuard, PodTransport::Nowhere] {
                    wanted.insert(PodRoute {
                        to: range.first(),
                        prefix: range.bits(),
                        via: None,
                        transport,
                    });
                }
            }
        }

        wanted
    }

    fn wanted_entries(&self) -> BTreeSet<VxlanEntry> {
        let mut entries = self.server_entries();
        entries.extend(self.reached().flat_map(|routing| routing.entries.iter().copied()));
        entries
    }

    /// Applies an event to the kernel.
    ///
    /// # Errors
    /// The kernel rejected a change, or this host could not publish its networks. The next event or
    /// [`PodRoutes::replace_all`] repeats everything.
    pub async fn on(&mut self, event: WatcherEvent<Node>) -> io::Result<()> {
        match event {
            WatcherEvent::Listed(nodes) => {
                self.underlay = read_underlay(self.underlay.address, self.always_tunnels)?;

                let listed: Vec<_> = nodes.iter().map(|node| self.reach(node)).collect();
                self.nodes.retain(|name, _| self.unreadable.contains(name));
                self.nodes.extend(listed);

                self.settle_claims();
                self.replace_all().await
            }
            WatcherEvent::Applied(node) => {
                let routing = self.view().reach(&node);
                self.set_node(name_of(&node), Some(routing)).await
            }
            WatcherEvent::Deleted(node) => self.set_node(name_of(&node), None).await,
        }
    }

    /// Adds or replaces a node; `None` removes it. Changes only the routes to that node, unless others depend on it.
    async fn set_node(&mut self, name: String, after: Option<NodeRouting>) -> io::Result<()> {
        let before = match after.clone() {
            Some(routing) => self.nodes.insert(name.clone(), routing),
            None => self.nodes.remove(&name),
        };

        let before = before.unwrap_or_default();
        let after = after.unwrap_or_default();

        let conflicts = |(other, routing): (&String, &NodeRouting)| {
            *other != name && routing.claim.conflicts_with(&after.claim)
        };

        let is_contested =
            before.claim != after.claim && (!self.losers.is_empty() || self.nodes.iter().any(conflicts));

        let has_other_losers = is_contested && self.settle_claims();

        // If the last change has failed, everything is repeated after a pause.
        if !self.is_applied || before == after {
            return Ok(());
        }

        if has_other_losers {
            return self.replace_all().await;
        }

        if self.losers.contains_key(&name) {
            return Ok(());
        }

        // All routes depend on the VXLAN device and on the addresses of this node.
        if self.needs_vxlan() != self.devices.vxlan.is_some() || before.own != after.own {
            return self.replace_all().await;
        }

        self.change(&before, &after).await
    }

    /// Learns the addresses of the servers from the endpoints of the `kubernetes` Service.
    async fn set_servers(&mut self, endpoints: &[Endpoints]) -> io::Result<()> {
        let subsets = endpoints.iter().flat_map(|found| found.subsets.iter().flatten());
        let addresses = subsets.flat_map(|subset| subset.addresses.iter().flatten());
        let addresses: Vec<IpAddr> = addresses.filter_map(|address| address.ip.parse().ok()).collect();
        self.on_servers(&addresses).await
    }

    /// Prepares this host for packets from servers in other networks.
    ///
    /// # Errors
    /// The kernel rejected a change.
    pub async fn on_servers(&mut self, servers: &[IpAddr]) -> io::Result<()> {
        let view = self.view();

        let far: BTreeSet<IpAddr> = servers
            .iter()
            .copied()
            .filter(|server| view.is_behind_tunnel(*server))
            .collect();

        let has_changed = far != self.far_servers;
        self.far_servers = far;
        self.servers = servers.iter().copied().collect();

        if !self.is_applied {
            return Ok(());
        }

        if has_changed {
            return self.replace_all().await;
        }

        self.is_applied = false;
        self.senders.set_hosts(self.hosts()).await?;
        self.is_applied = true;
        Ok(())
    }

    /// The addresses of the other hosts of the cluster.
    fn hosts(&self) -> BTreeSet<IpAddr> {
        let of_nodes = self.reached().flat_map(|routing| &routing.senders);
        of_nodes.chain(&self.servers).copied().collect()
    }

    fn is_incomplete(&self) -> bool {
        let is_complete = self.is_applied && !self.is_partial && self.is_published;
        !is_complete && !self.nodes.is_empty()
    }

    fn needs_vxlan(&self) -> bool {
        let is_used = self.reached().any(|routing| !routing.entries.is_empty());
        is_used || !self.far_servers.is_empty()
    }

    /// Whether this host needs the VXLAN device whatever the Node objects of other hosts say.
    fn requires_vxlan(&self) -> bool {
        self.always_tunnels || !self.far_servers.is_empty()
    }

    /// The nodes that get routes.
    fn reached(&self) -> impl Iterator<Item = &NodeRouting> + Clone {
        self.nodes
            .iter()
            .filter(|(name, _)| !self.losers.contains_key(*name))
            .map(|(_, routing)| routing)
    }

    /// Decides again which nodes get no routes. Returns whether the result has changed.
    fn settle_claims(&mut self) -> bool {
        let losers = claims::losers(
            self.nodes
                .iter()
                .map(|(name, routing)| (name.as_str(), &routing.claim)),
        );

        for (node, owner) in losers.iter().filter(|(node, _)| !self.losers.contains_key(*node)) {
            tracing::warn!(%node, %owner, "a node gets no routes, because another one has its pod range or its WireGuard key");
        }

        let has_changed = losers != self.losers;
        self.losers = losers;
        has_changed
    }

    fn view(&self) -> RoutingView<'_> {
        let own = self.own.as_ref().map(|own| own.name.as_str());

        RoutingView {
            own,
            pods: &self.ranges,
            underlay: &self.underlay,
            encrypts: self.encrypts,
        }
    }

    fn reach(&self, node: &Node) -> (String, NodeRouting) {
        (name_of(node), self.view().reach(node))
    }

    /// Replaces everything that the kernel has.
    ///
    /// # Errors
    /// The kernel rejected a change, or this host could not publish its networks.
    pub async fn replace_all(&mut self) -> io::Result<()> {
        self.is_applied = false;

        // Before the device is created, so that it takes no packet of another sender.
        if self.needs_vxlan() {
            self.filter_senders().await?;
        }

        // One node with a distant address must not take away the routes of a host that has no VXLAN.
        let mut rejected = match self.prepare_vxlan() {
            Err(error) if !self.requires_vxlan() => tolerated(Err(error))?,
            prepared => prepared?,
        };

        if !self.needs_vxlan() {
            self.senders.remove().await?;
        }

        self.prepare_wireguard().await?;

        let mut table = self.table()?;
        let wanted = permitted_routes(&mut table, self.wanted_routes())?;

        let stale: Vec<PodRoute> = table
            .list()?
            .into_iter()
            .filter(|route| !wanted.contains(route))
            .collect();

        let wanted: Vec<PodRoute> = wanted.into_iter().collect();
        let rejected_route = tolerated(table.change(&stale, &wanted))?;
        rejected = rejected.or(rejected_route);

        if self.own.is_some() {
            replies::route_to(self.devices, &self.far_servers)?;

            let addresses = self
                .reached()
                .flat_map(|routing| routing.addresses.iter().copied())
                .collect();

            Nft.apply(&masquerade::table(&self.ranges, &addresses)).await?;
        }

        self.is_applied = true;
        self.is_partial = rejected.is_some();

        self.is_published = false;
        self.publish().await?;
        self.is_published = true;

        match rejected {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// A server without a node needs neither root nor the program `nft`.
    async fn filter_senders(&mut self) -> io::Result<()> {
        match self.senders.replace(&self.ranges, self.hosts()).await {
            Err(error) if self.own.is_none() => {
                tracing::warn!(%error, "cannot limit VXLAN to the hosts of the cluster; install nftables, or block UDP port 8472 for others");
                Ok(())
            }
            result => result,
        }
    }

    /// Creates the VXLAN device with its entries, or removes it if it is not needed. Returns why an entry was rejected.
    fn prepare_vxlan(&mut self) -> io::Result<Option<io::Error>> {
        if !self.needs_vxlan() {
            remove_vxlan()?;
            self.devices.vxlan = None;
            return Ok(None);
        }

        let entries = self.wanted_entries();
        let mut overlay = VxlanOverlay::ensure(&self.underlay, self.first_addresses())?;
        let present: BTreeSet<VxlanEntry> = overlay.list()?.into_iter().collect();

        let stale: Vec<VxlanEntry> = present.difference(&entries).copied().collect();
        let missing: Vec<VxlanEntry> = entries.difference(&present).copied().collect();

        self.devices.vxlan = Some(overlay.index());
        tolerated(overlay.change(&stale, &missing))
    }

    fn server_entries(&self) -> BTreeSet<VxlanEntry> {
        self.far_servers
            .iter()
            .flat_map(|server| VxlanEntry::of_tunnel(*server, *server))
            .collect()
    }

    async fn prepare_wireguard(&mut self) -> io::Result<()> {
        if self.encrypts {
            let wireguard = WireGuard::ensure(&self.underlay, self.first_addresses()).await?;

            wireguard
                .set_peers(self.reached().filter_map(|routing| routing.peer.as_ref()))
                .await?;

            self.devices.wireguard = Some(wireguard.index());
            self.wireguard = Some(wireguard);
        }

        Ok(())
    }

    /// The first addresses of the ranges of this node's pods, which belong to the devices.
    fn first_addresses(&self) -> &[IpAddr] {
        match self.nodes.values().find_map(|routing| routing.own.as_ref()) {
            Some(own) => &own.first,
            None => &[],
        }
    }

    /// Writes the networks and the key of this host into its Node object, unless it says them already.
    async fn publish(&self) -> io::Result<()> {
        let published = self.nodes.values().find_map(|routing| routing.own.as_ref());

        let Some(own) = &self.own else {
            return Ok(());
        };

        let Some(published) = published else {
            return Ok(());
        };

        let networks: Vec<String> = self.underlay.networks().iter().map(ToString::to_string).collect();
        let mut wanted = BTreeMap::from([(reach::NETWORKS, networks.join(","))]);

        if let Some(wireguard) = &self.wireguard {
            wanted.insert(reach::KEY, wireguard.public_key.clone());
        }

        if published.published == wanted {
            return Ok(());
        }

        let patch = json_tree::json!({ "metadata": { "annotations": wanted } });
        let client = controller_runtime::Client::new(own.client.clone());

        let path = ObjectPath::cluster(&own.name);

        if let Err(error) = client
            .patch(&ResourceType::of::<Node>(), path, PatchKind::Merge, &patch)
            .await
        {
            return Err(io::Error::other(format!(
                "cannot publish the networks of node {}: {error}",
                own.name
            )));
        }

        Ok(())
    }

    /// Changes what the kernel has for one node: its VXLAN entries, its routes, its WireGuard peer, and its addresses in the
    /// rules for masquerading.
    async fn change(&mut self, before: &NodeRouting, after: &NodeRouting) -> io::Result<()> {
        self.is_applied = false;
        let mut rejected = None;

        if before.senders != after.senders {
            self.senders.set_hosts(self.hosts()).await?;
        }

        // A server may have been a node too.
        let servers = self.server_entries();
        let used = self.reached().map(|routing| &routing.entries).chain([&servers]);

        let stale: Vec<_> = claims::unused(&before.entries, &after.entries, used)
            .into_iter()
            .collect();

        let missing: Vec<VxlanEntry> = after.entries.difference(&before.entries).copied().collect();

        if (!stale.is_empty() || !missing.is_empty())
            && let Some(mut overlay) = VxlanOverlay::find()?
        {
            rejected = tolerated(overlay.change(&stale, &missing))?;
        }

        let mut table = self.table()?;
        let removed = routes_only_in(before, after);
        let wanted = routes_only_in(after, before).into_iter().collect();
        let added: Vec<PodRoute> = permitted_routes(&mut table, wanted)?.into_iter().collect();

        let rejected_route = tolerated(table.change(&removed, &added))?;
        rejected = rejected.or(rejected_route);

        if before.peer != after.peer
            && let Some(wireguard) = &self.wireguard
        {
            wireguard
                .set_peers(self.reached().filter_map(|routing| routing.peer.as_ref()))
                .await?;
        }

        let stale = claims::unused(
            &before.addresses,
            &after.addresses,
            self.reached().map(|routing| &routing.addresses),
        );

        if self.own.is_some()
            && let Some(script) = masquerade::change(&stale, &(&after.addresses - &before.addresses))
        {
            Nft.apply(&script).await?;
        }

        self.is_applied = true;
        self.is_partial |= rejected.is_some();

        match rejected {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// A server without pods works without routes to them, and may run without the permission to set any.
    fn gives_up(&self, result: &io::Result<()>) -> bool {
        let is_refused = |error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied;
        let gives_up = self.own.is_none() && result.as_ref().is_err_and(is_refused);

        if gives_up {
            tracing::warn!(
                "this server has no routes to pods, because it does not run as root: it does not reach webhooks, aggregated \
                 APIs and the targets of `kubectl proxy` in pods"
            );
        }

        gives_up
    }

    fn finish(&self, result: io::Result<()>) {
        match result {
            Ok(()) if self.is_incomplete() => {}
            Ok(()) => {
                tracing::debug!(
                    nodes = self.nodes.len(),
                    "routes to the pods of other nodes are up to date"
                )
            }
            Err(error) => {
                tracing::warn!(%error, "cannot set the routes to the pods of other nodes, retrying");
            }
        }
    }
}

fn remove_vxlan() -> io::Result<()> {
    if let Some(overlay) = VxlanOverlay::find()? {
        overlay.remove()?;
    }

    Ok(())
}

/// Returns the routes of `routing` that `other` lacks.
fn routes_only_in(routing: &NodeRouting, other: &NodeRouting) -> Vec<PodRoute> {
    routing
        .routes
        .iter()
        .filter(|route| !other.routes.contains(route))
        .copied()
        .collect()
}

/// Returns the routes that this host may set, and logs that it leaves the others out.
fn permitted_routes(
    table: &mut KernelRouteTable,
    wanted: BTreeSet<PodRoute>,
) -> io::Result<BTreeSet<PodRoute>> {
    let permitted = table.permitted(wanted.clone())?;

    if let Some(PodRoute { to, prefix, .. }) = wanted.difference(&permitted).next() {
        let count = wanted.len() - permitted.len();
        let first = format!("{to}/{prefix}");
        tracing::warn!(count, %first, "another program has routes to the pods of nodes; keeping them instead of setting others");
    }

    Ok(permitted)
}

/// Separates a rejected route or entry, which may be the fault of one node, from a failure that concerns all of them.
fn tolerated(result: io::Result<()>) -> io::Result<Option<io::Error>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(error),
        result => Ok(result.err()),
    }
}

/// A host that always tunnels has no network in common with others.
fn read_underlay(address: IpAddr, always_tunnels: bool) -> io::Result<Underlay> {
    let mut underlay = Underlay::read(address)?;

    if always_tunnels {
        underlay.interface = vec![(address, if address.is_ipv4() { 32 } else { 128 })];
    }

    Ok(underlay)
}

fn name_of(node: &Node) -> String {
    node.metadata.name.clone().unwrap_or_default()
}
