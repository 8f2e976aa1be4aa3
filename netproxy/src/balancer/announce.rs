//! Holds addresses of load balancers on this node, and takes over those of a node that has failed.
//!
//! All nodes compute the same short list of candidates for an address. Each candidate sends heartbeats to those after it, and
//! holds the address while it hears none from those before it. A move therefore needs no API server.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{Client, WatchSource};
use node_problems::{NodeProblem, NodeProblems};
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};

use crate::compile::nftables::{FamilySyntax, syntax};
use crate::kernel::{Nft, TableMonitor, settings};
use crate::mode::ProxyMode;
use crate::model::{IpFamily, IpRange, ServiceExposure, ServiceId};
use crate::routes::NETWORKS;
use crate::settings::HEALTH_PORT;
use crate::views::{CacheGroup, NODES, Node};
use crate::vip::VirtualIp;

/// The table that keeps the programs of the node from answering at the addresses of load balancers.
pub const TABLE: &str = "kontiki-balancer";
const CANDIDATES_MAX: usize = 5;
const HEARTBEAT: Duration = Duration::from_millis(200);
/// A node has failed after this time. By then its kernel is removing the address.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// An address is announced with this number of heartbeats after a move, and later once in this number. A node does not notice
/// that it was cut off and replaced for a while.
const ANNOUNCEMENTS: u64 = 5;
const RETRY: Duration = Duration::from_secs(2);

/// What the proxy tells the announcer.
#[derive(Clone, Default)]
pub struct ServiceExposures {
    /// The Services with addresses to announce.
    announced: watch::Sender<BTreeMap<ServiceId, ServiceExposure>>,
}

impl ServiceExposures {
    pub fn set(&self, id: &ServiceId, exposure: ServiceExposure) {
        self.announced
            .send_if_modified(|all| match exposure.announced.is_empty() {
                true => all.remove(id).is_some(),
                false => all.insert(id.clone(), exposure.clone()) != Some(exposure),
            });
    }
}

/// Runs for the node with this name and address.
pub async fn announce(
    client: Client,
    name: String,
    own: IpAddr,
    mode: ProxyMode,
    exposures: ServiceExposures,
    problems: NodeProblems,
) {
    let mut exposed = exposures.announced.subscribe();
    drop(exposed.wait_for(|all| !all.is_empty()).await);

    if mode == ProxyMode::Ipvs {
        settings::hide_dummy_addresses();
    }

    loop {
        let mut announcer = Announcer {
            name: &name,
            own,
            candidacies: BTreeMap::new(),
            heard: BTreeMap::new(),
            successors: BTreeSet::new(),
        };

        let Err(error) = announcer.run(client.clone(), &mut exposed).await;
        tracing::warn!(%error, "cannot announce the addresses of load balancers, retrying");
        problems.note(NodeProblem::Announcement, &error);
        tokio::time::sleep(RETRY).await;
    }
}

struct Announcer<'a> {
    name: &'a str,
    own: IpAddr,
    /// The addresses for which this node is a candidate.
    candidacies: BTreeMap<IpAddr, Candidacy>,
    /// The last heartbeat of each node that precedes this one for some address.
    heard: BTreeMap<IpAddr, Instant>,
    successors: BTreeSet<IpAddr>,
}

struct Candidacy {
    vip: VirtualIp,
    predecessors: Vec<IpAddr>,
    /// For how many heartbeats this node has held the address.
    held: u64,
}

