//! Sets of indexes and their text format, such as `0-3,7`. A set takes as much memory as its text, because `0-2147483646`
//! is a valid one.

use std::collections::BTreeMap;
use std::fmt;

/// The first and the last index of intervals that neither overlap nor touch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct CompletionIndexes(BTreeMap<i32, i32>);

impl CompletionIndexes {
    /// Reads a set. Invalid parts of the text are ignored.
    pub(super) fn parse(text: &str) -> CompletionIndexes {
        let mut indexes = CompletionIndexes::default();

        for part in text.split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));

            if let (Ok(first), Ok(last)) = (first.parse(), last.parse()) {
                indexes.add(first, last);
            }
        }

        indexes
    }

    pub(super) fn insert(&mut self, index: i32) {
        self.add(index, index);
    }

    fn add(&mut self, mut first: i32, mut last: i32) {
        if first < 0 || last < first {
            return;
        }

        while let Some((&from, &to)) = self.0.range(..=last.saturating_add(1)).next_back()
            && to >= first - 1
        {
            self.0.remove(&from);
            first = first.min(from);
            last = last.max(to);
        }

        self.0.insert(first, last);
    }

    pub(super) fn contains(&self, index: i32) -> bool {
        self.0
            .range(..=index)
            .next_back()
            .is_some_and(|(_, last)| index <= *last)
    }

    pub(super) fn len(&self) -> usize {
        self.0
            .iter()
            .map(|(first, last)| last.abs_diff(*first) as usize + 1)
            .sum()
    }

    /// The indexes below `end`.
    pub(super) fn below(&self, end: i32) -> CompletionIndexes {
        CompletionIndexes(
            self.0
                .range(..end)
                .map(|(first, last)| (*first, (*last).min(end - 1)))
                .collect(),
        )
    }

    /// The indexes that `other` lacks.
    pub(super) fn without(&self, other: &CompletionIndexes) -> CompletionIndexes {
        let mut rest = CompletionIndexes::default();

        for (&first, &last) in &self.0 {
            let before = other.0.range(..first).next_back();
            let mut next = Some(first);

            for (&from, &to) in before.into_iter().chain(other.0.range(first..=last)) {
                let Some(start) = next else { break };
                rest.add(start, from - 1);
                next = to.checked_add(1).map(|after| after.max(start));
            }

            next.into_iter().for_each(|start| rest.add(start, last));
        }

        rest
    }

    /// All indexes of a job with this number of completions.
    pub(super) fn all(completions: i32) -> CompletionIndexes {
        let mut all = CompletionIndexes::default();
        all.add(0, completions.saturating_sub(1));
        all
    }

    /// The indexes in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = i32> {
        self.0.iter().flat_map(|(first, last)| *first..=*last)
    }
}

/// An interval of two is written as two numbers, as upstream.
impl fmt::Display for CompletionIndexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (first, last)) in self.0.iter().enumerate() {
            f.write_str(if at == 0 { "" } else { "," })?;

            match last - first {
                0 => write!(f, "{first}"),
                1 => write!(f, "{first},{last}"),
                _ => write!(f, "{first}-{last}"),
            }?;
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsed_text_is_printed_unchanged() {
        for text in ["", "0", "0,1", "0-2,5,7-9", "0-2147483647"] {
            assert_eq!(CompletionIndexes::parse(text).to_string(), text);
        }

        assert_eq!(CompletionIndexes::parse("x,3").to_string(), "3");
        assert_eq!(CompletionIndexes::parse("7-9,1,5-2,0-3,4-6").to_string(), "0-9");
    }

    /// Compares all pairs of sets of six indexes with their bits.
    #[test]
    fn intervals_behave_as_sets() {
        let members = |bits: u32| (0..6).filter(move |index| bits >> index & 1 == 1);

        let set = |bits: u32| {
            let mut set = CompletionIndexes::default();
            members(bits).for_each(|index| set.insert(index));
            set
        };

        for one in 0..64 {
            assert!(set(one).iter().eq(members(one)));
            assert!((0..7).filter(|index| set(one).contains(*index)).eq(members(one)));

            assert_eq!(
                (set(one).len(), set(one).below(3)),
                (members(one).count(), set(one & 7))
            );

            (0..64).for_each(|other| assert_eq!(set(one).without(&set(other)), set(one & !other)));
        }
    }
}
