//! Recognizes JSON that is written exactly as its tree would be printed: without whitespace, with ascending keys, and with
//! the shortest escapes. Doubles and long numbers never count as such.

use json_tree::plain_len;

use crate::budget::MAP;

/// Returns the length and the weight of the value at the start of a UTF-8 text, if it is in printed form and has at most this
/// many levels.
pub(super) fn measure(text: &[u8], levels: usize) -> Option<(usize, usize)> {
    let mut weight = 0;
    let rest = after_value(text, levels, &mut weight)?;
    Some((text.len() - rest.len(), weight))
}

/// Returns what follows a value with at most this many levels.
fn after_value<'a>(text: &'a [u8], levels: usize, weight: &mut usize) -> Option<&'a [u8]> {
    *weight += 1;

    match text {
        [b'{', b'}', rest @ ..] | [b'[', b']', rest @ ..] => Some(rest),
        [b'{', rest @ ..] => after_members(rest, levels.checked_sub(1)?, weight),
        [b'[', rest @ ..] => after_items(rest, levels.checked_sub(1)?, weight),
        [b'"', rest @ ..] => string(rest, b"\"\\bfnrt").map(|(_, rest)| rest),
        [b'0', rest @ ..] => Some(rest),
        [b'-', b'1'..=b'9', rest @ ..] | [b'1'..=b'9', rest @ ..] => Some(
            &rest[rest
                .iter()
                .take(17)
                .take_while(|byte| byte.is_ascii_digit())
                .count()..],
        ),
        _ => ["true", "false", "null"]
            .iter()
            .find_map(|word| text.strip_prefix(word.as_bytes())),
    }
}

fn after_members<'a>(mut text: &'a [u8], levels: usize, weight: &mut usize) -> Option<&'a [u8]> {
    *weight += MAP;
    let mut before: Option<&[u8]> = None;

    loop {
        let (key, rest) = string(text.strip_prefix(b"\"")?, b"\"\\")?;

        if before
            .replace(key)
            .is_some_and(|before| !is_ascending(before, key))
        {
            return None;
        }

        match after_value(rest.strip_prefix(b":")?, levels, weight)? {
            [b',', rest @ ..] => text = rest,
            rest => return rest.strip_prefix(b"}"),
        }
    }
}

fn after_items<'a>(mut text: &'a [u8], levels: usize, weight: &mut usize) -> Option<&'a [u8]> {
    loop {
        match after_value(text, levels, weight)? {
            [b',', rest @ ..] => text = rest,
            rest => return rest.strip_prefix(b"]"),
        }
    }
}

/// Splits a text at the quote that ends a string. Only `escapes` may follow a backslash.
#[inline]
fn string<'a>(text: &'a [u8], escapes: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let mut at = 0;

    loop {
        at += plain_len(&text[at..]);

        match &text[at..] {
            [b'"', rest @ ..] => return Some((&text[..at], rest)),
            [b'\\', escaped, ..] if escapes.contains(escaped) => at += 2,
            _ => return None,
        }
    }
}

/// Compares keys in which a backslash escapes only itself or a quote.
fn is_ascending(mut one: &[u8], mut next: &[u8]) -> bool {
    fn first(text: &[u8]) -> Option<(u8, &[u8])> {
        match text {
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => Some((*byte, rest)),
            [] => None,
        }
    }

    loop {
        match (first(one), first(next)) {
            (Some(left), Some(right)) if left.0 == right.0 => {
                one = left.1;
                next = right.1;
            }
            (Some(left), Some(right)) => return left.0 < right.0,
            (_, right) => return right.is_some(),
        }
    }
}
