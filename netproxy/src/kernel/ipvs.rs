//! Programs IPVS over netlink: virtual servers over generic netlink, addresses over rtnetlink and set elements over
//! nfnetlink. Everything else of nftables is done with the `nft` program.
//!
//! Upstream: `pkg/proxy/ipvs/util`.

mod audit;
mod servers;

use servers::{IpvsFamilyId, VirtualServerState};

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

use nix::libc::{NETLINK_GENERIC, NETLINK_ROUTE};

use super::addresses::{self, DeviceIndex, is_link_local};
use super::netlink::{Netlink, NetlinkRequest};
use super::settings;
use super::tables::{ELEMENTS_MAX, NftTables};
use crate::compile::ipvs::{DEVICE, InstalledObjects, IpvsCommand, VirtualServerKey};
use crate::compile::nftables::{NftTransaction, TABLE};
use crate::settings::IpvsScheduler;

/// Kernel settings of the network namespace that Services need.
const SETTINGS: [(&str, &str); 3] = [
    // Connection tracking has to see IPVS's packets, so that nftables can rewrite their source address.
    ("net/ipv4/vs/conntrack", "1"),
    // Packets of a UDP flow whose backend was removed go to another backend.
    ("net/ipv4/vs/expire_nodest_conn", "1"),
    // Clients lose their affinity to a backend that is being drained.
    ("net/ipv4/vs/expire_quiescent_template", "1"),
];

/// The IPVS of one network namespace.
#[derive(Debug)]
pub struct Ipvs {
    generic: Netlink,
    route: Netlink,
    tables: NftTables,
    family: IpvsFamilyId,
    scheduler: IpvsScheduler,
    device: DeviceIndex,
    expected: audit::ExpectedObjects,
}

impl Ipvs {
    /// Prepares IPVS in the network namespace of the calling thread.
    ///
    /// # Errors
    /// The kernel does not support IPVS or dummy devices, or rejected a request.
    pub fn open() -> io::Result<Self> {
        Self::open_with(IpvsScheduler::default())
    }

    /// Like [`Self::open`], for virtual servers with this scheduler.
    pub(crate) fn open_with(scheduler: IpvsScheduler) -> io::Result<Self> {
        if !settings::shows_input_device() {
            return Err(io::Error::other("NetworkPolicies with IPVS need Linux 5.5"));
        }

        let mut generic = Netlink::open(NETLINK_GENERIC)?;
        let family = IpvsFamilyId::find(&mut generic)?;

        family
            .change(&mut generic, scheduler, &audit::trial())
            .map_err(|error| {
                io::Error::new(
                    error.kind(),
                    format!("the kernel module ip_vs_{scheduler} is not available: {error}"),
                )
            })?;

        let mut route = Netlink::open(NETLINK_ROUTE)?;
        let device = addresses::ensure_device(&mut route, DEVICE)?;

        for (name, value) in SETTINGS {
            std::fs::write(format!("/proc/sys/{name}"), value)
                .map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
        }

        settings::tune_connection_reuse();

        Ok(Self {
            generic,
            route,
            tables: NftTables::open()?,
            family,
            scheduler,
            device,
            expected: audit::ExpectedObjects::default(),
        })
    }

    /// Returns whether the network namespace of the calling thread contains the dummy device of an earlier run.
    ///
    /// # Errors
    /// The kernel rejected the request.
    pub fn has_leftovers() -> io::Result<bool> {
        let mut route = Netlink::open(NETLINK_ROUTE)?;
        addresses::find_device(&mut route, DEVICE).map(|device| device.is_some())
    }

    /// Lets IPVS remember an idle connection for as long as connection tracking does, on which nftables mode relies. By itself,
    /// IPVS forgets it after 15 minutes, long before the first keepalive of TCP.
    pub(crate) fn keep_idle_connections(&mut self) -> io::Result<()> {
        self.family
            .raise_timeouts(&mut self.generic, settings::tracking_timeouts())
    }

