//! Tells which changes have reached an age, whatever the date does.
//!
//! A change has only a date, and the date may jump. This module therefore counts the time for which the member has run, and
//! notes by how much the date was ahead of that count. A change has an age only if it has it by each of these offsets:
//!
//! ```text
//! running time   0 ──────── 2d ──────── 4d ──────── 6d
//! date           Jan 1      Jan 3│Dec 3 Dec 5       Dec 7      an age of 5d ends at Jan 2, and from 7d on in December
//! ```
//!
//! The time for which a member is stopped looks like a jump, and does not count either.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use super::micros;

/// The folder within that of the history. It has no file `extent`, so versions that do not know it remove it when they start.
pub(super) const FOLDER: &str = "dates";
const FILE: &str = "offsets";

/// A smaller difference comes from reading two clocks one after the other.
const JUMP_MIN: Duration = Duration::from_secs(2);
/// The running time that a stop may lose. That only delays the expiry.
const SAVE_EVERY: Duration = Duration::from_mins(10);
/// Each start and each jump adds one. Beyond this number, the two oldest become one.
const PERIODS_MAX: usize = 256;

/// The running time of a member, and how its date has differed from that.
pub(super) struct DateOffsets {
    /// The steady clock when the running time was last counted.
    counted: Duration,
    running_us: i64,
    /// The oldest first. Each lasts until the next one begins.
    periods: Vec<SteadyPeriod>,
    /// The running time in the file; `None` if that lacks a period.
    saved_us: Option<i64>,
}

/// A time in which the date has not jumped.
#[derive(Clone, Copy)]
struct SteadyPeriod {
    from_running_us: i64,
    /// The date minus the running time.
    offset_us: i64,
}

impl DateOffsets {
    /// Continues the count in the folder of a history. A file that cannot be read counts as missing.
    pub(super) fn open(dir: Option<&Path>, steady: Duration) -> Self {
        let text = dir.and_then(|dir| fs::read_to_string(dir.join(FOLDER).join(FILE)).ok());
        let (running_us, periods) = text.as_deref().and_then(parse).unwrap_or_default();

        Self {
            counted: steady,
            running_us,
            periods,
            saved_us: None,
        }
    }

    /// Counts the time since the last call. `written_us` is the date at which the history on disk ends. Without a file, the
    /// count begins there, because the member may have started with a wrong date.
    pub(super) fn count(&mut self, steady: Duration, date_us: i64, written_us: i64) {
        if self.periods.is_empty() {
            self.periods.push(SteadyPeriod {
                from_running_us: self.running_us,
                offset_us: written_us.saturating_sub(self.running_us),
            });
        }

        let passed = steady.saturating_sub(self.counted);
        self.counted = steady;
        self.running_us = self.running_us.saturating_add(micros(passed));

        let offset_us = date_us.saturating_sub(self.running_us);
        let last = self.periods.last().expect("pushed above");

        if Duration::from_micros(offset_us.abs_diff(last.offset_us)) >= JUMP_MIN {
            self.saved_us = None;

            self.periods.push(SteadyPeriod {
                from_running_us: self.running_us,
                offset_us,
            });
        }

        if self.periods.len() > PERIODS_MAX {
            let oldest = self.periods.remove(0);
            let next = &mut self.periods[0];
            next.offset_us = next.offset_us.min(oldest.offset_us);
        }
    }

    /// The date before which all changes have this age.
    pub(super) fn reached_us(&self, age: Duration) -> i64 {
        let then_us = self.running_us.saturating_sub(micros(age));
        let begun = self
            .periods
            .partition_point(|period| period.from_running_us <= then_us);
        let since = &self.periods[begun.saturating_sub(1)..];
        let offset_us = since.iter().map(|period| period.offset_us).min();

        offset_us.map_or(i64::MIN, |offset_us| then_us.saturating_add(offset_us))
    }

    /// Writes the file if that is due and the history has a folder. Blocks.
    pub(super) fn save(&mut self, dir: &Path) -> io::Result<()> {
        let is_recent = |saved_us: i64| self.running_us.saturating_sub(saved_us) < micros(SAVE_EVERY);

        if self.saved_us.is_some_and(is_recent) || !dir.exists() {
            return Ok(());
        }

        let mut text = format!("{}\n", self.running_us);

        for period in &self.periods {
            writeln!(text, "{} {}", period.from_running_us, period.offset_us).expect("a string takes all");
        }

        let folder = dir.join(FOLDER);
        fs::create_dir_all(&folder)?;
        durable::write(&folder.join(FILE), 0o600, text)?;
        self.saved_us = Some(self.running_us);
        Ok(())
    }

    /// Removes the file, because the history keeps nothing on the disk. Blocks.
    pub(super) fn remove(&mut self, dir: &Path) -> io::Result<()> {
        self.saved_us = None;

        match fs::remove_dir_all(dir.join(FOLDER)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

fn parse(text: &str) -> Option<(i64, Vec<SteadyPeriod>)> {
    let mut lines = text.strip_suffix('\n')?.lines();
    let running_us = lines.next()?.parse().ok()?;

    let period = |line: &str| {
        let (from, offset) = line.split_once(' ')?;

        Some(SteadyPeriod {
            from_running_us: from.parse().ok()?,
            offset_us: offset.parse().ok()?,
        })
    };

    Some((running_us, lines.map(period).collect::<Option<_>>()?))
}
