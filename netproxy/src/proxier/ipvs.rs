//! Implements Services with IPVS virtual servers. Every change is a small number of netlink messages.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::node_sets::NodeSets;
use super::{KernelState, Proxier};
use crate::compile::ipvs::{IpvsCommand, IpvsLedger, IpvsObjects, base, objects};
use crate::compile::nftables::{ClusterNetworks, NftTransaction, TABLE, TableObjects, ipvs_exceptions};
use crate::diff::{FrontendChange, FrontendKey, udp_backends};
use crate::kernel::{AddressWatch, Ipvs, Nft, delete_flows};
use crate::model::{Frontend, ServiceId};
use crate::settings::IpvsScheduler;

/// Interval at which drained backends are checked for remaining connections. Removing them is not urgent, because they
/// get no new connections.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between two checks for objects that another program has removed.
const AUDIT_INTERVAL: Duration = Duration::from_secs(5);

/// Implements Services with IPVS virtual servers.
pub struct IpvsProxier {
    kernel: Ipvs,
    watch: AddressWatch,
    node_sets: NodeSets,
    networks: Vec<ClusterNetworks>,
    node: BTreeSet<IpAddr>,
    ledger: IpvsLedger,
    /// The frontends with node ports. Their virtual servers change with the node's addresses.
    node_port_services: BTreeMap<(ServiceId, FrontendKey), Vec<Frontend>>,
    next_drain_check: Option<Instant>,
    next_audit: Instant,
    node_changed: bool,
    kernel_state: KernelState,
    deleted_flows: u64,
}

impl IpvsProxier {
    /// Creates a proxier for pods with addresses in `networks`, in the network namespace of the calling thread.
    ///
    /// # Errors
    /// The kernel does not support IPVS or the scheduler, or rejected a command.
    pub fn open(networks: Vec<ClusterNetworks>, scheduler: IpvsScheduler) -> io::Result<Self> {
        let kernel = Ipvs::open_with(scheduler)?;
        let watch = AddressWatch::open(Some(kernel.device()))?;

        Ok(Self {
            kernel,
            watch,
            node_sets: NodeSets::open()?,
            networks,
            node: BTreeSet::new(),
            ledger: IpvsLedger::default(),
            node_port_services: BTreeMap::new(),
            next_drain_check: None,
            next_audit: Instant::now() + AUDIT_INTERVAL,
            node_changed: false,
            kernel_state: KernelState::default(),
            deleted_flows: 0,
        })
    }

    /// Returns the number of drained backends that still have connections.
    pub fn draining(&self) -> usize {
        self.ledger.draining().values().map(BTreeSet::len).sum()
    }

    /// Removes everything from the kernel except for the nftables table.
    ///
    /// # Errors
    /// The kernel rejected a command.
    pub fn remove_all(self) -> io::Result<()> {
        self.kernel.remove_all()
    }

    /// Restores what another program has removed from the kernel, and returns whether something was missing. `maintain` calls
    /// this regularly.
    ///
    /// # Errors
    /// The kernel rejected a command.
    pub fn repair(&mut self) -> io::Result<bool> {
        self.next_audit = Instant::now() + AUDIT_INTERVAL;
        self.kernel.keep_idle_connections()?;

        if self.kernel.is_whole()? {
            return Ok(false);
        }

        tracing::warn!("virtual servers or addresses of Services were removed, creating them again");
        self.restore().map(|()| true)
    }

    fn restore(&mut self) -> io::Result<()> {
        let device = self.kernel.device();
        let restored = self.kernel.restore();

        if device != self.kernel.device() {
            self.watch = AddressWatch::open(Some(self.kernel.device()))?;
            self.node_changed = true;
        }

        restored
    }

    fn objects(&self, frontends: &[Frontend]) -> IpvsObjects {
        objects(&self.served(frontends), &self.node)
    }

    /// Returns those addresses of the host at which node ports open.
    fn with_node_ports(&self, mut addresses: BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
        addresses.retain(|address| {
            self.networks
                .iter()
                .all(|networks| networks.node_ports.contains(*address))
        });

        addresses
    }

    /// Returns the frontends of the address families that pods have.
    fn served(&self, frontends: &[Frontend]) -> Vec<Frontend> {
        let families: BTreeSet<_> = self.networks.iter().map(|networks| networks.family).collect();

        frontends
            .iter()
            .filter(|frontend| families.contains(&frontend.family))
            .cloned()
            .collect()
    }

