//! Records the IPVS objects that the kernel has for all Services, and computes the commands for a change of one
//! Service.
//!
//! Services share objects: several Services can have the same external address, and one pod can be a backend of many
//! Services. The ledger counts the users of each shared object, so that the cost of a change depends only on what
//! changes and not on the number of other Services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::{IpvsObjects, SetElement, VirtualServer, VirtualServerKey};
use crate::model::{CHECKED_SIZE_MAX, Protocol, ServiceId};

/// One command to the kernel. If commands are executed in order, every packet in between is forwarded, rejected or
/// dropped as before or as after the whole change, and never reaches a program on the node itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IpvsCommand {
    /// Adds a set element for the nftables rules.
    AddElement(SetElement),
    /// Creates a virtual server without backends.
    AddServer(VirtualServerKey, VirtualServer),
    /// Changes the affinity of a virtual server. The backends in [`VirtualServer`] are ignored.
    EditServer(VirtualServerKey, VirtualServer),
    /// Adds a backend that gets new connections.
    AddBackend(VirtualServerKey, SocketAddr),
    /// Gives new connections to a backend that was being drained.
    ReviveBackend(VirtualServerKey, SocketAddr),
    /// Lets a backend keep its connections but gives it no new ones.
    DrainBackend(VirtualServerKey, SocketAddr),
    /// Removes a backend.
    RemoveBackend(VirtualServerKey, SocketAddr),
    /// Assigns an address to the dummy device, so that the node accepts packets to it.
    AddAddress(IpAddr),
    /// Removes an address from the dummy device.
    RemoveAddress(IpAddr),
    /// Removes a virtual server with its backends.
    RemoveServer(VirtualServerKey),
    /// Removes a set element.
    RemoveElement(SetElement),
}

impl IpvsCommand {
    /// Returns the element that this command adds, if it is [`IpvsCommand::AddElement`].
    pub fn added_element(&self) -> Option<SetElement> {
        match self {
            Self::AddElement(element) => Some(*element),
            _ => None,
        }
    }
}

/// The objects of an earlier run that the kernel still has.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct InstalledObjects {
    /// The virtual servers, each with its active backends and with those that are being drained.
    pub servers: BTreeMap<VirtualServerKey, (VirtualServer, BTreeSet<SocketAddr>)>,
    /// The addresses of the dummy device.
    pub addresses: BTreeSet<IpAddr>,
}

/// The objects that the kernel has for all Services.
#[derive(Debug, Default)]
pub struct IpvsLedger {
    addresses: BTreeMap<IpAddr, usize>,
    elements: BTreeMap<SetElement, usize>,
    owners: BTreeMap<VirtualServerKey, ServiceId>,
    draining: BTreeMap<VirtualServerKey, BTreeSet<SocketAddr>>,
}

impl IpvsLedger {
    /// Returns the ledger for the given Services, and the commands that turn the objects of an earlier run into theirs.
    /// Objects in both sets are not touched, so that a restart of the proxy interrupts no connection. The nftables sets
    /// are expected to be empty.
    pub fn new(found: InstalledObjects, wanted: &[(ServiceId, IpvsObjects)]) -> (Self, Vec<IpvsCommand>) {
        let mut ledger = Self::default();
        let mut whole = IpvsObjects::default();

        for (service, objects) in wanted {
            ledger.count(service, objects, &mut whole);
        }

        let mut existing = IpvsObjects {
            addresses: found.addresses,
            ..IpvsObjects::default()
        };

        for (key, (server, mut draining)) in found.servers {
            draining.retain(|backend| !server.backends.contains(backend));

            if whole.servers.contains_key(&key) && !draining.is_empty() {
                ledger.draining.insert(key, draining);
            }

            existing.servers.insert(key, server);
        }

        assert_eq!(
            ledger.owners.len(),
            whole.servers.len(),
            "every virtual server has one owner"
        );

        assert_eq!(
            ledger.addresses.len(),
            whole.addresses.len(),
            "every address has users"
        );

        assert_eq!(
            ledger.elements.len(),
            whole.elements.len(),
            "every set element has users"
        );

        let commands = ledger.commands(&existing, &whole);

        if cfg!(debug_assertions) {
            ledger.check();
        }

        (ledger, commands)
    }

    /// Counts the objects of one Service and adds them to `whole`.
    fn count(&mut self, service: &ServiceId, objects: &IpvsObjects, whole: &mut IpvsObjects) {
        for (key, server) in &objects.servers {
            if !self.owners.contains_key(key) {
                self.owners.insert(*key, service.clone());
                whole.servers.insert(*key, server.clone());
            }
        }

        for address in &objects.addresses {
            *self.addresses.entry(*address).or_default() += 1;
            whole.addresses.insert(*address);
        }

        for element in &objects.elements {
            *self.elements.entry(*element).or_default() += 1;
            whole.elements.insert(*element);
        }
    }

    /// Records that a Service needs the objects `new` instead of `old`, and returns the commands for that.
    pub fn change(&mut self, service: &ServiceId, old: &IpvsObjects, new: &IpvsObjects) -> Vec<IpvsCommand> {
        let mut from = IpvsObjects::default();
        let mut to = IpvsObjects::default();

        // Of several Services that want the same address and port, the first one owns the virtual server. Another one
        // gets it at its own next change after the owner has released it.
        for (key, server) in old
            .servers
            .iter()
            .filter(|(key, _)| self.owners.get(key) == Some(service))
        {
            from.servers.insert(*key, server.clone());
        }

        for key in from.servers.keys() {
            self.owners.remove(key);
        }

        for (key, server) in new
            .servers
            .iter()
            .filter(|(key, _)| !self.owners.contains_key(key))
        {
            to.servers.insert(*key, server.clone());
        }

        self.owners
            .extend(to.servers.keys().map(|key| (*key, service.clone())));

        (to.addresses, from.addresses) = recount(&mut self.addresses, &old.addresses, &new.addresses);
        (to.elements, from.elements) = recount(&mut self.elements, &old.elements, &new.elements);
        let commands = self.commands(&from, &to);

        if cfg!(debug_assertions) && self.is_small() {
            self.check();
        }

        commands
    }

