//! Numbers the values of the node labels by which pods are spread, so that a score looks up no label of the hundreds of nodes that it
//! compares.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::view::Node;

/// Number of labels whose values are remembered. Clusters spread by a few.
const KEYS_MAX: usize = 8;
const UNKNOWN: u32 = u32::MAX;
/// The number for nodes without the label.
pub(crate) const NONE: usize = 0;

/// The snapshot empties it when a node is added or its labels change.
#[derive(Debug, Default)]
pub(crate) struct TopologyIndex(RefCell<BTreeMap<String, TopologyDomains>>);

/// The values of one label among the nodes that were asked about.
#[derive(Debug, Default)]
pub(crate) struct TopologyDomains {
    by_slot: Vec<u32>,
    /// They count from one.
    numbers: BTreeMap<String, u32>,
}

impl TopologyIndex {
    /// Passes the number of each node, which is given with its slot, to `read`.
    pub(crate) fn read<'a, T>(
        &self,
        key: &str,
        nodes: impl Iterator<Item = (&'a Node, usize)>,
        read: impl FnOnce(Vec<usize>, &TopologyDomains) -> T,
    ) -> T {
        let mut all = self.0.borrow_mut();

        if all.len() == KEYS_MAX && !all.contains_key(key) {
            all.pop_last();
        }

        let domains = all.entry(key.to_owned()).or_default();
        let numbers = nodes.map(|(node, slot)| domains.of(key, node, slot)).collect();
        read(numbers, domains)
    }
}

impl TopologyDomains {
    /// All numbers are below this one.
    pub(crate) fn bound(&self) -> usize {
        self.numbers.len() + 1
    }

    pub(crate) fn number(&self, value: &str) -> Option<usize> {
        self.numbers.get(value).map(|number| *number as usize)
    }

    fn of(&mut self, key: &str, node: &Node, slot: usize) -> usize {
        if self.by_slot.len() <= slot {
            self.by_slot.resize(slot + 1, UNKNOWN);
        }

        if self.by_slot[slot] == UNKNOWN {
            let next = u32::try_from(self.bound()).expect("fewer nodes than that");
            let value = node.metadata.labels.get(key);
            self.by_slot[slot] = value.map_or(0, |value| *self.numbers.entry(value.clone()).or_insert(next));
        }

        self.by_slot[slot] as usize
    }
}
