//! Every change up to a bookmark has been delivered before it, and a bookmark never leads back.

use super::changes::ChangesByRevision;
use super::verdict::CheckVerdict;
use crate::history::{HistoryEntry, HistoryFact, RecordedWatchEvent};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    let changes = ChangesByRevision::of(history);

    for entry in history {
        let HistoryFact::Watched { after, events } = &entry.fact else {
            continue;
        };

        let mut delivered = *after;

        for event in events {
            match *event {
                RecordedWatchEvent::Change { revision, .. } => delivered = revision,
                RecordedWatchEvent::Bookmark(mark) => {
                    match changes.next(delivered).filter(|((next, _), _)| *next <= mark) {
                        Some((_, witness)) => {
                            verdict.fail(format!("bookmark {mark} passes a change"), &[witness, entry])
                        }
                        None => verdict.demand(mark >= delivered, "a bookmark leads back", &[entry]),
                    }
                }
            }
        }
    }
}
