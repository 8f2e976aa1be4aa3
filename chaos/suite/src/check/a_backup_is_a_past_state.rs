//! A completed backup holds what both volumes had at one instant of its command, and a restore brings exactly that back.

use super::verdict::CheckVerdict;
use super::writers::{self, VolumeWriter};
use crate::history::{HistoryEntry, HistoryFact, RunMicros, VolumeContents, VolumeSubcommand};

const NEVER_HAD: &str = "a backup holds a state that the volumes never had";

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    let writers = writers::all(history);
    let until = writers::defined_until(&writers);

    for (index, writer) in writers
        .iter()
        .enumerate()
        .skip(1)
        .filter(|(_, writer)| writer.opened.ended < until)
    {
        let earlier = &writers[..index];

        if let Some(rollback) = writers::rollbacks(history, earlier[index - 1].last(), writer.opened).first()
        {
            verdict.demand(
                once_had(earlier, writer.found),
                NEVER_HAD,
                &[rollback, writer.opened],
            );
        }
    }

    for inspection in history.iter().filter(|entry| entry.ended < until) {
        let HistoryFact::Inspected { backup, found } = &inspection.fact else {
            continue;
        };

        verdict.demand(once_had(&writers, found), NEVER_HAD, &[inspection]);

        for command in completed(history, VolumeSubcommand::Backup(*backup), until) {
            let is_of_then = writers.iter().all(|writer| is_within(writer, command, found));

            verdict.demand(
                is_of_then,
                "a backup holds a state of another time",
                &[command, inspection],
            );
        }

        for restore in completed(history, VolumeSubcommand::Restore(*backup), until) {
            // The first writer after the switch is one of those up to the first after the command.
            let first = writers.partition_point(|writer| writer.opened.ended < restore.began);
            let last = writers.partition_point(|writer| writer.opened.began < restore.ended);
            let Some(next) = writers.get(last) else { continue };

            if writers::rollbacks(history, restore, next.opened).len() == 1 {
                let is_back = writers[first..=last].iter().any(|writer| writer.found == found);

                verdict.demand(
                    is_back,
                    "a restore has not brought its backup back",
                    &[inspection, restore],
                );
            }
        }
    }
}

fn completed(
    history: &[HistoryEntry],
    operation: VolumeSubcommand,
    until: RunMicros,
) -> impl Iterator<Item = &HistoryEntry> {
    history.iter().filter(move |entry| {
        entry.fact == HistoryFact::Operated(operation) && entry.is_ok() && entry.ended < until
    })
}

/// The first backup is made after the first record, so the empty state does not count.
fn once_had(writers: &[VolumeWriter<'_>], contents: &VolumeContents) -> bool {
    contents.iter().all(|file| !file.is_empty())
        && writers.iter().any(|writer| writer.records_in(contents).is_some())
}

/// A writer that has run before and after a backup bounds its state from both sides.
fn is_within(writer: &VolumeWriter<'_>, backup: &HistoryEntry, contents: &VolumeContents) -> bool {
    let before = writer
        .synced
        .iter()
        .rfind(|(_, entry)| entry.ended < backup.began);

    let after = writer.synced.iter().find(|(_, entry)| entry.began > backup.ended);

    before.zip(after).is_none_or(|((least, _), (most, _))| {
        writer
            .records_in(contents)
            .is_some_and(|count| (*least..=*most).contains(&count))
    })
}
