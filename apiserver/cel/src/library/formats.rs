//! Named formats of texts: `format.dns1123Label().validate(name)`.

use std::net::IpAddr;

use crate::error::EvalError;
use crate::value::{CelValue, NamedFormat, TimestampValue, UrlValue};

const LABEL: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')";
const SUBDOMAIN: &str = r"a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";
const LABEL_1035: &str = "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character (e.g. 'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')";
const KEY: &str = "a valid label key must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')";
const VALUE: &str = "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for validation is '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')";
const LABEL_MAX: usize = 63;
const SUBDOMAIN_MAX: usize = 253;

static FORMATS: [NamedFormat; 13] = [
    format("dns1123Label", "DNS1123Label", 30, label),
    format("dns1123Subdomain", "DNS1123Subdomain", 60, subdomain),
    format("dns1035Label", "DNS1035Label", 30, label_1035),
    format("qualifiedName", "QualifiedName", 60, qualified_name),
    format("dns1123LabelPrefix", "DNS1123LabelPrefix", 30, |text| {
        label(&as_prefix(text))
    }),
    format("dns1123SubdomainPrefix", "DNS1123SubdomainPrefix", 60, |text| {
        subdomain(&as_prefix(text))
    }),
    format("dns1035LabelPrefix", "DNS1035LabelPrefix", 30, |text| {
        label_1035(&as_prefix(text))
    }),
    format("labelValue", "LabelValue", 40, label_value),
    format("uri", "URI", 1103, |text| {
        UrlValue::parse(text).err().into_iter().collect()
    }),
    format("uuid", "uuid", 72, |text| {
        check(is_uuid(text), "does not match the UUID format")
    }),
    format("byte", "byte", 84, |text| {
        check(is_base64(text), "invalid base64")
    }),
    format("date", "date", 72, |text| {
        check(TimestampValue::parse_date(text).is_some(), "invalid date")
    }),
    format("datetime", "datetime", 72, |text| {
        check(
            TimestampValue::parse(&text.to_uppercase()).is_some_and(|time| time.is_ok()),
            "invalid datetime",
        )
    }),
];

const fn format(
    name: &'static str,
    title: &'static str,
    pattern_length: u64,
    validate: fn(&str) -> Vec<String>,
) -> NamedFormat {
    NamedFormat {
        name,
        title,
        pattern_length,
        validate,
    }
}

/// Finds a format by its name.
pub(crate) fn find(name: &str) -> Option<&'static NamedFormat> {
    FORMATS.iter().find(|format| format.name == name)
}

/// `format.named(name)`.
pub(crate) fn named<'a>(arguments: &[CelValue<'a>]) -> Result<CelValue<'a>, EvalError> {
    let [CelValue::String(name)] = arguments else {
        return Err(EvalError::NO_OVERLOAD);
    };

    Ok(CelValue::optional(find(name).map(CelValue::Format)))
}

/// `format.validate(text)`: the violations, or nothing.
pub(crate) fn validate<'a>(arguments: &[CelValue<'a>]) -> Result<CelValue<'a>, EvalError> {
    let [CelValue::Format(format), CelValue::String(text)] = arguments else {
        return Err(EvalError::NO_OVERLOAD);
    };

    let violations: Vec<CelValue<'a>> = (format.validate)(text).into_iter().map(CelValue::text).collect();

    Ok(CelValue::optional(
        (!violations.is_empty()).then(|| CelValue::List(violations.into())),
    ))
}

pub(crate) fn is_label(text: &str) -> bool {
    label(text).is_empty()
}

pub(crate) fn is_subdomain(text: &str) -> bool {
    subdomain(text).is_empty()
}

fn check(is_valid: bool, message: &str) -> Vec<String> {
    if is_valid {
        Vec::new()
    } else {
        vec![message.to_owned()]
    }
}

fn limited(text: &str, max: usize, is_valid: bool, message: &str) -> Vec<String> {
    let mut violations = check(
        text.len() <= max,
        &format!("must be no more than {max} characters"),
    );

    violations.extend(check(is_valid, message));
    violations
}

/// Whether a text has only the given characters and begins and ends with a letter or digit.
fn is_word(text: &str, inner: fn(u8) -> bool, outer: fn(u8) -> bool) -> bool {
    let bytes = text.as_bytes();

    bytes.first().is_some_and(|first| outer(*first))
        && bytes.last().is_some_and(|last| outer(*last))
        && bytes.iter().all(|byte| inner(*byte))
}

