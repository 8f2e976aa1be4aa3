//! The network between the computers. Messages take time, and some are lost, late or duplicated.
//!
//! The delays and losses of a message are drawn when it is sent. Whether a connection is cut is checked when the
//! message arrives. A sender without power sends nothing, but messages that it sent before still arrive.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use raft_store::peers::{PeerReply, PeerRequest, PeerTransport, TransportError, admission, message};
use raft_store::{MemberId, Store};
use tokio::sync::oneshot;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::bugs::StoreBug;
use crate::forgery;
use crate::seed::RandomStream;
use crate::tally::{ANSWERED, CUT_OFF, LOST, MESSAGES, REPLY_LOST, RESET, SENT, TIMES, TWICE, WITNESSES};
use crate::trace::{TraceEvent, TraceRecorder};

/// The name of the cluster.
pub const CLUSTER: &str = "sim";

/// Time without an answer after which a connection counts as broken.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// Percentage of messages that are late although there is no fault, so that others overtake them.
const LATE_PERCENT: u64 = 4;

/// Snapshots are so rare that the usual faults would hardly ever affect one. Therefore, while faults are injected,
/// these percentages of them are lost, arrive twice, or are so slow that other events happen in the meantime.
const SNAPSHOT_LOST_PERCENT: u64 = 12;
const SNAPSHOT_TWICE_PERCENT: u64 = 20;
const SNAPSHOT_SLOW_PERCENT: u64 = 30;

/// The longest delay of a slow snapshot.
const SNAPSHOT_SLOW_MS: u64 = 500;

/// The longest delay of a late message.
const LATE_MS: u64 = 60;

/// A fault of the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkFault {
    /// Messages from one computer to another do not arrive.
    Cut {
        from: usize,
        to: usize,
        /// Whether the sender gets no error.
        is_silent: bool,
    },
    /// Messages from and to one computer take up to `delay_ms` longer.
    Slow { computer: usize, delay_ms: u64 },
    /// A computer receives all requests, except for entries and snapshots.
    NoEntries { to: usize },
    /// This percentage of messages is lost.
    Lossy(u64),
    /// This percentage of messages arrives twice.
    Doubling(u64),
}

/// The network. Clones share its state.
#[derive(Clone)]
pub struct SimNetwork {
    wires: Arc<Mutex<SimNetworkState>>,
    recorder: TraceRecorder,
    bug: Option<StoreBug>,
}

struct SimNetworkState {
    draw: RandomStream,
    network_ms: u64,
    /// By member.
    nodes: BTreeMap<u64, NetworkNode>,
    conditions: BTreeMap<u64, Vec<NetworkFault>>,
    installed: u64,
    /// Whether snapshots are disturbed, until [`SimNetwork::heal`].
    is_rough: bool,
}

#[derive(Clone)]
struct NetworkNode {
    computer: usize,
    store: Store,
    power: CancellationToken,
}

/// The random decisions for a message.
struct Delivery {
    there: Duration,
    back: Duration,
    is_lost: bool,
    is_reply_lost: bool,
    again_after: Option<Duration>,
}

/// The state of the connection between two computers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LinkState {
    Open,
    Refuses,
    Swallows,
}

/// The connection of one computer to the network, for one start of its store.
#[derive(Clone)]
pub struct SimTransport {
    network: SimNetwork,
    computer: usize,
    power: CancellationToken,
}

impl SimNetwork {
    /// Creates a network without faults and members.
    pub fn new(
        seed: &RandomStream,
        network_ms: u64,
        recorder: &TraceRecorder,
        bug: Option<StoreBug>,
    ) -> Self {
        let draw = seed.named("network", 0);
        let nodes = BTreeMap::new();
        let conditions = BTreeMap::new();

        let wires = SimNetworkState {
            draw,
            network_ms,
            nodes,
            conditions,
            installed: 0,
            is_rough: true,
        };

        Self {
            wires: Arc::new(Mutex::new(wires)),
            recorder: recorder.clone(),
            bug,
        }
    }

    /// The connection of a computer while it has power.
    pub fn port(&self, computer: usize, power: CancellationToken) -> SimTransport {
        SimTransport {
            network: self.clone(),
            computer,
            power,
        }
    }

