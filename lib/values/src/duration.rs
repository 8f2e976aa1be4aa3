//! Durations like Go's `time.Duration` reads and prints them: `1h30m0s`, `-5m`, `1.5s`.

use jiff::SignedDuration;

use crate::time;

/// Nanoseconds of each unit. The two characters for micro are different and look the same.
const UNITS: [(&str, i64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// Number of digits that are read after a decimal point. Further digits are less than a nanosecond, even of an hour.
const FRACTION_DIGITS_MAX: usize = 18;

/// The reason why a text is not a duration. The messages are Go's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// There is no number, or the duration does not fit into 64 bits of nanoseconds.
    #[error("time: invalid duration {}", time::quote(.text))]
    Invalid {
        /// The whole text.
        text: String,
    },
    /// A number has no unit.
    #[error("time: missing unit in duration {}", time::quote(.text))]
    MissingUnit {
        /// The whole text.
        text: String,
    },
    /// There is no unit of this name.
    #[error("time: unknown unit {} in duration {}", time::quote(.unit), time::quote(.text))]
    UnknownUnit {
        /// The name.
        unit: String,
        /// The whole text.
        text: String,
    },
}

/// Reads a duration like Go's `time.ParseDuration`.
pub fn parse(text: &str) -> Result<SignedDuration, DurationError> {
    let invalid = || DurationError::Invalid {
        text: text.to_owned(),
    };

    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);

    if rest == "0" {
        return Ok(SignedDuration::ZERO);
    }

    if rest.is_empty() {
        return Err(invalid());
    }

    let mut nanoseconds = 0_i128;

    while !rest.is_empty() {
        let (whole, after) = split_digits(rest);
        let (fraction, after) = after.strip_prefix('.').map_or(("", after), split_digits);

        if whole.is_empty() && fraction.is_empty() {
            return Err(invalid());
        }

        let end = after
            .find(|c: char| c == '.' || c.is_ascii_digit())
            .unwrap_or(after.len());

        let (unit, after) = after.split_at(end);

        if unit.is_empty() {
            return Err(DurationError::MissingUnit {
                text: text.to_owned(),
            });
        }

        let Some((_, size)) = UNITS.iter().find(|(name, _)| *name == unit) else {
            return Err(DurationError::UnknownUnit {
                unit: unit.to_owned(),
                text: text.to_owned(),
            });
        };

        nanoseconds += amount(whole, fraction, *size).ok_or_else(invalid)?;

        if nanoseconds > i128::from(i64::MAX) + 1 {
            return Err(invalid());
        }

        rest = after;
    }

    let signed = if text.starts_with('-') {
        -nanoseconds
    } else {
        nanoseconds
    };

    i64::try_from(signed)
        .map(SignedDuration::from_nanos)
        .map_err(|_| invalid())
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

/// Returns the nanoseconds of `whole.fraction` units, or `None` if the number is too large.
fn amount(whole: &str, fraction: &str, unit: i64) -> Option<i128> {
    let whole: i128 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    let digits = &fraction[..fraction.len().min(FRACTION_DIGITS_MAX)];

    let below: i128 = if digits.is_empty() {
        0
    } else {
        digits.parse().ok()?
    };

    let divisor = 10_i128.pow(u32::try_from(digits.len()).ok()?);
    Some(whole.checked_mul(unit.into())? + below * i128::from(unit) / divisor)
}

/// Prints a duration like Go's `Duration.String`: `1h0m2.5s`, `62.5ms`, `0s`. Accepts jiff's and the standard library's
/// durations. Those of more than 292 years are printed as Go's longest duration.
pub fn format(duration: impl TryInto<SignedDuration>) -> String {
    let nanoseconds = duration
        .try_into()
        .map_or(i128::MAX, |duration| duration.as_nanos());

    let sign = if nanoseconds < 0 { "-" } else { "" };
    let limit = i128::from(i64::MAX) + i128::from(nanoseconds < 0);
    let nanoseconds = nanoseconds.unsigned_abs().min(limit.unsigned_abs());

    match nanoseconds {
        0 => "0s".to_owned(),
        1..1_000 => format!("{sign}{nanoseconds}ns"),
        1_000..1_000_000 => format!("{sign}{}µs", decimal(nanoseconds, 3)),
        1_000_000..1_000_000_000 => format!("{sign}{}ms", decimal(nanoseconds, 6)),
        _ => format!("{sign}{}", clock(nanoseconds)),
    }
}

/// Hours, minutes and seconds, without leading units that are zero.
fn clock(nanoseconds: u128) -> String {
    const MINUTE: u128 = 60_000_000_000;
    let seconds = decimal(nanoseconds % MINUTE, 9);
    let minutes = nanoseconds / MINUTE;

    match (minutes / 60, minutes % 60) {
        (0, 0) => format!("{seconds}s"),
        (0, minutes) => format!("{minutes}m{seconds}s"),
        (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
    }
}

/// Prints `value / 10^places` without trailing zeros.
fn decimal(value: u128, places: u32) -> String {
    let one = 10_u128.pow(places);
    let text = format!("{}.{:0width$}", value / one, value % one, width = places as usize);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected numbers of nanoseconds and texts were printed by Go 1.26.
    #[test]
    fn durations_are_read_like_in_go() {
        let check = |text: &str, expected: &str| {
            let got = parse(text).map_or_else(|error| error.to_string(), |read| read.as_nanos().to_string());
            assert_eq!(got, expected, "{text:?}");
        };

        check("0", "0");
        check("-0", "0");
        check("+5s", "5000000000");
        check("1h30m", "5400000000000");
        check("-5m", "-300000000000");
        check("1m2.5s", "62500000000");
        check("1.s", "1000000000");
        check(".5s", "500000000");
        check("3\u{b5}s", "3000");
        check("3\u{3bc}s", "3000");
        check("0.3h", "1080000000000");
        check("0.000000001h", "3600");
        check("1.0000000001s", "1000000000");
        check("0.1234567890123456789012s", "123456789");
        check("2562047h47m16.854775807s", "9223372036854775807");
        check("-2562047h47m16.854775808s", "-9223372036854775808");
        let long = "2562047h47m16.854775808s";
        check(long, &format!("time: invalid duration \"{long}\""));
        check("", r#"time: invalid duration """#);
        check("abc", r#"time: invalid duration "abc""#);
        check(".s", r#"time: invalid duration ".s""#);
        check("\"5s", r#"time: invalid duration "\"5s""#);
        check("5", r#"time: missing unit in duration "5""#);
        check("1.1.1s", r#"time: missing unit in duration "1.1.1s""#);
        check("1d", r#"time: unknown unit "d" in duration "1d""#);
        check("1h 2m", r#"time: unknown unit "h " in duration "1h 2m""#);
        check("5ä", r#"time: unknown unit "\xc3\xa4" in duration "5\xc3\xa4""#);
    }

    #[test]
    fn durations_are_printed_like_in_go() {
        for (nanoseconds, expected) in [
            (0, "0s"),
            (999, "999ns"),
            (1_000, "1µs"),
            (1_500, "1.5µs"),
            (62_500_000, "62.5ms"),
            (999_999_999, "999.999999ms"),
            (1_000_000_000, "1s"),
            (80_000_000_000, "1m20s"),
            (300_000_000_000, "5m0s"),
            (3_600_000_000_000, "1h0m0s"),
            (3_661_001_000_000, "1h1m1.001s"),
            (-1, "-1ns"),
            (-1_500_000_000, "-1.5s"),
            (i64::MAX, "2562047h47m16.854775807s"),
            (i64::MIN, "-2562047h47m16.854775808s"),
        ] {
            assert_eq!(format(SignedDuration::from_nanos(nanoseconds)), expected);
        }

        assert_eq!(format(std::time::Duration::from_millis(1_500)), "1.5s");
        assert_eq!(format(std::time::Duration::MAX), "2562047h47m16.854775807s");
    }
}
