//! Finds and restores the virtual servers, backends and addresses that another program has removed, as `ipvsadm --clear` does.
//!
//! The kernel reports no changes of IPVS. Each check therefore reads a limited number of virtual servers, and the next one
//! continues after them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::Bound;

use super::super::addresses;
use super::{Ipvs, SETTINGS};
use crate::compile::ipvs::{DEVICE, InstalledObjects, IpvsCommand, VirtualServer, VirtualServerKey};
use crate::model::Protocol;

/// The number of virtual servers that one check reads.
const SERVERS_PER_CHECK: usize = 500;

/// What the kernel has, unless another program has changed it. Backends that are being drained are left out.
#[derive(Debug, Default)]
pub(super) struct ExpectedObjects {
    servers: BTreeMap<VirtualServerKey, VirtualServer>,
    addresses: BTreeSet<IpAddr>,
    /// The last virtual server of the last check, if others follow it.
    checked: Option<VirtualServerKey>,
}

impl ExpectedObjects {
    pub(super) fn of(found: &InstalledObjects) -> Self {
        let servers = found
            .servers
            .iter()
            .map(|(key, (server, _))| (*key, server.clone()))
            .collect();

        Self {
            servers,
            addresses: found.addresses.clone(),
            checked: None,
        }
    }

    pub(super) fn record(&mut self, command: &IpvsCommand) {
        match command {
            IpvsCommand::AddServer(key, server) | IpvsCommand::EditServer(key, server) => {
                self.servers.entry(*key).or_default().affinity = server.affinity;
            }
            IpvsCommand::RemoveServer(key) => drop(self.servers.remove(key)),
            IpvsCommand::AddBackend(key, backend) | IpvsCommand::ReviveBackend(key, backend) => {
                self.servers.entry(*key).or_default().backends.insert(*backend);
            }
            IpvsCommand::DrainBackend(key, backend) | IpvsCommand::RemoveBackend(key, backend) => {
                if let Some(server) = self.servers.get_mut(key) {
                    server.backends.remove(backend);
                }
            }
            IpvsCommand::AddAddress(address) => self.addresses.extend([*address]),
            IpvsCommand::RemoveAddress(address) => {
                self.addresses.remove(address);
            }
            IpvsCommand::AddElement(_) | IpvsCommand::RemoveElement(_) => {}
        }
    }
}

impl Ipvs {
    /// Whether the dummy device is the one that was opened.
    pub(crate) fn has_device(&mut self) -> io::Result<bool> {
        Ok(addresses::find_device(&mut self.route, DEVICE)? == Some(self.device))
    }

    /// Checks the device, the settings and the next virtual servers; with the first of them also the addresses.
    pub(crate) fn is_whole(&mut self) -> io::Result<bool> {
        let is_set = |(name, value): &(&str, &str)| {
            std::fs::read_to_string(format!("/proc/sys/{name}")).is_ok_and(|present| present.trim() == *value)
        };

        if !self.has_device()? || !SETTINGS.iter().all(is_set) {
            return Ok(false);
        }

        let checked = self.expected.checked.take();

        if checked.is_none()
            && !self
                .expected
                .addresses
                .is_subset(&addresses::list_of(self.device)?.into_iter().collect())
        {
            return Ok(false);
        }

        let rest = self.expected.servers.range((
            checked.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        ));

        for (count, (key, server)) in (1..=SERVERS_PER_CHECK).zip(rest) {
            // A missing virtual server has no backends.
            let present = self.family.backends(&mut self.generic, *key)?;

            let active = present
                .iter()
                .filter(|backend| backend.weight > 0)
                .map(|backend| backend.address);

            if !server.backends.is_subset(&active.collect()) {
                return Ok(false);
            }

            self.expected.checked = (count == SERVERS_PER_CHECK).then_some(*key);
        }

        Ok(true)
    }

    /// Creates everything that is missing. What exists keeps its connections.
    pub(crate) fn restore(&mut self) -> io::Result<()> {
        self.device = Self::open()?.device;
        addresses::enable(&mut self.route, self.device)?;
        let mut commands = Vec::new();

        for (key, server) in &self.expected.servers {
            commands.push(IpvsCommand::AddServer(*key, server.clone()));

            let both = |backend: &SocketAddr| {
                [
                    IpvsCommand::AddBackend(*key, *backend),
                    IpvsCommand::ReviveBackend(*key, *backend),
                ]
            };

            commands.extend(server.backends.iter().flat_map(both));
        }

        commands.extend(
            self.expected
                .addresses
                .iter()
                .copied()
                .map(IpvsCommand::AddAddress),
        );

        self.execute(&commands)
    }
}

/// The commands that fail if the kernel has IPVS without its scheduler, which is another module. The address is reserved for
/// documentation, and no packet is sent to it.
pub(super) fn trial() -> [IpvsCommand; 2] {
    let key = VirtualServerKey {
        protocol: Protocol::Tcp,
        address: SocketAddr::from(([192, 0, 2, 0], 9)),
    };

    [
        IpvsCommand::AddServer(key, VirtualServer::default()),
        IpvsCommand::RemoveServer(key),
    ]
}
