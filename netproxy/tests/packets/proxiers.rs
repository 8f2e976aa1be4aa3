//! Drives a proxier under test in the same way as the proxy's loop.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use netproxy::ServiceProxySettings;
use netproxy::compile::nftables::ClusterNetworks;
use netproxy::diff::AppliedFrontends;
use netproxy::model::{IpFamily, NodeExposure, OpenRanges, ServiceId, ServiceModel};
use netproxy::proxier::{IpvsProxier, NftablesProxier, Proxier};
use tokio::runtime::Runtime;

use crate::net::{FAMILIES, Net};
use crate::service;

/// How long to wait for drained backends. IPVS keeps the entry of a closed connection for two minutes.
const DRAIN_MAX: Duration = Duration::from_secs(200);

/// Properties of a proxier that only tests need.
pub trait TestedProxier: Proxier {
    /// How long client affinity can outlast its timeout after the last connection was closed.
    fn affinity_after_close(&self) -> Duration;
    /// The number of backends that are being drained.
    fn draining(&self) -> usize;
    /// Whether a client can use one source port for a Service and for a direct connection to its backend. The kernel's IPVS
    /// cannot tell their replies apart (docs/decisions/0005-ipvs.md).
    const SHARES_PORTS: bool;
    /// Whether a UDP flow stays with an endpoint that still serves, and gets no new flows.
    const KEEPS_FLOWS: bool;
}

impl TestedProxier for NftablesProxier {
    const SHARES_PORTS: bool = true;
    const KEEPS_FLOWS: bool = true;

    fn affinity_after_close(&self) -> Duration {
        Duration::ZERO
    }

    fn draining(&self) -> usize {
        0
    }
}

impl TestedProxier for IpvsProxier {
    const SHARES_PORTS: bool = false;
    const KEEPS_FLOWS: bool = false;

    /// IPVS keeps the entry of a closed connection for two minutes. The entry holds the client's affinity, which is
    /// then checked once per minute.
    fn affinity_after_close(&self) -> Duration {
        Duration::from_secs(190)
    }

    fn draining(&self) -> usize {
        self.draining()
    }
}

/// A proxier with its inputs. It works in the network namespace of the thread that created it.
pub struct ProxierFixture<'a, P> {
    net: &'a Net,
    proxier: P,
    state: ServiceModel,
    applied: AppliedFrontends,
    runtime: Runtime,
}

/// Returns a proxier with nftables and a runtime for it.
pub fn nftables(wants_slots: bool) -> (Runtime, NftablesProxier) {
    nftables_at(wants_slots, &OpenRanges::default())
}

/// Like [`nftables`], with node ports only in these ranges.
pub fn nftables_at(wants_slots: bool, node_ports: &OpenRanges) -> (Runtime, NftablesProxier) {
    nftables_with(wants_slots, node_ports, ServiceProxySettings::default())
}

/// Like [`nftables_at`], with other settings.
pub fn nftables_with(
    wants_slots: bool,
    node_ports: &OpenRanges,
    settings: ServiceProxySettings,
) -> (Runtime, NftablesProxier) {
    let runtime = runtime();
    let has_slots = wants_slots && runtime.block_on(netproxy::kernel::Nft.has_slots());

    let proxier = {
        let _inside = runtime.enter();
        NftablesProxier::open(networks(has_slots, node_ports, settings)).expect("netfilter")
    };

    (runtime, proxier)
}

/// Returns a proxier with IPVS and a runtime for it.
///
/// # Errors
/// The kernel does not support IPVS.
pub fn ipvs() -> io::Result<(Runtime, IpvsProxier)> {
    ipvs_at(&OpenRanges::default())
}

/// Like [`ipvs`], with node ports only in these ranges.
pub fn ipvs_at(node_ports: &OpenRanges) -> io::Result<(Runtime, IpvsProxier)> {
    ipvs_with(node_ports, ServiceProxySettings::default())
}

/// Like [`ipvs_at`], with other settings.
pub fn ipvs_with(
    node_ports: &OpenRanges,
    settings: ServiceProxySettings,
) -> io::Result<(Runtime, IpvsProxier)> {
    let runtime = runtime();
    let has_slots = runtime.block_on(netproxy::kernel::Nft.has_slots());

    let proxier = {
        let _inside = runtime.enter();
        IpvsProxier::open(networks(has_slots, node_ports, settings), settings.scheduler)?
    };

    Ok((runtime, proxier))
}

impl<'a, P: TestedProxier> ProxierFixture<'a, P> {
    /// Starts with no Services.
    pub fn new(net: &'a Net, (runtime, mut proxier): (Runtime, P)) -> Self {
        runtime
            .block_on(proxier.reset(&[], &[]))
            .expect("the kernel is made ready");

        let mut state = ServiceModel::default();
        state.addresses = FAMILIES.map(|family| net.address("node", family)).into();
        "near".clone_into(&mut state.zone);

        Self {
            net,
            proxier,
            state,
            applied: AppliedFrontends::default(),
            runtime,
        }
    }

    /// Sets where load balancers open. Must be called before the first Service.
    pub fn set_openings(&mut self, openings: NodeExposure) {
        self.state.openings = openings;
    }

