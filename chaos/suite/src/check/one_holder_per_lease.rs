//! Two candidates of an election never act as the leader at the same time.

use super::verdict::CheckVerdict;
use crate::history::{HistoryEntry, HistoryFact};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    let reigns = history.iter().filter_map(|entry| match entry.fact {
        HistoryFact::Leads { candidate, until } if entry.is_ok() && entry.ended < until => {
            Some((entry, candidate, until))
        }
        _ => None,
    });

    let mut reigns: Vec<_> = reigns.collect();
    reigns.sort_by_key(|(entry, ..)| entry.ended);

    for ((first, holder, until), (second, next, _)) in reigns.iter().zip(reigns.iter().skip(1)) {
        verdict.demand(
            holder == next || *until <= second.ended,
            "two candidates lead",
            &[first, second],
        );
    }
}