    /// Records changes in the ledger, and returns their commands.
    fn commands(&mut self, changes: &[FrontendChange]) -> Vec<IpvsCommand> {
        let mut transitions = Vec::new();
        let mut former_servers = BTreeMap::new();

        for change in changes {
            let mut old = self.objects(change.old.as_slice());
            let servers = std::mem::take(&mut old.servers);

            former_servers.extend(
                servers
                    .into_iter()
                    .map(|(key, server)| ((&change.service, key), server)),
            );

            transitions.push((&change.service, old, self.objects(change.new.as_slice())));
        }

        // A node port passes to another frontend when the Service's port changes. It keeps its connections.
        for (service, old, new) in &mut transitions {
            for key in new.servers.keys() {
                old.servers.extend(
                    former_servers
                        .remove(&(*service, *key))
                        .map(|server| (*key, server)),
                );
            }
        }

        // All other virtual servers are released before any is taken, because one can pass to another Service.
        let mut commands = Vec::new();

        for ((service, key), server) in former_servers {
            let released = IpvsObjects {
                servers: [(key, server)].into(),
                ..IpvsObjects::default()
            };

            commands.extend(self.ledger.change(service, &released, &IpvsObjects::default()));
        }

        // Removals are last, so that an address that passes to another port stays on the device.
        transitions.sort_by_key(|(_, _, new)| new.elements.is_empty());

        for (service, old, new) in transitions {
            commands.extend(self.ledger.change(service, &old, &new));
        }

        commands
    }

    fn rules(&self, changes: &[FrontendChange]) -> NftTransaction {
        let mut transaction = NftTransaction::new(TABLE);

        for networks in &self.networks {
            let [mut old, mut new]: [TableObjects; 2] = Default::default();

            for change in changes {
                old.merge(ipvs_exceptions(change.old.as_slice(), networks));
                new.merge(ipvs_exceptions(change.new.as_slice(), networks));
            }

            transaction.change(networks.family, &old, &new);
        }

        transaction
    }

    fn record_node_ports(
        &mut self,
        FrontendChange {
            service, key, new, ..
        }: &FrontendChange,
    ) {
        if new.iter().any(|frontend| frontend.port.node_port.is_some()) {
            self.node_port_services
                .insert((service.clone(), *key), self.served(new.as_slice()));
        } else {
            self.node_port_services.remove(&(service.clone(), *key));
        }
    }

    fn execute(&mut self, commands: &[IpvsCommand]) -> io::Result<()> {
        self.kernel.execute(commands)?;

        if self.ledger.draining().is_empty() {
            self.next_drain_check = None;
        } else {
            self.next_drain_check
                .get_or_insert_with(|| Instant::now() + DRAIN_CHECK_INTERVAL);
        }

        Ok(())
    }

    /// Moves the virtual servers of node ports to the node's current addresses.
    fn update_node_ports(&mut self) -> io::Result<()> {
        let node = self.kernel.node_addresses()?;
        let node = self.with_node_ports(node);
        let old = std::mem::replace(&mut self.node, node);

        if old == self.node {
            return Ok(());
        }

        let mut commands = Vec::new();

        for ((service, _), frontends) in &self.node_port_services {
            let old = objects(frontends, &old);
            let new = objects(frontends, &self.node);
            commands.extend(self.ledger.change(service, &old, &new));
        }

        self.execute(&commands)
    }

    fn update_node_sets(&mut self, transaction: &mut NftTransaction) -> io::Result<()> {
        self.node_sets
            .update(transaction, &self.networks, Some(self.kernel.device()))
    }

    fn remove_drained(&mut self) -> io::Result<()> {
        let mut commands = Vec::new();

        for (key, backends) in self.ledger.draining().clone() {
            let ended = self.kernel.idle_backends(key, &backends)?;
            commands.extend(self.ledger.drained(key, &ended));
        }

        self.next_drain_check = None;
        self.execute(&commands)
    }
}

