//! Finds the nodes whose pods can matter to the rules of a pod, so that a new class does not read all pods of the cluster.
//!
//! The results are candidates. The caller compares their pods with the whole rules.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use super::node_state::PlacedPod;
use super::rules::PodSelection;
use super::view::Pod;

/// The hash of a namespace and a label. A collision only adds candidates.
type LabelHash = u64;
/// The mark of the rules that require no label, or apply to namespaces by their labels.
const ANY: LabelHash = 0;
/// Number of requirements of a selector among which the index chooses.
const REQUIREMENTS_MAX: usize = 8;

/// For each mark, the number of its pods by the slot of their node.
#[derive(Debug, Default)]
pub(crate) struct PodLabelIndex(BTreeMap<LabelHash, BTreeMap<usize, i64>>);

impl PodLabelIndex {
    /// Counts a pod `by` times more under its labels.
    pub(crate) fn count_labels(&mut self, pod: &Pod, slot: usize, by: i64) {
        marks(pod).for_each(|mark| self.count(mark, slot, by));
    }

    /// Counts a pod `by` times more under the labels that its rules require of others.
    pub(crate) fn count_rules(&mut self, placed: &PlacedPod, slot: usize, by: i64) {
        for term in placed.rules.iter().flat_map(|rules| rules.terms()) {
            let marks = term.selection().requirements().pop().unwrap_or_else(|| vec![ANY]);
            marks.into_iter().for_each(|mark| self.count(mark, slot, by));
        }
    }

    /// In an index of labels, the nodes that may have selected pods. `None` if any node may.
    pub(crate) fn selected(&self, selection: PodSelection<'_>) -> Option<BTreeSet<usize>> {
        let size = |marks: &Vec<LabelHash>| {
            marks
                .iter()
                .filter_map(|mark| self.0.get(mark))
                .map(BTreeMap::len)
                .sum::<usize>()
        };

        Some(self.slots(selection.requirements().into_iter().min_by_key(size)?))
    }

    /// In an index of rules, the nodes that may have pods whose rules select this one.
    pub(crate) fn selecting(&self, pod: &Pod) -> BTreeSet<usize> {
        self.slots(marks(pod).chain([ANY]))
    }

    fn slots(&self, marks: impl IntoIterator<Item = LabelHash>) -> BTreeSet<usize> {
        marks
            .into_iter()
            .filter_map(|mark| self.0.get(&mark))
            .flat_map(BTreeMap::keys)
            .copied()
            .collect()
    }

    fn count(&mut self, mark: LabelHash, slot: usize, by: i64) {
        let slots = self.0.entry(mark).or_default();
        let count = slots.entry(slot).or_default();
        *count += by;

        if *count == 0 {
            slots.remove(&slot);
        }

        if slots.is_empty() {
            self.0.remove(&mark);
        }
    }
}

impl PodSelection<'_> {
    /// A selected pod has one mark of each list.
    fn requirements(self) -> Vec<Vec<LabelHash>> {
        let Some(selector) = self.selector else {
            return vec![Vec::new()];
        };

        let Some(namespaces) = self.namespaces else {
            return Vec::new();
        };

        let equal = selector
            .match_labels
            .iter()
            .map(|(key, value)| (key, std::slice::from_ref(value)));

        let among = selector
            .match_expressions
            .iter()
            .filter(|one| one.operator == "In");

        // Long lists of both would cost their product.
        let among = among
            .map(|one| (&one.key, &one.values[..]))
            .filter(|_| namespaces.len() == 1);

        let all = |(key, values): (&String, &[String])| {
            namespaces
                .iter()
                .flat_map(|namespace| values.iter().map(|value| mark(namespace, key, value)))
                .collect()
        };

        equal.chain(among).take(REQUIREMENTS_MAX).map(all).collect()
    }
}

fn marks(pod: &Pod) -> impl Iterator<Item = LabelHash> {
    pod.metadata
        .labels
        .iter()
        .map(|(key, value)| mark(&pod.metadata.namespace, key, value))
}

fn mark(namespace: &str, key: &str, value: &str) -> LabelHash {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((namespace, key, value))
}