    /// Makes a member reachable.
    pub fn join(&self, member: u64, computer: usize, store: Store, power: CancellationToken) {
        self.wires().nodes.insert(
            member,
            NetworkNode {
                computer,
                store,
                power,
            },
        );
    }

    /// Makes a member unreachable.
    pub fn leave(&self, member: u64) {
        self.wires().nodes.remove(&member);
    }

    /// Makes all members unreachable at the end of a run. The network and the stores own each other, so neither would be
    /// freed otherwise.
    pub fn dismantle(&self) {
        let nodes = std::mem::take(&mut self.wires().nodes);
        drop(nodes);
    }

    /// The number of clones.
    #[cfg(test)]
    pub fn owners(&self) -> usize {
        Arc::strong_count(&self.wires)
    }

    /// Installs faults until [`SimNetwork::mend`] is called with the returned number.
    pub fn spoil(&self, conditions: Vec<NetworkFault>) -> u64 {
        let mut wires = self.wires();
        wires.installed += 1;
        let number = wires.installed;
        wires.conditions.insert(number, conditions);
        number
    }

    /// Removes the faults that were installed under a number.
    pub fn mend(&self, number: u64) {
        self.wires().conditions.remove(&number);
    }

    /// Sets whether snapshots are disturbed.
    pub fn set_rough(&self, is_rough: bool) {
        self.wires().is_rough = is_rough;
    }

    /// Removes all faults.
    pub fn heal(&self) {
        let mut wires = self.wires();
        wires.conditions.clear();
        wires.is_rough = false;
    }

    /// Sends a member's request for admission to another member and returns the answer.
    pub async fn ask_to_admit(&self, member: u64, address: String, whom: u64) -> Result<(), &'static str> {
        let Some(node) = self.wires().nodes.get(&member).cloned() else {
            return Err("off");
        };

        let envelope = message::Envelope {
            cluster: CLUSTER.into(),
            from: member,
            to: whom,
        };

        let newcomer = raft_store::peers::Member {
            id: member,
            address,
            is_witness: node.store.is_witness(),
        };

        let port = self.port(node.computer, node.power.clone());
        let asking = port.call(MemberId(whom), "", admission(envelope, newcomer));

        match node.power.run_until_cancelled(asking).await {
            None => Err("power"),
            Some(Ok(PeerReply::Admit(reply))) if reply.admitted => Ok(()),
            Some(Ok(_)) => Err("not admitted"),
            Some(Err(_)) => Err("unknown"),
        }
    }

    fn wires(&self) -> MutexGuard<'_, SimNetworkState> {
        self.wires.lock().expect("no panic while the lock is held")
    }
}

impl SimNetworkState {
    fn conditions(&self) -> impl Iterator<Item = NetworkFault> {
        self.conditions.values().flatten().copied()
    }

    fn delivery(&mut self, from: usize, to: u64, is_snapshot: bool) -> Delivery {
        let to = self.nodes.get(&to).map_or(from, |node| node.computer);
        let mut slow_ms = 0;
        let mut lossy = 0;
        let mut doubling = 0;

        for condition in self.conditions() {
            match condition {
                NetworkFault::Slow { computer, delay_ms } if computer == from || computer == to => {
                    slow_ms = slow_ms.max(delay_ms);
                }
                NetworkFault::Lossy(percent) => lossy = lossy.max(percent),
                NetworkFault::Doubling(percent) => doubling = doubling.max(percent),
                NetworkFault::Slow { .. } | NetworkFault::Cut { .. } | NetworkFault::NoEntries { .. } => {}
            }
        }

        if is_snapshot && self.is_rough {
            lossy = lossy.max(SNAPSHOT_LOST_PERCENT);
            doubling = doubling.max(SNAPSHOT_TWICE_PERCENT);

            if self.draw.percent(SNAPSHOT_SLOW_PERCENT) {
                slow_ms = slow_ms.max(SNAPSHOT_SLOW_MS);
            }
        }

        let mut way = || {
            let late_ms = if self.draw.percent(LATE_PERCENT) {
                self.draw.within(0..=LATE_MS)
            } else {
                0
            };

            let slow_ms = if slow_ms == 0 {
                0
            } else {
                self.draw.within(slow_ms / 2..=slow_ms)
            };

            Duration::from_millis(self.draw.within(0..=self.network_ms) + late_ms + slow_ms)
        };

        let there = way();
        let back = way();
        let again = way();

        Delivery {
            there,
            back,
            is_lost: self.draw.percent(lossy),
            is_reply_lost: self.draw.percent(lossy),
            again_after: self.draw.percent(doubling).then_some(again * 2),
        }
    }

