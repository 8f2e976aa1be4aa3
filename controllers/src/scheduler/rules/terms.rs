//! One list of affinity terms of a pod. Every later pod is compared with the terms of a bound one, so a long list has an index,
//! and only a limited number of its terms is compared.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::Deref;

use super::{AffinityTerm, NamespaceLabels};
use crate::scheduler::view::Pod;

/// Steps up to which a list has no index.
const UNINDEXED_STEPS_MAX: usize = 64;
/// Steps for those terms of one list that the index cannot rule out for a pod.
const CANDIDATE_STEPS_MAX: usize = 1000;

/// The hash of the only namespace of a term, and of the key and the value of a label that it requires. Each may be absent.
type TermKey = u64;

#[derive(Debug, Clone, Default)]
pub(crate) struct AffinityTerms {
    all: Vec<AffinityTerm>,
    /// The steps to compare all terms with one pod.
    pub(crate) steps: usize,
    index: Option<Box<TermIndex>>,
}

#[derive(Debug, Clone, Default)]
struct TermIndex {
    /// For each mark, the steps and the positions of its terms.
    terms: BTreeMap<TermKey, (usize, Vec<usize>)>,
    topology_keys: BTreeSet<String>,
}

/// The marks under which an index has the terms that may select one pod.
pub(crate) struct TermKeys(Vec<TermKey>);

/// Too many terms may select the pod. They have these topology keys.
pub(crate) struct TooManyTerms<'a>(pub(crate) &'a BTreeSet<String>);

impl FromIterator<AffinityTerm> for AffinityTerms {
    fn from_iter<I: IntoIterator<Item = AffinityTerm>>(terms: I) -> AffinityTerms {
        let all: Vec<_> = terms.into_iter().collect();
        let steps = all.iter().map(AffinityTerm::steps).sum();

        AffinityTerms {
            index: (steps > UNINDEXED_STEPS_MAX).then(|| Box::new(TermIndex::of(&all))),
            all,
            steps,
        }
    }
}

impl Deref for AffinityTerms {
    type Target = [AffinityTerm];

    fn deref(&self) -> &[AffinityTerm] {
        &self.all
    }
}

impl AffinityTerms {
    /// Visits the terms that select a pod: all of them, or none.
    pub(crate) fn selecting(
        &self,
        (pod, marks): (&Pod, &TermKeys),
        namespaces: &NamespaceLabels,
        visit: impl FnMut(&AffinityTerm),
    ) -> Result<(), TooManyTerms<'_>> {
        let selects = |term: &&AffinityTerm| term.selects(pod, namespaces);

        let Some(index) = &self.index else {
            self.all.iter().filter(selects).for_each(visit);
            return Ok(());
        };

        let candidates: Vec<_> = marks.0.iter().filter_map(|mark| index.terms.get(mark)).collect();

        if candidates.iter().map(|(steps, _)| steps).sum::<usize>() > CANDIDATE_STEPS_MAX {
            return Err(TooManyTerms(&index.topology_keys));
        }

        let positions = candidates.into_iter().flat_map(|(_, positions)| positions);
        positions.map(|at| &self.all[*at]).filter(selects).for_each(visit);
        Ok(())
    }
}

impl TermIndex {
    fn of(all: &[AffinityTerm]) -> TermIndex {
        let mut index = TermIndex::default();

        for (at, term) in all.iter().enumerate() {
            index.topology_keys.insert(term.key.clone());
            let own = term.steps();

            for mark in marks_of(term) {
                let (steps, positions) = index.terms.entry(mark).or_default();
                *steps += own;
                positions.push(at);
            }
        }

        index
    }
}

impl TermKeys {
    pub(crate) fn of(pod: &Pod) -> TermKeys {
        let mut marks = Vec::new();

        for namespace in [Some(&pod.metadata.namespace), None] {
            marks.push(mark(namespace, None, None));

            for (key, value) in pod.metadata.labels.iter() {
                marks.extend([None, Some(value)].map(|value| mark(namespace, Some(key), value)));
            }
        }

        TermKeys(marks)
    }

    /// The steps of one search. Those for the first 60 labels are free, because other pods decide how many searches there are.
    pub(crate) fn steps(&self) -> usize {
        self.0.len().saturating_sub(2 + 4 * 60)
    }
}

/// A pod that the term selects has exactly one of these marks.
fn marks_of(term: &AffinityTerm) -> BTreeSet<TermKey> {
    let selection = term.selection();

    let Some(selector) = selection.selector else {
        return BTreeSet::new();
    };

    let namespace = selection
        .namespaces
        .filter(|all| all.len() == 1)
        .and_then(<[_]>::first);

    let with = |operator: &str| {
        selector
            .match_expressions
            .iter()
            .find(|one| one.operator == operator)
    };

    if let Some((key, value)) = selector.match_labels.first_key_value() {
        [mark(namespace, Some(key), Some(value))].into()
    } else if let Some(among) = with("In") {
        among
            .values
            .iter()
            .map(|value| mark(namespace, Some(&among.key), Some(value)))
            .collect()
    } else {
        [mark(namespace, with("Exists").map(|exists| &exists.key), None)].into()
    }
}

fn mark(namespace: Option<&String>, key: Option<&String>, value: Option<&String>) -> TermKey {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((namespace, key, value))
}
