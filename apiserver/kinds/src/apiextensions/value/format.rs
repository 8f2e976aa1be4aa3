//! Formats of strings. A format that is not known here is not checked.
//!
//! Upstream: `k8s.io/kube-openapi/pkg/validation/strfmt`.

use std::net::{Ipv4Addr, Ipv6Addr};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::names::{dns_label, dns_subdomain};

/// Whether the text has the format.
pub(super) fn is_valid(format: &str, text: &str) -> bool {
    verdict(format, text).unwrap_or(true)
}

/// Whether values of a type in a schema are checked for the format.
pub(in crate::apiextensions) fn is_known_format(format: &str, ty: &str) -> bool {
    match ty {
        "" | "string" => verdict(format, "").is_some(),
        "integer" => matches!(format, "int32" | "int64"),
        "number" => matches!(format, "float" | "double"),
        _ => false,
    }
}

/// `None` for an unknown format. Dashes in its name do not count.
fn verdict(format: &str, text: &str) -> Option<bool> {
    let is_valid = match format {
        "password" => true,
        "date" => is_date(text),
        "date-time" | "datetime" => is_date_time(text),
        "duration" => is_duration(text),
        "byte" => STANDARD.decode(text).is_ok(),
        "ipv4" => text.parse::<Ipv4Addr>().is_ok(),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "cidr" => values::cidr::parse(text).is_ok(),
        "mac" => is_mac(text),
        "hostname" => is_hostname(text),
        "email" => is_email(text),
        "uri" => is_uri(text),
        "uuid" => is_uuid(text, None),
        "uuid3" => is_uuid(text, Some('3')),
        "uuid4" => is_uuid(text, Some('4')),
        "uuid5" => is_uuid(text, Some('5')),
        "bsonobjectid" => text.len() == 24 && is_hex(text),
        "hexcolor" => {
            let digits = text.strip_prefix('#').unwrap_or(text);
            matches!(digits.len(), 3 | 6) && is_hex(digits)
        }
        "rgbcolor" => is_rgb(text),
        "isbn" => is_isbn(text, 10) || is_isbn(text, 13),
        "isbn10" => is_isbn(text, 10),
        "isbn13" => is_isbn(text, 13),
        "creditcard" => is_card(text),
        "ssn" => is_social_security_number(text),
        "k8s-short-name" | "k8sshortname" => dns_label(text).is_empty(),
        "k8s-long-name" | "k8slongname" => dns_subdomain(text).is_empty(),
        _ if format.contains('-') => return verdict(&format.replace('-', ""), text),
        _ => return None,
    };

    Some(is_valid)
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_date(text: &str) -> bool {
    text.len() == 10 && text.parse::<jiff::civil::Date>().is_ok()
}

fn is_date_time(text: &str) -> bool {
    let Some((date, time)) = text.split_once(['T', 't']) else {
        return false;
    };

    let zone = time.find(['Z', 'z', '+', '-']);

    let Some((clock, zone)) = zone.map(|at| time.split_at(at)) else {
        return false;
    };

    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, "0"));

    let parts = |text: &str, max: &[u8]| {
        let parts: Vec<&str> = text.split(':').collect();

        let fits =
            |(part, max): (&&str, &u8)| part.len() == 2 && part.parse::<u8>().is_ok_and(|part| part <= *max);

        parts.len() == max.len() && parts.iter().zip(max).all(fits)
    };

    let has_zone = zone.eq_ignore_ascii_case("z") || parts(&zone[1..], &[23, 59]);
    is_date(date) && is_digits(fraction) && has_zone && parts(clock, &[23, 59, 59])
}

/// A duration in Go's syntax, or a number with a unit in words: `1h30m`, `3 days`.
fn is_duration(text: &str) -> bool {
    const UNITS: [&str; 25] = [
        "ns", "nano", "us", "µs", "micro", "ms", "milli", "s", "sec", "second", "seconds", "m", "min",
        "minute", "minutes", "h", "hr", "hour", "hours", "d", "day", "days", "w", "week", "weeks",
    ];

    let mut rest = text.trim().trim_start_matches(['-', '+']);

    if rest == "0" {
        return true;
    }

    let has_any = !rest.is_empty();

    while !rest.is_empty() {
        let digits = rest
            .find(|next: char| !next.is_ascii_digit() && next != '.')
            .unwrap_or(rest.len());

        let after = rest[digits..].trim_start();

        let end = after
            .find(|next: char| !next.is_alphabetic())
            .unwrap_or(after.len());

        if digits == 0
            || rest[..digits].parse::<f64>().is_err()
            || !UNITS.contains(&after[..end].to_lowercase().as_str())
        {
            return false;
        }

        rest = after[end..].trim_start();
    }

    has_any
}

fn is_mac(text: &str) -> bool {
    let groups = |mark: char, width: usize, counts: &[usize]| {
        let parts: Vec<&str> = text.split(mark).collect();
        counts.contains(&parts.len()) && parts.iter().all(|part| part.len() == width && is_hex(part))
    };

    groups(':', 2, &[6, 8, 20]) || groups('-', 2, &[6, 8, 20]) || groups('.', 4, &[3, 4, 10])
}

fn is_hostname(text: &str) -> bool {
    let is_label = |label: &str| {
        let inner = |next: char| next.is_alphanumeric() || matches!(next, '-' | '_');

        (1..=63).contains(&label.len())
            && label.chars().all(inner)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };

    text.len() <= 255 && text.strip_suffix('.').unwrap_or(text).split('.').all(is_label)
}

