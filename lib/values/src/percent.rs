//! Percent-encoding, as in URLs.
//!
//! An encoder takes the set of the ASCII characters that it escapes, and always escapes other bytes. A decoder never treats `+`
//! as a space; a caller that decodes a query replaces it first.

use std::borrow::Cow;

pub use percent_encoding::AsciiSet;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode, percent_encode};

/// The set for a query value or a path segment. It keeps the unreserved characters of RFC 3986.
pub const COMPONENT: &AsciiSet = &keeping(b"-._~");
/// The set for a whole path. It keeps what Go's `net/url` keeps.
pub const PATH: &AsciiSet = &keeping(b"-._~$&+,/:;=@");
/// The set that keeps nothing, not even letters and digits.
pub const EVERYTHING: &AsciiSet = &AsciiSet::EMPTY.complement();

/// An escape sequence that is incomplete, is not hexadecimal, or encodes a byte that the caller does not allow.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid URL escape {}", crate::go::quote(sequence))]
pub struct InvalidEscape {
    /// The percent sign and up to two bytes after it.
    pub sequence: String,
}

/// The set that escapes everything except letters, digits and the ASCII characters in `kept`.
pub const fn keeping(mut kept: &[u8]) -> AsciiSet {
    let mut set = NON_ALPHANUMERIC.union(AsciiSet::EMPTY);

    while let [first, rest @ ..] = kept {
        set = set.remove(*first);
        kept = rest;
    }

    set
}

/// Encodes a query value or a path segment.
pub fn component(text: &str) -> String {
    encode(text, COMPONENT)
}

/// Encodes a text or bytes.
pub fn encode(text: impl AsRef<[u8]>, set: &'static AsciiSet) -> String {
    percent_encode(text.as_ref(), set).collect()
}

/// Appends the encoding of a text to `out`.
pub fn push(out: &mut String, text: &str, set: &'static AsciiSet) {
    out.extend(percent_encode(text.as_bytes(), set));
}

/// Decodes a text. An invalid escape sequence remains as it is.
pub fn decode(text: &str) -> Cow<'_, [u8]> {
    percent_decode(text.as_bytes()).into()
}

/// Like [`decode`], and replaces invalid UTF-8 in the result with U+FFFD.
pub fn decode_lossy(text: &str) -> Cow<'_, str> {
    percent_decode(text.as_bytes()).decode_utf8_lossy()
}

/// Like [`decode_lossy`], but decodes only the escape sequences of the wanted bytes.
pub fn decode_only(text: &str, is_wanted: fn(u8) -> bool) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut copied = 0;

    for (at, sequence) in sequences(text) {
        if let Some(byte) = byte_of(sequence).filter(|byte| is_wanted(*byte)) {
            bytes.extend(&text.as_bytes()[copied..at]);
            bytes.push(byte);
            copied = at + sequence.len();
        }
    }

    bytes.extend(&text.as_bytes()[copied..]);
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Decodes a text as Go does, in which each percent sign must begin the escape sequence of an allowed byte.
///
/// # Errors
/// The first sequence for which that is not so.
pub fn decode_strict(text: &str, is_allowed: fn(u8) -> bool) -> Result<Cow<'_, [u8]>, InvalidEscape> {
    match sequences(text).find(|(_, sequence)| !byte_of(sequence).is_some_and(is_allowed)) {
        Some((_, sequence)) => Err(InvalidEscape {
            sequence: String::from_utf8_lossy(sequence).into_owned(),
        }),
        None => Ok(decode(text)),
    }
}

/// The position of each percent sign, and the sign with up to two bytes after it.
fn sequences(text: &str) -> impl Iterator<Item = (usize, &[u8])> {
    text.match_indices('%')
        .map(|(at, _)| (at, &text.as_bytes()[at..text.len().min(at + 3)]))
}

fn byte_of(sequence: &[u8]) -> Option<u8> {
    let is_valid = matches!(sequence, [_, high, low] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit());
    percent_decode(sequence).next().filter(|_| is_valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_set_keeps_its_characters() {
        let text = "a0-._~/:+ %?\u{e9}";
        assert_eq!(component(text), "a0-._~%2F%3A%2B%20%25%3F%C3%A9");
        assert_eq!(encode(text, PATH), "a0-._~/:+%20%25%3F%C3%A9");
        assert_eq!(encode(b"a/\xff", EVERYTHING), "%61%2F%FF");
    }

    #[test]
    fn invalid_sequences_remain() {
        assert_eq!(decode_lossy("a%2fb+%zz%+1%%41%ff%4"), "a/b+%zz%+1%A\u{fffd}%4");
        assert_eq!(*decode("%ff%2541"), *b"\xff%41");
    }

    #[test]
    fn unwanted_sequences_remain() {
        assert_eq!(
            decode_only("%41%2f%%42%+1%4", |byte| byte.is_ascii_alphabetic()),
            "A%2f%B%+1%4"
        );
    }

    #[test]
    fn the_strict_decoder_names_the_first_invalid_sequence() {
        let check = |text| decode_strict(text, |byte| byte != 0).map_err(|error| error.to_string());
        assert_eq!(check("a%2Fb+").as_deref(), Ok(&b"a/b+"[..]));

        for (text, sequence) in [
            ("%41%zz%", "%zz"),
            ("a%4", "%4"),
            ("%", "%"),
            ("%+1", "%+1"),
            ("%00", "%00"),
        ] {
            assert_eq!(check(text), Err(format!("invalid URL escape \"{sequence}\"")));
        }
    }
}
