//! The schedules of CronJobs: five fields, or a descriptor such as `@hourly` or `@every 1h30m`.
//!
//! The parser has exactly the error messages of upstream's parser, because clients see them. This crate does not read
//! the clock: the time to start from is an argument.
//!
//! Start at [`CronSchedule`]. `parse` splits a schedule, and `field` turns one field into a set of numbers.
//!
//! Errors are plain texts: each is upstream's message, which callers show to the user and never inspect.
//!
//! Upstream: `github.com/robfig/cron/v3`.

mod field;
mod parse;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ToSpan, Zoned};

pub use parse::zone;

/// How many years ahead a matching time is searched for. A schedule such as `0 0 30 2 *` never matches.
const YEARS_MAX: i16 = 5;

/// A parsed schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CronSchedule {
    due: Recurrence,
    /// The time zone in the schedule, which takes precedence over that of the caller.
    zone: Option<TimeZone>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Recurrence {
    /// The times whose parts are all in these sets.
    Fields(CronFields),
    /// Repeatedly, with this interval.
    Every(SignedDuration),
}

/// Sets of numbers with one bit per number. See [`field::STAR`] for the highest bit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct CronFields {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
}

impl CronSchedule {
    /// Parses a schedule. The error has upstream's message.
    pub fn parse(text: &str) -> Result<CronSchedule, String> {
        parse::schedule(text)
    }

    /// Returns the first time after `start` that matches the schedule. The time zone is that of the schedule, or `zone`
    /// if it has none. Returns `None` if no time in the next five years matches.
    pub fn next_after(&self, start: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let second = Timestamp::from_second(start.as_second()).ok()?;

        match &self.due {
            Recurrence::Every(delay) => second.checked_add(*delay).ok(),
            Recurrence::Fields(fields) => {
                let zone = self.zone.as_ref().unwrap_or(zone).clone();
                let start = second.checked_add(SignedDuration::from_secs(1)).ok()?;
                let due = fields.next_from(&start.to_zoned(zone))?;

                Some(due.timestamp())
            }
        }
    }
}

impl CronFields {
    /// Returns the first matching time at or after `start`.
    fn next_from(&self, start: &Zoned) -> Option<Zoned> {
        let zone = start.time_zone().clone();
        let last_year = start.year().checked_add(YEARS_MAX)?;

        // The first minute that begins at or after `start`.
        let mut time = match start.second() {
            0 => start.clone(),
            second => start.checked_add((60 - i64::from(second)).seconds()).ok()?,
        };

        while time.year() <= last_year {
            if !has(self.months, time.month()) {
                let next_month = time.date().first_of_month().checked_add(1.month()).ok()?;
                time = midnight(next_month, &zone)?;
            } else if !self.has_day(time.date()) {
                let next_day = time.date().tomorrow().ok()?;
                time = midnight(next_day, &zone)?;
            } else if !has(self.hours, time.hour()) {
                let into_hour = i64::from(time.minute());
                time = time.checked_add((60 - into_hour).minutes()).ok()?;
            } else if !has(self.minutes, time.minute()) {
                time = time.checked_add(1.minute()).ok()?;
            } else {
                return Some(time);
            }
        }

        None
    }

    /// Returns whether a date matches. If both the day of the month and the day of the week are restricted, one of them
    /// is sufficient.
    fn has_day(&self, date: Date) -> bool {
        let day = has(self.days, date.day());
        let weekday = has(self.weekdays, date.weekday().to_sunday_zero_offset());

        let has_star = (self.days | self.weekdays) & field::STAR != 0;

        if has_star { day && weekday } else { day || weekday }
    }
}

fn has(set: u64, number: i8) -> bool {
    set & (1 << number) != 0
}

/// Returns the first time of a day. It is not midnight if the clock changes at midnight.
fn midnight(date: Date, zone: &TimeZone) -> Option<Zoned> {
    date.to_zoned(zone.clone()).ok()
}

#[cfg(test)]
mod tests;
