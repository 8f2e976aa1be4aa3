//! A restore of `latest` has every write that was acknowledged before the delay of the archive, and no refused one.

use std::collections::BTreeSet;

use super::verdict::CheckVerdict;
use crate::history::{EntryOutcome, HistoryEntry, HistoryFact, RunMicros, SECOND};

/// docs/operate/backup.md promises 0.3 s for a directory, plus the time of the append. The rest is for that append.
pub const ARCHIVE_DELAY: RunMicros = 2 * SECOND;

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    for restore in history {
        let HistoryFact::Restored(values) = &restore.fact else {
            continue;
        };

        let values: BTreeSet<_> = values.iter().collect();

        for entry in history {
            let HistoryFact::Saved(value) = &entry.fact else {
                continue;
            };

            let evidence = [entry, restore];

            match entry.outcome {
                EntryOutcome::Ok if entry.ended + ARCHIVE_DELAY <= restore.began => {
                    verdict.demand(values.contains(value), "the restore lacks a write", &evidence);
                }
                EntryOutcome::Failed => {
                    verdict.demand(
                        !values.contains(value),
                        "the restore has a refused write",
                        &evidence,
                    );
                }
                EntryOutcome::Ok | EntryOutcome::Unknown => {}
            }
        }
    }
}
