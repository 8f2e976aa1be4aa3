//! Finds cycles in the dependencies between transactions, and names them.

use std::collections::{BTreeMap, VecDeque};

/// Why one transaction must precede another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DependencyEdge {
    /// The other one wrote the next version.
    WriteWrite,
    /// The other one read its version.
    WriteRead,
    /// The other one replaced the version that it read.
    ReadWrite,
    /// It ended before the other one began.
    RealTime,
}

/// The name of an anomaly, one edge that its cycle has, and the edges that the rest may have. The worst comes first.
const ANOMALIES: [(&str, DependencyEdge, &[DependencyEdge]); 4] = [
    ("G0", DependencyEdge::WriteWrite, &[DependencyEdge::WriteWrite]),
    (
        "G1c",
        DependencyEdge::WriteRead,
        &[DependencyEdge::WriteWrite, DependencyEdge::WriteRead],
    ),
    (
        "G-single",
        DependencyEdge::ReadWrite,
        &[DependencyEdge::WriteWrite, DependencyEdge::WriteRead],
    ),
    (
        "G2-item",
        DependencyEdge::ReadWrite,
        &[
            DependencyEdge::WriteWrite,
            DependencyEdge::WriteRead,
            DependencyEdge::ReadWrite,
        ],
    ),
];

/// The edges that leave each transaction.
pub struct DependencyGraph(Vec<Vec<(DependencyEdge, usize)>>);

impl DependencyGraph {
    pub fn new(transactions: usize) -> Self {
        Self(vec![Vec::new(); transactions])
    }

    pub fn add(&mut self, from: usize, edge: DependencyEdge, to: usize) {
        if from != to {
            self.0[from].push((edge, to));
        }
    }

    /// The worst anomaly and its shortest cycle.
    pub fn anomaly(&self) -> Option<(String, Vec<usize>)> {
        if self.is_acyclic() {
            return None;
        }

        for (suffix, more) in [("", None), ("-realtime", Some(DependencyEdge::RealTime))] {
            for (name, first, rest) in ANOMALIES {
                let allowed: Vec<DependencyEdge> = rest.iter().copied().chain(more).collect();

                let edges = self
                    .0
                    .iter()
                    .enumerate()
                    .flat_map(|(from, all)| all.iter().map(move |edge| (from, edge)));

                let cycles = edges
                    .filter(|(_, edge)| edge.0 == first)
                    .filter_map(|(from, edge)| self.path(edge.1, from, &allowed));

                if let Some(cycle) = cycles.min_by_key(Vec::len) {
                    return Some((format!("{name}{suffix}"), cycle));
                }
            }
        }

        unreachable!("real time alone has no cycle, and every other cycle has a name")
    }

    /// Removes transactions without predecessors until none is left.
    fn is_acyclic(&self) -> bool {
        let mut incoming = vec![0_usize; self.0.len()];
        self.0.iter().flatten().for_each(|(_, to)| incoming[*to] += 1);
        let mut free: Vec<usize> = (0..self.0.len()).filter(|index| incoming[*index] == 0).collect();

        while let Some(next) = free.pop() {
            for (_, to) in &self.0[next] {
                incoming[*to] -= 1;
                free.extend((incoming[*to] == 0).then_some(*to));
            }
        }

        incoming.iter().all(|count| *count == 0)
    }

    /// The shortest path, with both ends.
    fn path(&self, from: usize, to: usize, allowed: &[DependencyEdge]) -> Option<Vec<usize>> {
        let mut previous = BTreeMap::from([(from, None)]);
        let mut queue = VecDeque::from([from]);

        while !previous.contains_key(&to) {
            let at = queue.pop_front()?;

            for (_, next) in self.0[at].iter().filter(|(edge, _)| allowed.contains(edge)) {
                previous.entry(*next).or_insert_with(|| {
                    queue.push_back(*next);
                    Some(at)
                });
            }
        }

        let mut path: Vec<usize> = std::iter::successors(Some(to), |at| previous[at]).collect();
        path.reverse();
        Some(path)
    }
}
