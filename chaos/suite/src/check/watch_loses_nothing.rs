//! The events of a watch are ordered, unique and complete: each is the next change after the one before.

use super::changes::{Changes, delivered};
use super::verdict::Verdict;
use crate::history::{Entry, Fact};

pub fn check(history: &[Entry], verdict: &mut Verdict) {
    let changes = Changes::of(history);
    for entry in history {
        let Fact::Watched { events, .. } = &entry.fact else { continue };
        for ((before, _), event) in delivered(events).zip(delivered(events).skip(1)) {
            match changes.next(before).filter(|_| event.0 > before) {
                Some((next, witness)) => {
                    verdict.demand(next == event, "a change is missing or altered", &[witness, entry])
                }
                None => verdict.fail(format!("revision {} is repeated or out of order", event.0), &[entry]),
            }
        }
    }
}
