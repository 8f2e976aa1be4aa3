//! The value of `--at`.
//!
//! The parser accepts times as `date` and common logs print them, so that a user can paste the time of an incident. It
//! refuses a time that the local zone skips or repeats, unless the text settles the offset, because a guess could
//! restore the wrong state.

use std::str::FromStr;

use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};
use jiff::{Span, SpanRelativeTo, Timestamp, Zoned};
use restore_plan::NamedBackup;
use serde::{Deserialize, Serialize};

/// Times without their zone, as `date` prints them in the locales C, en_US and en_GB, and as git, nginx and Redis log them.
const LAYOUTS: [&str; 8] = [
    "%a %b %d %H:%M:%S %Y",
    "%a %b %d %I:%M:%S %p %Y",
    "%a %d %b %Y %I:%M:%S %p",
    "%a %d %b %H:%M:%S %Y",
    "%a, %d %b %Y %H:%M:%S",
    "%Y/%m/%d %H:%M:%S%.f",
    "%d/%b/%Y:%H:%M:%S",
    "%d %b %Y %H:%M:%S%.f",
];

const EXPECTED: &str = "expected latest, rev:NUMBER, \"10m ago\", the output of `date`, 2026-11-22T11:57:00Z, or an unambiguous \
    local time such as \"2026-11-22 11:57\" or 11:57; write the zone of another place as an offset such as +0100";

/// A state of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RestoreTarget {
    /// The newest state that the backups have.
    Latest,
    /// The newest state that was recorded at or before this time.
    Time(Timestamp),
    /// The state at exactly this revision.
    Revision(u64),
}

impl FromStr for RestoreTarget {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text, &Zoned::now()).ok_or(EXPECTED)
    }
}

impl RestoreTarget {
    /// The moment for the data of volumes, given when the chosen state of the objects was recorded.
    pub fn for_plan(self, recorded: Timestamp, named: Option<NamedBackup>) -> restore_plan::RestorePoint {
        let (at, revision) = match self {
            Self::Latest => (None, None),
            Self::Time(time) => (Some(time), None),
            Self::Revision(revision) => (Some(recorded), named.is_none().then_some(revision)),
        };

        restore_plan::RestorePoint { at, revision, named }
    }

    fn parse(text: &str, now: &Zoned) -> Option<Self> {
        let text = text.trim();
        let lower = text.to_lowercase();

        if lower == "latest" {
            return Some(Self::Latest);
        }

        if let Some(number) = lower.strip_prefix("rev:") {
            return number.parse().ok().map(Self::Revision);
        }

        if let Some(span) = lower.strip_suffix(" ago") {
            let duration = span
                .parse::<Span>()
                .ok()?
                .to_duration(SpanRelativeTo::days_are_24_hours())
                .ok()?;

            return now.timestamp().checked_sub(duration).ok().map(Self::Time);
        }

        let today = || {
            let time = text.parse().ok().filter(|_| text.find(':') == Some(2))?;

            now.time_zone()
                .to_ambiguous_timestamp(now.date().to_datetime(time))
                .unambiguous()
                .ok()
        };

        text.parse()
            .ok()
            .or_else(today)
            .or_else(|| pasted(text, now.time_zone()))
            .map(Self::Time)
    }
}

/// Reads a date with a time, whose zone may be any of its words.
///
/// An abbreviation counts only if it is that of the local zone at that time: CST and IST each mean three offsets.
fn pasted(text: &str, local: &TimeZone) -> Option<Timestamp> {
    let text = text
        .strip_prefix('[')
        .and_then(|text| text.strip_suffix(']'))
        .unwrap_or(text);

    let is_zone = |word: &&str| {
        word.starts_with(['+', '-'])
            || (word.bytes().all(|byte| byte.is_ascii_uppercase()) && !["AM", "PM"].contains(word))
    };

    let (zones, words): (Vec<&str>, Vec<&str>) = text.split_whitespace().partition(is_zone);
    let rest = words.join(" ");

    // The parser of civil times would drop an offset that is attached to the seconds.
    if let Ok(time) = rest.parse() {
        return Some(time);
    }

    let in_layout = |layout: &&str| DateTime::strptime(layout, &rest).ok();
    let civil: DateTime = rest.parse().ok().or_else(|| LAYOUTS.iter().find_map(in_layout))?;
    let candidates = local.to_ambiguous_timestamp(civil);

    match zones[..] {
        [] => candidates.unambiguous().ok(),
        // Go prints the abbreviation after the offset.
        [offset] | [offset, _] if offset.starts_with(['+', '-']) => format!("{civil}{offset}").parse().ok(),
        ["UTC" | "GMT" | "Z"] => Offset::UTC.to_timestamp(civil).ok(),
        [name] => [candidates.earlier(), candidates.later()]
            .into_iter()
            .flatten()
            .find(|time| {
                local.to_offset_info(*time).abbreviation() == name && local.to_datetime(*time) == civil
            }),
        _ => None,
    }
}

