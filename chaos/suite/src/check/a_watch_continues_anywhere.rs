//! On any server, a watch begins with the first change after the revision that the client names.

use super::changes::{ChangesByRevision, delivered};
use super::verdict::CheckVerdict;
use crate::history::{HistoryEntry, HistoryFact};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    let changes = ChangesByRevision::of(history);

    for entry in history {
        let HistoryFact::Watched { after, events } = &entry.fact else {
            continue;
        };

        let Some(first) = delivered(events).next() else {
            continue;
        };

        match changes.next(*after).filter(|_| first.0 > *after) {
            Some((next, witness)) => {
                verdict.demand(next == first, "the watch resumed too late", &[witness, entry])
            }
            None => verdict.fail("the watch resumed too early", &[entry]),
        }
    }
}
