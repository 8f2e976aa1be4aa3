//! The containers of the workload `records`, and the states that each has given to the volumes.

use crate::history::{
    EntryOutcome, HistoryEntry, HistoryFact, RecordRange, RunMicros, VolumeContents, VolumeSubcommand,
};

/// The writes of one record.
const STEPS: u64 = 4;

pub struct VolumeWriter<'a> {
    pub id: u64,
    pub opened: &'a HistoryEntry,
    pub found: &'a VolumeContents,
    /// Its acknowledgements with their numbers, in order.
    pub synced: Vec<(u64, &'a HistoryEntry)>,
    /// Its first acknowledgement after a later writer has opened the volumes, and that opening.
    pub overlap: Option<[&'a HistoryEntry; 2]>,
}

/// All writers, in the order in which they have opened the volumes.
pub fn all(history: &[HistoryEntry]) -> Vec<VolumeWriter<'_>> {
    let mut writers: Vec<VolumeWriter<'_>> = Vec::new();

    for entry in history {
        match &entry.fact {
            HistoryFact::Opened { writer, found, .. } => {
                writers.push(VolumeWriter {
                    id: *writer,
                    opened: entry,
                    found,
                    synced: Vec::new(),
                    overlap: None,
                });
            }
            HistoryFact::Synced { writer, number } => {
                let Some(index) = writers.iter().rposition(|known| known.id == *writer) else {
                    continue;
                };

                let overlap = writers.get(index + 1).map(|next| [entry, next.opened]);
                writers[index].overlap = writers[index].overlap.or(overlap);
                writers[index].synced.push((*number, entry));
            }
            _ => {}
        }
    }

    writers
}

/// The time from which the volumes have two writers. They have no defined state afterwards.
pub fn defined_until(writers: &[VolumeWriter<'_>]) -> RunMicros {
    writers
        .iter()
        .filter_map(|writer| Some(writer.overlap?[1].began))
        .min()
        .unwrap_or(RunMicros::MAX)
}

/// The restores and recoveries that may have taken the volumes back at some time between two entries.
pub fn rollbacks<'a>(
    history: &'a [HistoryEntry],
    from: &HistoryEntry,
    to: &HistoryEntry,
) -> Vec<&'a HistoryEntry> {
    let end = |command: &HistoryEntry| {
        let settled = history
            .iter()
            .find(|entry| entry.fact == HistoryFact::Settled && entry.began > command.ended);

        if command.is_ok() {
            command.ended
        } else {
            settled.map_or(RunMicros::MAX, |settled| settled.ended)
        }
    };

    let may_intervene = |entry: &&HistoryEntry| {
        matches!(
            entry.fact,
            HistoryFact::Operated(VolumeSubcommand::Restore(_) | VolumeSubcommand::Recover)
        ) && entry.outcome != EntryOutcome::Failed
            && entry.began < to.ended
            && from.began < end(entry)
    };

    history.iter().filter(may_intervene).collect()
}

impl VolumeWriter<'_> {
    /// The number of its last acknowledged record.
    pub fn acknowledged(&self) -> u64 {
        self.synced.last().map_or(0, |(number, _)| *number)
    }

    /// Its last acknowledgement, or its opening.
    pub fn last(&self) -> &HistoryEntry {
        self.synced.last().map_or(self.opened, |(_, entry)| entry)
    }

    /// If the volumes may have had these contents while it ran, the number of its records that are complete in them.
    pub fn records_in(&self, contents: &VolumeContents) -> Option<u64> {
        let own = |file: &Vec<RecordRange>| {
            file.last()
                .filter(|last| last.0 == self.id)
                .map_or(0, |last| last.2)
        };

        let steps: u64 = contents.iter().map(own).fold(0, u64::saturating_add);

        // It may have written a further record without acknowledging it.
        (steps <= STEPS * (self.acknowledged() + 1) && self.after(steps) == *contents)
            .then_some(steps / STEPS)
    }

    /// The contents after a number of its writes.
    fn after(&self, steps: u64) -> VolumeContents {
        let mut contents = self.found.clone();

        for (index, file) in (0..).zip(&mut contents) {
            let last = (steps + STEPS - 1 - index) / STEPS;

            match (last, index % 2) {
                (0, _) => {}
                (_, 0) => file.push(RecordRange(self.id, 1, last)),
                _ => *file = vec![RecordRange(self.id, last, last)],
            }
        }

        contents
    }
}
