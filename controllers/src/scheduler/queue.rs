//! Decides which pod is scheduled next, and which change of the cluster makes an unschedulable pod worth a
//! retry. Pure: time is an argument.
//!
//! Upstream: `pkg/scheduler/backend/queue`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use controller_runtime::ObjectKey;
use jiff::{SignedDuration, Timestamp};

use super::active::{ActiveQueue, PodOrderKey};
use super::node_state::NodeState;
use super::plugin::SchedulerPlugin;
use super::request::PodRequests;
use super::view::Pod;
use crate::metrics::PendingPodCounts;

/// A pod is retried after this time even if no change could have helped it, as upstream does.
const WAITING_MAX: SignedDuration = SignedDuration::from_mins(5);
/// What the requests of an attempt count as, in the steps of a comparison with nodes.
const ATTEMPT_STEPS: usize = 10_000;

/// The pause after the first failed attempt, and the longest one. Each further attempt doubles it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SchedulingBackoff {
    pub(crate) first: SignedDuration,
    pub(crate) max: SignedDuration,
}

impl Default for SchedulingBackoff {
    fn default() -> Self {
        SchedulingBackoff {
            first: SignedDuration::from_secs(1),
            max: SignedDuration::from_secs(10),
        }
    }
}

/// A change of the cluster that may make a pod schedulable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClusterEvent {
    /// A node was created.
    NodeAdded,
    /// A node was deleted.
    NodeRemoved,
    /// A node's labels changed.
    NodeLabels,
    /// A node's taints or its field `unschedulable` changed.
    NodeTaints,
    /// A node's allocatable resources or its space for volumes changed.
    NodeCapacity,
    /// A node's declared features changed.
    NodeFeatures,
    /// A pod of a node ended or was deleted.
    PodRemoved,
    /// A pod was assigned to a node, or an assigned pod changed.
    PodPlaced,
    /// A claim for a volume or for devices changed.
    Claim,
    /// A volume or a storage class changed.
    Volume,
    /// The volume drivers of a node changed, or a volume was detached.
    Drivers,
    /// The labels of a namespace changed.
    Namespace,
    /// Devices were added or became free.
    Devices,
    /// A DeviceClass changed.
    DeviceClass,
}

