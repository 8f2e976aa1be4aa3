//! Lets other nodes answer the DNS queries of this node's pods while its process does not run.
//!
//! No process can change the rules after a crash, so the kernel decides by itself. The process sends heartbeats through the
//! `rules`, and without them the rules send queries to a *peer*, which is the resolver of another node. `nodes` knows the
//! nodes of the cluster, `selection` chooses a few of them, and `probe` finds out which of those answer.
//!
//! A table with the flag `owner` would end with the process without heartbeats. It is not used, because `nft --json` of
//! Debian 12 reads freed memory when any program lists such a table.

mod nodes;
mod probe;
mod rules;
mod selection;

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use tokio::sync::watch;

pub(crate) use self::nodes::{ResolverNode, ResolverNodes};
pub(crate) use self::rules::diverted_packets;
pub use self::rules::{DnsFallbackRules, ResolverSignal};
use self::selection::{PeerScope, PeerSelection};
use crate::kernel::Nft;
use crate::model::IpRange;

/// A quarter of the time for which the rules remember a heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// The pause between two rounds of probes. It doubles from the first value to the second while no node changes.
const PROBE_PAUSE_MIN: Duration = Duration::from_millis(250);
const PROBE_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The resolver of this node.
pub(crate) struct DnsFallback<'a> {
    pub(crate) node: &'a str,
    pub(crate) domain: &'a str,
    /// The address of the cluster DNS.
    pub(crate) address: IpAddr,
    pub(crate) listen: SocketAddr,
    /// The range of all pods, unless another CNI plugin connects them.
    pub(crate) pods: Option<IpRange>,
    pub(crate) nodes: &'a ResolverNodes,
}

impl DnsFallback<'_> {
    /// Keeps the rules, and declares that this resolver answers, until the future is dropped.
    pub(crate) async fn run(&self) {
        let (has_peers, needs_heartbeats) = watch::channel(false);
        tokio::join!(self.keep_rules(has_peers), self.beat(needs_heartbeats));
    }

    async fn keep_rules(&self, has_peers: watch::Sender<bool>) {
        let scope = PeerScope {
            node: self.node,
            address: self.listen.ip(),
            pods: self.pods,
        };

        // The rules are in the table of Services, so they are lost whenever the proxy replaces that.
        self.nodes.table_replaced.notified().await;

        let mut selection = PeerSelection::assumed(&self.nodes.read(), &scope);
        let mut applied = None;
        let mut pause = PROBE_PAUSE_MIN;

        loop {
            let before = self.rules(&selection, &scope);
            apply(before, &mut applied).await;
            has_peers.send_replace(!selection.addresses().is_empty());

            let candidates = selection.candidates(&self.nodes.read(), &scope);
            let replies = probe::ask(self.listen, self.domain, &candidates).await;
            selection.record(&candidates, &replies);

            let after = self.rules(&selection, &scope);
            apply(after, &mut applied).await;
            has_peers.send_replace(!selection.addresses().is_empty());

            tokio::select! {
                () = self.nodes.table_replaced.notified() => applied = None,
                () = self.nodes.changed.notified() => {
                    pause = PROBE_PAUSE_MIN;
                    tokio::time::sleep(pause).await;
                }
                () = tokio::time::sleep(pause) => pause = (pause * 2).min(PROBE_PAUSE_MAX),
            }
        }
    }

    fn rules(&self, selection: &PeerSelection, scope: &PeerScope<'_>) -> DnsFallbackRules {
        DnsFallbackRules {
            address: self.address,
            listen: self.listen,
            in_pod_network: scope.in_pod_network(&self.nodes.read(), self.node),
            peers: selection.addresses(),
        }
    }

    async fn beat(&self, mut is_needed: watch::Receiver<bool>) {
        let mut heartbeat = None;

        while is_needed.wait_for(|is_needed| *is_needed).await.is_ok() {
            if heartbeat.is_none() {
                heartbeat = Heartbeat::open(self.listen).ok();
            }

            if let Some(heartbeat) = &heartbeat {
                heartbeat.send(ResolverSignal::Answers);
            }

            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        }
    }
}

/// A failure is only logged, because Services and the resolver work without these rules.
async fn apply(rules: DnsFallbackRules, applied: &mut Option<DnsFallbackRules>) {
    if applied.as_ref() == Some(&rules) {
        return;
    }

    match Nft.apply(&rules.script()).await {
        Ok(()) => {
            tracing::debug!(peers = ?rules.peers, "chose the nodes that answer DNS queries during a restart");
            *applied = Some(rules);
        }
        Err(error) => {
            tracing::warn!(%error, "cannot let other nodes answer DNS queries during a restart, retrying");
        }
    }
}

/// Sends signals to the rules. When it is dropped, the peers take over at once.
struct Heartbeat {
    socket: UdpSocket,
    listen: SocketAddr,
}

impl Heartbeat {
    fn open(listen: SocketAddr) -> io::Result<Self> {
        Ok(Self {
            socket: DnsFallbackRules::socket(listen.ip())?,
            listen,
        })
    }

    fn send(&self, signal: ResolverSignal) {
        if let Err(error) = self.socket.send_to(signal.packet(), self.listen) {
            tracing::debug!(%error, "failed to send a heartbeat of the resolver");
        }
    }
}

impl Drop for Heartbeat {
    fn drop(&mut self) {
        self.send(ResolverSignal::Stops);
    }
}