    fn is_small(&self) -> bool {
        let sizes = [self.addresses.len(), self.elements.len(), self.draining.len()];
        sizes.iter().all(|size| *size <= CHECKED_SIZE_MAX)
    }

    /// Asserts the invariants. It takes time in proportion to the whole ledger.
    fn check(&self) {
        for (address, users) in &self.addresses {
            assert!(*users > 0, "an address has a user: {address}");
        }

        for (element, users) in &self.elements {
            assert!(*users > 0, "a set element has a user: {element:?}");
        }

        for (key, backends) in &self.draining {
            assert!(
                self.owners.contains_key(key),
                "a virtual server that drains backends has an owner: {key:?}"
            );
            assert!(
                !backends.is_empty(),
                "a virtual server that drains nothing has no entry: {key:?}"
            );
        }
    }

    /// The backends that are being drained. The caller has to check regularly whether their connections have ended.
    pub fn draining(&self) -> &BTreeMap<VirtualServerKey, BTreeSet<SocketAddr>> {
        &self.draining
    }

    /// Returns the commands that remove those drained backends of a virtual server that have no connections any more.
    pub fn drained(&mut self, key: VirtualServerKey, backends: &BTreeSet<SocketAddr>) -> Vec<IpvsCommand> {
        let Some(draining) = self.draining.get_mut(&key) else {
            return Vec::new();
        };

        let ended: Vec<SocketAddr> = draining.intersection(backends).copied().collect();
        draining.retain(|backend| !backends.contains(backend));

        if draining.is_empty() {
            self.draining.remove(&key);
        }

        ended
            .into_iter()
            .map(|backend| IpvsCommand::RemoveBackend(key, backend))
            .collect()
    }

    fn commands(&mut self, from: &IpvsObjects, to: &IpvsObjects) -> Vec<IpvsCommand> {
        let mut commands = Vec::new();

        commands.extend(
            to.elements
                .difference(&from.elements)
                .copied()
                .map(IpvsCommand::AddElement),
        );

        for (key, server) in &to.servers {
            match from.servers.get(key) {
                None => commands.push(IpvsCommand::AddServer(*key, server.clone())),
                Some(old) if old.affinity != server.affinity => {
                    commands.push(IpvsCommand::EditServer(*key, server.clone()));
                }
                Some(_) => {}
            }

            let no_server = VirtualServer::default();

            self.backends(
                &mut commands,
                *key,
                from.servers.get(key).unwrap_or(&no_server),
                server,
            );
        }

        commands.extend(
            to.addresses
                .difference(&from.addresses)
                .copied()
                .map(IpvsCommand::AddAddress),
        );

        commands.extend(
            from.addresses
                .difference(&to.addresses)
                .copied()
                .map(IpvsCommand::RemoveAddress),
        );

        for key in from.servers.keys().filter(|key| !to.servers.contains_key(key)) {
            assert!(
                !self.owners.contains_key(key),
                "a virtual server is removed only if no Service owns it"
            );

            self.draining.remove(key);
            commands.push(IpvsCommand::RemoveServer(*key));
        }

        commands.extend(
            from.elements
                .difference(&to.elements)
                .copied()
                .map(IpvsCommand::RemoveElement),
        );

        commands
    }

    fn backends(
        &mut self,
        commands: &mut Vec<IpvsCommand>,
        key: VirtualServerKey,
        old: &VirtualServer,
        new: &VirtualServer,
    ) {
        assert!(
            self.owners.contains_key(&key),
            "a virtual server that has backends is owned by a Service"
        );

        let draining = self.draining.entry(key).or_default();

        for backend in new.backends.difference(&old.backends) {
            commands.push(if draining.remove(backend) {
                IpvsCommand::ReviveBackend(key, *backend)
            } else {
                IpvsCommand::AddBackend(key, *backend)
            });
        }

        for backend in old.backends.difference(&new.backends) {
            // Only TCP connections have an end to wait for. The next datagram of a UDP flow must go to another backend.
            commands.push(if key.protocol == Protocol::Tcp {
                draining.insert(*backend);
                IpvsCommand::DrainBackend(key, *backend)
            } else {
                IpvsCommand::RemoveBackend(key, *backend)
            });
        }

        assert!(
            draining.is_disjoint(&new.backends),
            "a backend that is being drained gets no new connections"
        );

        if draining.is_empty() {
            self.draining.remove(&key);
        }
    }
}

/// Decrements the counts of `old` and increments those of `new`. Returns the objects that got their first user and
/// those that lost their last one.
fn recount<T: Ord + Copy>(
    counts: &mut BTreeMap<T, usize>,
    old: &BTreeSet<T>,
    new: &BTreeSet<T>,
) -> (BTreeSet<T>, BTreeSet<T>) {
    let mut added = BTreeSet::new();
    let mut removed = BTreeSet::new();

    for object in new.difference(old) {
        let count = counts.entry(*object).or_default();
        *count += 1;

        if *count == 1 {
            added.insert(*object);
        }
    }

    for object in old.difference(new) {
        let count = counts
            .get_mut(object)
            .expect("an object is counted while a Service needs it");

        *count -= 1;

        if *count == 0 {
            counts.remove(object);
            removed.insert(*object);
        }
    }

    (added, removed)
}

#[cfg(test)]
mod tests;
