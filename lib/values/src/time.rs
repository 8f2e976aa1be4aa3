//! The API's two time formats, read with the error messages of Go's parser.
//!
//! `metav1.Time` is RFC 3339, printed in whole seconds. `metav1.MicroTime` has exactly six digits of microseconds. No
//! function reads the clock.
//!
//! Errors are plain texts: each is Go's message, which callers show to the user and never inspect.
//!
//! Upstream: `k8s.io/apimachinery/pkg/apis/meta/v1`.

use jiff::Timestamp;
use jiff::civil::{DateTime, date};

const LAYOUT: &str = "2006-01-02T15:04:05Z07:00";
const LAYOUT_MICRO: &str = "2006-01-02T15:04:05.000000Z07:00";

/// Reads a `metav1.Time`, or a `metav1.MicroTime` if `micro` is set. The error is Go's message.
pub fn parse(text: &str, micro: bool) -> Result<Timestamp, String> {
    parse_printed(text, micro).map_or_else(|| parse_any(text, micro), Ok)
}

fn parse_any(text: &str, micro: bool) -> Result<Timestamp, String> {
    TimeParser {
        whole: text,
        rest: text,
        layout: if micro { LAYOUT_MICRO } else { LAYOUT },
    }
    .time(micro)
}

/// Reads a valid time in the form in which the API server prints it.
fn parse_printed(text: &str, micro: bool) -> Option<Timestamp> {
    let (text, rest) = text.as_bytes().split_first_chunk::<19>()?;

    let pair = |high: u8, low: u8| {
        (high.is_ascii_digit() && low.is_ascii_digit())
            .then(|| ((high - b'0') * 10 + (low - b'0')).cast_signed())
    };

    let micros = match (micro, rest) {
        (false, b"Z") => 0,
        (true, &[b'.', a, b, c, d, e, f, b'Z']) => {
            i32::from(pair(a, b)?) * 10_000 + i32::from(pair(c, d)?) * 100 + i32::from(pair(e, f)?)
        }
        _ => return None,
    };

    ([text[4], text[7], text[10], text[13], text[16]] == *b"--T::").then_some(())?;
    let at = |at: usize| pair(text[at], text[at + 1]);
    let year = i16::from(at(0)?) * 100 + i16::from(at(2)?);
    let civil = DateTime::new(year, at(5)?, at(8)?, at(11)?, at(14)?, at(17)?, micros * 1000).ok()?;
    jiff::tz::Offset::UTC.to_timestamp(civil).ok()
}

/// Prints a `metav1.Time`: `2025-01-31T12:00:00Z`.
pub fn format(time: Timestamp) -> String {
    print(time, false).unwrap_or_else(|| time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string())
}

/// Prints a `metav1.MicroTime`: `2025-01-31T12:00:00.000001Z`.
pub fn format_micro(time: Timestamp) -> String {
    print(time, true).unwrap_or_else(|| time.strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string())
}

/// Prints a time whose year is not negative. It takes a tenth of the time of `strftime`.
fn print(time: Timestamp, micro: bool) -> Option<String> {
    let civil = jiff::tz::Offset::UTC.to_datetime(time);
    let year = u32::try_from(civil.year()).ok()?;
    let micros = civil.subsec_nanosecond().unsigned_abs() / 1000;

    let [month, day, hour, minute, second] = [
        civil.month(),
        civil.day(),
        civil.hour(),
        civil.minute(),
        civil.second(),
    ]
    .map(|part| part.unsigned_abs().into());

    let mut text = *b"0000-00-00T00:00:00.000000Z";

    let mut put = |at: usize, pair: u32| {
        [text[at], text[at + 1]] = [pair / 10, pair % 10].map(|digit| b'0' + digit as u8)
    };

    for (at, pair) in [
        (0, year / 100),
        (2, year % 100),
        (5, month),
        (8, day),
        (11, hour),
        (14, minute),
        (17, second),
    ] {
        put(at, pair);
    }

    if micro {
        for (at, pair) in [
            (20, micros / 10_000),
            (22, micros / 100 % 100),
            (24, micros % 100),
        ] {
            put(at, pair);
        }

        return String::from_utf8(text.to_vec()).ok();
    }

    text[19] = b'Z';
    String::from_utf8(text[..20].to_vec()).ok()
}

/// Prints a time like Go's `Time.String`, with the necessary digits of the fraction: `2025-01-31 12:00:00.5 +0000 UTC`.
pub fn format_go(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d %H:%M:%S%.f +0000 UTC").to_string()
}

/// Converts a time to the form in which the API server prints it. Returns `None` if the text already has that form.
pub fn canonical(text: &str, micro: bool) -> Result<Option<String>, String> {
    // Upstream prints Go's zero time, the first second of the year 1 in UTC, as null. Here it stays a time, because no
    // client sends it.
    if parse_printed(text, micro).is_some() {
        return Ok(None);
    }

    let time = parse_any(text, micro)?;
    let canonical = if micro { format_micro(time) } else { format(time) };
    Ok((canonical != text).then_some(canonical))
}

