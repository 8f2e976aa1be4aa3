//! Edit scripts: a text as parts of a similar one, its base, and the bytes between them.
//!
//! A script is a sequence of steps, and snapshots contain it. The numbers have 16 bits, little-endian.
//!
//! ```text
//! length of the literal, start of the copy in the base, length of the copy, the literal
//! ```
//!
//! Scripts are correct for any bytes. They are short for JSON, because the two texts are aligned again at their next quotes.

use memchr::{memchr, memmem};

/// The longest text and the longest base.
pub(crate) const TEXT_BYTES_MAX: usize = u16::MAX as usize;

const HEAD: usize = 6;
/// This many equal bytes at the next quotes align the texts.
const ANCHOR: usize = 16;
/// The pairs of quotes that are tried before a search. They pass over a few changed values in a row.
const QUOTES: usize = 6;
/// The length of what is searched. JSON repeats shorter parts too often.
const NEEDLE: usize = 24;

/// A position in the base and one in the text.
#[derive(Clone, Copy)]
struct Alignment {
    from: usize,
    at: usize,
}

struct EditSearch<'a> {
    base: &'a [u8],
    text: &'a [u8],
    /// The searches that remain. They bound the work for texts that have little in common.
    searches: usize,
}

/// The script that makes a text of a base, unless none of at most `bytes_max` is found.
pub(crate) fn between(base: &[u8], text: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    assert!(
        base.len().max(text.len()) <= TEXT_BYTES_MAX,
        "all positions have 16 bits"
    );

    let mut comparison = EditSearch {
        base,
        text,
        searches: 4 + text.len() / 1024,
    };

    let mut script = Vec::with_capacity(bytes_max);
    let mut done = 0;
    let mut next = Alignment { from: 0, at: 0 };

    loop {
        let ahead = comparison.common(next);
        let behind = common_suffix(&base[..next.from], &text[done..next.at]);
        let literal = &text[done..next.at - behind];
        let room = bytes_max.checked_sub(script.len() + HEAD + literal.len())?;

        let head =
            literal.len() as u64 | ((next.from - behind) as u64) << 16 | ((behind + ahead) as u64) << 32;

        script.extend_from_slice(&head.to_le_bytes()[..HEAD]);
        script.extend_from_slice(literal);
        done = next.at + ahead;

        if done == text.len() {
            return Some(script);
        }

        let ends = Alignment {
            from: base.len(),
            at: text.len(),
        };

        next = comparison
            .realign(
                Alignment {
                    from: next.from + ahead,
                    at: done,
                },
                room,
            )
            .unwrap_or(ends);
    }
}

/// Passes the parts of the text to `visit` until it returns false. `None` if the script does not fit the base.
pub(crate) fn for_each_part<'a>(
    base: &'a [u8],
    mut script: &'a [u8],
    mut visit: impl FnMut(&'a [u8]) -> bool,
) -> Option<()> {
    while !script.is_empty() {
        let (head, rest) = script.split_first_chunk::<HEAD>()?;
        let number = |at: usize| usize::from(u16::from_le_bytes([head[at], head[at + 1]]));
        let (literal, rest) = rest.split_at_checked(number(0))?;
        let copy = base.get(number(2)..number(2) + number(4))?;

        if !visit(literal) || !visit(copy) {
            break;
        }

        script = rest;
    }

    Some(())
}

/// The length of the text. `None` if the script is not valid for the base.
pub(crate) fn text_len(base: &[u8], script: &[u8]) -> Option<u16> {
    let mut len = 0;

    for_each_part(base, script, |part| {
        len += part.len();
        len <= TEXT_BYTES_MAX
    })?;

    len.try_into().ok()
}

impl EditSearch<'_> {
    /// The number of equal bytes from an alignment on.
    fn common(&self, Alignment { from, at }: Alignment) -> usize {
        let base = &self.base[from..];
        let text = &self.text[at..];
        let mut len = equal_chunks::<32>(base, text);
        len += equal_chunks::<8>(&base[len..], &text[len..]);
        len + equal_chunks::<1>(&base[len..], &text[len..])
    }

    /// Finds equal bytes after a difference. A literal of more than `room` bytes is of no use.
    fn realign(&mut self, difference: Alignment, room: usize) -> Option<Alignment> {
        let mut next = self.quotes(difference)?;

        loop {
            let first = next;

            for _ in 0..QUOTES {
                let anchor = self.text[next.at..].first_chunk::<ANCHOR>()?;

                if self.base[next.from..].first_chunk()? == anchor {
                    return Some(next);
                }

                next = self.quotes(Alignment {
                    from: next.from + 1,
                    at: next.at + 1,
                })?;
            }

            self.searches = self
                .searches
                .checked_sub(1)
                .filter(|_| first.at - difference.at <= room)?;

            if let Some(found) = self.search(difference, first, room) {
                return Some(found);
            }
        }
    }

    fn quotes(&self, Alignment { from, at }: Alignment) -> Option<Alignment> {
        Some(Alignment {
            from: from + memchr(b'"', &self.base[from..])?,
            at: at + memchr(b'"', &self.text[at..])?,
        })
    }

    /// Looks for the end of an insertion and for that of a deletion, and takes the one with more equal bytes.
    fn search(&self, difference: Alignment, needles: Alignment, room: usize) -> Option<Alignment> {
        let find = |within: &[u8], start: usize, needle: &[u8]| {
            let end = within.len().min(start + room + NEEDLE);
            Some(start + memmem::find(&within[start..end], needle.get(..NEEDLE)?)?)
        };

        let insertion =
            find(self.text, difference.at, &self.base[needles.from..]).map(|at| Alignment { at, ..needles });

        let deletion = find(self.base, difference.from, &self.text[needles.at..])
            .map(|from| Alignment { from, ..needles });

        match (insertion, deletion) {
            (Some(insertion), Some(deletion)) if self.common(deletion) > self.common(insertion) => {
                Some(deletion)
            }
            _ => insertion.or(deletion),
        }
    }
}

/// The length of the equal chunks at the beginning.
fn equal_chunks<const N: usize>(one: &[u8], other: &[u8]) -> usize {
    let one = one.as_chunks::<N>().0;
    let other = other.as_chunks::<N>().0;

    N * one
        .iter()
        .zip(other)
        .position(|(one, other)| one != other)
        .unwrap_or(one.len().min(other.len()))
}

fn common_suffix(one: &[u8], other: &[u8]) -> usize {
    let chunks = one
        .as_rchunks::<8>()
        .1
        .iter()
        .rev()
        .zip(other.as_rchunks::<8>().1.iter().rev());

    let len = 8 * chunks.take_while(|(one, other)| one == other).count();

    let bytes = one[..one.len() - len]
        .iter()
        .rev()
        .zip(other[..other.len() - len].iter().rev());

    len + bytes.take_while(|(one, other)| one == other).count()
}