/// The form in the parameters of the API.
impl std::fmt::Display for RestoreTarget {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Latest => formatter.write_str("latest"),
            Self::Time(time) => time.fmt(formatter),
            Self::Revision(revision) => write!(formatter, "rev:{revision}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distance_has_any_unit_up_to_weeks() {
        for (text, seconds) in [
            ("90s ago", 90),
            ("1h 30m ago", 5400),
            ("3d ago", 259_200),
            ("1w ago", 604_800),
        ] {
            let before = Timestamp::now();
            let moment = text.parse();
            let after = Timestamp::now();

            let Ok(RestoreTarget::Time(time)) = moment else {
                panic!("{text}: {moment:?}")
            };

            assert!(
                (before..=after).contains(&(time + jiff::SignedDuration::from_secs(seconds))),
                "{text}"
            );
        }
    }

    #[test]
    fn a_time_is_read_as_programs_print_it() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();

        let now = "2027-01-01T12:00:00Z"
            .parse::<Timestamp>()
            .unwrap()
            .to_zoned(zone);

        let read =
            |text| RestoreTarget::parse(text, &now).map_or("refused".to_owned(), |moment| moment.to_string());

        for text in [
            "2027-01-01T08:32:00Z",
            " 2027-01-01 08:32:00 UTC\n",
            "2027-01-01 09:32:00.000 CET",
            "2027-01-01 09:32:00,000",
            "2027-01-01 08:32:00+00",
            "[2027-01-01T03:32:00-05:00]",
            "2027-01-01 03:32:00 -0500 EST",
            "Fri Jan  1 08:32:00 UTC 2027",
            "Fri Jan  1 05:32:00 -03 2027",
            "Fri Jan  1 09:32:00 AM CET 2027",
            "Fri 01 Jan 2027 05:32:00 PM +09",
            "Fri  1 Jan 08:32:00 GMT 2027",
            "Fri, 01 Jan 2027 14:02:00 +0530",
            "Fri Jan 1 09:32:00 2027 +0100",
            "2027/01/01 09:32:00",
            "[01/Jan/2027:08:32:00 +0000]",
            "01 Jan 2027 09:32:00.000",
            "09:32",
            "3h 28m ago",
        ] {
            assert_eq!(read(text), "2027-01-01T08:32:00Z", "{text}");
        }

        for (text, expected) in [
            ("Latest", "latest"),
            ("REV:7", "rev:7"),
            ("2026-10-25 02:30 CEST", "2026-10-25T00:30:00Z"),
            ("2026-10-25 02:30 CET", "2026-10-25T01:30:00Z"),
            ("2026-10-25 02:30", "refused"),
            ("2026-03-29 02:30 CET", "refused"),
            ("2027-01-01 08:32:00 CST", "refused"),
            ("Sat Jan  1 08:32:00 UTC 2027", "refused"),
            ("", "refused"),
        ] {
            assert_eq!(read(text), expected, "{text}");
        }
    }

    #[test]
    fn a_time_of_today_that_the_zone_skips_or_repeats_is_refused() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();

        for day in ["2026-03-29T12:00:00Z", "2026-10-25T12:00:00Z"] {
            let now = day.parse::<Timestamp>().unwrap().to_zoned(zone.clone());
            assert!(RestoreTarget::parse("02:30", &now).is_none(), "{day}");
            assert!(RestoreTarget::parse("03:30", &now).is_some(), "{day}");
        }
    }
}