/// Formats a string like the `time` package of Go, whose messages do not use `%q`: everything but printable ASCII is
/// written as escaped bytes. Unlike `%q`, it prints the control character DEL unchanged.
pub(crate) fn quote(text: &str) -> String {
    let mut quoted = String::from("\"");

    for byte in text.bytes() {
        match byte {
            b'"' | b'\\' => quoted.extend(['\\', char::from(byte)]),
            b' '..=0x7f => quoted.push(char::from(byte)),
            _ => quoted.push_str(&format!("\\x{byte:02x}")),
        }
    }

    quoted.push('"');
    quoted
}

/// The text that is being read. Messages quote all of it and the rest from the failed part on.
struct TimeParser<'a> {
    whole: &'a str,
    rest: &'a str,
    layout: &'static str,
}

impl TimeParser<'_> {
    fn time(&mut self, micro: bool) -> Result<Timestamp, String> {
        let year = self.digits(4, "2006")?;
        self.literal("-")?;
        let month = self.ranged(1..=12, "01", "month")?;
        self.literal("-")?;
        let day = self.digits(2, "02")?;
        self.literal("T")?;
        let hour = self.ranged(0..=23, "15", "hour")?;
        self.literal(":")?;
        let minute = self.ranged(0..=59, "04", "minute")?;
        self.literal(":")?;
        let second = self.ranged(0..=59, "05", "second")?;

        let nanosecond = if micro {
            self.microseconds()?
        } else {
            self.fraction()
        };

        let offset = self.offset()?;

        if !self.rest.is_empty() {
            let whole = quote(self.whole);
            let rest = quote(self.rest);
            return Err(format!("parsing time {whole}: extra text: {rest}"));
        }

        let narrow = |number: i32| i8::try_from(number).unwrap_or(-1);
        let year = i16::try_from(year).unwrap_or(-1);
        let days = date(year, narrow(month), 1).days_in_month();

        if day < 1 || day > i32::from(days) {
            return Err(self.out_of_range("day"));
        }

        let local = date(year, narrow(month), narrow(day)).at(
            narrow(hour),
            narrow(minute),
            narrow(second),
            nanosecond,
        );

        let utc = jiff::tz::Offset::UTC
            .to_timestamp(local)
            .map_err(|_| self.out_of_range("year"))?;

        utc.checked_sub(jiff::SignedDuration::from_secs(offset))
            .map_err(|_| self.out_of_range("year"))
    }

    fn digits(&mut self, count: usize, part: &str) -> Result<i32, String> {
        let digits = self
            .rest
            .get(..count)
            .filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));

        let Some(digits) = digits else {
            return Err(self.cannot_parse(part));
        };

        self.rest = &self.rest[count..];
        Ok(digits.parse().expect("a few digits fit"))
    }

    fn ranged(
        &mut self,
        range: std::ops::RangeInclusive<i32>,
        part: &str,
        name: &str,
    ) -> Result<i32, String> {
        let number = self.digits(2, part)?;

        if range.contains(&number) {
            Ok(number)
        } else {
            Err(self.out_of_range(name))
        }
    }

    fn literal(&mut self, text: &str) -> Result<(), String> {
        match self.rest.strip_prefix(text) {
            Some(rest) => {
                self.rest = rest;
                Ok(())
            }
            None => Err(self.cannot_parse(text)),
        }
    }

    /// Reads the nanoseconds after the seconds, which Go accepts although the layout has none.
    fn fraction(&mut self) -> i32 {
        let Some(rest) = self.rest.strip_prefix(['.', ',']) else {
            return 0;
        };

        let length = rest.bytes().take_while(u8::is_ascii_digit).count();

        if length == 0 {
            return 0;
        }

        self.rest = &rest[length..];

        let nine: String = rest[..length]
            .chars()
            .chain("000000000".chars())
            .take(9)
            .collect();

        nine.parse().expect("nine digits fit")
    }

    fn microseconds(&mut self) -> Result<i32, String> {
        let digits = self.rest.strip_prefix(['.', ',']).and_then(|rest| rest.get(..6));

        match digits.filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit())) {
            Some(digits) => {
                let micros: i32 = digits.parse().expect("six digits fit");
                self.rest = &self.rest[7..];
                Ok(micros * 1_000)
            }
            None => Err(self.cannot_parse(".000000")),
        }
    }

    /// Reads the time zone and returns its seconds east of UTC.
    fn offset(&mut self) -> Result<i64, String> {
        if let Some(rest) = self.rest.strip_prefix('Z') {
            self.rest = rest;
            return Ok(0);
        }

        let zone = self.rest;
        let east = zone.starts_with('+');

        let form = zone
            .get(..6)
            .filter(|form| (east || form.starts_with('-')) && form.as_bytes()[3] == b':');

        let Some(form) = form else {
            return Err(self.cannot_parse("Z07:00"));
        };

        let (Ok(hours), Ok(minutes)) = (form[1..3].parse::<u8>(), form[4..6].parse::<u8>()) else {
            return Err(self.cannot_parse("Z07:00"));
        };

        if hours > 24 {
            return Err(self.out_of_range("time zone offset hour"));
        }

        if minutes > 60 {
            return Err(self.out_of_range("time zone offset minute"));
        }

        self.rest = &zone[6..];
        let seconds = i64::from(hours) * 3_600 + i64::from(minutes) * 60;
        Ok(if east { seconds } else { -seconds })
    }

    fn cannot_parse(&self, part: &str) -> String {
        let whole = quote(self.whole);
        let rest = quote(self.rest);

        format!(
            "parsing time {whole} as \"{}\": cannot parse {rest} as \"{part}\"",
            self.layout
        )
    }

    fn out_of_range(&self, name: &str) -> String {
        format!("parsing time {}: {name} out of range", quote(self.whole))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_converted_to_the_printed_form_or_refused_with_go_s_message() {
        let check = |text: &str, micro: bool, expected: &str| {
            let got = canonical(text, micro)
                .unwrap_or_else(Some)
                .unwrap_or_else(|| "same".to_owned());

            assert_eq!(got, expected, "{text:?}");
        };

        check("2025-01-31T12:00:00Z", false, "same");
        check("2025-01-31T12:00:00.75Z", false, "2025-01-31T12:00:00Z");
        check("2025-01-31T12:00:00+02:00", false, "2025-01-31T10:00:00Z");
        check("2025-01-31T12:00:00.123456Z", true, "same");
        check("1969-12-31T23:38:38.000013Z", true, "same");

        check(
            "2025-01-31T12:00:00.1234567Z",
            true,
            "parsing time \"2025-01-31T12:00:00.1234567Z\" as \"2006-01-02T15:04:05.000000Z07:00\": cannot parse \"7Z\" as \"Z07:00\"",
        );

        check(
            "yesterday",
            false,
            "parsing time \"yesterday\" as \"2006-01-02T15:04:05Z07:00\": cannot parse \"yesterday\" as \"2006\"",
        );

        check(
            "",
            false,
            "parsing time \"\" as \"2006-01-02T15:04:05Z07:00\": cannot parse \"\" as \"2006\"",
        );

        check(
            "2025-13-01T00:00:00Z",
            false,
            "parsing time \"2025-13-01T00:00:00Z\": month out of range",
        );

        check(
            "2025-02-30T00:00:00Z",
            false,
            "parsing time \"2025-02-30T00:00:00Z\": day out of range",
        );

        check(
            "2025-02-28T00:00:00Zx",
            false,
            "parsing time \"2025-02-28T00:00:00Zx\": extra text: \"x\"",
        );

        check(
            "gestern\u{e4}\n\"",
            false,
            r#"parsing time "gestern\xc3\xa4\x0a\"" as "2006-01-02T15:04:05Z07:00": cannot parse "gestern\xc3\xa4\x0a\"" as "2006""#,
        );
    }

    #[test]
    fn fractions_are_printed_like_in_go() {
        let check = |nanoseconds, expected: &str| {
            let time = Timestamp::from_nanosecond(nanoseconds).expect("close to the epoch");
            assert_eq!(format_go(time), expected);
        };

        check(0, "1970-01-01 00:00:00 +0000 UTC");
        check(120_000_000, "1970-01-01 00:00:00.12 +0000 UTC");
        check(-500_000_000, "1969-12-31 23:59:59.5 +0000 UTC");
    }

    #[test]
    fn the_short_ways_agree_with_the_general_ones() {
        let first = Timestamp::MIN.as_nanosecond();
        let last = Timestamp::MAX.as_nanosecond();
        let spread = (0..=2003).map(|step| first + (last - first) * step / 2003);

        for (index, nanoseconds) in spread.chain([-1, 0, 951_782_400_000_000_999]).enumerate() {
            let time = Timestamp::from_nanosecond(nanoseconds).unwrap();
            assert_eq!(format(time), time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string());

            assert_eq!(
                format_micro(time),
                time.strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string()
            );

            for (text, micro) in [(format(time), false), (format_micro(time), true)] {
                assert_eq!(
                    parse_printed(&text, micro),
                    parse_any(&text, micro).ok(),
                    "{text}"
                );

                for other in ["0", "3", "6", "9", ":", "/", ",", "z", "é", ""] {
                    let at = index % text.len();
                    let mut text = text.clone();
                    text.replace_range(at..=at, other);

                    let Some(time) = parse_printed(&text, micro) else {
                        continue;
                    };

                    assert_eq!(parse_any(&text, micro), Ok(time));
                    assert_eq!(if micro { format_micro(time) } else { format(time) }, text);
                }
            }
        }
    }
}