impl ClusterEvent {
    /// Whether a node that this plugin rejected may now be accepted.
    fn helps(self, plugin: SchedulerPlugin) -> bool {
        match self {
            ClusterEvent::NodeAdded => true,
            // The reasons of an extender are unknown.
            _ if plugin == SchedulerPlugin::Extender => true,
            ClusterEvent::NodeFeatures => plugin == SchedulerPlugin::NodeDeclaredFeatures,
            ClusterEvent::Devices => plugin == SchedulerPlugin::DynamicResources,
            ClusterEvent::NodeLabels => {
                matches!(
                    plugin,
                    SchedulerPlugin::NodeAffinity
                        | SchedulerPlugin::PodTopologySpread
                        | SchedulerPlugin::InterPodAffinity
                        | SchedulerPlugin::VolumeBinding
                        | SchedulerPlugin::VolumeZone
                        | SchedulerPlugin::DynamicResources
                )
            }
            ClusterEvent::NodeTaints => {
                matches!(
                    plugin,
                    SchedulerPlugin::TaintToleration
                        | SchedulerPlugin::NodeUnschedulable
                        | SchedulerPlugin::PodTopologySpread
                )
            }
            ClusterEvent::NodeCapacity if plugin == SchedulerPlugin::VolumeBinding => true,
            ClusterEvent::NodeCapacity | ClusterEvent::DeviceClass => {
                matches!(
                    plugin,
                    SchedulerPlugin::NodeResourcesFit | SchedulerPlugin::DynamicResources
                )
            }
            ClusterEvent::PodRemoved => matches!(
                plugin,
                SchedulerPlugin::NodeResourcesFit
                    | SchedulerPlugin::NodePorts
                    | SchedulerPlugin::VolumeRestrictions
                    | SchedulerPlugin::NodeVolumeLimits
                    | SchedulerPlugin::PodTopologySpread
                    | SchedulerPlugin::InterPodAffinity
            ),
            ClusterEvent::PodPlaced | ClusterEvent::NodeRemoved => {
                matches!(
                    plugin,
                    SchedulerPlugin::PodTopologySpread | SchedulerPlugin::InterPodAffinity
                )
            }
            ClusterEvent::Claim => {
                matches!(
                    plugin,
                    SchedulerPlugin::VolumeBinding
                        | SchedulerPlugin::NodeVolumeLimits
                        | SchedulerPlugin::DynamicResources
                )
            }
            ClusterEvent::Volume => {
                matches!(
                    plugin,
                    SchedulerPlugin::VolumeBinding | SchedulerPlugin::VolumeZone
                )
            }
            ClusterEvent::Drivers => plugin == SchedulerPlugin::NodeVolumeLimits,
            ClusterEvent::Namespace => plugin == SchedulerPlugin::InterPodAffinity,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum QueuedPodState {
    /// Ready to be scheduled.
    Active,
    /// Ready at this time.
    Backoff(Timestamp),
    /// Unschedulable until an event helps one of the plugins that rejected nodes.
    Unschedulable {
        plugins: BTreeSet<SchedulerPlugin>,
        since: Timestamp,
    },
    /// Being scheduled. `changed` is set if an event occurred in the meantime.
    InFlight { changed: bool },
}

#[derive(Debug, Clone)]
struct QueuedPod {
    pod: Arc<Pod>,
    request: PodRequests,
    place: QueuedPodState,
    attempts: u32,
    queued: Timestamp,
    /// The end of the pause after the last attempt.
    rested: Timestamp,
}

/// The pods without a node. Each query uses an ordered set or an index, so that thousands of waiting pods
/// cost nothing until an event helps them.
#[derive(Debug, Default)]
pub(crate) struct SchedulingQueue {
    entries: BTreeMap<String, QueuedPod>,
    active: ActiveQueue,
    /// Pods that are ready at a known time.
    timed: BTreeSet<(Timestamp, String)>,
    /// Waiting pods by the plugins that rejected nodes. `None` has the pods that only a new node can help.
    waiting: BTreeMap<Option<SchedulerPlugin>, BTreeSet<String>>,
    /// The pods that are being scheduled and have not seen an event since.
    trying: BTreeSet<String>,
    /// Waiting pods by the keys of their claims.
    claiming: BTreeSet<(ObjectKey, String)>,
    pub(crate) backoff: SchedulingBackoff,
    /// Number of entries in the place `Waiting`.
    unschedulable: usize,
    /// The time of the last call of [`SchedulingQueue::next`].
    polled: Timestamp,
}

impl SchedulingQueue {
    /// Adds a pod, or replaces it by its new state.
    pub(crate) fn put(&mut self, pod: Arc<Pod>, now: Timestamp) {
        let uid = pod.metadata.uid.clone();

        let Some(mut entry) = self.take(&uid) else {
            let request = PodRequests::of(&pod);

            let entry = QueuedPod {
                pod,
                request,
                place: QueuedPodState::Active,
                attempts: 0,
                queued: now,
                rested: now,
            };

            return self.keep(uid, entry);
        };

        let matters = entry.pod.metadata.generation != pod.metadata.generation
            || entry.pod.metadata.labels != pod.metadata.labels
            || entry.pod.device_claims().ne(pod.device_claims());

        entry.pod = pod;

        if matters {
            entry.request = PodRequests::of(&entry.pod);
            entry.retry(now);
        }

        self.keep(uid, entry);
    }

    /// Removes a pod that has a node or was deleted.
    pub(crate) fn remove(&mut self, uid: &str) {
        self.take(uid);
    }

    /// Retries the pods that an event may help.
    pub(crate) fn on_event(&mut self, event: ClusterEvent, now: Timestamp) {
        self.retry_if(event, now, &|_, _| true);
    }

    /// Retries the pods that may use the room that a pod left on a node. `left` is the state of the node.
    pub(crate) fn on_removal(&mut self, left: Option<&NodeState>, now: Timestamp) {
        self.retry_if(ClusterEvent::PodRemoved, now, &|entry, plugin| {
            plugin != SchedulerPlugin::NodeResourcesFit
                || left.is_none_or(|left| left.has_room(entry.pod.spec.priority, &entry.request))
        });
    }

    /// Retries the pods that use a claim.
    pub(crate) fn on_claim(&mut self, claim: &ObjectKey, now: Timestamp) {
        let users = self
            .claiming
            .range((claim.clone(), String::new())..)
            .take_while(|(key, _)| key == claim);

        let retried: Vec<String> = users.map(|(_, uid)| uid).chain(&self.trying).cloned().collect();

        for uid in retried {
            self.change(&uid, |entry| entry.retry(now));
        }
    }

    fn retry_if(
        &mut self,
        event: ClusterEvent,
        now: Timestamp,
        may: &dyn Fn(&QueuedPod, SchedulerPlugin) -> bool,
    ) {
        let helped = |plugin: &Option<SchedulerPlugin>| match plugin {
            None => event == ClusterEvent::NodeAdded,
            Some(plugin) => event.helps(*plugin),
        };

        let entries = &self.entries;

        let waiting = self
            .waiting
            .iter()
            .filter(|(plugin, _)| helped(plugin))
            .flat_map(|(plugin, uids)| {
                uids.iter().filter(move |uid| {
                    let entry = entries.get(*uid);
                    plugin.is_none_or(|plugin| entry.is_some_and(|entry| may(entry, plugin)))
                })
            });

        let retried: BTreeSet<String> = waiting.chain(&self.trying).cloned().collect();

        for uid in retried {
            self.change(&uid, |entry| entry.retry(now));
        }
    }

    /// Takes the next pod to schedule.
    pub(crate) fn next(&mut self, now: Timestamp) -> Option<Arc<Pod>> {
        // After the clock was set back, each pause would last longer by that much.
        let is_set_back = now < std::mem::replace(&mut self.polled, now);

        while let Some((at, uid)) = self.timed.first().cloned()
            && (at <= now || is_set_back)
        {
            self.change(&uid, |entry| entry.place = QueuedPodState::Active);
        }

        let uid = self.active.first()?;
        self.begin(&uid, now)
    }

    /// Takes a pod to schedule it, wherever it is.
    pub(crate) fn begin(&mut self, uid: &str, now: Timestamp) -> Option<Arc<Pod>> {
        let SchedulingBackoff { first, max } = self.backoff;

        self.change(uid, |entry| {
            entry.place = QueuedPodState::InFlight { changed: false };
            entry.attempts += 1;
            entry.rested = now + (first * (1 << (entry.attempts - 1).min(20))).min(max);
        });

        let pod = Arc::clone(&self.entries.get(uid)?.pod);
        self.charge(&pod, ATTEMPT_STEPS);
        Some(pod)
    }

    /// Counts work for a pod against its namespace.
    pub(crate) fn charge(&mut self, pod: &Pod, steps: usize) {
        self.active.charge(&pod.metadata.namespace, steps);
    }

    /// Retries one pod.
    pub(crate) fn retry(&mut self, uid: &str, now: Timestamp) {
        self.change(uid, |entry| entry.retry(now));
    }

    /// Returns a pod for which no node is suitable.
    pub(crate) fn unschedulable(&mut self, uid: &str, plugins: BTreeSet<SchedulerPlugin>, now: Timestamp) {
        self.change(uid, |entry| {
            let changed = entry.place == (QueuedPodState::InFlight { changed: true });
            entry.place = QueuedPodState::Unschedulable { plugins, since: now };

            if changed {
                // The attempt used a snapshot from before the change.
                entry.retry(now);
            }
        });
    }

    /// Returns a pod whose attempt failed for another reason.
    pub(crate) fn failed(&mut self, uid: &str) {
        self.change(uid, |entry| entry.place = QueuedPodState::Backoff(entry.rested));
    }

    /// The next time at which a pod becomes ready without an event.
    pub(crate) fn wake_at(&self) -> Option<Timestamp> {
        self.timed.first().map(|(at, _)| *at)
    }

    /// When a pod was queued, and how often it was tried since.
    pub(crate) fn history(&self, uid: &str) -> Option<(Timestamp, u32)> {
        self.entries.get(uid).map(|entry| (entry.queued, entry.attempts))
    }

    /// Whether a pod was tried once, and no change has helped it since.
    pub(crate) fn waits_since_first_attempt(&self, uid: &str) -> bool {
        let entry = self.entries.get(uid);

        entry.is_some_and(|entry| {
            entry.attempts == 1 && matches!(entry.place, QueuedPodState::Unschedulable { .. })
        })
    }

    /// The number of pods by the reason for which they wait. The indexes know it without a search.
    pub(crate) fn waiting(&self) -> PendingPodCounts {
        let number = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);

        // Waiting pods are in `timed` as well, and those with several plugins are in several sets of `waiting`.
        let backoff = self.timed.len() - self.unschedulable;

        PendingPodCounts {
            active: number(self.active.count()),
            backoff: number(backoff),
            unschedulable: number(self.unschedulable),
        }
    }

    fn change(&mut self, uid: &str, change: impl FnOnce(&mut QueuedPod)) {
        if let Some(mut entry) = self.take(uid) {
            change(&mut entry);
            self.keep(uid.to_owned(), entry);
        }
    }

    /// Removes an entry from the map and from every index.
    fn take(&mut self, uid: &str) -> Option<QueuedPod> {
        let entry = self.entries.remove(uid)?;

        match &entry.place {
            QueuedPodState::Active => {
                self.active
                    .remove(&entry.pod.metadata.namespace, &entry.turn(uid));
            }
            QueuedPodState::InFlight { .. } => {
                self.trying.remove(uid);
            }
            QueuedPodState::Unschedulable { .. } => {
                self.unschedulable -= 1;

                for claim in entry.claims() {
                    self.claiming.remove(&(claim, uid.to_owned()));
                }
            }
            QueuedPodState::Backoff(_) => {}
        }

        for plugin in entry.refused_by() {
            if let Some(uids) = self.waiting.get_mut(&plugin) {
                uids.remove(uid);
            }
        }

        if let Some(at) = entry.due_at() {
            self.timed.remove(&(at, uid.to_owned()));
        }

        Some(entry)
    }

    fn keep(&mut self, uid: String, entry: QueuedPod) {
        match &entry.place {
            QueuedPodState::Active => {
                self.active
                    .insert(&entry.pod.metadata.namespace, entry.turn(&uid));
            }
            QueuedPodState::InFlight { changed: false } => {
                self.trying.insert(uid.clone());
            }
            QueuedPodState::Unschedulable { .. } => {
                self.unschedulable += 1;

                self.claiming
                    .extend(entry.claims().map(|claim| (claim, uid.clone())));
            }
            QueuedPodState::Backoff(_) | QueuedPodState::InFlight { changed: true } => {}
        }

        for plugin in entry.refused_by() {
            self.waiting.entry(plugin).or_default().insert(uid.clone());
        }

        if let Some(at) = entry.due_at() {
            self.timed.insert((at, uid.clone()));
        }

        self.entries.insert(uid, entry);
    }
}

impl QueuedPod {
    fn turn(&self, uid: &str) -> PodOrderKey {
        (Reverse(self.pod.spec.priority), self.queued, uid.to_owned())
    }

    fn refused_by(&self) -> Vec<Option<SchedulerPlugin>> {
        match &self.place {
            QueuedPodState::Unschedulable { plugins, .. } if plugins.is_empty() => vec![None],
            QueuedPodState::Unschedulable { plugins, .. } => plugins.iter().copied().map(Some).collect(),
            QueuedPodState::Active | QueuedPodState::Backoff(_) | QueuedPodState::InFlight { .. } => {
                Vec::new()
            }
        }
    }

    fn claims(&self) -> impl Iterator<Item = ObjectKey> {
        self.pod
            .claim_keys()
            .chain(self.pod.device_claims().map(|(claim, _)| claim))
    }

    /// Makes the pod ready as soon as the pause after its last attempt is over.
    fn retry(&mut self, now: Timestamp) {
        match self.place {
            QueuedPodState::Unschedulable { .. } => {
                let at = self.rested;

                self.place = if at > now {
                    QueuedPodState::Backoff(at)
                } else {
                    QueuedPodState::Active
                };
            }
            QueuedPodState::InFlight { .. } => self.place = QueuedPodState::InFlight { changed: true },
            QueuedPodState::Active | QueuedPodState::Backoff(_) => {}
        }
    }

    fn due_at(&self) -> Option<Timestamp> {
        match &self.place {
            QueuedPodState::Backoff(at) => Some(*at),
            QueuedPodState::Unschedulable { since, .. } => Some(*since + WAITING_MAX),
            QueuedPodState::Active | QueuedPodState::InFlight { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    fn pod(name: &str, priority: i32) -> Arc<Pod> {
        Arc::new(
            json_tree::from_value(json!({ "metadata": { "uid": name }, "spec": { "priority": priority } }))
                .unwrap(),
        )
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn pods_are_ordered_by_priority_and_then_by_age() {
        let mut pending = SchedulingQueue::default();
        pending.put(pod("a", 0), at(0));
        pending.put(pod("b", 5), at(1));
        pending.put(pod("c", 0), at(2));

        let order: Vec<String> = std::iter::from_fn(|| pending.next(at(3)))
            .map(|pod| pod.metadata.uid.clone())
            .collect();

        assert_eq!(order, ["b", "a", "c"]);
    }

    #[test]
    fn namespaces_share_the_work_within_a_priority() {
        let mut pending = SchedulingQueue::default();
        let pods = "a1 a2 a3 a4 b1 b2 b3 b4 b5 c1 a-urgent".split(' ');

        for (uid, second) in pods.zip(0..) {
            let metadata = json!({ "uid": uid, "namespace": &uid[..1] });
            let priority = i32::from(uid == "a-urgent");
            let pod = json!({ "metadata": metadata, "spec": { "priority": priority } });
            pending.put(json_tree::from_value(pod).unwrap(), at(second));
        }

        let order = std::iter::from_fn(|| {
            let pod = pending.next(at(20))?;

            pending.charge(
                &pod,
                if pod.metadata.uid == "a1" {
                    10 * ATTEMPT_STEPS
                } else {
                    0
                },
            );

            Some(pod.metadata.uid.clone())
        });

        assert_eq!(
            order.collect::<Vec<_>>().join(" "),
            "a-urgent b1 c1 a1 b2 b3 b4 b5 a2 a3 a4"
        );
    }

    #[test]
    fn an_unschedulable_pod_waits_for_a_helpful_event_and_for_its_pause() {
        let mut pending = SchedulingQueue::default();
        pending.put(pod("a", 0), at(0));
        assert!(pending.next(at(0)).is_some());
        pending.unschedulable("a", [SchedulerPlugin::NodeResourcesFit].into(), at(0));

        assert_eq!(
            pending.waiting(),
            PendingPodCounts {
                unschedulable: 1,
                ..PendingPodCounts::default()
            }
        );

        assert_eq!(pending.history("a"), Some((at(0), 1)));
        pending.on_event(ClusterEvent::NodeTaints, at(0));
        assert_eq!(pending.wake_at(), Some(at(300)));
        pending.on_event(ClusterEvent::PodRemoved, at(0));
        assert!(pending.next(at(0)).is_none());
        assert_eq!(pending.wake_at(), Some(at(1)));
        assert!(pending.next(at(1)).is_some());

        // An event during the attempt.
        pending.on_event(ClusterEvent::PodRemoved, at(1));
        pending.unschedulable("a", [SchedulerPlugin::NodeResourcesFit].into(), at(1));
        assert_eq!(pending.wake_at(), Some(at(3)));
        assert!(pending.next(at(3)).is_some());
        pending.failed("a");
        assert_eq!(pending.wake_at(), Some(at(7)));
    }

    /// A queue with the pod `a`, which a plugin has rejected at the second 100.
    fn rejected_by(plugin: SchedulerPlugin) -> SchedulingQueue {
        let mut pending = SchedulingQueue::default();
        pending.put(pod("a", 0), at(100));
        assert!(pending.next(at(100)).is_some());
        pending.unschedulable("a", [plugin].into(), at(100));
        pending
    }

    #[test]
    fn an_event_retries_only_the_pods_that_it_can_help() {
        use ClusterEvent::*;

        for (plugin, helpful) in [
            (SchedulerPlugin::NodeUnschedulable, &[NodeTaints][..]),
            (SchedulerPlugin::TaintToleration, &[NodeTaints]),
            (SchedulerPlugin::NodeAffinity, &[NodeLabels]),
            (SchedulerPlugin::NodePorts, &[PodRemoved]),
            (SchedulerPlugin::NodeDeclaredFeatures, &[NodeFeatures]),
            (
                SchedulerPlugin::NodeResourcesFit,
                &[NodeCapacity, PodRemoved, DeviceClass],
            ),
            (SchedulerPlugin::VolumeRestrictions, &[PodRemoved]),
            (SchedulerPlugin::NodeVolumeLimits, &[PodRemoved, Drivers]),
            (
                SchedulerPlugin::VolumeBinding,
                &[NodeLabels, NodeCapacity, Volume],
            ),
            (SchedulerPlugin::VolumeZone, &[NodeLabels, Volume]),
            (
                SchedulerPlugin::PodTopologySpread,
                &[NodeRemoved, NodeLabels, NodeTaints, PodRemoved, PodPlaced],
            ),
            (
                SchedulerPlugin::InterPodAffinity,
                &[NodeRemoved, NodeLabels, PodRemoved, PodPlaced, Namespace],
            ),
            (
                SchedulerPlugin::DynamicResources,
                &[NodeLabels, NodeCapacity, Devices, DeviceClass],
            ),
        ] {
            let of_nodes = [
                NodeAdded,
                NodeRemoved,
                NodeLabels,
                NodeTaints,
                NodeCapacity,
                NodeFeatures,
            ];

            let others = [
                PodRemoved,
                PodPlaced,
                Volume,
                Drivers,
                Namespace,
                Devices,
                DeviceClass,
            ];

            for event in of_nodes.into_iter().chain(others) {
                let mut pending = rejected_by(plugin);
                pending.on_event(event, at(110));
                let expected = event == NodeAdded || helpful.contains(&event);
                assert_eq!(pending.next(at(110)).is_some(), expected, "{plugin:?} {event:?}");
            }
        }
    }

    #[test]
    fn a_change_of_the_pod_or_of_its_claims_retries_it() {
        let claims = json!([{ "name": "c", "resourceClaimName": "other" }]);

        for (mut changed, expected) in [
            (json!({ "status": { "phase": "Pending" } }), false),
            (json!({ "metadata": { "generation": 2 } }), true),
            (json!({ "metadata": { "labels": { "app": "a" } } }), true),
            (
                json!({ "spec": { "resourceClaims": [{ "name": "c" }] }, "status": { "resourceClaimStatuses": claims } }),
                true,
            ),
        ] {
            let mut pending = rejected_by(SchedulerPlugin::DynamicResources);
            changed["metadata"]["uid"] = "a".into();
            pending.put(json_tree::from_value(changed.clone()).unwrap(), at(110));
            assert_eq!(pending.next(at(110)).is_some(), expected, "{changed}");
        }
    }

    #[test]
    fn a_pod_is_retried_after_five_minutes_or_when_the_clock_was_set_back() {
        for (second, expected) in [(399, false), (400, true), (50, true)] {
            assert_eq!(
                rejected_by(SchedulerPlugin::NodePorts).next(at(second)).is_some(),
                expected,
                "{second}"
            );
        }
    }
}
