//! The one pass over a text that precedes parsing. It checks the text and finds the end of each map and list, so that a parser can
//! skip a map, and cannot fail when it returns to it later.
//!
//! The pass accepts only what this crate prints, except that keys may be in any order. `serde_json` parses all other texts. A text
//! that is known to be printed needs no check, and following its punctuation takes a third of the time.

use std::ops::{ControlFlow, Range};

use crate::brackets::punctuation;
use crate::text::{read_number, string_end, unescape};

/// What a tree may contain. Both figures are upper bounds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TreeOutline {
    /// Levels of maps and lists.
    pub depth: usize,
    /// Whether there may be a list without items.
    pub has_empty_list: bool,
}

/// A map or a list that is not empty. The spans of a text are in the order in which they start.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct ContainerSpan {
    /// The position after the closing bracket.
    pub(crate) end: u32,
    /// The index of the first span that starts after this one has ended.
    pub(crate) next: u32,
    /// The number of members or items. It is zero for a map that would be printed in another order, at any of its levels.
    pub(crate) count: u32,
}

/// The spans and the outline of a text, if it is accepted. A text whose outline is deeper than `depth_max` is not.
pub(crate) fn check(text: &str, depth_max: usize) -> Option<(Vec<ContainerSpan>, TreeOutline)> {
    u32::try_from(text.len()).ok()?;
    let spans = room_for_spans(text);

    let mut checker = OutlineScanner {
        text,
        spans,
        depth_max,
        level_max: 0,
        has_empty_list: false,
        disorders: 0,
    };

    let end = checker.value(text.as_bytes(), 0, 0)?;

    // The last level may contain empty maps and lists.
    let outline = TreeOutline {
        depth: checker.level_max + 1,
        has_empty_list: checker.has_empty_list,
    };

    matches!(&text.as_bytes()[end..], [] | [b'\n']).then_some((checker.spans, outline))
}

/// What [`check`] returns for a text that this crate has printed.
pub(crate) fn trust(text: &str) -> (Vec<ContainerSpan>, TreeOutline) {
    assert!(u32::try_from(text.len()).is_ok(), "the text is too long");
    let mut spans = room_for_spans(text);
    let text = text.as_bytes();
    let mut open = 0;
    let mut count = 0;
    let mut level = 1;

    let mut outline = TreeOutline {
        depth: 1,
        has_empty_list: false,
    };

    let _ = punctuation::<true, ()>(text, |at, byte| {
        if byte == b',' {
            count += 1;
        } else if byte | 0x20 == b'{' {
            if text[at + 1] | 0x20 != b'}' {
                // Until it is closed, a span keeps the state of the one around it.
                spans.push(ContainerSpan {
                    end: 0,
                    next: open,
                    count,
                });

                open = spans.len() as u32 - 1;
                count = 1;
                level += 1;
                outline.depth = outline.depth.max(level);
            }
        } else if text[at - 1] | 0x20 == b'{' {
            outline.has_empty_list |= byte == b']';
        } else {
            let span = ContainerSpan {
                end: at as u32 + 1,
                next: spans.len() as u32,
                count,
            };

            let around = std::mem::replace(&mut spans[open as usize], span);
            open = around.next;
            count = around.count;
            level -= 1;
        }

        ControlFlow::Continue(())
    });

    (spans, outline)
}

/// Objects of the API have about one span in 50 bytes.
fn room_for_spans(text: &str) -> Vec<ContainerSpan> {
    Vec::with_capacity((text.len() / 48 + 4).min(256))
}

/// Each method takes the position of a value, and returns the position after it.
struct OutlineScanner<'a> {
    text: &'a str,
    spans: Vec<ContainerSpan>,
    depth_max: usize,
    level_max: usize,
    has_empty_list: bool,
    /// Number of keys so far that were not greater than their predecessors.
    disorders: usize,
}

