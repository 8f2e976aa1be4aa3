//! Three members in one process, with a simulated network.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::fixture::Computer;
use crate::log::FaultyBackend;
use crate::peers::{
    BootstrapMode, PeerConfig, PeerReply, PeerRequest, PeerTransport, SnapshotBody, TransportError, message,
};
use crate::{Env, MemberId, OpenError, RaftStorage, Store, StoreLimits, StoreOptions};

/// How long a message takes in one direction.
pub(super) const DELAY: Duration = Duration::from_millis(1);

/// The simulated network. Clones share it.
#[derive(Clone, Default)]
pub(super) struct TestNetwork {
    /// The running members by their address.
    stores: Arc<Mutex<BTreeMap<String, Store>>>,
    /// Members whose connections fail.
    cut: Arc<Mutex<BTreeSet<u64>>>,
    /// Members whose messages are lost without an error.
    silent: Arc<Mutex<BTreeSet<u64>>>,
    /// A member that receives no entries, but all other requests.
    starved: Arc<Mutex<Option<MemberId>>>,
    /// The highest feature levels of the members that run another release.
    levels: Arc<Mutex<BTreeMap<u64, u32>>>,
    /// Whether every proposal is delivered twice.
    pub(super) twice: Arc<AtomicBool>,
    /// Whether a bit of every snapshot is changed.
    pub(super) garbled: Arc<AtomicBool>,
    /// Number of snapshots that were damaged.
    pub(super) damaged: Arc<AtomicUsize>,
    /// The requests that leaders have sent.
    pub(super) sent: Arc<Mutex<SentRequests>>,
}

/// Recorded requests of leaders. Tests send them again.
#[derive(Default)]
pub(super) struct SentRequests {
    /// The last append, extended with the entries of all previous ones.
    pub(super) append: message::AppendRequest,
    /// The number of appends to each member, heartbeats included.
    pub(super) appends: std::collections::BTreeMap<u64, usize>,
    /// The last snapshot.
    pub(super) snapshot: Option<(message::SnapshotOffer, SnapshotBody)>,
}

/// The position of an entry in an append.
pub(super) fn position(entry: &[u8]) -> Option<proto::store::LogPosition> {
    <proto::store::LogEntry as prost::Message>::decode(entry)
        .expect("a log entry")
        .position
}

impl SentRequests {
    fn note(&mut self, request: &PeerRequest) {
        match request {
            PeerRequest::Append(append) => {
                *self
                    .appends
                    .entry(append.envelope.as_ref().map_or(0, |envelope| envelope.to))
                    .or_default() += 1;

                let mut entries = std::mem::take(&mut self.append.entries);

                for entry in &append.entries {
                    let index = |entry: &bytes::Bytes| position(entry).map(|position| position.index);
                    while entries.pop_if(|last| index(last) >= index(entry)).is_some() {}
                    entries.push(entry.clone());
                }

                self.append = message::AppendRequest {
                    entries,
                    ..append.clone()
                };
            }
            PeerRequest::Snapshot(offer, body) => self.snapshot = Some((offer.clone(), body.clone())),
            _ => {}
        }
    }
}

/// The transport of one member.
struct End {
    wires: TestNetwork,
    me: u64,
}

impl PeerTransport for End {
    fn call(
        &self,
        to: MemberId,
        address: &str,
        request: PeerRequest,
    ) -> BoxFuture<'static, Result<PeerReply, TransportError>> {
        let wires = self.wires.clone();
        let me = self.me;
        let address = address.to_owned();

        let lost = |may_have_arrived| TransportError {
            reason: "cut".into(),
            may_have_arrived,
        };

        async move {
            tokio::time::sleep(DELAY).await;
            wires.swallow(me, to.0).await;

            if wires.is_cut(me) || wires.is_cut(to.0) || wires.withholds(to, &request) {
                return Err(lost(false));
            }

            wires.sent.lock().expect("not poisoned").note(&request);
            let store = wires.stores.lock().expect("not poisoned").get(&address).cloned();
            let store = store.ok_or_else(|| lost(false))?;
            let request = wires.garble(request);

            let is_doubled =
                wires.twice.load(Ordering::Relaxed) && matches!(request, PeerRequest::Propose(_));

            if is_doubled {
                let again = request.clone();
                let store = store.clone();
                tokio::spawn(async move { store.answer(again).await });
            }

            let reply = store.answer(request).await;
            tokio::time::sleep(DELAY).await;
            wires.swallow(me, to.0).await;

            if wires.is_cut(me) || wires.is_cut(to.0) {
                return Err(lost(true));
            }

            let reply = reply.map(|reply| wires.age(to.0, reply));

            reply.map_err(|refused| TransportError {
                reason: refused.to_string(),
                may_have_arrived: false,
            })
        }
        .boxed()
    }
}

impl TestNetwork {
    fn garble(&self, request: PeerRequest) -> PeerRequest {
        match request {
            PeerRequest::Snapshot(offer, body) if self.garbled.load(Ordering::Relaxed) => {
                self.damaged.fetch_add(1, Ordering::Relaxed);
                let mut bytes = body.bytes().expect("in memory").to_vec();
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
                PeerRequest::Snapshot(offer, SnapshotBody::from(Bytes::from(bytes)))
            }
            other => other,
        }
    }

