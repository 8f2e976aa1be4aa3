//! The nodes of the cluster, as far as their resolvers are concerned.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound::{Excluded, Included, Unbounded};

use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::Notify;

use crate::model::IpRange;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ResolverNode {
    pub(crate) internal_addresses: Vec<IpAddr>,
    pub(crate) pod_ranges: Vec<IpRange>,
    pub(crate) is_ready: bool,
    /// Whether packets between its pods and those of other nodes are encrypted.
    pub(crate) encrypts: bool,
}

/// What the proxy tells the fallback.
#[derive(Debug, Default)]
pub(crate) struct ResolverNodes {
    table: RwLock<NodeTable>,
    pub(super) changed: Notify,
    /// The proxy has replaced the table of Services, and with it the rules of the fallback.
    pub(crate) table_replaced: Notify,
}

#[derive(Debug, Default)]
pub(super) struct NodeTable {
    nodes: BTreeMap<String, ResolverNode>,
    ready: BTreeSet<String>,
    /// Two nodes can have the same address.
    addresses: BTreeSet<(IpAddr, String)>,
}

impl ResolverNodes {
    /// Adds or replaces a node; `None` removes it.
    pub(crate) fn set(&self, name: &str, node: Option<ResolverNode>) {
        let mut table = self.table.write();

        if table.get(name) != node.as_ref() {
            table.set(name, node);
            self.changed.notify_one();
        }
    }

    /// Forgets all nodes, before they are listed again.
    pub(crate) fn clear(&self) {
        *self.table.write() = NodeTable::default();
    }

    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        let table = self.read();
        let next = table.addresses.range((address, String::new())..).next();
        next.is_some_and(|(found, _)| *found == address)
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, NodeTable> {
        self.table.read()
    }
}

impl NodeTable {
    pub(super) fn get(&self, name: &str) -> Option<&ResolverNode> {
        self.nodes.get(name)
    }

    /// The names of the ready nodes in a circle that begins after `name`.
    pub(super) fn ready_after<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a String> + use<'a> {
        let later = self.ready.range::<str, _>((Excluded(name), Unbounded));
        let earlier = self.ready.range::<str, _>((Unbounded, Included(name)));
        later.chain(earlier)
    }

    pub(super) fn set(&mut self, name: &str, node: Option<ResolverNode>) {
        let former = self.nodes.remove(name).unwrap_or_default();
        self.ready.remove(name);

        for address in former.internal_addresses {
            self.addresses.remove(&(address, name.to_owned()));
        }

        let Some(node) = node else { return };

        for address in &node.internal_addresses {
            self.addresses.insert((*address, name.to_owned()));
        }

        if node.is_ready {
            self.ready.insert(name.to_owned());
        }

        self.nodes.insert(name.to_owned(), node);
    }
}
