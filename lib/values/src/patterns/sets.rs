//! Sets of characters. The tables of Unicode are those of the crate `regex-syntax`.

use std::sync::LazyLock;

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind};

/// The last code point.
pub(super) const LAST: u32 = char::MAX as u32;
pub(super) const ASCII_WORD: &[(u8, u8)] = &[(b'0', b'9'), (b'A', b'Z'), (b'_', b'_'), (b'a', b'z')];

/// The characters of words in all scripts.
pub(super) static UNICODE_WORD: LazyLock<CharSet> =
    LazyLock::new(|| CharSet::parsed(r"\w").expect("the feature unicode is enabled"));

/// Each character with each one that differs from it only in case, in ascending order. The crate would look up every character of
/// a range, which takes milliseconds for a wide one.
static CASE_PAIRS: LazyLock<Vec<(u32, u32)>> = LazyLock::new(|| {
    let cased =
        CharSet::parsed(r"[\p{Cased}\p{Changes_When_Casemapped}]").expect("the feature unicode is enabled");

    let mut pairs = Vec::new();

    for letter in cased
        .0
        .iter()
        .flat_map(|(low, high)| *low..=*high)
        .filter_map(char::from_u32)
    {
        let mut class = ClassUnicode::new([ClassUnicodeRange::new(letter, letter)]);
        class.case_fold_simple();
        let others = class.iter().flat_map(|range| range.start()..=range.end());

        pairs.extend(
            others
                .filter(|other| *other != letter)
                .map(|other| (letter as u32, other as u32)),
        );
    }

    pairs
});

/// Ascending ranges of code points that do not touch each other. Both ends belong to a range.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CharSet(Vec<(u32, u32)>);

impl CharSet {
    pub(super) fn new(mut ranges: Vec<(u32, u32)>) -> Self {
        ranges.sort();

        ranges.dedup_by(|next, kept| {
            let touches = next.0 <= kept.1 + 1;

            if touches {
                kept.1 = kept.1.max(next.1);
            }

            touches
        });

        ranges.shrink_to_fit();
        Self(ranges)
    }

    pub(super) fn ascii(ranges: &[(u8, u8)]) -> Self {
        Self::new(
            ranges
                .iter()
                .map(|(low, high)| (u32::from(*low), u32::from(*high)))
                .collect(),
        )
    }

    pub(super) fn of(class: &Class) -> Self {
        Self::new(match class {
            Class::Unicode(class) => class
                .iter()
                .map(|range| (range.start().into(), range.end().into()))
                .collect(),
            Class::Bytes(class) => class
                .iter()
                .map(|range| (range.start().into(), range.end().into()))
                .collect(),
        })
    }

    /// A category, a script or a property of Unicode.
    pub(super) fn named(name: &str) -> Option<Self> {
        // The longest name has fewer than 40 bytes.
        if name.len() > 100 || name.contains(['{', '}', '\\']) {
            return None;
        }

        // The crate lacks the surrogates, because no text contains them.
        if ["cs", "surrogate"]
            .iter()
            .any(|known| name.eq_ignore_ascii_case(known))
        {
            return Some(Self(vec![(0xd800, 0xdfff)]));
        }

        // Some names of categories are also those of properties.
        Self::parsed(&format!(r"\p{{gc={name}}}")).or_else(|| Self::parsed(&format!(r"\p{{{name}}}")))
    }

    pub(super) fn ranges(&self) -> &[(u32, u32)] {
        &self.0
    }

    pub(super) fn contains(&self, code: u32) -> bool {
        let at = self.0.partition_point(|(_, high)| *high < code);
        self.0.get(at).is_some_and(|(low, _)| *low <= code)
    }

    pub(super) fn negated(&self) -> Self {
        let starts = [0].into_iter().chain(self.0.iter().map(|(_, high)| high + 1));
        let ends = self.0.iter().map(|(low, _)| *low).chain([LAST + 1]);

        Self(
            starts
                .zip(ends)
                .filter(|(start, end)| start < end)
                .map(|(start, end)| (start, end - 1))
                .collect(),
        )
    }

    /// Adds the characters that differ only in case. Also returns the number of pairs that it has looked at.
    pub(super) fn in_any_case(&self) -> (Self, usize) {
        let mut ranges = self.0.clone();
        let mut pairs = 0;

        for (low, high) in &self.0 {
            let first = CASE_PAIRS.partition_point(|(letter, _)| letter < low);

            for (_, other) in CASE_PAIRS[first..]
                .iter()
                .take_while(|(letter, _)| letter <= high)
            {
                pairs += 1;

                if !(low..=high).contains(&other) {
                    ranges.push((*other, *other));
                }
            }
        }

        (Self::new(ranges), pairs)
    }

    fn parsed(source: &str) -> Option<Self> {
        match regex_syntax::parse(source).map(Hir::into_kind).ok()? {
            HirKind::Class(class) => Some(Self::of(&class)),
            HirKind::Literal(literal) => {
                let letters = str::from_utf8(&literal.0).ok()?.chars();

                Some(Self::new(
                    letters.map(|letter| (letter.into(), letter.into())).collect(),
                ))
            }
            _ => None,
        }
    }
}