fn is_lower(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit()
}

fn is_label_shaped(text: &str) -> bool {
    is_word(text, |byte| is_lower(byte) || byte == b'-', is_lower)
}

fn is_name_shaped(text: &str) -> bool {
    is_word(
        text,
        |byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte),
        |byte| byte.is_ascii_alphanumeric(),
    )
}

fn label(text: &str) -> Vec<String> {
    limited(text, LABEL_MAX, is_label_shaped(text), LABEL)
}

fn subdomain(text: &str) -> Vec<String> {
    limited(
        text,
        SUBDOMAIN_MAX,
        text.split('.').all(is_label_shaped),
        SUBDOMAIN,
    )
}

fn label_1035(text: &str) -> Vec<String> {
    let is_valid = is_label_shaped(text) && text.starts_with(|first: char| first.is_ascii_lowercase());
    limited(text, LABEL_MAX, is_valid, LABEL_1035)
}

fn label_value(text: &str) -> Vec<String> {
    limited(text, LABEL_MAX, text.is_empty() || is_name_shaped(text), VALUE)
}

fn qualified_name(text: &str) -> Vec<String> {
    let parts: Vec<&str> = text.split('/').collect();
    let mut violations = Vec::new();

    let name = match parts[..] {
        [name] => name,
        [prefix, name] => {
            if prefix.is_empty() {
                violations.push("prefix part must be non-empty".to_owned());
            } else {
                violations.extend(
                    subdomain(prefix)
                        .iter()
                        .map(|message| format!("prefix part {message}")),
                );
            }

            name
        }
        _ => {
            return vec![format!(
                "{KEY} with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')"
            )];
        }
    };

    if name.is_empty() {
        violations.push("name part must be non-empty".to_owned());
    } else if name.len() > LABEL_MAX {
        violations.push(format!("name part must be no more than {LABEL_MAX} characters"));
    }

    violations.extend(check(is_name_shaped(name), &format!("name part {KEY}")));
    violations
}

/// Replaces the hyphen at the end of a prefix, because more characters will follow it.
fn as_prefix(text: &str) -> String {
    match text.strip_suffix('-') {
        Some(rest) if !rest.is_empty() => {
            let kept: String = rest.chars().take(rest.chars().count() - 1).collect();
            format!("{kept}a")
        }
        _ => text.to_owned(),
    }
}

fn is_uuid(text: &str) -> bool {
    let mut rest = text.as_bytes();

    for (index, length) in [8, 4, 4, 4, 12].into_iter().enumerate() {
        if index > 0 {
            rest = rest.strip_prefix(b"-").unwrap_or(rest);
        }

        match rest.split_at_checked(length) {
            Some((digits, after)) if digits.iter().all(u8::is_ascii_hexdigit) => rest = after,
            _ => return false,
        }
    }

    rest.is_empty()
}

fn is_base64(text: &str) -> bool {
    let digits = text.trim_end_matches('=');
    let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'+' || byte == b'/';

    !text.is_empty()
        && text.len().is_multiple_of(4)
        && text.len() - digits.len() <= 2
        && digits.bytes().all(is_digit)
}

/// Whether an address is one that packets can be sent to from outside its link.
pub(crate) fn is_global_unicast(address: &IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };

    !is_link_local && !address.is_unspecified() && !address.is_loopback() && !address.is_multicast()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_names() {
        for (format, text, violations) in [
            ("dns1123Label", "my-name", 0),
            ("dns1123Label", "-a", 1),
            ("dns1123Subdomain", "a.b", 0),
            ("dns1123Subdomain", "a..b", 1),
            ("dns1035Label", "1a", 1),
            ("dns1035LabelPrefix", "ab-", 0),
            ("qualifiedName", "example.com/x", 0),
            ("qualifiedName", "/", 3),
            ("labelValue", "", 0),
            ("uuid", "123e4567-e89b-12d3-a456-426614174000", 0),
            ("uuid", "123e4567", 1),
            ("byte", "aGk=", 0),
            ("byte", "a", 1),
            ("datetime", "2024-02-29t01:02:03z", 0),
        ] {
            assert_eq!(
                (find(format).unwrap().validate)(text).len(),
                violations,
                "{format} {text}"
            );
        }
    }
}