    /// Gives a reply the feature level of its sender's release.
    fn age(&self, member: u64, mut reply: PeerReply) -> PeerReply {
        if let PeerReply::ReadIndex(reply) = &mut reply
            && let Some(level) = self.levels.lock().expect("not poisoned").get(&member)
        {
            reply.feature_level = *level;
        }

        reply
    }

    /// Sets the highest feature level that a member says it supports.
    pub(super) fn set_supported(&self, member: MemberId, level: u32) {
        self.levels.lock().expect("not poisoned").insert(member.0, level);
    }

    fn is_cut(&self, member: u64) -> bool {
        self.cut.lock().expect("not poisoned").contains(&member)
    }

    /// Never returns if the messages of one of the two members are lost.
    async fn swallow(&self, one: u64, other: u64) {
        let silent = |member| self.silent.lock().expect("not poisoned").contains(&member);

        if silent(one) || silent(other) {
            std::future::pending::<()>().await;
        }
    }

    fn withholds(&self, to: MemberId, request: &PeerRequest) -> bool {
        let has_entries = matches!(request, PeerRequest::Append(append) if !append.entries.is_empty());
        has_entries && *self.starved.lock().expect("not poisoned") == Some(to)
    }

    /// Sets the member that receives no entries.
    pub(super) fn starve(&self, member: Option<MemberId>) {
        *self.starved.lock().expect("not poisoned") = member;
    }

    pub(super) fn silence(&self, member: MemberId) {
        self.silent.lock().expect("not poisoned").insert(member.0);
    }

    pub(super) fn cut(&self, member: MemberId) {
        self.cut.lock().expect("not poisoned").insert(member.0);
    }

    pub(super) fn mend(&self, member: MemberId) {
        self.cut.lock().expect("not poisoned").remove(&member.0);
    }

    /// Starts a member on a computer.
    pub(super) async fn boot(&self, computer: &Computer, member: u64, begin: BootstrapMode) -> Store {
        self.boot_at(computer, member, begin, &format!("member-{member}"))
            .await
    }

    /// Starts a member at an address.
    pub(super) async fn boot_at(
        &self,
        computer: &Computer,
        member: u64,
        begin: BootstrapMode,
        address: &str,
    ) -> Store {
        self.open(computer, member, begin, address, false)
            .await
            .expect("a readable disk")
    }

    /// Starts a member in a role.
    pub(super) async fn open(
        &self,
        computer: &Computer,
        member: u64,
        begin: BootstrapMode,
        address: &str,
        is_witness: bool,
    ) -> Result<Store, OpenError> {
        let disk = computer.disk.clone();
        let memory_snapshot = computer.memory_snapshot.clone();

        let medium = move || {
            Ok(RaftStorage::new(
                Box::new(FaultyBackend::open(&disk)),
                &memory_snapshot,
            ))
        };

        let options = StoreOptions {
            data_dir: None,
            member: MemberId(member),
            peering: Some(self.peering(member, begin, address, is_witness)),
            // A few entries.
            limits: StoreLimits {
                log_held_bytes_max: 2000,
                ..StoreLimits::default()
            },
        };

        let store = Store::open_on(medium, options, Env::seeded(member)).await?;
        self.plug(&store);
        Ok(store)
    }

    /// The connection of a member to this network.
    pub(super) fn peering(
        &self,
        member: u64,
        begin: BootstrapMode,
        address: &str,
        is_witness: bool,
    ) -> PeerConfig {
        let transport = Arc::new(End {
            wires: self.clone(),
            me: member,
        });

        PeerConfig {
            cluster: "test".into(),
            address: address.into(),
            transport,
            begin,
            is_witness,
        }
    }

    /// Makes a store reachable at its address.
    pub(super) fn plug(&self, store: &Store) {
        let address = store.own_member().expect("it has peers").address;

        self.stores
            .lock()
            .expect("not poisoned")
            .insert(address, store.clone());
    }

    /// Ends the process of a member. Its disk is kept.
    pub(super) async fn kill(&self, store: &Store, member: MemberId) {
        self.cut(member);

        self.stores
            .lock()
            .expect("not poisoned")
            .remove(&store.own_member().expect("it has peers").address);

        store.shutdown().await;
        self.mend(member);
    }
}

/// Three voters.
pub(super) struct ThreeVoters {
    pub(super) wires: TestNetwork,
    pub(super) computers: [Computer; 3],
    pub(super) stores: [Store; 3],
}

impl ThreeVoters {
    pub(super) async fn new() -> Self {
        let wires = TestNetwork::default();
        let computers = <[Computer; 3]>::default();
        let first = wires.boot(&computers[0], 1, BootstrapMode::NewCluster).await;
        let second = wires.boot(&computers[1], 2, BootstrapMode::Join).await;
        let third = wires.boot(&computers[2], 3, BootstrapMode::Join).await;

        for member in [2, 3] {
            first
                .admit(MemberId(member), format!("member-{member}"))
                .await
                .expect("it catches up");
        }

        Self {
            wires,
            computers,
            stores: [first, second, third],
        }
    }

    /// Waits until one of the given stores leads, and returns its index.
    pub(super) async fn leader(&self, among: &[usize]) -> usize {
        loop {
            if let Some(leader) = among.iter().find(|index| self.stores[**index].term().is_some()) {
                return *leader;
            }

            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
