//! Follows the brackets of a text, 64 bytes at a time, without checking anything else.

use std::ops::ControlFlow;

use wide::u8x16;

const BLOCK: usize = 64;

/// The length of the map or list with which a text starts, or `None` if it does not end.
pub fn nested_length(text: &[u8]) -> Option<usize> {
    let mut level = 0_usize;

    let visit = |at: usize, opens| {
        level = if opens { level + 1 } else { level.saturating_sub(1) };

        if level == 0 {
            ControlFlow::Break(at + 1)
        } else {
            ControlFlow::Continue(())
        }
    };

    text.first().filter(|byte| matches!(byte, b'{' | b'['))?;
    follow(text, visit).break_value()
}

/// Whether a text has more than this many levels of maps and lists.
pub fn is_deeper_than(text: &[u8], levels: usize) -> bool {
    let mut level = 0_usize;

    let visit = |_, opens| {
        level = if opens { level + 1 } else { level.saturating_sub(1) };

        if level > levels {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };

    depth_max(text) > levels && follow(text, visit).is_break()
}

/// A bound for the depth that is several times cheaper than the depth: all levels but the last one start with an opening bracket
/// that no closing one follows.
fn depth_max(text: &[u8]) -> usize {
    let starts = |(byte, next): (&u8, &u8)| u8::from((byte | 0x20 == b'{') & (next | 0x20 != b'}'));
    let (blocks, tail) = text.as_chunks::<BLOCK>();
    let (shifted, _) = text.get(1..).unwrap_or_default().as_chunks::<BLOCK>();

    let count = |(block, next): (&[u8; BLOCK], &[u8; BLOCK])| {
        usize::from(block.iter().zip(next).map(starts).fold(0, u8::wrapping_add))
    };

    let rest = (blocks.len() - shifted.len()) * BLOCK + tail.len();
    blocks.iter().zip(shifted).map(count).sum::<usize>() + rest + 1
}

/// Calls `visit` with the position of each bracket outside of strings, and whether it is an opening one.
#[inline]
fn follow<T>(text: &[u8], mut visit: impl FnMut(usize, bool) -> ControlFlow<T>) -> ControlFlow<T> {
    punctuation::<false, T>(text, |at, byte| visit(at, byte | 0x20 == b'{'))
}

/// Calls `visit` with each bracket outside of strings and its position, and with each comma if `COMMAS` is set.
#[inline]
pub(crate) fn punctuation<const COMMAS: bool, T>(
    text: &[u8],
    mut visit: impl FnMut(usize, u8) -> ControlFlow<T>,
) -> ControlFlow<T> {
    // What a block inherits: all bits if it starts in a string, and the first bit if its first byte is escaped.
    let mut in_string = 0_u64;
    let mut escaped = 0_u64;
    let (blocks, tail) = text.as_chunks::<BLOCK>();
    let mut padded = [b' '; BLOCK];

    for index in 0..text.len().div_ceil(BLOCK) {
        let block = match blocks.get(index) {
            Some(block) => block,
            None => {
                padded[..tail.len()].copy_from_slice(tail);
                &padded
            }
        };

        let is = |bytes: u8x16, byte: u8| bytes.simd_eq(u8x16::splat(byte));
        let mut backslashes = bits(block, |bytes| is(bytes, b'\\')) & !escaped;
        let mut last_escapes = 0;

        while backslashes != 0 {
            let first = backslashes.isolate_lowest_one();
            escaped |= first << 1;
            last_escapes = first >> 63;
            backslashes &= !(first | first << 1);
        }

        let quotes = bits(block, |bytes| is(bytes, b'"')) & !escaped;

        // A byte is in a string if the number of quotes up to it is odd.
        let strings = [1, 2, 4, 8, 16, 32]
            .iter()
            .fold(quotes, |odd, shift| odd ^ odd << shift)
            ^ in_string;

        in_string = (strings >> 63).wrapping_neg();
        escaped = last_escapes;

        let mut marks = !strings
            & bits(block, |bytes| {
                let curly = bytes | u8x16::splat(0x20);
                let brackets = is(curly, b'{') | is(curly, b'}');

                if COMMAS {
                    brackets | is(bytes, b',')
                } else {
                    brackets
                }
            });

        while marks != 0 {
            let at = marks.trailing_zeros() as usize;
            visit(index * BLOCK + at, block[at])?;
            marks &= marks - 1;
        }
    }

    ControlFlow::Continue(())
}

/// One bit for each byte that passes a test.
#[inline]
fn bits(block: &[u8; BLOCK], test: impl Fn(u8x16) -> u8x16) -> u64 {
    let part = |bytes: &[u8; 16]| u64::from(test(u8x16::from_array(*bytes)).to_bitmask());

    block
        .as_chunks()
        .0
        .iter()
        .rev()
        .fold(0, |bits, bytes| bits << 16 | part(bytes))
}
