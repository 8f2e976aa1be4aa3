//! A restore of `latest` has every write that was acknowledged before the delay of the archive, and no refused one.

use std::collections::BTreeSet;

use super::verdict::Verdict;
use crate::history::{Entry, Fact, Outcome, SECOND, Time};

/// docs/operate/backup.md promises 0.3 s for a directory, plus the time of the append. The rest is for that append.
pub const ARCHIVE_DELAY: Time = 2 * SECOND;

pub fn check(history: &[Entry], verdict: &mut Verdict) {
    for restore in history {
        let Fact::Restored(values) = &restore.fact else { continue };
        let values = BTreeSet::from_iter(values);
        for entry in history {
            let Fact::Saved(value) = &entry.fact else { continue };
            let evidence = [entry, restore];
            match entry.outcome {
                Outcome::Ok if entry.ended + ARCHIVE_DELAY <= restore.began => {
                    verdict.demand(values.contains(value), "the restore lacks a write", &evidence);
                }
                Outcome::Failed => {
                    verdict.demand(!values.contains(value), "the restore has a refused write", &evidence);
                }
                Outcome::Ok | Outcome::Unknown => {}
            }
        }
    }
}
