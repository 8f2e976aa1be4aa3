//! Every change up to a bookmark has been delivered before it, and a bookmark never leads back.

use super::changes::Changes;
use super::verdict::Verdict;
use crate::history::{Entry, Fact, WatchEvent};

pub fn check(history: &[Entry], verdict: &mut Verdict) {
    let changes = Changes::of(history);
    for entry in history {
        let Fact::Watched { after, events } = &entry.fact else { continue };
        let mut delivered = *after;
        for event in events {
            match *event {
                WatchEvent::Change { revision, .. } => delivered = revision,
                WatchEvent::Bookmark(mark) => {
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
