//! Follows policies, and while there are any also pods, nodes and namespaces. The rules stay in the kernel when the process ends.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use controller_runtime::{Cache, CacheChange, Client, ObjectKey, ObjectView, ResourceType, WatchSource};
use futures::future::BoxFuture;
use node_problems::{NodeProblem, NodeProblems};
use tokio::sync::mpsc;

use super::gate::{PolicyGate, StartingPod};
use super::input::{NetworkPolicy, Node, POLICIES, Pod};
use super::rules::{self, TABLE};
use super::state::PolicyState;
use crate::compile::nftables::NftTransaction;
use crate::kernel::{Nft, NftTables, TableMonitor, settings};
use crate::model::IpFamily;
use crate::views::{CacheGroup, NAMESPACES, NODES, UntypedObject};

const PODS: ResourceType = ResourceType::namespaced("", "v1", "pods", "Pod");
const ARRIVALS_MAX: usize = 256;
const RETRY: Duration = Duration::from_secs(1);

/// Returns the gate for the pods of a node, and the loop behind it. Without address families, nothing is enforced: the loop
/// removes the rules of earlier runs and ends.
pub fn enforce(
    client: Client,
    node: String,
    families: Vec<IpFamily>,
    problems: NodeProblems,
) -> (PolicyGate, BoxFuture<'static, ()>) {
    let (sender, arrivals) = mpsc::channel(ARRIVALS_MAX);

    let gate = PolicyGate {
        client: client.clone(),
        arrivals: sender,
    };

    if families.is_empty() {
        return (gate, Box::pin(remove_tables()));
    }

    let mut enforcer = Enforcer {
        client,
        node,
        families,
        arrivals,
        started: BTreeMap::new(),
    };

    let running = async move {
        let mut attempts = controller_runtime::panics::PanicBackoff::of("network-policy");

        loop {
            if let Some(Err(error)) = attempts.run("", enforcer.run()).await {
                tracing::warn!(%error, "failed to apply NetworkPolicies, retrying");
                problems.note(NodeProblem::PolicyRules, &error);
                tokio::time::sleep(RETRY).await;
            }
        }
    };

    (gate, Box::pin(running))
}

async fn remove_tables() {
    if let Err(error) = Nft
        .apply(&[IpFamily::V4, IpFamily::V6].map(rules::removal).concat())
        .await
    {
        tracing::warn!(%error, "failed to remove the rules of earlier NetworkPolicies");
    }
}

/// A cache, and the keys of its changed objects.
struct TrackedCache<T> {
    cache: Cache<T>,
    changed: Arc<Mutex<BTreeSet<ObjectKey>>>,
}

impl<T: ObjectView> TrackedCache<T> {
    fn new(caches: &mut CacheGroup, source: WatchSource, is_like: fn(&T, &T) -> bool) -> Self {
        let changed = Arc::new(Mutex::new(BTreeSet::new()));
        let keys = changed.clone();

        let cache = caches.follow(source, move |change: &CacheChange<'_, T>| {
            !change
                .old
                .zip(change.new)
                .is_some_and(|(old, new)| is_like(old, new))
                && keys
                    .lock()
                    .expect("no holder panics")
                    .insert(change.latest().metadata().key())
        });

        Self { cache, changed }
    }

    fn take(&self) -> BTreeSet<ObjectKey> {
        std::mem::take(&mut self.changed.lock().expect("no holder panics"))
    }
}

struct Enforcer {
    client: Client,
    node: String,
    families: Vec<IpFamily>,
    arrivals: mpsc::Receiver<StartingPod>,
    /// The uid and the addresses of pods whose status does not show these yet.
    started: BTreeMap<ObjectKey, (String, Vec<IpAddr>)>,
}

