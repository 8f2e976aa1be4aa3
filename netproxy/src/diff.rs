//! Computes which Services changed. This module is pure and does not know how the kernel is programmed: each compiler
//! turns a change into its own transaction.
//!
//! Upstream: `pkg/proxy`, `pkg/proxy/conntrack`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::model::{Backends, Frontend, Protocol, ServiceId};

/// The change of one Service. An empty list means that the Service has no frontends.
#[derive(Debug, PartialEq, Eq)]
pub struct Change {
    /// The Service that changed.
    pub service: ServiceId,
    /// The frontends that the kernel has.
    pub old: Vec<Frontend>,
    /// The frontends that the kernel must have.
    pub new: Vec<Frontend>,
}

/// The frontends that the kernel has accepted.
#[derive(Debug, Default)]
pub struct Applied {
    frontends: BTreeMap<ServiceId, Vec<Frontend>>,
}

impl Applied {
    /// Returns the changes of those `dirty` Services that differ from what the kernel has; `frontends` computes the new
    /// state of one.
    pub fn changes(
        &self,
        dirty: &BTreeSet<ServiceId>,
        frontends: impl Fn(&ServiceId) -> Vec<Frontend>,
    ) -> Vec<Change> {
        dirty
            .iter()
            .map(|service| Change {
                service: service.clone(),
                old: self.of(service),
                new: frontends(service),
            })
            .filter(|change| change.old != change.new)
            .collect()
    }

    /// The frontends of a Service that the kernel has.
    pub fn of(&self, service: &ServiceId) -> Vec<Frontend> {
        self.frontends.get(service).cloned().unwrap_or_default()
    }

    /// Records changes that the kernel has accepted.
    pub fn record(&mut self, changes: Vec<Change>) {
        for change in changes {
            let recorded = self.frontends.get(&change.service).map(Vec::as_slice).unwrap_or_default();
            assert_eq!(recorded, change.old, "a change starts from the frontends that the kernel has");
            if change.new.is_empty() {
                self.frontends.remove(&change.service);
            } else {
                self.frontends.insert(change.service, change.new);
            }
        }
    }
}

/// Selects UDP flows in the connection tracking table whose packets would still go to a removed backend.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StaleFlow {
    /// The address that clients use; `None` for flows to a node port.
    pub frontend: Option<SocketAddr>,
    /// The node port; `None` for flows to an address of the Service.
    pub node_port: Option<u16>,
    /// The removed backend; `None` selects flows from the time when the Service had no backend.
    pub backend: Option<SocketAddr>,
}

/// Returns the UDP flows to delete. UDP connections have no end, so the kernel would keep sending a client's packets to
/// a removed backend, or keep rejecting them after the Service got its first backend.
pub fn stale_flows(change: &Change) -> Vec<StaleFlow> {
    let (old, new, mut flows) = (targets(&change.old), targets(&change.new), Vec::new());
    for (flow, backends) in &old {
        let gone = backends.iter().filter(|backend| new.get(flow).is_none_or(|kept| !kept.contains(backend)));
        flows.extend(gone.map(|backend| StaleFlow { backend: Some(*backend), ..flow.clone() }));
    }
    // After a restart, all Services look new, and their flows are valid.
    flows.extend(new.into_keys().filter(|flow| !old.contains_key(flow) && !change.old.is_empty()));
    flows
}

/// The addresses and node ports of UDP that have backends.
fn targets(frontends: &[Frontend]) -> BTreeMap<StaleFlow, BTreeSet<SocketAddr>> {
    let mut targets = BTreeMap::<_, BTreeSet<_>>::new();
    for frontend in frontends.iter().filter(|frontend| frontend.port.protocol == Protocol::Udp) {
        let Frontend { port, cluster, external, internal, outside, anywhere, .. } = frontend;
        for (addresses, node_port, backends) in [
            (cluster, None, internal),
            (external, port.node_port, outside),
            (external, port.node_port, anywhere),
        ] {
            let Backends::To(backends) = backends else { continue };
            let addresses =
                addresses.iter().map(|address| (Some(SocketAddr::new(*address, port.port)), None));
            for (frontend, node_port) in addresses.chain(node_port.map(|port| (None, Some(port)))) {
                targets.entry(StaleFlow { frontend, node_port, backend: None }).or_default().extend(backends);
            }
        }
    }
    targets
}
