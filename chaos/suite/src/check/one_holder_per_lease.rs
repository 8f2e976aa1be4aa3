//! Two candidates of an election never act as the leader at the same time.

use super::verdict::Verdict;
use crate::history::{Entry, Fact};

pub fn check(history: &[Entry], verdict: &mut Verdict) {
    let reigns = history.iter().filter_map(|entry| match entry.fact {
        Fact::Leads { candidate, until } if entry.is_ok() && entry.ended < until => {
            Some((entry, candidate, until))
        }
        _ => None,
    });
    let mut reigns: Vec<_> = reigns.collect();
    reigns.sort_by_key(|(entry, ..)| entry.ended);
    for ((first, holder, until), (second, next, _)) in reigns.iter().zip(reigns.iter().skip(1)) {
        verdict.demand(holder == next || *until <= second.ended, "two candidates lead", &[first, second]);
    }
}