    /// Returns the number of bytes sent.
    pub fn sent_bytes(&self) -> u64 {
        self.generic.sent_bytes() + self.route.sent_bytes() + self.tables.sent_bytes()
    }

    /// The dummy device that has the Services' addresses.
    pub fn device(&self) -> DeviceIndex {
        self.device
    }

    /// Returns the addresses of this node that clients can send to, without those of Services.
    ///
    /// # Errors
    /// The kernel rejected the request.
    pub fn node_addresses(&mut self) -> io::Result<BTreeSet<IpAddr>> {
        let all = addresses::list(&mut self.route)?;

        // The node that holds the address of a load balancer has it on its network card too.
        let of_services: BTreeSet<IpAddr> = all
            .iter()
            .filter(|(device, _)| *device == self.device)
            .map(|(_, address)| *address)
            .collect();

        let is_usable = |address: &IpAddr| {
            !of_services.contains(address) && !address.is_loopback() && !is_link_local(*address)
        };

        Ok(all
            .into_iter()
            .map(|(_, address)| address)
            .filter(is_usable)
            .collect())
    }

    /// Returns the objects of an earlier run: the addresses of the dummy device, and the virtual servers with the mark of the
    /// proxy. Those of earlier versions are recognized by being at these addresses or at node ports.
    ///
    /// # Errors
    /// The kernel rejected a request.
    pub fn found(&mut self, node: &BTreeSet<IpAddr>) -> io::Result<InstalledObjects> {
        let all = addresses::list(&mut self.route)?;

        let own = all
            .into_iter()
            .filter(|(device, address)| *device == self.device && !is_link_local(*address));

        let mut found = InstalledObjects {
            addresses: own.map(|(_, address)| address).collect(),
            ..InstalledObjects::default()
        };

        for (
            key,
            VirtualServerState {
                affinity, is_marked, ..
            },
        ) in self.family.servers(&mut self.generic)?
        {
            let at = key.address;
            let node_port = NODE_PORTS.contains(&at.port()) && node.contains(&at.ip());

            if !is_marked && !found.addresses.contains(&at.ip()) && !node_port {
                continue;
            }

            let mut server = crate::compile::ipvs::VirtualServer {
                affinity,
                ..Default::default()
            };

            let mut draining = BTreeSet::new();

            for backend in self.family.backends(&mut self.generic, key)? {
                let kept = if backend.weight == 0 {
                    &mut draining
                } else {
                    &mut server.backends
                };

                kept.insert(backend.address);
            }

            found.servers.insert(key, (server, draining));
        }

        self.expected = audit::ExpectedObjects::of(&found);
        Ok(found)
    }

    /// Changes the scheduler of the virtual servers of an earlier run that had another one. They keep their connections.
    pub(crate) fn apply_scheduler(&mut self, found: &InstalledObjects) -> io::Result<()> {
        let mut commands = Vec::new();

        for (key, state) in self.family.servers(&mut self.generic)? {
            if state.scheduler != Some(self.scheduler)
                && let Some((server, _)) = found.servers.get(&key)
            {
                commands.push(IpvsCommand::EditServer(key, server.clone()));
            }
        }

        self.execute(&commands)
    }

    /// Executes commands in order.
    ///
    /// # Errors
    /// The kernel rejected a command. Later commands may have been executed.
    pub fn execute(&mut self, commands: &[IpvsCommand]) -> io::Result<()> {
        commands.iter().for_each(|command| self.expected.record(command));

        for commands in commands.chunk_by(|one, next| Channel::of(one) == Channel::of(next)) {
            match Channel::of(&commands[0]) {
                Channel::Elements => self.change_elements(commands)?,
                Channel::Servers => self.family.change(&mut self.generic, self.scheduler, commands)?,
                Channel::Addresses => self.change_addresses(commands)?,
            }
        }

        Ok(())
    }

