//! Transactions that read an object and update it with its resourceVersion are strictly serializable.
//!
//! The method is that of Elle (Kingsbury and Alvaro, 2020): a read of a list shows the order of all appends before it, and
//! that gives the dependencies between transactions. The anomalies have the names of Adya's thesis (1999).

use std::collections::{BTreeMap, BTreeSet};

use super::cycles::{DependencyEdge, DependencyGraph};
use super::verdict::CheckVerdict;
use crate::history::{EntryOutcome, HistoryEntry, HistoryFact, ListOperation};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    let mut objects: BTreeMap<u64, Vec<&HistoryEntry>> = BTreeMap::new();

    for entry in history {
        if let HistoryFact::Transaction { object, .. } = entry.fact {
            objects.entry(object).or_default().push(entry);
            verdict.checked += u64::from(entry.is_ok());
        }
    }

    for transactions in objects.values() {
        let mut graph = DependencyGraph::new(transactions.len());

        for list in lists(transactions).values() {
            if list.has_valid_reads(transactions, verdict) {
                list.add_dependencies(transactions, &mut graph);
            }
        }

        for (from, first) in transactions.iter().enumerate().filter(|(_, first)| first.is_ok()) {
            let later = transactions
                .iter()
                .enumerate()
                .filter(|(_, second)| first.ended < second.began);

            later.for_each(|(to, _)| graph.add(from, DependencyEdge::RealTime, to));
        }

        if let Some((name, cycle)) = graph.anomaly() {
            let entries: Vec<&HistoryEntry> = cycle.iter().map(|index| transactions[*index]).collect();

            verdict.fail(
                format!("{name}: each transaction must precede the next, and the last the first"),
                &entries,
            );
        }
    }
}

/// What happened to one list. Transactions are given by their index.
#[derive(Default)]
struct ListHistory<'a> {
    /// The transaction of each appended value.
    writers: BTreeMap<u64, usize>,
    /// The last value that each transaction appended.
    last: BTreeMap<usize, u64>,
    /// The reads of committed transactions.
    reads: Vec<(usize, &'a [u64])>,
}

fn lists<'a>(transactions: &[&'a HistoryEntry]) -> BTreeMap<u64, ListHistory<'a>> {
    let mut lists: BTreeMap<u64, ListHistory<'a>> = BTreeMap::new();

    for (index, entry) in transactions.iter().enumerate() {
        let HistoryFact::Transaction { steps, .. } = &entry.fact else {
            continue;
        };

        for step in steps {
            match step {
                ListOperation::Append { list, value } => {
                    let list = lists.entry(*list).or_default();
                    list.writers.insert(*value, index);
                    list.last.insert(index, *value);
                }
                ListOperation::Read { list, values } if entry.is_ok() => {
                    lists.entry(*list).or_default().reads.push((index, values))
                }
                ListOperation::Read { .. } => {}
            }
        }
    }

    lists
}

impl ListHistory<'_> {
    fn longest(&self) -> (usize, &[u64]) {
        self.reads
            .iter()
            .copied()
            .max_by_key(|(_, values)| values.len())
            .unwrap_or_default()
    }

    /// Reports the first anomaly that is no cycle.
    fn has_valid_reads(&self, transactions: &[&HistoryEntry], verdict: &mut CheckVerdict) -> bool {
        let (witness, order) = self.longest();

        for &(reader, values) in &self.reads {
            let writers = || values.iter().filter_map(|value| self.writers.get(value).copied());
            let is_unfinished = |writer: &usize| *writer != reader && self.last.get(writer) != values.last();

            let (name, other) = if writers().count() < values.len() {
                ("garbage read: a value was never appended", reader)
            } else if values.iter().collect::<BTreeSet<_>>().len() < values.len() {
                ("duplicate elements: an append took effect twice", reader)
            } else if let Some(writer) =
                writers().find(|writer| transactions[*writer].outcome == EntryOutcome::Failed)
            {
                ("G1a: a read of an aborted transaction", writer)
            } else if let Some(writer) = writers().next_back().filter(is_unfinished) {
                ("G1b: a read of an intermediate state", writer)
            } else if !order.starts_with(values) {
                (
                    "incompatible order: neither read is a prefix of the other",
                    witness,
                )
            } else {
                continue;
            };

            verdict.fail(name, &[transactions[other], transactions[reader]]);
            return false;
        }

        true
    }

    fn add_dependencies(&self, transactions: &[&HistoryEntry], graph: &mut DependencyGraph) {
        let values = self.longest().1;
        let order: Vec<usize> = values.iter().map(|value| self.writers[value]).collect();

        // Committed appends that no read shows come after all that it shows.
        let unseen = self
            .writers
            .iter()
            .filter(|(value, writer)| !values.contains(value) && transactions[**writer].is_ok());

        let unseen: Vec<usize> = unseen.map(|(_, writer)| *writer).collect();
        let writers_at = |position: usize| order.get(position..=position).unwrap_or(&unseen);

        for (position, writer) in order.iter().enumerate() {
            writers_at(position + 1)
                .iter()
                .for_each(|next| graph.add(*writer, DependencyEdge::WriteWrite, *next));
        }

        for &(reader, values) in &self.reads {
            if let Some(value) = values.last() {
                graph.add(self.writers[value], DependencyEdge::WriteRead, reader);
            }

            writers_at(values.len())
                .iter()
                .for_each(|next| graph.add(reader, DependencyEdge::ReadWrite, *next));
        }
    }
}
