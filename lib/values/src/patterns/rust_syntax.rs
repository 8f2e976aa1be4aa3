//! Reads a pattern in the syntax of the crate `regex`, with the parser of that crate.

use regex_syntax::hir::{self, Hir, HirKind, Visitor};

use super::error::PatternError;
use super::program::NfaBuilder;
use super::sets::CharSet;

/// The memory that parsing one pattern may take. The parser has no limit of its own.
const PARSED_BYTES_MAX: usize = 16 << 20;

/// Also returns the memory that parsing took.
pub(super) fn read(source: &str, builder: &mut NfaBuilder) -> (usize, Result<(), PatternError>) {
    let parsed = parsed_bytes(source);

    if parsed > PARSED_BYTES_MAX {
        return (0, Err(PatternError::TooLarge));
    }

    let tree = regex_syntax::parse(source).map_err(|error| {
        let text = error.to_string();

        PatternError::Syntax(
            text.lines()
                .last()
                .unwrap_or_default()
                .trim_start_matches("error: ")
                .to_owned(),
        )
    });

    (parsed, tree.and_then(|tree| hir::visit(&tree, builder)))
}

/// Estimates the cost of parsing. A category of Unicode is a table. If case is ignored, each character of a category or of a range
/// beyond ASCII is looked up, which takes as long as compiling a large pattern.
fn parsed_bytes(source: &str) -> usize {
    let bytes = source.as_bytes();
    let count = |wanted: fn(&[u8]) -> bool| bytes.windows(2).filter(|pair| wanted(pair)).count();
    let categories = count(|pair| matches!(pair, [b'\\', b'p' | b'P']));
    let words = count(|pair| matches!(pair, [b'\\', b'w' | b'W']));
    let mut flags = source.split("(?").skip(1);

    let ignores_case = flags.any(|rest| {
        rest.bytes()
            .take_while(u8::is_ascii_alphabetic)
            .any(|flag| flag == b'i')
    });

    let ranges = || count(|pair| matches!(pair, [b'-', b'\\' | 0x80..] | [b'[', b'^']));
    let folded = if ignores_case { categories + ranges() } else { 0 };
    source.len() * 256 + categories * (16 << 10) + words * (8 << 10) + folded * (512 << 10)
}

impl Visitor for &mut NfaBuilder {
    type Output = ();
    type Err = PatternError;

    fn finish(self) -> Result<(), PatternError> {
        Ok(())
    }

    fn visit_pre(&mut self, part: &Hir) -> Result<(), PatternError> {
        match part.kind() {
            HirKind::Empty | HirKind::Concat(_) => Ok(()),
            // The parser refuses patterns that can match other bytes than UTF-8.
            HirKind::Literal(literal) => String::from_utf8_lossy(&literal.0)
                .chars()
                .try_for_each(|letter| self.letter(letter.into())),
            HirKind::Class(class) => self.set(CharSet::of(class)),
            HirKind::Look(look) => self.look(*look),
            HirKind::Capture(group) => self.open(Some(group.index)),
            HirKind::Repetition(_) | HirKind::Alternation(_) => self.open(None),
        }
    }

    fn visit_post(&mut self, part: &Hir) -> Result<(), PatternError> {
        match part.kind() {
            HirKind::Capture(_) | HirKind::Alternation(_) => self.close(),
            HirKind::Repetition(repetition) => {
                self.close()?;
                self.repeat(repetition.min, repetition.max, repetition.greedy)
            }
            _ => Ok(()),
        }
    }

    fn visit_alternation_in(&mut self) -> Result<(), PatternError> {
        self.alternate()
    }
}