    fn change_elements(&mut self, commands: &[IpvsCommand]) -> io::Result<()> {
        let changes = commands.iter().map(|command| match command {
            IpvsCommand::AddElement(element) => element.change(true),
            IpvsCommand::RemoveElement(element) => element.change(false),
            other => unreachable!("{other:?} does not change an element"),
        });

        changes
            .collect::<Vec<_>>()
            .chunks(ELEMENTS_MAX)
            .try_for_each(|changes| self.tables.change_elements(TABLE, changes))
    }

    /// Changes the nftables table.
    ///
    /// # Errors
    /// The transaction was rejected; nothing was changed.
    pub async fn commit(&mut self, transaction: &NftTransaction) -> io::Result<()> {
        self.tables.commit(transaction).await
    }

    /// Returns those of the given backends that have no connections or do not exist any more.
    ///
    /// # Errors
    /// The kernel rejected the request.
    pub fn idle_backends(
        &mut self,
        key: VirtualServerKey,
        backends: &BTreeSet<SocketAddr>,
    ) -> io::Result<BTreeSet<SocketAddr>> {
        let present = self.family.backends(&mut self.generic, key)?;

        let busy: BTreeSet<SocketAddr> = present
            .iter()
            .filter(|backend| backend.connections > 0)
            .map(|backend| backend.address)
            .collect();

        Ok(backends.difference(&busy).copied().collect())
    }

    /// Removes the virtual servers of all Services and the dummy device.
    ///
    /// # Errors
    /// The kernel rejected a request.
    pub fn remove_all(mut self) -> io::Result<()> {
        let node = self.node_addresses()?;
        let found = self.found(&node)?;
        let commands: Vec<IpvsCommand> = found.servers.into_keys().map(IpvsCommand::RemoveServer).collect();
        self.execute(&commands)?;
        addresses::remove_device(&mut self.route, self.device)
    }

    fn change_addresses(&mut self, commands: &[IpvsCommand]) -> io::Result<()> {
        let requests: Vec<NetlinkRequest> = commands
            .iter()
            .map(|command| match command {
                IpvsCommand::AddAddress(address) => addresses::add(self.device, *address),
                IpvsCommand::RemoveAddress(address) => addresses::remove(self.device, *address),
                other => unreachable!("{other:?} does not change an address"),
            })
            .collect();

        let outcomes = self.route.send_requests(&requests)?;

        check(commands, outcomes, |_| {
            &[nix::libc::EEXIST, nix::libc::EADDRNOTAVAIL]
        })
    }
}

/// The range of node ports in the versions that did not mark their virtual servers.
const NODE_PORTS: std::ops::RangeInclusive<u16> = 30_000..=32_767;

/// The netlink socket that a command is sent to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Channel {
    Elements,
    Servers,
    Addresses,
}

impl Channel {
    fn of(command: &IpvsCommand) -> Self {
        match command {
            IpvsCommand::AddElement(_) | IpvsCommand::RemoveElement(_) => Self::Elements,
            IpvsCommand::AddAddress(_) | IpvsCommand::RemoveAddress(_) => Self::Addresses,
            IpvsCommand::AddServer(..)
            | IpvsCommand::EditServer(..)
            | IpvsCommand::RemoveServer(_)
            | IpvsCommand::AddBackend(..)
            | IpvsCommand::ReviveBackend(..)
            | IpvsCommand::DrainBackend(..)
            | IpvsCommand::RemoveBackend(..) => Self::Servers,
        }
    }
}

/// Returns the first error, except for those that `expected_errors` lists for a command because they mean that the
/// kernel already has the desired state.
fn check(
    commands: &[IpvsCommand],
    outcomes: Vec<io::Result<()>>,
    expected_errors: fn(&IpvsCommand) -> &'static [i32],
) -> io::Result<()> {
    assert_eq!(
        commands.len(),
        outcomes.len(),
        "the kernel's response to every command is known"
    );

    for (command, outcome) in commands.iter().zip(outcomes) {
        if let Err(error) = outcome
            && error
                .raw_os_error()
                .is_none_or(|code| !expected_errors(command).contains(&code))
        {
            return Err(io::Error::new(
                error.kind(),
                format!("the kernel rejected {command:?}: {error}"),
            ));
        }
    }

    Ok(())
}
