//! Computes which Services changed. This module is pure and does not know how the kernel is programmed: each compiler
//! turns a change into its own transaction.
//!
//! Upstream: `pkg/proxy`, `pkg/proxy/conntrack`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::model::{Frontend, FrontendBackends, IpFamily, Protocol, ServiceId};

/// Identifies a frontend within its Service.
pub type FrontendKey = (IpFamily, Protocol, u16);

/// The change of one frontend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FrontendChange {
    /// The Service that changed.
    pub service: ServiceId,
    /// Its frontend that changed.
    pub key: FrontendKey,
    /// The frontend that the kernel has.
    pub old: Option<Frontend>,
    /// The frontend that the kernel must have.
    pub new: Option<Frontend>,
}

/// The frontends that the kernel has accepted.
#[derive(Debug, Default)]
pub struct AppliedFrontends {
    frontends: BTreeMap<(ServiceId, FrontendKey), Frontend>,
    without_local: WithoutLocalBackends,
}

/// The number of frontends with the traffic policy `Local` whose backends are all on other nodes.
#[derive(Debug, Default, Clone, Copy)]
pub struct WithoutLocalBackends {
    /// By `internalTrafficPolicy`.
    pub internal: u64,
    /// By `externalTrafficPolicy`.
    pub external: u64,
}

impl WithoutLocalBackends {
    fn replace(&mut self, old: Option<&Frontend>, new: Option<&Frontend>) {
        let dropping = |backends: &FrontendBackends| u64::from(*backends == FrontendBackends::Drop);

        if let Some(new) = new {
            self.internal += dropping(&new.internal);
            self.external += dropping(&new.outside);
        }

        if let Some(old) = old {
            self.internal -= dropping(&old.internal);
            self.external -= dropping(&old.outside);
        }
    }
}

impl AppliedFrontends {
    /// Returns the changes of those `dirty` Services that differ from what the kernel has; `frontends` computes the new
    /// state of one.
    pub fn changes(
        &self,
        dirty: &BTreeSet<ServiceId>,
        frontends: impl Fn(&ServiceId) -> Vec<Frontend>,
    ) -> Vec<FrontendChange> {
        dirty
            .iter()
            .flat_map(|service| self.changes_of(service, frontends(service)))
            .collect()
    }

    /// Returns the changes that give one Service these frontends.
    pub fn changes_of(&self, service: &ServiceId, frontends: Vec<Frontend>) -> Vec<FrontendChange> {
        let mut left: BTreeMap<_, _> = self.of(service).map(|old| (key(old), old)).collect();
        let mut changes = Vec::new();

        let mut add = |key, old: Option<&Frontend>, new| {
            changes.push(FrontendChange {
                service: service.clone(),
                key,
                old: old.cloned(),
                new,
            });
        };

        for new in frontends {
            let old = left.remove(&key(&new));

            if old != Some(&new) {
                add(key(&new), old, Some(new));
            }
        }

        left.into_iter().for_each(|(key, old)| add(key, Some(old), None));
        changes
    }

    /// The changes that give an empty kernel these frontends.
    pub fn all(&self) -> Vec<FrontendChange> {
        let change = |((service, key), new): (&(ServiceId, FrontendKey), &Frontend)| FrontendChange {
            service: service.clone(),
            key: *key,
            old: None,
            new: Some(new.clone()),
        };

        self.frontends.iter().map(change).collect()
    }

    /// Records changes that the kernel has accepted.
    pub fn record(&mut self, changes: Vec<FrontendChange>) {
        for FrontendChange {
            service,
            key,
            old,
            new,
        } in changes
        {
            self.without_local.replace(old.as_ref(), new.as_ref());

            let recorded = match new {
                Some(new) => self.frontends.insert((service, key), new),
                None => self.frontends.remove(&(service, key)),
            };

            assert_eq!(
                recorded, old,
                "a change starts from the frontend that the kernel has"
            );
        }
    }

    /// Counts the frontends that drop packets because of their traffic policy.
    pub fn without_local_backends(&self) -> WithoutLocalBackends {
        self.without_local
    }

    fn of(&self, service: &ServiceId) -> impl Iterator<Item = &Frontend> {
        let from = self
            .frontends
            .range((service.clone(), (IpFamily::V4, Protocol::Tcp, 0))..);

        from.take_while(move |((owner, _), _)| owner == service)
            .map(|(_, frontend)| frontend)
    }
}

fn key(frontend: &Frontend) -> FrontendKey {
    (frontend.family, frontend.port.protocol, frontend.port.port)
}

/// What clients send datagrams to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum UdpTarget {
    /// An address of a Service.
    Address(SocketAddr),
    /// A port at any address of the node.
    NodePort(IpFamily, u16),
}

/// The backends at which the flows to each target may end.
pub type UdpBackends = BTreeMap<UdpTarget, BTreeSet<SocketAddr>>;

/// Returns the targets whose flows need a check. UDP flows have no end, so the kernel would keep sending a client's packets to
/// a removed backend, or past a Service that has got its first one. After a restart, all targets are new.
pub fn udp_backends<'a>(changes: impl IntoIterator<Item = &'a FrontendChange>) -> UdpBackends {
    let mut old = UdpBackends::new();
    let mut new = UdpBackends::new();

    for change in changes {
        add_targets(&mut old, change.old.as_ref());
        add_targets(&mut new, change.new.as_ref());
    }

    for target in old.keys() {
        new.entry(*target).or_default();
    }

    new.retain(|target, backends| old.get(target).is_none_or(|former| !former.is_subset(backends)));
    new
}

/// Adds the addresses and the node port of a frontend for UDP, if it has endpoints.
fn add_targets(targets: &mut UdpBackends, frontend: Option<&Frontend>) {
    let Some(frontend) = frontend.filter(|frontend| frontend.port.protocol == Protocol::Udp) else {
        return;
    };

    let Frontend {
        port,
        cluster,
        external,
        internal,
        outside,
        anywhere,
        serving,
        ..
    } = frontend;

    for (addresses, node_port, backends) in [
        (cluster, None, internal),
        (external, port.node_port, outside),
        (external, port.node_port, anywhere),
    ] {
        let backends = match backends {
            FrontendBackends::To(backends) => backends.as_slice(),
            FrontendBackends::Drop => &[],
            FrontendBackends::Reject => continue,
        };

        let addresses = addresses
            .iter()
            .map(|address| UdpTarget::Address(SocketAddr::new(*address, port.port)));

        let node_port = node_port.map(|port| UdpTarget::NodePort(frontend.family, port));

        for target in addresses.chain(node_port) {
            targets
                .entry(target)
                .or_default()
                .extend(backends.iter().chain(serving));
        }
    }
}
