//! The nodes with the pods and resources counted on them. Each change of the cluster updates it in place.
//!
//! Upstream: `pkg/scheduler/backend/cache`.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, OnceLock};

use api_objects::selector::includes;
use controller_runtime::{LabelSelector, ObjectKey};

use super::devices::inventory::DeviceInventory;
use super::domains::TopologyIndex;
use super::label_index::PodLabelIndex;
use super::meter::StepMeter;
use super::node_state::{NodeState, PlacedPod};
use super::request::{PodRequests, ResourceAmounts};
use super::rules::{AffinityTerm, NamespaceLabels, PodSelection};
use super::storage::StorageInventory;
use super::view::{Node, Pod, PodDisruptionBudget};

/// Number of moves that the journal keeps. A class that was not used for longer counts its pods again.
const JOURNAL_MAX: usize = 1024;

/// A pod that is counted `by` times more on a node. With zero, its nomination has changed.
#[derive(Debug)]
pub(crate) struct PlacementChange {
    pub(crate) placed: PlacedPod,
    pub(crate) slot: usize,
    pub(crate) by: i64,
}

/// All nodes.
#[derive(Debug, Default)]
pub(crate) struct SchedulerSnapshot {
    /// By slot. Those in `free` are empty.
    states: Vec<NodeState>,
    free: Vec<usize>,
    slots: BTreeMap<String, usize>,
    /// Number of nodes that exist.
    count: usize,
    /// The latest moves. Every other change that filters or scores depend on empties it.
    journal: VecDeque<PlacementChange>,
    /// Number of all changes.
    position: u64,
    /// Node of each counted pod, by uid. Nothing iterates over them.
    placed: HashMap<String, String>,
    /// Node of each pod that was set aside, by uid. What such a pod takes and forbids is unknown.
    pub(crate) uncounted: BTreeMap<String, String>,
    /// Number of nodes that have an image, by its name.
    images: BTreeMap<String, usize>,
    by_rules: PodLabelIndex,
    /// Built for the first pod that has rules.
    by_labels: OnceLock<PodLabelIndex>,
    /// For each controlling owner, the number of its pods by the slot of their node.
    owned: BTreeMap<String, BTreeMap<usize, i64>>,
    /// Node of each nominated pod, by uid.
    nominated: BTreeMap<String, String>,
    /// The selectors of Services.
    services: BTreeMap<ObjectKey, BTreeMap<String, String>>,
    pub(crate) devices: DeviceInventory,
    namespaces: NamespaceLabels,
    budgets: BTreeMap<ObjectKey, Arc<PodDisruptionBudget>>,
    pub(crate) storage: StorageInventory,
    pub(crate) topologies: TopologyIndex,
}