impl Proxier for IpvsProxier {
    async fn reset(&mut self, fixed: &[Frontend], changes: &[FrontendChange]) -> io::Result<()> {
        self.kernel_state.begin_reset();

        // The last command may have failed because the device is gone.
        if !self.kernel.has_device()? {
            self.restore()?;
        }

        self.kernel.keep_idle_connections()?;
        self.node = self.kernel.node_addresses()?;
        self.node_port_services.clear();

        // An earlier run may have opened node ports at other addresses.
        let found = self.kernel.found(&self.node)?;
        self.kernel.apply_scheduler(&found)?;
        self.node = self.with_node_ports(self.node.clone());

        let wanted: Vec<Frontend> = fixed
            .iter()
            .chain(changes.iter().flat_map(|change| &change.new))
            .cloned()
            .collect();

        // The ledger counts the users of shared objects by frontend, as they are changed later.
        let compile = |one: &Frontend| (one.service.clone(), self.objects(std::slice::from_ref(one)));
        let compiled: Vec<(ServiceId, IpvsObjects)> = wanted.iter().map(compile).collect();
        let (ledger, commands) = IpvsLedger::new(found, &compiled);
        self.ledger = ledger;

        // The set elements are part of the script that creates the table, so that the rules never see empty sets.
        let (elements, commands): (Vec<IpvsCommand>, Vec<IpvsCommand>) = commands
            .into_iter()
            .partition(|command| matches!(command, IpvsCommand::AddElement(_)));

        let mut transaction = NftTransaction::new(TABLE);

        transaction.elements.extend(
            elements
                .iter()
                .filter_map(IpvsCommand::added_element)
                .map(|element| element.change(true)),
        );

        for networks in &self.networks {
            transaction.before.push_str(&base(networks));
            let new = ipvs_exceptions(&wanted, networks);
            transaction.change(networks.family, &TableObjects::default(), &new);

            transaction
                .after
                .push_str(&Nft.affinities(networks.family, &new).await?);
        }

        self.node_sets.forget();
        self.update_node_sets(&mut transaction)?;
        self.kernel.commit(&transaction).await?;
        self.execute(&commands)?;
        changes.iter().for_each(|change| self.record_node_ports(change));
        self.deleted_flows += delete_translated_flows(changes).await;
        self.kernel_state.confirm();
        Ok(())
    }

    async fn change(&mut self, changes: &[FrontendChange]) -> io::Result<()> {
        self.kernel_state.begin();
        let commands = self.commands(changes);
        changes.iter().for_each(|change| self.record_node_ports(change));

        let rules = self.rules(changes);
        self.kernel.commit(&rules).await?;
        self.execute(&commands)?;
        self.deleted_flows += delete_translated_flows(changes).await;
        self.kernel_state.confirm();
        Ok(())
    }

    async fn probe(&mut self) -> io::Result<()> {
        // This adds and removes a virtual server, and creates the dummy device if it is missing.
        drop(Ipvs::open()?);
        let script: String = self.networks.iter().map(base).collect();
        Nft.check(&script).await
    }

    async fn wait_for_work(&mut self) {
        let drain_check = async {
            match self.next_drain_check {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            }
        };

        tokio::select! {
            () = self.watch.changed() => self.node_changed = true,
            () = drain_check => {}
            () = tokio::time::sleep_until(self.next_audit) => {}
        }
    }

    async fn maintain(&mut self) -> io::Result<()> {
        self.kernel_state.begin();

        if self.next_audit <= Instant::now() {
            self.repair()?;
        }

        if std::mem::take(&mut self.node_changed) {
            let mut transaction = NftTransaction::new(TABLE);
            self.update_node_sets(&mut transaction)?;
            self.kernel.commit(&transaction).await?;
            self.update_node_ports()?;
        }

        if self.next_drain_check.is_some_and(|at| at <= Instant::now()) {
            self.remove_drained()?;
        }

        self.kernel_state.confirm();
        Ok(())
    }

    fn sent_bytes(&self) -> u64 {
        self.kernel.sent_bytes()
    }

    fn take_deleted_flows(&mut self) -> u64 {
        std::mem::take(&mut self.deleted_flows)
    }
}

/// IPVS ends the flows to its own removed backends, but not those that nftables has translated.
async fn delete_translated_flows(changes: &[FrontendChange]) -> u64 {
    let is_translated = |frontend: &Frontend| frontend.foreign().next().is_some() || frontend.external_local;

    let translated = changes
        .iter()
        .filter(|change| change.old.iter().chain(&change.new).any(is_translated));

    let backends = udp_backends(translated);
    delete_flows(backends).await
}
