//! Each pod finds in its volume what the earlier pods have written there, and nothing that was written elsewhere.

use std::collections::BTreeMap;

use super::verdict::CheckVerdict;
use crate::history::{HistoryEntry, HistoryFact};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    // The pods of one volume run one after the other.
    let mut written = BTreeMap::<u64, Vec<(u64, &HistoryEntry)>>::new();

    for entry in history {
        let HistoryFact::Appended { volume, value, found } = &entry.fact else {
            continue;
        };

        let earlier = written.entry(*volume).or_default();

        if entry.is_ok() {
            for (value, write) in earlier.iter().filter(|(_, write)| write.is_ok()) {
                verdict.demand(found.contains(value), "a volume has lost data", &[write, entry]);
            }

            let is_own = |found: &u64| earlier.iter().any(|(value, _)| value == found);

            verdict.demand(
                found.iter().all(is_own),
                "a volume has the data of another",
                &[entry],
            );
        }

        earlier.push((*value, entry));
    }
}
