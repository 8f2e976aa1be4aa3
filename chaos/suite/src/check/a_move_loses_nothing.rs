//! Each writer finds the volumes as the previous one has left them, unless a restore or a recovery has taken them back.

use super::verdict::CheckVerdict;
use super::writers;
use crate::history::HistoryEntry;

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    let writers = writers::all(history);
    let until = writers::defined_until(&writers);

    for (previous, next) in writers.iter().zip(writers.iter().skip(1)) {
        if next.opened.ended < until && writers::rollbacks(history, previous.last(), next.opened).is_empty() {
            let is_whole = previous
                .records_in(next.found)
                .is_some_and(|count| count >= previous.acknowledged());

            let evidence = [previous.last(), next.opened];

            verdict.demand(
                is_whole,
                "a writer does not find what the previous one has synced",
                &evidence,
            );
        }
    }
}
