//! Divides all characters into the classes that a program cannot tell apart. They are the columns of its deterministic automaton.

use std::collections::BTreeSet;

use super::program::{Instruction, Nfa};
use super::sets::{ASCII_WORD, CharSet, LAST, UNICODE_WORD};

/// The intervals that are visited to find the equal ones. Beyond it, each interval is a class, which only makes rows wider.
const VISITS_MAX: usize = 1 << 16;

#[derive(Debug)]
pub(super) struct Alphabet {
    ascii: [u8; 128],
    /// The first character of each interval, in ascending order, and its class.
    starts: Vec<u32>,
    classes: Vec<u32>,
    /// One character of each class.
    pub(super) examples: Vec<u32>,
}

impl Alphabet {
    /// Also returns the memory that building took.
    pub(super) fn of(program: &Nfa) -> (Self, usize) {
        let mut ranges = BTreeSet::new();

        for instruction in &program.code {
            if let Instruction::Range(low, high) = instruction {
                ranges.insert([(*low, *high)]);
            }
        }

        if program.looks.contains_anchor_line() {
            ranges.extend(b"\n\r".map(|end| [(end.into(), end.into())]));
        }

        let ascii_word = program.looks.contains_word().then(|| CharSet::ascii(ASCII_WORD));
        let unicode_word = program.looks.contains_word_unicode().then(|| &*UNICODE_WORD);

        let sets = program
            .sets
            .iter()
            .chain(&ascii_word)
            .chain(unicode_word)
            .map(CharSet::ranges);

        let sets: Vec<&[(u32, u32)]> = sets.chain(ranges.iter().map(|range| &range[..])).collect();

        let ends = sets
            .iter()
            .copied()
            .flatten()
            .flat_map(|(low, high)| [*low, high + 1]);

        let mut starts: Vec<u32> = ends.chain([0]).filter(|start| *start <= LAST).collect();
        let sorted = starts.len();
        starts.sort();
        starts.dedup();
        starts.shrink_to_fit();
        let (labels, visits) = label(&starts, &sets);
        let mut numbers = vec![None; starts.len() + visits];
        let mut examples = Vec::new();

        let number = |(label, start): (&u32, &u32)| {
            *numbers[*label as usize].get_or_insert_with(|| {
                examples.push(*start);
                examples.len() as u32 - 1
            })
        };

        let classes = labels.iter().zip(&starts).map(number).collect();

        let mut alphabet = Self {
            ascii: [0; 128],
            starts,
            classes,
            examples,
        };

        // Classes are numbered in ascending order, so those of ASCII are below 128.
        alphabet.ascii = std::array::from_fn(|code| alphabet.search(code as u32) as u8);
        (alphabet, (sorted * 4 + visits) * size_of::<u32>())
    }

    /// The class and the length of the character at an offset, which is before the end of the text.
    #[inline]
    pub(super) fn class_at(&self, text: &str, at: usize) -> (usize, usize) {
        if let Some(class) = self.ascii.get(usize::from(text.as_bytes()[at])) {
            return (usize::from(*class), 1);
        }

        let letter = text[at..].chars().next().expect("the offset is before the end");
        (self.search(letter.into()), letter.len_utf8())
    }

    fn search(&self, code: u32) -> usize {
        self.classes[self.starts.partition_point(|start| *start <= code) - 1] as usize
    }
}

/// Gives two intervals the same label only if they are in the same sets. Also returns the number of visits; no label is above it
/// and the number of intervals together.
fn label(starts: &[u32], sets: &[&[(u32, u32)]]) -> (Vec<u32>, usize) {
    let mut labels = vec![0; starts.len()];

    // For each label, the last set that has divided it, and the label of the intervals inside of that set.
    let mut successors = vec![(usize::MAX, 0)];
    let mut visits = 0;

    for (index, set) in sets.iter().enumerate() {
        for (low, high) in *set {
            let inside =
                starts.partition_point(|start| start < low)..starts.partition_point(|start| start <= high);

            visits += inside.len();

            if visits > VISITS_MAX {
                return ((0..starts.len() as u32).collect(), VISITS_MAX);
            }

            for label in &mut labels[inside] {
                if successors[*label as usize].0 != index {
                    successors[*label as usize] = (index, successors.len() as u32);
                    successors.push((usize::MAX, 0));
                }

                *label = successors[*label as usize].1;
            }
        }
    }

    (labels, visits)
}