impl SchedulerSnapshot {
    /// The existing nodes, by name.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (&Node, &NodeState)> {
        self.slots.values().filter_map(|slot| self.slot(*slot))
    }

    /// The existing nodes in an order in which any first part is a sample of all zones and pools.
    pub(crate) fn scattered(&self, first: usize) -> impl Iterator<Item = (&Node, &NodeState)> {
        // Steps in the golden ratio cover a circle most evenly. Without a common divisor, they reach every slot.
        let slots = self.states.len().max(1);

        let step = (slots * 618 / 1000..)
            .find(|step| common_divisor(*step, slots) == 1)
            .unwrap_or(1);

        (0..slots).filter_map(move |at| self.slot((first % slots + at * step) % slots))
    }

    /// One node, if it exists.
    pub(crate) fn node(&self, name: &str) -> Option<(&Node, &NodeState)> {
        self.slot(*self.slots.get(name)?)
    }

    pub(crate) fn slot(&self, slot: usize) -> Option<(&Node, &NodeState)> {
        let state = self.states.get(slot)?;
        Some((state.node.as_deref()?, state))
    }

    pub(crate) fn slots(&self) -> usize {
        self.states.len()
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// The steps for one attempt in a cluster of this size.
    pub(crate) fn meter(&self) -> StepMeter {
        StepMeter::new(self.count, self.placed.len())
    }

    pub(crate) fn has_uncounted(&self, node: &str) -> bool {
        self.uncounted.values().any(|name| name == node)
    }

    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// The moves after a position. `None` if they are not all that has changed.
    pub(crate) fn since(&self, position: u64) -> Option<impl Iterator<Item = &PlacementChange>> {
        let first = self
            .journal
            .len()
            .checked_sub(usize::try_from(self.position - position).ok()?)?;

        Some(self.journal.range(first..))
    }

    /// Records a change after which no result of a class holds.
    pub(crate) fn invalidate(&mut self) {
        self.journal.clear();
        self.position += 1;
    }

    fn record(&mut self, placed: PlacedPod, slot: usize, by: i64) {
        self.by_rules.count_rules(&placed, slot, by);

        if let Some(index) = self.by_labels.get_mut() {
            index.count_labels(&placed.pod, slot, by);
        }

        if self.journal.len() == JOURNAL_MAX {
            self.journal.pop_front();
        }

        self.journal.push_back(PlacementChange { placed, slot, by });
        self.position += 1;
    }

    /// Counted pods with their nodes, among which are all that are selected.
    pub(crate) fn selected(&self, selection: PodSelection<'_>) -> impl Iterator<Item = (&PlacedPod, &Node)> {
        self.pods_in(self.slots_of(selection))
    }

    /// Counted pods with their nodes, among which are all that one of the terms selects, and all whose rules select `pod`.
    pub(crate) fn related<'a>(
        &self,
        pod: &Pod,
        terms: impl Iterator<Item = &'a AffinityTerm>,
    ) -> impl Iterator<Item = (&PlacedPod, &Node)> {
        let mut slots = self.by_rules.selecting(pod);
        slots.extend(terms.flat_map(|term| self.slots_of(term.selection())));
        self.pods_in(slots)
    }

    fn slots_of(&self, selection: PodSelection<'_>) -> BTreeSet<usize> {
        let index = self.by_labels.get_or_init(|| {
            let mut index = PodLabelIndex::default();

            for state in &self.states {
                state
                    .pods
                    .values()
                    .for_each(|placed| index.count_labels(&placed.pod, state.slot, 1));
            }

            index
        });

        index
            .selected(selection)
            .unwrap_or_else(|| (0..self.slots()).collect())
    }

    fn pods_in(&self, slots: BTreeSet<usize>) -> impl Iterator<Item = (&PlacedPod, &Node)> {
        let nodes = slots.into_iter().filter_map(|slot| self.slot(slot));
        nodes.flat_map(|(node, state)| state.pods.values().map(move |placed| (placed, node)))
    }

    /// The nodes with pods of an owner, and the number of these pods.
    pub(crate) fn owned(&self, owner: &str) -> impl Iterator<Item = (&Node, i64)> {
        let counts = self.owned.get(owner).into_iter().flatten();
        counts.filter_map(|(slot, count)| Some((self.slot(*slot)?.0, *count)))
    }

    /// The waiting pods that are nominated for a node.
    pub(crate) fn nominated(&self, node: &str) -> impl Iterator<Item = &PlacedPod> {
        self.node(node)
            .into_iter()
            .flat_map(|(_, state)| &state.nominated)
    }

    /// Stops keeping a node for a pod.
    pub(crate) fn clear_nomination(&mut self, pod: &Arc<Pod>) {
        let no_node = "";
        self.nominate(pod, no_node);
    }

    /// Keeps a node for a waiting pod. An empty name ends that.
    pub(crate) fn nominate(&mut self, pod: &Arc<Pod>, node: &str) {
        let uid = &pod.metadata.uid;

        if let Some(before) = self.nominated.remove(uid) {
            let slot = self.slots[&before];

            let placed = self.states[slot]
                .nominated
                .extract_if(.., |other| other.uid() == uid)
                .next();

            self.record(
                placed.expect("a nominated pod is in the list of its node"),
                slot,
                0,
            );

            self.drop_if_empty(&before);
        }

        if !node.is_empty() {
            let slot = self.slot_for(node);
            let placed = PlacedPod::new(Arc::clone(pod), []);
            self.states[slot].nominated.push(placed.clone());
            self.nominated.insert(uid.clone(), node.to_owned());
            self.record(placed, slot, 0);
        }
    }

    /// Replaces the selector of a Service. An empty one removes it.
    pub(crate) fn set_service(&mut self, key: ObjectKey, selector: BTreeMap<String, String>) {
        if self.services.remove(&key).unwrap_or_default() != selector {
            self.invalidate();
        }

        self.services
            .extend((!selector.is_empty()).then_some((key, selector)));
    }

    /// Selects the pods that are endpoints of all Services of this pod. `None` if it has no Service.
    pub(crate) fn services_selector(&self, pod: &Pod) -> Option<LabelSelector> {
        let namespace = pod.metadata.namespace.as_str();

        let services = self
            .services
            .range(ObjectKey::new(namespace, "")..)
            .take_while(|(key, _)| key.namespace == namespace);

        let mut all = LabelSelector::default();

        for (_, selector) in services.filter(|(_, selector)| includes(&pod.metadata.labels, selector)) {
            all.match_labels.extend(selector.clone());
        }

        (!all.is_empty()).then_some(all)
    }

    pub(crate) fn namespaces(&self) -> &NamespaceLabels {
        &self.namespaces
    }

    /// Replaces the labels of a namespace, or removes it.
    pub(crate) fn set_namespace(&mut self, name: &str, labels: Option<BTreeMap<String, String>>) {
        self.invalidate();

        match labels {
            Some(labels) => self.namespaces.insert(name.to_owned(), labels),
            None => self.namespaces.remove(name),
        };
    }

    pub(crate) fn has_budgets(&self) -> bool {
        !self.budgets.is_empty()
    }

    pub(crate) fn budgets_in<'a>(&'a self, namespace: &str) -> impl Iterator<Item = &'a PodDisruptionBudget> {
        let from_first = self.budgets.range(ObjectKey::new(namespace, "")..);

        from_first
            .take_while(move |(key, _)| key.namespace == namespace)
            .map(|(_, budget)| &**budget)
    }

    /// Replaces a disruption budget, or removes it.
    pub(crate) fn set_budget(&mut self, key: ObjectKey, budget: Option<Arc<PodDisruptionBudget>>) {
        match budget {
            Some(budget) => self.budgets.insert(key, budget),
            None => self.budgets.remove(&key),
        };
    }

    pub(crate) fn nodes_with_image(&self, name: &str) -> usize {
        self.images.get(name).copied().unwrap_or(0)
    }

    /// Adds a node, or replaces it by its new state.
    pub(crate) fn put_node(&mut self, node: Arc<Node>) {
        let name = node.metadata.name.clone();

        let is_same = |old: &Node| {
            old.metadata.labels == node.metadata.labels && old.spec == node.spec && old.status == node.status
        };

        if !self.node(&name).is_some_and(|(old, _)| is_same(old)) {
            self.invalidate();
        }

        if self
            .node(&name)
            .is_none_or(|(old, _)| old.metadata.labels != node.metadata.labels)
        {
            self.topologies = TopologyIndex::default();
        }

        self.count_node(&name, false);
        let slot = self.slot_for(&name);
        self.states[slot].allocatable = ResourceAmounts::of(&node.status.allocatable);
        self.states[slot].node = Some(node);
        self.count_node(&name, true);
    }

    /// Removes a node. Its pods stay counted until they are removed.
    pub(crate) fn remove_node(&mut self, name: &str) {
        self.invalidate();
        self.count_node(name, false);

        if let Some(slot) = self.slots.get(name) {
            self.states[*slot].node = None;
        }

        self.drop_if_empty(name);
    }

    fn slot_for(&mut self, name: &str) -> usize {
        if let Some(slot) = self.slots.get(name) {
            return *slot;
        }

        self.invalidate();
        let slot = self.free.pop().unwrap_or(self.states.len());

        self.states
            .resize_with(self.states.len().max(slot + 1), NodeState::default);

        self.states[slot] = NodeState {
            slot,
            ..NodeState::default()
        };

        self.slots.insert(name.to_owned(), slot);
        slot
    }

    /// Counts a pod on a node, and no longer on the node where it was counted before. Returns false if that changes nothing
    /// for other pods, as for most updates of a status.
    pub(crate) fn place(&mut self, pod: Arc<Pod>, node: &str) -> bool {
        fn compared(pod: &Pod) -> impl PartialEq {
            let metadata = &pod.metadata;

            (
                metadata.generation,
                &metadata.labels,
                metadata.controller(),
                metadata.deleting(),
                pod.status.start_time,
            )
        }

        let uid = pod.metadata.uid.clone();

        let known = self
            .slots
            .get(node)
            .and_then(|slot| self.states[*slot].pods.get_mut(&uid));

        if let Some(known) = known
            && compared(&known.pod) == compared(&pod)
            && (PodRequests::has_same_causes(&known.pod, &pod) || *known.request == PodRequests::of(&pod))
        {
            known.pod = pod;
            return false;
        }

        self.unplace(&uid);

        // The last move is that of its earlier version, or often that of another replica.
        let placed = PlacedPod::new(pod, self.journal.back().map(|moved| &moved.placed));
        let slot = self.slot_for(node);
        self.count_owned(&placed, slot, 1);
        self.storage.use_claims(&placed.pod, true);
        self.states[slot].put(placed.clone());
        self.placed.insert(uid, node.to_owned());
        self.record(placed, slot, 1);
        true
    }

    /// A pod that is counted on a node.
    pub(crate) fn placed(&self, uid: &str) -> Option<&PlacedPod> {
        self.states[self.slots[self.placed.get(uid)?]].pods.get(uid)
    }

    /// Stops counting a pod, and returns the name of its node.
    pub(crate) fn unplace(&mut self, uid: &str) -> Option<String> {
        let node = self.placed.remove(uid)?;
        let slot = self.slots[&node];

        let placed = self.states[slot]
            .take(uid)
            .expect("a placed pod is counted on its node");

        self.count_owned(&placed, slot, -1);
        self.storage.use_claims(&placed.pod, false);
        self.record(placed, slot, -1);
        self.drop_if_empty(&node);
        Some(node)
    }

    fn count_owned(&mut self, placed: &PlacedPod, slot: usize, by: i64) {
        let metadata = &placed.pod.metadata;

        let Some(owner) = metadata.controller().filter(|_| !metadata.deleting()) else {
            return;
        };

        let nodes = self.owned.entry(owner.uid.clone()).or_default();
        let count = nodes.entry(slot).or_default();
        *count += by;

        if *count == 0 {
            nodes.remove(&slot);
        }

        if nodes.is_empty() {
            self.owned.remove(&owner.uid);
        }
    }

    fn drop_if_empty(&mut self, name: &str) {
        let state = self.slots.get(name).map(|slot| &self.states[*slot]);

        if state
            .is_some_and(|state| state.node.is_none() && state.pods.is_empty() && state.nominated.is_empty())
        {
            self.free.extend(self.slots.remove(name));
        }
    }

    /// Counts a node and its images, or stops counting them.
    fn count_node(&mut self, name: &str, add: bool) {
        let Some(node) = self.node(name).and_then(|(_, state)| state.node.clone()) else {
            return;
        };

        self.count = if add { self.count + 1 } else { self.count - 1 };

        for image in node.status.images.iter().flat_map(|image| &image.names) {
            let count = self.images.entry(image.clone()).or_default();
            *count = if add { *count + 1 } else { count.saturating_sub(1) };

            if *count == 0 {
                self.images.remove(image);
            }
        }
    }
}

fn common_divisor(one: usize, other: usize) -> usize {
    if other == 0 {
        one
    } else {
        common_divisor(other, one % other)
    }
}
