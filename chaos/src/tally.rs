//! Counts of faults, messages, commits, events of members and examined items, in one run or in many.
//!
//! A run in which a fault never happens, or in which a check has nothing to examine, looks like a successful one.
//! Therefore events are counted where they take effect and not where they are planned.

use std::collections::BTreeMap;
use std::fmt;

/// The tables in the order of the output, with the columns of each.
pub const TABLES: &[(&str, &[&str])] = &[
    (FAULTS, &[INSTALLED, SKIPPED]),
    (DISKS, &[TIMES]),
    (
        MESSAGES,
        &[SENT, ANSWERED, LOST, REPLY_LOST, TWICE, CUT_OFF, RESET],
    ),
    (MEMBERS, &[TIMES]),
    (WITNESSES, &[TIMES]),
    (ANSWERS, &[TIMES]),
    (WATCHES, &[TIMES]),
    (CHECKS, &[LOOKED_AT]),
];

/// Faults of the nemesis.
pub const FAULTS: &str = "faults";
/// The fault took effect.
pub const INSTALLED: &str = "in effect";
/// The fault had no target.
pub const SKIPPED: &str = "no target";

/// Results of commits.
pub const DISKS: &str = "disks";
/// Events of members.
pub const MEMBERS: &str = "members";
/// Events of runs with a witness.
pub const WITNESSES: &str = "witnesses";
/// Answers to clients.
pub const ANSWERS: &str = "answers";
/// Beginnings and ends of watches.
pub const WATCHES: &str = "watches";
/// The column of a table that has only one.
pub const TIMES: &str = "times";

/// Requests between members, by kind.
pub const MESSAGES: &str = "messages";
/// Passed to the network.
pub const SENT: &str = "sent";
/// The reply came back to the sender, which may have given up.
pub const ANSWERED: &str = "answered";
/// The request did not arrive.
pub const LOST: &str = "lost";
/// The reply did not arrive.
pub const REPLY_LOST: &str = "reply lost";
/// The request arrived a second time.
pub const TWICE: &str = "twice";
/// A connection was cut on the way there or back, or the receiver was not running.
pub const CUT_OFF: &str = "cut off";
/// The receiver lost its power before it answered.
pub const RESET: &str = "reset";

/// The checks, by promise.
pub const CHECKS: &str = "checks";
/// Items that a check has examined, such as answers, watches or boots.
pub const LOOKED_AT: &str = "looked at";

type TallyLabel = &'static str;

/// Counts by table, row and column.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SimTally(BTreeMap<(TallyLabel, TallyLabel), BTreeMap<TallyLabel, u64>>);

impl SimTally {
    pub fn add(&mut self, table: TallyLabel, row: TallyLabel, column: TallyLabel, times: u64) {
        *self.0.entry((table, row)).or_default().entry(column).or_default() += times;
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Self) {
        for ((table, row), columns) in &other.0 {
            columns
                .iter()
                .for_each(|(column, times)| self.add(table, row, column, *times));
        }
    }

    pub fn get(&self, table: TallyLabel, row: TallyLabel, column: TallyLabel) -> u64 {
        self.0
            .get(&(table, row))
            .and_then(|columns| columns.get(column))
            .copied()
            .unwrap_or(0)
    }
}

impl fmt::Display for SimTally {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (table, columns) in TABLES {
            write!(formatter, "{table:<32}")?;

            columns
                .iter()
                .try_for_each(|column| write!(formatter, "{column:>12}"))?;

            writeln!(formatter)?;

            for ((_, row), counts) in self.0.iter().filter(|((of, _), _)| of == table) {
                write!(formatter, "  {row:<30}")?;

                for column in *columns {
                    write!(formatter, "{:>12}", counts.get(column).copied().unwrap_or(0))?;
                }

                writeln!(formatter)?;
            }
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_add_up_and_are_shown_in_columns() {
        let mut one = SimTally::default();
        one.add(FAULTS, "Cut", INSTALLED, 1);
        let mut all = one.clone();
        one.add(FAULTS, "Cut", SKIPPED, 2);
        all.merge(&one);

        assert_eq!(
            (all.get(FAULTS, "Cut", INSTALLED), all.get(FAULTS, "Cut", SKIPPED)),
            (2, 2)
        );

        assert_eq!(all.get(DISKS, "Cut", TIMES), 0);
        let shown = all.to_string();

        assert!(
            shown
                .lines()
                .any(|line| line.split_whitespace().eq(["Cut", "2", "2"])),
            "{shown}"
        );
    }
}