impl OutlineScanner<'_> {
    #[expect(
        clippy::inline_always,
        reason = "most values are short strings, for which a call costs as much as the check"
    )]
    #[inline(always)]
    fn value(&mut self, text: &[u8], at: usize, level: usize) -> Option<usize> {
        match *text.get(at)? {
            b'"' => Some(string_end(text, at + 1)? + 1),
            b'{' if text.get(at + 1) == Some(&b'}') => Some(at + 2),
            b'{' => self.map(at, level + 1),
            _ => self.other(at, level),
        }
    }

    #[inline(never)]
    fn other(&mut self, at: usize, level: usize) -> Option<usize> {
        match self.text.as_bytes()[at..] {
            [b'[', b']', ..] => {
                self.has_empty_list = true;
                Some(at + 2)
            }
            [b'[', ..] => self.list(at, level + 1),
            [b't', b'r', b'u', b'e', ..] | [b'n', b'u', b'l', b'l', ..] => Some(at + 4),
            [b'f', b'a', b'l', b's', b'e', ..] => Some(at + 5),
            _ => read_number(self.text, at).map(|(_, end)| end),
        }
    }

    fn map(&mut self, mut at: usize, level: usize) -> Option<usize> {
        let text = self.text.as_bytes();
        let index = self.open(level)?;
        let disorders = self.disorders;
        let mut count = 0;
        let mut previous = 0..0;

        loop {
            if *text.get(at + 1)? != b'"' {
                return None;
            }

            let key = at + 2..string_end(text, at + 2)?;

            if *text.get(key.end + 1)? != b':' {
                return None;
            }

            if count > 0
                && !starts_later(text, previous.start, key.start)
                && !ascends(self.text, previous, key.clone())
            {
                self.disorders += 1;
            }

            at = self.value(text, key.end + 2, level)?;
            count += 1;
            previous = key;

            match *text.get(at)? {
                b',' => {}
                b'}' => {
                    return Some(self.close(index, at, if disorders == self.disorders { count } else { 0 }));
                }
                _ => return None,
            }
        }
    }

    #[inline(never)]
    fn list(&mut self, mut at: usize, level: usize) -> Option<usize> {
        let text = self.text.as_bytes();
        let index = self.open(level)?;
        let mut count = 0;

        loop {
            at = self.value(text, at + 1, level)?;
            count += 1;

            match *text.get(at)? {
                b',' => {}
                b']' => return Some(self.close(index, at, count)),
                _ => return None,
            }
        }
    }

    #[inline]
    fn open(&mut self, level: usize) -> Option<usize> {
        self.level_max = self.level_max.max(level);
        self.spans.push(ContainerSpan::default());
        (level < self.depth_max).then(|| self.spans.len() - 1)
    }

    #[inline]
    fn close(&mut self, index: usize, bracket: usize, count: u32) -> usize {
        self.spans[index] = ContainerSpan {
            end: bracket as u32 + 1,
            next: self.spans.len() as u32,
            count,
        };

        bracket + 1
    }
}

/// A shortcut for [`ascends`]: most keys differ from their predecessors in the first letter, or in the first one after `f:`.
#[inline]
fn starts_later(text: &[u8], one: usize, next: usize) -> bool {
    let start = |at: usize| text.get(at..at + 3)?.first_chunk::<3>();

    match (start(one), start(next)) {
        (Some([b'f', b':', one]), Some([b'f', b':', next])) | (Some([one, ..]), Some([next, ..])) => {
            *one >= b'a' && one < next
        }
        _ => false,
    }
}

/// Whether the content of one string is less than that of a later one.
#[inline(never)]
fn ascends(text: &str, one: Range<usize>, next: Range<usize>) -> bool {
    let bytes = text.as_bytes();

    let word = |at: usize| {
        bytes
            .get(at..at + 8)?
            .first_chunk()
            .copied()
            .map(u64::from_le_bytes)
    };

    let one_length = one.end - one.start;
    let next_length = next.end - next.start;
    let mut same = 0;

    while let (Some(left), Some(right)) = (word(one.start + same), word(next.start + same)) {
        let equal_bits = (left ^ right).trailing_zeros() & !7;
        same += equal_bits as usize / 8;

        if same >= one_length.min(next_length) {
            return one_length < next_length;
        }

        if equal_bits < 64 {
            let left = (left >> equal_bits) as u8;
            let right = (right >> equal_bits) as u8;

            // Escapes are not in the order of their characters.
            if left == b'\\' || right == b'\\' || bytes[one.start + same - 1] == b'\\' {
                break;
            }

            return left < right;
        }
    }

    ascends_unescaped(text, one.start, next.start)
}

#[cold]
fn ascends_unescaped(text: &str, one: usize, next: usize) -> bool {
    unescape(text, one).0 < unescape(text, next).0
}
