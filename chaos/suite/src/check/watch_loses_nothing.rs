//! The events of a watch are ordered, unique and complete: each is the next change after the one before.

use super::changes::{ChangesByRevision, delivered};
use super::verdict::CheckVerdict;
use crate::history::{HistoryEntry, HistoryFact};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    let changes = ChangesByRevision::of(history);

    for entry in history {
        let HistoryFact::Watched { events, .. } = &entry.fact else {
            continue;
        };

        for ((before, _), event) in delivered(events).zip(delivered(events).skip(1)) {
            match changes.next(before).filter(|_| event.0 > before) {
                Some((next, witness)) => {
                    verdict.demand(next == event, "a change is missing or altered", &[witness, entry])
                }
                None => verdict.fail(
                    format!("revision {} is repeated or out of order", event.0),
                    &[entry],
                ),
            }
        }
    }
}
