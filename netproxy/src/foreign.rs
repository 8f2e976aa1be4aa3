//! The pods of this node that have addresses outside the cluster's range, because a CNI plugin assigns them from its own.
//!
//! The resolver and the rules of Services treat exactly these addresses as those of pods. A range is never inferred from them:
//! a plugin may take addresses from the network of the hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use controller_runtime::{CacheChange, Client, ObjectMetadata, ObjectView, ResourceType, WatchSource};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::compile::nftables::{POD_SET, TABLE, syntax};
use crate::kernel::Nft;
use crate::model::IpRange;
use crate::views::{CacheGroup, UntypedObject, items, text};

const PODS: ResourceType = ResourceType::namespaced("", "v1", "pods", "Pod");
/// How long a container waits for the rules. Without them, only the source address of its connections to Services is wrong.
const RULES_MAX: Duration = Duration::from_secs(5);
/// How long a started pod is remembered that the watch does not show. The watch of the node agent can be ahead of it.
const UNLISTED_MAX: Duration = Duration::from_secs(60);

/// The addresses of such pods. Clones share them.
#[derive(Debug, Clone)]
pub struct ForeignPods(Arc<ForeignPodsInner>);

#[derive(Debug)]
struct ForeignPodsInner {
    /// The ranges of the cluster, one per address family.
    ranges: Vec<IpRange>,
    by_pod: Mutex<PodAddresses>,
    wanted: watch::Sender<BTreeSet<IpAddr>>,
    /// What the kernel has.
    applied: watch::Sender<BTreeSet<IpAddr>>,
    listed: CancellationToken,
}

/// What is known about the pods of the node, by their uids.
#[derive(Debug, Default)]
struct PodAddresses {
    /// The addresses in the status. `None` for a pod that has ended, or is in the host's network.
    listed: BTreeMap<String, Option<Vec<IpAddr>>>,
    /// The addresses of sandboxes that the status does not show yet, with the time of their report.
    started: BTreeMap<String, (Vec<IpAddr>, Instant)>,
}

/// Keeps the set [`POD_SET`] of the proxy's tables.
pub(crate) struct PodSet {
    pods: ForeignPods,
    wanted: watch::Receiver<BTreeSet<IpAddr>>,
}

#[derive(Debug, Deserialize)]
#[serde(from = "UntypedObject")]
struct Pod {
    metadata: ObjectMetadata,
    addresses: Option<Vec<IpAddr>>,
}

impl ForeignPods {
    /// For a cluster with these ranges of pods, in CIDR notation.
    pub fn outside(pod_cidrs: &[String]) -> Self {
        Self(Arc::new(ForeignPodsInner {
            ranges: pod_cidrs
                .iter()
                .filter_map(|range| IpRange::parse(range))
                .collect(),
            by_pod: Mutex::default(),
            wanted: watch::Sender::default(),
            applied: watch::Sender::default(),
            listed: CancellationToken::new(),
        }))
    }

    /// Returns when the addresses of a new sandbox count as those of a pod. Its status shows them only after its first
    /// container has started.
    pub async fn admit(&self, uid: String, addresses: Vec<IpAddr>) {
        let foreign = self.foreign(addresses.iter());
        self.update(|by_pod| by_pod.start(uid, addresses, Instant::now()));
        let mut applied = self.0.applied.subscribe();
        let waiting = applied.wait_for(|applied| applied.is_superset(&foreign));

        if tokio::time::timeout(RULES_MAX, waiting).await.is_err() {
            tracing::warn!(addresses = ?foreign, "the rules of Services do not know a pod yet, starting it without them");
        }
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.0.wanted.borrow().contains(&address)
    }

    /// Waits until the pods that existed at the start are known.
    pub(crate) async fn listed(&self) {
        self.0.listed.cancelled().await;
    }

    /// Follows the pods of a node. Never returns.
    pub(crate) async fn follow(&self, client: Client, node: &str) {
        let mut caches = CacheGroup::new(client);
        let source = WatchSource::all(&PODS).fields(&format!("spec.nodeName={node}"));

        let pods = caches.follow(source, |change: &CacheChange<'_, Pod>| {
            let [old, new] =
                [change.old, change.new].map(|pod| pod.map(|pod| (&pod.metadata.uid, &pod.addresses)));

            old != new
        });