impl Enforcer {
    /// Returns after the last policy was deleted.
    async fn run(&mut self) -> io::Result<()> {
        let mut caches = CacheGroup::new(self.client.clone());

        let policies =
            TrackedCache::<NetworkPolicy>::new(&mut caches, WatchSource::all(&POLICIES), |_, _| false);

        caches.listed().await;

        if policies.cache.count() == 0 {
            remove_tables().await;
            self.started.clear();
        }

        while policies.cache.count() == 0 {
            let arrivals = self.wait(&mut caches).await;
            let position = policies.cache.position();

            finish(
                arrivals
                    .into_iter()
                    .filter(|arrival| arrival.position <= position && policies.cache.count() == 0),
            );
        }

        let pods = TrackedCache::new(&mut caches, WatchSource::all(&PODS), Pod::is_like);

        let namespaces =
            TrackedCache::<UntypedObject>::new(&mut caches, WatchSource::metadata(&NAMESPACES), |_, _| false);

        let nodes = TrackedCache::<Node>::new(&mut caches, WatchSource::all(&NODES), |old, new| {
            old.sources == new.sources
        });

        caches.listed().await;
        let mut tables = NftTables::open()?;
        let mut transaction = self.prepare().await;

        let mut states: Vec<PolicyState> = self
            .families
            .iter()
            .map(|family| PolicyState::new(&self.node, *family))
            .collect();

        let mut arrivals = Vec::<StartingPod>::new();
        let mut position = 0;
        let mut table = TableMonitor::of(TABLE, self.families[0]);

        while policies.cache.count() > 0 {
            // A cache reports a change a moment after its position shows it, so the position is that of the last round.
            arrivals.retain(|arrival| {
                arrival.position <= position
                    && pods
                        .cache
                        .get(&arrival.pod)
                        .is_some_and(|pod| pod.metadata.uid == arrival.uid)
            });

            position = policies.cache.position();

            for key in namespaces.take() {
                let namespace = namespaces.cache.get(&key);
                let labels = namespace.as_ref().map(|namespace| &*namespace.metadata.labels);

                states
                    .iter_mut()
                    .for_each(|state| state.set_namespace(&key.name, labels));
            }

            for key in nodes.take() {
                let sources = nodes
                    .cache
                    .get(&key)
                    .map(|node| node.sources.clone())
                    .unwrap_or_default();

                states
                    .iter_mut()
                    .for_each(|state| state.set_node(&key.name, &sources));
            }

            for key in policies.take() {
                states
                    .iter_mut()
                    .for_each(|state| state.set_policy(&key, policies.cache.get(&key)));
            }

            let mut changed = pods.take();

            for arrival in &arrivals {
                self.started.insert(
                    arrival.pod.clone(),
                    (arrival.uid.clone(), arrival.addresses.clone()),
                );

                changed.insert(arrival.pod.clone());
            }

            for key in changed {
                let pod = self.with_addresses(&key, pods.cache.get(&key));

                states
                    .iter_mut()
                    .for_each(|state| state.set_pod(&key, pod.clone()));
            }

            states.iter_mut().for_each(|state| state.flush(&mut transaction));

            tables
                .commit(&std::mem::replace(&mut transaction, NftTransaction::new(TABLE)))
                .await?;

            finish(arrivals.into_iter());

            arrivals = tokio::select! {
                arrivals = self.wait(&mut caches) => arrivals,
                error = table.lost() => return Err(error),
            };
        }

        Ok(())
    }

    /// Returns the beginning of the first transaction, which replaces the rules of an earlier run without a gap.
    async fn prepare(&self) -> NftTransaction {
        settings::filter_bridges();

        if !self.families.contains(&IpFamily::V6)
            && let Err(error) = Nft.apply(&rules::base(IpFamily::V6)).await
        {
            tracing::warn!(%error, "cannot block the link-local IPv6 addresses of pods");
        }

        NftTransaction {
            before: self.families.iter().copied().map(rules::base).collect(),
            ..NftTransaction::new(TABLE)
        }
    }

    /// Waits for a change or for pods at the gate.
    async fn wait(&mut self, caches: &mut CacheGroup) -> Vec<StartingPod> {
        let mut arrivals = Vec::new();

        tokio::select! {
            () = caches.changed() => {}
            1.. = self.arrivals.recv_many(&mut arrivals, ARRIVALS_MAX) => {}
        }

        arrivals
    }

    fn with_addresses(&mut self, key: &ObjectKey, pod: Option<Arc<Pod>>) -> Option<Arc<Pod>> {
        match (self.started.get(key), pod) {
            (Some((uid, addresses)), Some(pod))
                if *uid == pod.metadata.uid && *addresses != pod.addresses =>
            {
                Some(Arc::new(Pod {
                    addresses: addresses.clone(),
                    ..Pod::clone(&pod)
                }))
            }
            (_, pod) => {
                self.started.remove(key);
                pod
            }
        }
    }
}

fn finish(arrivals: impl Iterator<Item = StartingPod>) {
    for arrival in arrivals {
        // The pod may have stopped waiting.
        let _ = arrival.done.send(());
    }
}
