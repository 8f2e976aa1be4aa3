//! The volumes that are due, and the order in which one server backs them up. Namespaces take turns.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};

use api_objects::ids::VolumeName;

/// Backups at a time. Each holds some tens of MiB in the server.
const RUNNING_MAX: usize = 4;
/// A node executes two at a time.
const OF_NODE_MAX: usize = 2;
/// The large volumes of one namespace leave a place to the others, in the server and on each node.
const OF_NAMESPACE_MAX: usize = RUNNING_MAX - 1;

/// A volume that is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Due {
    pub(super) volume: VolumeName,
    pub(super) namespace: String,
    pub(super) hostname: String,
}

/// The caller adds each volume at most once.
#[derive(Default)]
pub(super) struct Queue {
    waiting: BTreeMap<String, VecDeque<Due>>,
    /// The namespace that had the last turn.
    last: String,
}

impl Queue {
    pub(super) fn push(&mut self, due: Due) {
        self.waiting.entry(due.namespace.clone()).or_default().push_back(due);
    }

    /// Takes the next volume that may begin beside the running ones.
    pub(super) fn pop(&mut self, running: &[&Due]) -> Option<Due> {
        if running.len() >= RUNNING_MAX {
            return None;
        }
        let has_room = |namespace: &str| {
            running.iter().filter(|one| one.namespace == namespace).count() < OF_NAMESPACE_MAX
        };
        let fits = |due: &Due| {
            let mut beside = running.iter().filter(|one| one.hostname == due.hostname);
            beside.clone().count() < OF_NODE_MAX && beside.all(|one| one.namespace != due.namespace)
        };
        let later = self.waiting.range::<str, _>((Excluded(&*self.last), Unbounded));
        let earlier = self.waiting.range::<str, _>((Unbounded, Included(&*self.last)));
        let (namespace, index) = later
            .chain(earlier)
            .filter(|(namespace, _)| has_room(namespace))
            .find_map(|(namespace, waiting)| Some((namespace.clone(), waiting.iter().position(fits)?)))?;
        let waiting = self.waiting.get_mut(&namespace).expect("found above");
        let due = waiting.remove(index);
        if waiting.is_empty() {
            self.waiting.remove(&namespace);
        }
        self.last = namespace;
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A volume is named by its namespace and its node.
    fn queue(volumes: &str) -> Queue {
        let mut queue = Queue::default();
        for volume in volumes.split(' ') {
            queue.push(Due {
                volume: VolumeName::new(volume),
                namespace: volume[..1].into(),
                hostname: volume[1..].into(),
            });
        }
        queue
    }

    fn names(volumes: impl IntoIterator<Item = Due>) -> String {
        Vec::from_iter(volumes.into_iter().map(|due| due.volume.to_string())).join(" ")
    }

    #[test]
    fn namespaces_take_turns() {
        let mut queue = queue("a1 a2 a3 b1 c1 c2");
        assert_eq!(names(std::iter::from_fn(|| queue.pop(&[]))), "a1 b1 c1 a2 c2 a3");
        assert!(queue.waiting.is_empty());
    }

    #[test]
    fn no_namespace_takes_all_places_of_a_server_or_a_node() {
        for (waiting, expected) in [
            ("a1 a1 a1", "a1"),
            ("a1 a2 a3 a4", "a1 a2 a3"),
            ("a1 b1 c1 c2", "a1 b1 c2"),
            ("a1 b2 c3 d4 e5", "a1 b2 c3 d4"),
        ] {
            let (mut queue, mut running) = (queue(waiting), Vec::new());
            while let Some(due) = queue.pop(&Vec::from_iter(&running)) {
                running.push(due);
            }
            assert_eq!(names(running), expected);
        }
    }
}