    fn withholds(&self, to: usize, request: &PeerRequest) -> bool {
        let has_entries = match request {
            PeerRequest::Append(append) => !append.entries.is_empty(),
            other => matches!(other, PeerRequest::Snapshot(..)),
        };

        has_entries
            && self
                .conditions()
                .any(|fault| fault == NetworkFault::NoEntries { to })
    }

    fn wire(&self, from: usize, to: usize) -> LinkState {
        let mut wire = LinkState::Open;

        for condition in self.conditions() {
            match condition {
                NetworkFault::Cut {
                    from: cut,
                    to: off,
                    is_silent,
                } if (cut, off) == (from, to) => {
                    if is_silent {
                        return LinkState::Swallows;
                    }

                    wire = LinkState::Refuses;
                }
                _ => {}
            }
        }

        wire
    }
}

impl PeerTransport for SimTransport {
    fn call(
        &self,
        to: MemberId,
        _address: &str,
        request: PeerRequest,
    ) -> BoxFuture<'static, Result<PeerReply, TransportError>> {
        let (reply, receiver) = oneshot::channel();

        if !self.power.is_cancelled() {
            // A separate task, because a message is not withdrawn when its caller gives up.
            tokio::spawn(self.clone().carry(to.0, request, reply));
        }

        async move {
            match receiver.await {
                Ok(answer) => answer,
                Err(_) => {
                    sleep(SILENCE_MAX).await;
                    Err(unreached("silence", true))
                }
            }
        }
        .boxed()
    }
}

type PeerResult = oneshot::Sender<Result<PeerReply, TransportError>>;

/// An answer, an error that the sender gets, or `None` if the sender gets nothing.
type CallResult = Option<Result<PeerReply, TransportError>>;

impl SimTransport {
    /// Carries a request to its receiver and the reply back. If `reply` is dropped, the caller gets no answer.
    async fn carry(self, to: u64, request: PeerRequest, reply: PeerResult) {
        let kind = kind(&request);
        let is_snapshot = matches!(request, PeerRequest::Snapshot(..));
        let delivery = self.network.wires().delivery(self.computer, to, is_snapshot);
        self.count(kind, SENT);
        self.note_transfer(to, &request);
        let is_refused = Arc::new(AtomicBool::new(false));

        if let Some(after) = delivery.again_after {
            let port = self.clone();
            let request = request.clone();
            let is_refused = is_refused.clone();

            tokio::spawn(async move {
                sleep(delivery.there + after).await;

                // A message cannot arrive after its sender got an error that says that it did not arrive.
                if is_refused.load(Ordering::Relaxed) {
                    return;
                }

                // The second reply is not delivered.
                if let Some(Ok(_)) = port.deliver(to, request).await {
                    port.count(kind, TWICE);
                }
            });
        }

        let invented = forgery::append_reply(self.network.bug, &request);
        sleep(delivery.there).await;

        let delivered = if delivery.is_lost {
            self.count(kind, LOST);

            if let Some(request) = forgery::cut_short(request) {
                let _ = self.deliver(to, request).await;
            }

            None
        } else {
            self.deliver(to, request).await
        };

        if let Some(Err(error)) = &delivered {
            is_refused.store(!error.may_have_arrived, Ordering::Relaxed);
        }

        let answer = match (delivered, invented) {
            (None | Some(Err(_)), Some(invented)) => Ok(invented),
            (Some(answer), _) => answer,
            (None, None) => return,
        };

        sleep(delivery.back).await;

        if delivery.is_reply_lost && answer.is_ok() {
            self.count(kind, REPLY_LOST);
            return;
        }

        if answer.is_ok() {
            self.count(kind, ANSWERED);
        }

        // The caller may have given up.
        let _ = reply.send(answer);
    }

