//! The containers of the workload `records`, and the states that each has given to the volumes.

use crate::history::{Contents, Entry, Fact, Operation, Outcome, Records, Time};

/// The writes of one record.
const STEPS: u64 = 4;

pub struct Writer<'a> {
    pub id: u64,
    pub opened: &'a Entry,
    pub found: &'a Contents,
    /// Its acknowledgements with their numbers, in order.
    pub synced: Vec<(u64, &'a Entry)>,
    /// Its first acknowledgement after a later writer has opened the volumes, and that opening.
    pub overlap: Option<[&'a Entry; 2]>,
}

/// All writers, in the order in which they have opened the volumes.
pub fn all(history: &[Entry]) -> Vec<Writer<'_>> {
    let mut writers: Vec<Writer<'_>> = Vec::new();
    for entry in history {
        match &entry.fact {
            Fact::Opened { writer, found, .. } => {
                writers.push(Writer { id: *writer, opened: entry, found, synced: Vec::new(), overlap: None });
            }
            Fact::Synced { writer, number } => {
                let Some(index) = writers.iter().rposition(|known| known.id == *writer) else { continue };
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
pub fn defined_until(writers: &[Writer<'_>]) -> Time {
    writers.iter().filter_map(|writer| Some(writer.overlap?[1].began)).min().unwrap_or(Time::MAX)
}

/// The restores and recoveries that may have taken the volumes back at some time between two entries.
pub fn rollbacks<'a>(history: &'a [Entry], from: &Entry, to: &Entry) -> Vec<&'a Entry> {
    let end = |command: &Entry| {
        let settled = history.iter().find(|entry| entry.fact == Fact::Settled && entry.began > command.ended);
        if command.is_ok() { command.ended } else { settled.map_or(Time::MAX, |settled| settled.ended) }
    };
    let may_intervene = |entry: &&Entry| {
        matches!(entry.fact, Fact::Operated(Operation::Restore(_) | Operation::Recover))
            && entry.outcome != Outcome::Failed
            && entry.began < to.ended
            && from.began < end(entry)
    };
    history.iter().filter(may_intervene).collect()
}

impl Writer<'_> {
    /// The number of its last acknowledged record.
    pub fn acknowledged(&self) -> u64 {
        self.synced.last().map_or(0, |(number, _)| *number)
    }

    /// Its last acknowledgement, or its opening.
    pub fn last(&self) -> &Entry {
        self.synced.last().map_or(self.opened, |(_, entry)| entry)
    }

    /// If the volumes may have had these contents while it ran, the number of its records that are complete in them.
    pub fn records_in(&self, contents: &Contents) -> Option<u64> {
        let own = |file: &Vec<Records>| file.last().filter(|last| last.0 == self.id).map_or(0, |last| last.2);
        let steps: u64 = contents.iter().map(own).fold(0, u64::saturating_add);
        // It may have written a further record without acknowledging it.
        (steps <= STEPS * (self.acknowledged() + 1) && self.after(steps) == *contents)
            .then_some(steps / STEPS)
    }

    /// The contents after a number of its writes.
    fn after(&self, steps: u64) -> Contents {
        let mut contents = self.found.clone();
        for (index, file) in (0..).zip(&mut contents) {
            let last = (steps + STEPS - 1 - index) / STEPS;
            match (last, index % 2) {
                (0, _) => {}
                (_, 0) => file.push(Records(self.id, 1, last)),
                _ => *file = vec![Records(self.id, last, last)],
            }
        }
        contents
    }
}