        caches.listed().await;

        loop {
            let listed = pods
                .all()
                .into_iter()
                .map(|pod| (pod.metadata.uid.clone(), pod.addresses.clone()));

            self.update(|by_pod| by_pod.list(listed.collect(), Instant::now()));
            self.0.listed.cancel();

            // Started pods also expire without a change.
            let _ = tokio::time::timeout(UNLISTED_MAX, caches.changed()).await;
        }
    }

    fn update(&self, change: impl FnOnce(&mut PodAddresses)) {
        let mut by_pod = self.0.by_pod.lock();
        change(&mut by_pod);
        let new = self.foreign(by_pod.addresses());

        self.0
            .wanted
            .send_if_modified(|wanted| std::mem::replace(wanted, new) != *wanted);
    }

    /// The addresses that have a family of the cluster, and are outside of its range.
    fn foreign<'a>(&self, addresses: impl Iterator<Item = &'a IpAddr>) -> BTreeSet<IpAddr> {
        let is_foreign = |address: &IpAddr| {
            self.0
                .ranges
                .iter()
                .any(|range| is_of_family(*range, *address) && !range.contains(*address))
        };

        addresses.copied().filter(is_foreign).collect()
    }
}

impl PodAddresses {
    fn start(&mut self, uid: String, addresses: Vec<IpAddr>, now: Instant) {
        if !self
            .listed
            .get(&uid)
            .is_some_and(|listed| is_settled(listed.as_deref(), &addresses))
        {
            self.started.insert(uid, (addresses, now));
        }
    }

    fn list(&mut self, listed: BTreeMap<String, Option<Vec<IpAddr>>>, now: Instant) {
        let before = std::mem::replace(&mut self.listed, listed);

        self.started
            .retain(|uid, (addresses, since)| match self.listed.get(uid) {
                Some(listed) => !is_settled(listed.as_deref(), addresses),
                None => !before.contains_key(uid) && now.duration_since(*since) < UNLISTED_MAX,
            });
    }

    fn addresses(&self) -> impl Iterator<Item = &IpAddr> {
        let listed = self
            .listed
            .iter()
            .filter(|(uid, _)| !self.started.contains_key(*uid));

        let listed = listed.flat_map(|(_, addresses)| addresses.iter().flatten());
        listed.chain(self.started.values().flat_map(|(addresses, _)| addresses))
    }
}

/// Whether the status of a pod makes the report of its sandbox unnecessary.
fn is_settled(listed: Option<&[IpAddr]>, started: &[IpAddr]) -> bool {
    listed.is_none_or(|listed| listed == started)
}

fn is_of_family(range: IpRange, address: IpAddr) -> bool {
    range.first().is_ipv4() == address.is_ipv4()
}

impl PodSet {
    pub(crate) fn new(pods: ForeignPods) -> Self {
        Self {
            wanted: pods.0.wanted.subscribe(),
            pods,
        }
    }

    /// Waits until [`Self::apply`] has something to do. The future can be dropped at any time.
    pub(crate) async fn changed(&mut self) {
        self.wanted.changed().await.expect("`pods` has the sender");
    }

    /// Replaces the elements of the set, of which a node has a few hundred at most.
    pub(crate) async fn apply(&mut self) -> io::Result<()> {
        let wanted = self.wanted.borrow_and_update().clone();
        Nft.apply(&script(&self.pods.0.ranges, &wanted)).await?;
        self.pods.0.applied.send_replace(wanted);
        Ok(())
    }
}

fn script(ranges: &[IpRange], addresses: &BTreeSet<IpAddr>) -> String {
    let of_family = |range: &IpRange| {
        let set = format!("{} {TABLE} {POD_SET}", syntax(range.family()).ip);
        let addresses = addresses.iter().filter(|address| is_of_family(*range, **address));

        let elements: Vec<String> = [range.to_string()]
            .into_iter()
            .chain(addresses.map(ToString::to_string))
            .collect();

        format!(
            "flush set {set}\nadd element {set} {{ {} }}\n",
            elements.join(", ")
        )
    };

    ranges.iter().map(of_family).collect()
}