    /// Delivers a request and returns the answer of the member.
    async fn deliver(&self, to: u64, request: PeerRequest) -> CallResult {
        let kind = kind(&request);

        let (node, wire) = {
            let wires = self.network.wires();

            let Some(node) = wires.nodes.get(&to).cloned() else {
                self.count(kind, CUT_OFF);
                return Some(Err(unreached("connection refused", false)));
            };

            let wire = if wires.withholds(node.computer, &request) {
                LinkState::Refuses
            } else {
                wires.wire(self.computer, node.computer)
            };

            (node, wire)
        };

        if let Some(error) = self.cut_off(kind, wire, "no route", false) {
            return error;
        }

        if node.power.is_cancelled() {
            self.count(kind, CUT_OFF);
            return None;
        }

        let from_witness = self.is_witness();
        let is_snapshot = matches!(request, PeerRequest::Snapshot(..));
        let request = forgery::request(self.network.bug, request);
        let request = forgery::vote(self.network.bug, request, from_witness, node.store.is_witness());
        let request = forgery::append(self.network.bug, request, || node.store.progress().last_index);

        let answer = tokio::select! {
            biased;
            () = node.power.cancelled() => None,
            answer = node.store.answer(request) => Some(answer),
        };

        let Some(answer) = answer.filter(|_| !node.power.is_cancelled()) else {
            self.count(kind, RESET);
            return Some(Err(unreached("reset", true)));
        };

        if from_witness && is_snapshot && answer.is_ok() {
            self.network
                .recorder
                .count(WITNESSES, "sent a snapshot to a server", TIMES);
        }

        let wire = self.network.wires().wire(node.computer, self.computer);

        if let Some(error) = self.cut_off(kind, wire, "reset", true) {
            return error;
        }

        let answer = answer.map(|reply| forgery::reply(self.network.bug, reply));
        Some(answer.map_err(|refused| unreached(&refused.to_string(), false)))
    }

    fn is_witness(&self) -> bool {
        self.network
            .wires()
            .nodes
            .values()
            .any(|node| node.computer == self.computer && node.store.is_witness())
    }

    /// Records a transfer once, although all members are told of it.
    fn note_transfer(&self, addressee: u64, request: &PeerRequest) {
        let heir = self
            .network
            .wires()
            .nodes
            .get(&addressee)
            .map(|node| node.computer);

        if let (PeerRequest::Transfer(transfer), Some(to)) = (request, heir)
            && transfer.to == addressee
        {
            self.network.recorder.record(TraceEvent::Transfers {
                from: self.computer,
                to,
            });
        }
    }

    /// What the sender gets for a message on a connection that is cut. `None` if it is open.
    fn cut_off(
        &self,
        kind: &'static str,
        wire: LinkState,
        reason: &str,
        may_have_arrived: bool,
    ) -> Option<CallResult> {
        if wire != LinkState::Open {
            self.count(kind, CUT_OFF);
        }

        match wire {
            LinkState::Open => None,
            LinkState::Swallows => Some(None),
            LinkState::Refuses => Some(Some(Err(unreached(reason, may_have_arrived)))),
        }
    }

    fn count(&self, kind: &'static str, column: &'static str) {
        self.network.recorder.count(MESSAGES, kind, column);
    }
}

/// The name under which a request is counted.
fn kind(request: &PeerRequest) -> &'static str {
    match request {
        PeerRequest::Append(append) if append.entries.is_empty() => "heartbeat",
        PeerRequest::Append(_) => "append",
        PeerRequest::Vote(_) => "vote",
        PeerRequest::PreVote(_) => "pre-vote",
        PeerRequest::Snapshot(..) => "snapshot",
        PeerRequest::Transfer(_) => "transfer",
        PeerRequest::ReadIndex(_) => "read index",
        PeerRequest::Propose(_) => "propose",
        PeerRequest::Admit(_) => "admit",
        PeerRequest::Remove(_) => "remove",
        PeerRequest::Fetch(..) => "fetch",
        PeerRequest::History(_) => "history",
        PeerRequest::Summary(_) => "summary",
    }
}

fn unreached(reason: &str, may_have_arrived: bool) -> TransportError {
    TransportError {
        reason: reason.to_owned(),
        may_have_arrived,
    }
}

impl fmt::Debug for SimNetwork {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Network")
    }
}

impl fmt::Debug for SimTransport {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Port of {}", self.computer)
    }
}