impl Announcer<'_> {
    async fn run(
        &mut self,
        client: Client,
        exposed: &mut watch::Receiver<BTreeMap<ServiceId, ServiceExposure>>,
    ) -> io::Result<std::convert::Infallible> {
        let socket = UdpSocket::bind((self.own, HEALTH_PORT)).await?;
        let mut caches = CacheGroup::new(client);
        let nodes = caches.follow(WatchSource::all(&NODES), Node::matters);
        caches.listed().await;
        let mut ticks = tokio::time::interval(HEARTBEAT);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_stale = true;
        let mut packet = [0; 1];
        let family = IpFamily::of(self.own);
        let mut table = TableMonitor::of(TABLE, IpFamily::of(self.own));

        loop {
            tokio::select! {
                () = caches.changed() => is_stale = true,
                error = table.lost(), if self.candidacies.keys().any(|held| IpFamily::of(*held) == family) => return Err(error),
                _ = exposed.changed() => is_stale = true,
                Ok((_, from)) = socket.recv_from(&mut packet) => {
                    self.heard.entry(from.ip()).and_modify(|heard| *heard = Instant::now());
                }
                _ = ticks.tick(), if is_stale || !self.candidacies.is_empty() => {
                    if std::mem::take(&mut is_stale) {
                        let rules = self.plan(&exposed.borrow(), &nodes.all())?;

                        if !rules.is_empty() {
                            Nft.apply(&rules).await?;
                        }
                    }

                    self.hold()?;

                    for successor in &self.successors {
                        // A lost heartbeat is followed by the next one.
                        let _ = socket.try_send_to(&[1], (*successor, HEALTH_PORT).into());
                    }
                }
            }
        }
    }

    /// Computes the addresses for which this node is a candidate. Returns the rules that have to be in place before it holds new addresses.
    fn plan(
        &mut self,
        exposed: &BTreeMap<ServiceId, ServiceExposure>,
        nodes: &[Arc<Node>],
    ) -> io::Result<String> {
        let mut former = std::mem::take(&mut self.candidacies);
        let heard = std::mem::take(&mut self.heard);
        let before: BTreeSet<IpAddr> = former.keys().copied().collect();
        self.successors.clear();

        // Services that share an address have their backends on the same nodes. The last one counts, in all versions.
        let mut planned = BTreeSet::new();

        for exposure in exposed.values().rev() {
            for address in exposure
                .announced
                .iter()
                .filter(|address| planned.insert(**address))
            {
                let candidates = candidates(*address, exposure, nodes);

                let Some(place) = candidates.iter().position(|node| node.metadata.name == self.name) else {
                    continue;
                };

                let mut candidacy = match former.remove(address) {
                    Some(candidacy) => candidacy,
                    None => Candidacy {
                        vip: VirtualIp::prepare(*address, self.own)?,
                        predecessors: Vec::new(),
                        held: 0,
                    },
                };

                candidacy.predecessors = candidates[..place].iter().map(|node| node.addresses[0]).collect();

                self.heard.extend(
                    candidacy
                        .predecessors
                        .iter()
                        .map(|node| (*node, heard.get(node).copied().unwrap_or_else(Instant::now))),
                );

                self.successors
                    .extend(candidates[place + 1..].iter().map(|node| node.addresses[0]));

                self.candidacies.insert(*address, candidacy);
            }
        }

        former
            .values()
            .try_for_each(|candidacy| candidacy.vip.release())?;

        let after = self.candidacies.keys().copied().collect();

        let families: BTreeSet<IpFamily> = before
            .symmetric_difference(&after)
            .copied()
            .map(IpFamily::of)
            .collect();

        Ok(families.into_iter().map(|family| rules(family, &after)).collect())
    }

    fn hold(&mut self) -> io::Result<()> {
        for (address, candidacy) in &mut self.candidacies {
            if candidacy
                .predecessors
                .iter()
                .any(|node| self.heard[node].elapsed() < SILENCE_MAX)
            {
                if std::mem::take(&mut candidacy.held) > 0 {
                    candidacy.vip.release()?;
                }

                continue;
            }

            candidacy.vip.hold()?;

            if candidacy.held == 0 {
                tracing::info!(%address, "holding the address of a load balancer");
            }

            if (candidacy.held < ANNOUNCEMENTS || candidacy.held.is_multiple_of(ANNOUNCEMENTS))
                && let Err(error) = candidacy.vip.announce()
            {
                tracing::debug!(%address, %error, "failed to announce the address of a load balancer");
            }

            candidacy.held += 1;
        }

        Ok(())
    }
}

/// Nodes in the network of the address come first. The rest of the order is a hash, which spreads the addresses and moves
/// few of them when nodes come and go. All versions have to compute the same one.
fn candidates<'a>(address: IpAddr, exposure: &ServiceExposure, nodes: &'a [Arc<Node>]) -> Vec<&'a Arc<Node>> {
    let has_backends = |node: &Node| {
        exposure
            .nodes
            .as_ref()
            .is_none_or(|nodes| nodes.contains_key(&node.metadata.name))
    };

    let mut found: Vec<_> = nodes
        .iter()
        .filter(|node| !node.addresses.is_empty() && has_backends(node))
        .collect();

    found.sort_by_cached_key(|node| {
        let networks = node
            .metadata
            .annotations
            .get(NETWORKS)
            .into_iter()
            .flat_map(|text| text.split(','));

        let is_near = networks
            .filter_map(IpRange::parse)
            .any(|network| network.contains(address));

        let mix = |hash: u64, byte: u8| {
            (hash.rotate_left(23) ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        };

        (
            !is_near,
            format!("{} {address}", node.metadata.name).bytes().fold(0, mix),
        )
    });

    found.truncate(CANDIDATES_MAX);
    found
}

/// Rejects what neither IPVS nor the rules of a Service have taken.
fn rules(family: IpFamily, addresses: &BTreeSet<IpAddr>) -> String {
    let FamilySyntax {
        ip, address: kind, ..
    } = syntax(family);

    let table = format!(
        "add table {ip} {TABLE}
delete table {ip} {TABLE}
table {ip} {TABLE} {{
  set held {{ type {kind}; }}
  chain input {{ type filter hook input priority 110; {ip} daddr @held ct state new meta l4proto {{ tcp, udp, sctp }} reject; }}
}}
"
    );

    let addresses = addresses
        .iter()
        .filter(|address| IpFamily::of(**address) == family);

    addresses.fold(table, |script, address| {
        script + &format!("add element {ip} {TABLE} held {{ {address} }}\n")
    })
}