fn is_email(text: &str) -> bool {
    let address = text
        .rsplit_once('<')
        .and_then(|(_, rest)| rest.strip_suffix('>'))
        .unwrap_or(text);

    let is_part = |part: &str| !part.is_empty() && !part.contains([' ', '<', '>', ',', '@']);

    address.split_once('@').is_some_and(|(local, domain)| {
        is_part(local)
            && is_part(domain)
            && !local.starts_with('.')
            && !local.ends_with('.')
            && !domain.ends_with('.')
    })
}

fn is_uri(text: &str) -> bool {
    let has_scheme = text.split_once(':').is_some_and(|(scheme, _)| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
    });

    (has_scheme || text.starts_with('/')) && !text.contains(|next: char| next.is_control() || next == ' ')
}

fn is_uuid(text: &str, version: Option<char>) -> bool {
    let parts: Vec<&str> = text.split('-').collect();

    let has_form = match parts.as_slice() {
        [all] => all.len() == 32,
        parts => parts.iter().map(|part| part.len()).eq([8, 4, 4, 4, 12]),
    };

    let digits: Vec<char> = text.chars().filter(|next| *next != '-').collect();
    let has_version = version.is_none_or(|version| digits.get(12) == Some(&version));
    let needs_variant = matches!(version, Some('4' | '5'));
    let has_variant = !needs_variant || digits.get(16).is_some_and(|digit| "89abAB".contains(*digit));
    has_form && digits.iter().all(char::is_ascii_hexdigit) && has_version && has_variant
}

fn is_rgb(text: &str) -> bool {
    let inner = text.strip_prefix("rgb(").and_then(|rest| rest.strip_suffix(')'));
    let Some(inner) = inner else { return false };
    let parts: Vec<&str> = inner.split(',').map(str::trim).collect();

    parts.len() == 3
        && parts
            .iter()
            .all(|part| is_digits(part) && part.parse::<u8>().is_ok())
}

fn is_isbn(text: &str, length: usize) -> bool {
    let digits: Vec<u32> = text
        .chars()
        .filter(|next| !matches!(next, '-' | ' '))
        .map(|next| {
            if next == 'X' {
                10
            } else {
                next.to_digit(10).unwrap_or(99)
            }
        })
        .collect();

    let Some((last, first)) = digits.split_last().filter(|_| digits.len() == length) else {
        return false;
    };

    if first.iter().any(|digit| *digit > 9) || *last > 10 {
        return false;
    }

    let sum = |weight: &dyn Fn(u32) -> u32| -> u32 {
        (0..).zip(&digits).map(|(at, digit)| weight(at) * digit).sum()
    };

    if length == 10 {
        sum(&|at| 10 - at) % 11 == 0
    } else {
        sum(&|at| 1 + 2 * (at % 2)) % 10 == 0
    }
}

fn is_card(text: &str) -> bool {
    let digits: Vec<u32> = text.chars().filter_map(|next| next.to_digit(10)).collect();

    let doubled = |(at, digit): (usize, &u32)| match digit * 2 {
        _ if at % 2 == 0 => *digit,
        twice if twice > 9 => twice - 9,
        twice => twice,
    };

    let sum: u32 = digits.iter().rev().enumerate().map(doubled).sum();

    (13..=19).contains(&digits.len())
        && sum.is_multiple_of(10)
        && text
            .chars()
            .all(|next| next.is_ascii_digit() || "- ".contains(next))
}

fn is_social_security_number(text: &str) -> bool {
    let digits: String = text.chars().filter(|next| !matches!(next, '-' | ' ')).collect();
    digits.len() == 9 && is_digits(&digits) && text.len() <= 11
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_have_a_format_or_not() {
        for (format, good, bad) in [
            ("date", "2024-02-29", "2024-02-30"),
            ("date-time", "2024-01-01t01:02:03.5+02:00", "2024-01-01"),
            ("date-time", "2024-01-01T01:02:03Z", "2024-01-01T25:02:03Z"),
            ("duration", "1h30m", "1 parsec"),
            ("duration", "3 days", ""),
            ("byte", "aGk=", "a"),
            ("ipv4", "10.0.0.1", "::1"),
            ("ipv6", "::1", "10.0.0.1"),
            ("cidr", "10.0.0.0/8", "10.0.0.0/40"),
            ("mac", "00:00:5e:00:53:01", "00:00"),
            ("hostname", "a.example", "-a"),
            ("email", "a@b.example", "a"),
            ("uri", "https://a.example/b", "a b"),
            ("uuid", "11111111-2222-3333-4444-555555555555", "1"),
            (
                "uuid4",
                "11111111-2222-4333-8444-555555555555",
                "11111111-2222-3333-4444-555555555555",
            ),
            ("isbn10", "0-306-40615-2", "0-306-40615-3"),
            ("isbn13", "978-0-306-40615-7", "978-0-306-40615-8"),
            ("creditcard", "4111111111111111", "4111111111111112"),
            ("hexcolor", "#fff", "#ff"),
            ("rgbcolor", "rgb(1, 2, 3)", "rgb(1, 2, 300)"),
        ] {
            assert!(is_valid(format, good), "{format}: {good}");
            assert!(!is_valid(format, bad), "{format}: {bad}");
        }

        assert!(is_valid("something-else", "x"));
    }
}