    /// Changes the Service while no proxy is running.
    pub fn change_while_stopped(&mut self, words: &str) {
        let id = service::id();

        if words.is_empty() {
            self.state.set_service(id.clone(), None);
        } else {
            let (service, slice) = service::objects(self.net, words);
            self.state.set_service(id.clone(), Some(service));
            self.state.set_slice(slice);
        }
    }

    /// Changes the Service to the one that `words` describe; an empty text deletes it.
    pub fn set(&mut self, words: &str) {
        self.change_while_stopped(words);
        self.apply(&BTreeSet::from([service::id()]));
    }

    /// Changes or deletes a second Service, which wants the same external addresses and precedes the first.
    pub fn set_rival(&mut self, words: &str) {
        let (mut service, mut slice) = service::objects(self.net, words);
        "rival".clone_into(&mut service.id.name);
        slice.service = service.id.clone();

        service.cluster = ["10.96.0.8", "fd00:10:96::8"]
            .map(|text| text.parse().expect("an address"))
            .into();

        service.ports.iter_mut().for_each(|port| port.node_port = None);
        self.state.set_slice(slice);

        let changed = self
            .state
            .set_service(service.id.clone(), (!words.is_empty()).then_some(service));

        self.apply(&changed);
    }

    fn apply(&mut self, changed: &BTreeSet<ServiceId>) {
        let changes = self
            .applied
            .changes(changed, |id| self.state.frontends(id, "here"));

        self.runtime
            .block_on(self.proxier.change(&changes))
            .expect("the kernel takes the change");

        self.applied.record(changes);
    }

    /// Lets the proxier do its maintenance. Several events may be waiting, so this is repeated.
    pub fn maintain(&mut self) {
        for _ in 0..3 {
            self.maintain_once(Duration::from_secs(1));
        }
    }

    fn maintain_once(&mut self, timeout: Duration) {
        self.runtime.block_on(async {
            if tokio::time::timeout(timeout, self.proxier.wait_for_work())
                .await
                .is_ok()
            {
                self.proxier
                    .maintain()
                    .await
                    .expect("the kernel accepts the commands");
            }
        });
    }

    /// Simulates a restart of the proxy while the kernel keeps its state.
    pub fn restart(&mut self) {
        let all: BTreeSet<_> = self.state.services().cloned().collect();
        self.applied = AppliedFrontends::default();
        let changes = self.applied.changes(&all, |id| self.state.frontends(id, "here"));

        self.runtime
            .block_on(self.proxier.reset(&[], &changes))
            .expect("the kernel is made ready");

        self.applied.record(changes);
    }

    /// Simulates a restart with other settings.
    pub fn restart_as(&mut self, (runtime, proxier): (Runtime, P)) {
        self.proxier = proxier;
        self.runtime = runtime;
        self.restart();
    }

    /// Returns the number of UDP flows that the proxier has deleted since the last call.
    pub fn take_deleted_flows(&mut self) -> u64 {
        self.proxier.take_deleted_flows()
    }

    /// Runs the probe of the proxier.
    pub fn probe(&mut self) -> io::Result<()> {
        self.runtime.block_on(self.proxier.probe())
    }

    /// Returns the proxier.
    pub fn into_proxier(self) -> P {
        self.proxier
    }

    /// The proxier.
    pub fn proxier(&self) -> &P {
        &self.proxier
    }

    /// Waits until the kernel has no drained backends any more.
    ///
    /// # Errors
    /// Some still exist long after their last connection was closed.
    pub fn wait_until_drained(&mut self) -> Result<(), String> {
        let end = Instant::now() + DRAIN_MAX;

        while self.proxier.draining() > 0 {
            if Instant::now() > end {
                return Err(format!(
                    "{} backends are still being drained",
                    self.proxier.draining()
                ));
            }

            self.maintain_once(Duration::from_secs(5));
        }

        Ok(())
    }

    /// Returns what the kernel still has of a deleted Service.
    pub fn leftovers(&self) -> Vec<String> {
        let mut left = Vec::new();

        for family in ["ip", "ip6"] {
            let table = self.net.on_node("nft", &format!("list table {family} kontiki"));

            let of_it = |line: &&str| {
                [
                    "default/web",
                    "10.96.0.7",
                    "fd00:10:96::7",
                    "203.0.113.9",
                    "10.244.0.5",
                ]
                .iter()
                .any(|word| line.contains(word))
            };

            left.extend(table.lines().filter(of_it).map(str::to_owned));
        }

        let addresses = self.net.on_node("ip", "-o addr show");

        left.extend(
            addresses
                .lines()
                .filter(|line| line.contains("10.96.0.7"))
                .map(str::to_owned),
        );

        left
    }
}

pub fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
}

/// The families differ in how their rules recognize pods, so that each case covers both ways.
fn networks(
    has_slots: bool,
    node_ports: &OpenRanges,
    settings: ServiceProxySettings,
) -> Vec<ClusterNetworks> {
    vec![
        ClusterNetworks {
            family: IpFamily::V4,
            pods: "10.244.0.0/16".into(),
            has_slots,
            has_foreign_pods: false,
            node_ports: node_ports.clone(),
            masquerades_all: settings.masquerades_all,
        },
        ClusterNetworks {
            family: IpFamily::V6,
            pods: "fd00:10:244::/56".into(),
            has_slots,
            has_foreign_pods: true,
            node_ports: node_ports.clone(),
            masquerades_all: settings.masquerades_all,
        },
    ]
}
