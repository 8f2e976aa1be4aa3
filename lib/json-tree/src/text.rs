//! Strings and numbers in the one form in which this crate and `serde_json` print them. Strings are searched 16 bytes at a time.

use serde_json::Number;
use wide::u8x16;

/// The characters that have a short escape, each with the letter after its backslash.
const SHORT_ESCAPES: [(u8, u8); 7] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'\n', b'n'),
    (b'\t', b't'),
    (b'\r', b'r'),
    (8, b'b'),
    (12, b'f'),
];

const HEX: &[u8; 16] = b"0123456789abcdef";
/// Any number with this many digits fits into 63 bits.
const DIGITS_MAX: usize = 18;

/// The number of bytes before the first quote, backslash or control character.
#[inline]
pub fn plain_len(bytes: &[u8]) -> usize {
    plain_end(bytes, 0)
}

/// The position of the first quote, backslash or control character from `at` on, or the end of the text.
#[inline]
fn plain_end(text: &[u8], mut at: usize) -> usize {
    while let Some(block) = text.get(at..at + 16).and_then(<[u8]>::first_chunk) {
        match specials(*block) {
            0 => at += 16,
            found => return at + found.trailing_zeros() as usize,
        }
    }

    plain_end_of_tail(text, at)
}

#[inline(never)]
fn plain_end_of_tail(text: &[u8], at: usize) -> usize {
    let rest = text.len() - at;

    match text.last_chunk() {
        Some(block) => at + (specials(*block) >> (16 - rest) | 1 << rest).trailing_zeros() as usize,
        None => {
            at + text[at..]
                .iter()
                .take_while(|byte| !matches!(byte, b'"' | b'\\' | ..0x20))
                .count()
        }
    }
}

/// One bit for each byte that a string has to escape.
#[inline]
fn specials(block: [u8; 16]) -> u32 {
    let block = u8x16::from_array(block);
    let controls = block.min(u8x16::splat(0x1f)).simd_eq(block);
    let found = block.simd_eq(u8x16::splat(b'"')) | block.simd_eq(u8x16::splat(b'\\')) | controls;
    found.to_bitmask()
}

/// Whether a text needs no escape. A short text fills a block with parts that overlap.
#[inline]
fn is_plain(text: &[u8]) -> bool {
    let mut block = [b' '; 16];

    if text.len() > 16 {
        return plain_len(text) == text.len();
    } else if let (Some(first), Some(last)) = (text.first_chunk::<8>(), text.last_chunk::<8>()) {
        block[..8].copy_from_slice(first);
        block[8..].copy_from_slice(last);
    } else if let (Some(first), Some(last)) = (text.first_chunk::<4>(), text.last_chunk::<4>()) {
        block[..4].copy_from_slice(first);
        block[4..8].copy_from_slice(last);
    } else {
        return !text.iter().any(|byte| matches!(byte, b'"' | b'\\' | ..0x20));
    }

    specials(block) == 0
}

/// Appends a string of JSON, with its quotes.
pub fn write_str(text: &str, out: &mut Vec<u8>) {
    if !is_plain(text.as_bytes()) {
        return write_escaped(text.as_bytes(), out);
    }

    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

#[inline(never)]
fn write_escaped(text: &[u8], out: &mut Vec<u8>) {
    let mut at = 0;
    out.push(b'"');

    loop {
        let end = plain_end(text, at);
        out.extend_from_slice(&text[at..end]);

        let Some(&byte) = text.get(end) else {
            return out.push(b'"');
        };

        match SHORT_ESCAPES.iter().find(|(plain, _)| *plain == byte) {
            Some((_, letter)) => out.extend_from_slice(&[b'\\', *letter]),
            None => {
                out.extend_from_slice(b"\\u00");
                out.extend_from_slice(&[HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]]);
            }
        }

        at = end + 1;
    }
}

/// The position of the quote that ends a string whose content starts at `at`. Returns `None` if the string has another form than
/// [`write_str`] gives it.
#[inline]
pub(crate) fn string_end(text: &[u8], at: usize) -> Option<usize> {
    let end = plain_end(text, at);

    if *text.get(end)? == b'"' {
        Some(end)
    } else {
        escaped_string_end(text, end)
    }
}

#[inline(never)]
fn escaped_string_end(text: &[u8], mut at: usize) -> Option<usize> {
    while *text.get(at)? != b'"' {
        at = plain_end(text, at + escape(&text[at..])?.1);
    }

    Some(at)
}

/// The character and the length of the escape with which a text starts.
#[inline]
fn escape(text: &[u8]) -> Option<(u8, usize)> {
    if text.starts_with(b"\\\"") {
        Some((b'"', 2))
    } else {
        rare_escape(text)
    }
}

#[inline(never)]
fn rare_escape(text: &[u8]) -> Option<(u8, usize)> {
    match *text {
        [b'\\', b'u', b'0', b'0', high @ (b'0' | b'1'), low, ..] => {
            let byte = (high - b'0') << 4 | HEX.iter().position(|digit| *digit == low)? as u8;

            SHORT_ESCAPES
                .iter()
                .all(|(plain, _)| *plain != byte)
                .then_some((byte, 6))
        }
        [b'\\', letter, ..] => SHORT_ESCAPES
            .iter()
            .find(|(_, own)| *own == letter)
            .map(|(plain, _)| (*plain, 2)),
        _ => None,
    }
}

/// The content of a string that [`string_end`] accepts, unless it has escapes.
#[inline]
pub(crate) fn plain_string(text: &str, at: usize) -> Option<&str> {
    let end = plain_end(text.as_bytes(), at);

    if *text.as_bytes().get(end)? == b'"' {
        text.get(at..end)
    } else {
        None
    }
}

/// The content of any string that [`string_end`] accepts, and the position after its last quote.
#[inline(never)]
pub(crate) fn unescape(text: &str, mut at: usize) -> (String, usize) {
    let bytes = text.as_bytes();
    let mut content = String::with_capacity(32);

    loop {
        let end = plain_end(bytes, at);
        content.push_str(&text[at..end]);

        let Some((byte, length)) = escape(&bytes[end..]) else {
            // Growth may have doubled a long text, which a tree keeps.
            content.shrink_to(content.len() + 64);
            return (content, end + 1);
        };

        content.push(char::from(byte));
        at = end + length;
    }
}

/// The number at a position, and the position after it. Returns `None` unless equal numbers are printed as exactly this text.
#[inline]
pub(crate) fn read_number(text: &str, at: usize) -> Option<(Number, usize)> {
    let bytes = text.as_bytes();
    let mut end = at;
    let mut whole = 0_u64;

    while let Some(digit @ b'0'..=b'9') = bytes.get(end) {
        whole = whole.wrapping_mul(10).wrapping_add(u64::from(digit - b'0'));
        end += 1;
    }

    let is_short = end - at == 1 || ((2..=DIGITS_MAX).contains(&(end - at)) && bytes[at] != b'0');

    if is_short && !matches!(bytes.get(end), Some(b'.' | b'e' | b'E')) {
        return Some((whole.into(), end));
    }

    read_other_number(text, at)
}

#[cold]
fn read_other_number(text: &str, at: usize) -> Option<(Number, usize)> {
    let is_part = |byte: &u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
    let digits = text.get(at..)?;
    let digits = &digits[..digits.bytes().take_while(is_part).count()];
    let number: Number = digits.parse().ok()?;

    // The two zeros are the only equal numbers with different texts.
    (digits != "-0.0" && number.to_string() == digits).then_some((number, at + digits.len()))
}