impl From<UntypedObject> for Pod {
    fn from(
        UntypedObject {
            mut metadata,
            spec,
            status,
            ..
        }: UntypedObject,
    ) -> Self {
        (metadata.annotations, metadata.owner_references) = Default::default();

        let has_network =
            spec["hostNetwork"] != true && !matches!(text(&status["phase"]), "Succeeded" | "Failed");

        let addresses = items(&status["podIPs"])
            .iter()
            .filter_map(|entry| text(&entry["ip"]).parse().ok());

        Self {
            metadata,
            addresses: has_network.then(|| addresses.collect()),
        }
    }
}

impl ObjectView for Pod {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pod as the list shows it: its uid, and its addresses unless it has ended.
    type ListedPod = (String, Option<Vec<IpAddr>>);

    #[derive(Debug)]
    enum PodSetEvent {
        /// The sandbox of a pod starts with an address.
        Start(&'static str, IpAddr),
        List(Vec<ListedPod>),
        /// As much time passes as a started pod may be missing from the list.
        Wait,
    }

    const FIRST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 168, 0, 1));
    const SECOND: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 168, 0, 2));

    fn running(uid: &str, address: IpAddr) -> ListedPod {
        (uid.to_owned(), Some(vec![address]))
    }

    fn without_address(uid: &str) -> ListedPod {
        (uid.to_owned(), Some(Vec::new()))
    }

    fn ended(uid: &str) -> ListedPod {
        (uid.to_owned(), None)
    }

    /// Plays steps, and compares the foreign addresses after the last one.
    #[track_caller]
    fn check(steps: &[PodSetEvent], expected: &[IpAddr]) {
        let pods = ForeignPods::outside(&["10.244.0.0/16".to_owned()]);
        let mut now = Instant::now();

        for step in steps {
            match step {
                PodSetEvent::Start(uid, address) => {
                    pods.update(|by_pod| by_pod.start((*uid).to_owned(), vec![*address], now))
                }
                PodSetEvent::List(listed) => {
                    pods.update(|by_pod| by_pod.list(listed.iter().cloned().collect(), now))
                }
                PodSetEvent::Wait => now += UNLISTED_MAX,
            }
        }

        let found: Vec<IpAddr> = pods.0.wanted.borrow().iter().copied().collect();
        assert_eq!(found, expected, "{steps:?}");
    }

    #[test]
    fn an_address_counts_from_the_sandbox_to_the_end_of_its_pod() {
        use PodSetEvent::{List, Start, Wait};

        check(
            &[List(vec![running("a", FIRST), without_address("b"), ended("c")])],
            &[FIRST],
        );
        check(&[Start("a", FIRST)], &[FIRST]);
        check(&[Start("a", FIRST), List(vec![])], &[FIRST]);
        check(&[Start("a", FIRST), Wait, List(vec![])], &[]);
        check(
            &[Start("a", FIRST), Wait, List(vec![without_address("a")])],
            &[FIRST],
        );
        check(
            &[Start("a", FIRST), List(vec![without_address("a")]), List(vec![])],
            &[],
        );
        check(
            &[
                Start("a", FIRST),
                List(vec![running("a", FIRST)]),
                Start("a", FIRST),
                List(vec![]),
            ],
            &[],
        );
        check(&[Start("a", FIRST), List(vec![ended("a")])], &[]);
        check(
            &[
                List(vec![running("a", FIRST)]),
                Start("a", SECOND),
                List(vec![running("a", FIRST)]),
            ],
            &[SECOND],
        );
        check(
            &[
                List(vec![running("a", FIRST)]),
                Start("b", FIRST),
                List(vec![without_address("b")]),
            ],
            &[FIRST],
        );
    }

    #[test]
    fn only_addresses_outside_the_range_are_added_to_it() {
        let pods = ForeignPods::outside(&["10.244.0.0/16".to_owned()]);
        let addresses = ["10.244.1.1", "10.0.0.7", "fd00::1"].map(|text| text.parse().expect("an address"));

        assert_eq!(
            script(&pods.0.ranges, &pods.foreign(addresses.iter())),
            "flush set ip kontiki pods\nadd element ip kontiki pods { 10.244.0.0/16, 10.0.0.7 }\n"
        );
    }
}
