//! Parses query strings like upstream's router: pairs that cannot be decoded or
//! contain a semicolon are dropped, and a boolean is true unless it is `0` or
//! `false`. Does not know which parameters exist.

use crate::resources::status::{ApiError, ApiResult};
use schema::go::quote;
use std::borrow::Cow;
use values::percent;

/// Decoded query parameters, in their original order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryParams(Vec<(String, String)>);

impl QueryParams {
    /// Parses the text after `?`.
    pub fn parse(raw: &str) -> Self {
        if raw.is_empty() {
            return Self::default();
        }

        let mut pairs = Vec::new();

        for pair in raw.split('&') {
            if pair.is_empty() || pair.contains(';') {
                continue;
            }

            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));

            if let Some(key) = decode_parameter(key)
                && let Some(value) = decode_parameter(value)
            {
                pairs.push((key.into_owned(), value.into_owned()));
            }
        }

        Self(pairs)
    }

    /// Whether the selectors are so long that comparing them with all objects is costly.
    pub(crate) fn has_long_selectors(&self) -> bool {
        const BYTES_MAX: usize = 2048;
        self.text("labelSelector").len() + self.text("fieldSelector").len() > BYTES_MAX
    }

    /// The first value of a parameter.
    pub fn first(&self, key: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(name, _)| name == key)
            .map(|(_, value)| value.as_str())
    }

    /// The first value of a parameter, or an empty text.
    pub fn text(&self, key: &str) -> &str {
        self.first(key).unwrap_or_default()
    }

    /// All values of a parameter.
    pub fn all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0
            .iter()
            .filter(move |(name, _)| name == key)
            .map(|(_, value)| value.as_str())
    }

    /// The value of a boolean parameter; false if it is missing.
    pub fn flag(&self, key: &str) -> bool {
        self.optional_flag(key).unwrap_or(false)
    }

    /// The value of a boolean parameter, if present.
    pub fn optional_flag(&self, key: &str) -> Option<bool> {
        self.first(key)
            .map(|value| value != "0" && !value.eq_ignore_ascii_case("false"))
    }

    /// The value of an integer parameter, if present.
    pub fn integer(&self, key: &str) -> ApiResult<Option<i64>> {
        match self.first(key) {
            None => Ok(None),
            Some(text) => parse_int(text).map(Some).map_err(ApiError::BadRequest),
        }
    }

    /// All parameters.
    pub fn pairs(&self) -> &[(String, String)] {
        &self.0
    }
}

/// Parses as Go's `strconv.ParseInt(text, 10, 64)`, with its error text.
pub fn parse_int(text: &str) -> Result<i64, String> {
    text.parse::<i64>()
        .map_err(|error| number_error("ParseInt", text, error.kind()))
}

/// Parses as Go's `strconv.ParseUint(text, 10, 64)`, with its error text.
pub fn parse_uint(text: &str) -> Result<u64, String> {
    if text.starts_with('+') {
        return Err(format!(
            "strconv.ParseUint: parsing {}: invalid syntax",
            quote(text)
        ));
    }

    text.parse::<u64>()
        .map_err(|error| number_error("ParseUint", text, error.kind()))
}

fn number_error(function: &str, text: &str, kind: &std::num::IntErrorKind) -> String {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};

    let why = if matches!(kind, PosOverflow | NegOverflow) {
        "value out of range"
    } else {
        "invalid syntax"
    };

    format!("strconv.{function}: parsing {}: {why}", quote(text))
}

/// Decodes the percent-encoding of a path, in which `+` stands for itself. Returns `None` if an escape sequence is invalid.
pub fn decode_path(text: &str) -> Option<Cow<'_, str>> {
    if is_plain(text) {
        return Some(Cow::Borrowed(text));
    }

    decode_escapes(text).map(Cow::Owned)
}

/// As [`decode_path`], for the name or the value of a parameter, in which `+` stands for a space.
fn decode_parameter(text: &str) -> Option<Cow<'_, str>> {
    if is_plain(text) {
        return Some(Cow::Borrowed(text));
    }

    decode_escapes(&text.replace('+', " ")).map(Cow::Owned)
}

fn is_plain(text: &str) -> bool {
    memchr::memchr2(b'%', b'+', text.as_bytes()).is_none()
}

fn decode_escapes(text: &str) -> Option<String> {
    let bytes = percent::decode_strict(text, |_| true).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_pairs_are_dropped() {
        let query = QueryParams::parse("a=b;c=d&limit=2&x=%zz&y=a%20b+c");

        assert_eq!(
            query.pairs(),
            [
                ("limit".to_owned(), "2".to_owned()),
                ("y".to_owned(), "a b c".to_owned())
            ]
        );
    }

    #[test]
    fn invalid_numbers_fail_with_the_texts_of_go() {
        assert_eq!(
            parse_int("abc"),
            Err("strconv.ParseInt: parsing \"abc\": invalid syntax".into())
        );

        assert_eq!(
            parse_int("99999999999999999999"),
            Err("strconv.ParseInt: parsing \"99999999999999999999\": value out of range".into())
        );

        assert_eq!(
            parse_uint("-1"),
            Err("strconv.ParseUint: parsing \"-1\": invalid syntax".into())
        );
    }
}
