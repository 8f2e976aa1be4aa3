//! A pattern as the instructions of a nondeterministic automaton, after Thompson's construction.
//!
//! Jumps are relative, so a repetition copies instructions as they are. Neither building nor running recurses: the depth of a
//! pattern needs no limit.

use std::collections::BTreeMap;

use regex_syntax::hir::{Look, LookSet};

use super::error::PatternError;
use super::sets::{CharSet, UNICODE_WORD};

#[derive(Debug, Clone, Copy)]
pub(super) enum Instruction {
    /// Reads a character between these two.
    Range(u32, u32),
    /// Reads a character of the set with this index.
    Set(u32),
    /// Continues at both distances. A match through the first is preferred.
    Split(i32, i32),
    Jump(i32),
    /// Continues if the characters around the position are as required.
    Look(Look),
    /// Records the position in a slot. Group `n` has the slots `2n` and `2n + 1`.
    Save(u32),
    Match,
}

#[derive(Debug)]
pub(super) struct Nfa {
    pub(super) code: Vec<Instruction>,
    pub(super) sets: Vec<CharSet>,
    pub(super) looks: LookSet,
    pub(super) slots: usize,
    /// Whether a match can only start at the start of the text.
    pub(super) is_anchored: bool,
}

/// What a [`Look`] needs to know about the character on one side of a position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum LookSide {
    /// The text starts or ends here.
    Edge,
    Other,
    LineFeed,
    CarriageReturn,
    AsciiWord,
    UnicodeWord,
}

/// Receives the parts of a pattern from left to right.
pub(super) struct NfaBuilder {
    code: Vec<Instruction>,
    sets: BTreeMap<CharSet, u32>,
    /// The innermost open group, which is at first the whole pattern, and those around it.
    group: OpenGroup,
    outer: Vec<OpenGroup>,
    slots: usize,
    bytes: usize,
    bytes_max: usize,
}

#[derive(Default)]
struct OpenGroup {
    start: usize,
    number: Option<u32>,
    /// The jumps at the ends of the finished alternatives, and whether one of these matches the empty text.
    exits: Vec<usize>,
    has_empty_alternative: bool,
    alternative_start: usize,
    /// Whether the parts of this alternative before `last` read at least one character.
    has_read: bool,
    /// What a repetition would apply to.
    last: Option<NfaFragment>,
}

#[derive(Clone, Copy)]
struct NfaFragment {
    start: usize,
    may_be_empty: bool,
}

/// The instructions that a search has visited at one position.
pub(super) struct VisitedSet {
    bits: Vec<u64>,
    list: Vec<u32>,
}

impl Nfa {
    /// Whether an instruction reads this character.
    #[inline]
    pub(super) fn reads(&self, instruction: Instruction, code: u32) -> bool {
        match instruction {
            Instruction::Range(low, high) => (low..=high).contains(&code),
            Instruction::Set(index) => self.sets[index as usize].contains(code),
            _ => false,
        }
    }

    /// Tells only the differences that this program looks at, so that a deterministic automaton has no needless states.
    #[inline]
    pub(super) fn side(&self, code: Option<u32>) -> LookSide {
        let Some(code) = code else { return LookSide::Edge };

        match u8::try_from(code) {
            Ok(b'\n') if self.looks.contains_anchor_line() => LookSide::LineFeed,
            Ok(b'\r') if self.looks.contains_anchor_line() => LookSide::CarriageReturn,
            _ if !self.looks.contains_word() => LookSide::Other,
            Ok(b'0'..=b'9' | b'A'..=b'Z' | b'_' | b'a'..=b'z') => LookSide::AsciiWord,
            _ if self.looks.contains_word_unicode() && UNICODE_WORD.contains(code) => LookSide::UnicodeWord,
            _ => LookSide::Other,
        }
    }

    /// Whether a path from the start reaches a character or the end without passing the start of the text.
    fn may_start_later(&self) -> bool {
        let mut visited = VisitedSet::new(self);
        let mut pending = vec![0];

        while let Some(at) = pending.pop() {
            match self.code[at as usize] {
                _ if !visited.insert(at) => {}
                Instruction::Look(Look::Start) => {}
                Instruction::Look(_) | Instruction::Save(_) => pending.push(at + 1),
                Instruction::Jump(distance) => pending.push(at.wrapping_add_signed(distance)),
                Instruction::Split(first, second) => {
                    pending.extend([first, second].map(|distance| at.wrapping_add_signed(distance)));
                }
                Instruction::Range(..) | Instruction::Set(_) | Instruction::Match => return true,
            }
        }

        false
    }
}

/// Whether a position between two characters is what a [`Look`] requires.
pub(super) fn holds(look: Look, before: LookSide, after: LookSide) -> bool {
    use LookSide::{AsciiWord, CarriageReturn, Edge, LineFeed, UnicodeWord};
    let is_unicode = LookSet::singleton(look).contains_word_unicode();

    let [word_before, word_after] =
        [before, after].map(|side| side == AsciiWord || (is_unicode && side == UnicodeWord));

    let splits_line_end = (before, after) == (CarriageReturn, LineFeed);

    match look {
        Look::Start => before == Edge,
        Look::End => after == Edge,
        Look::StartLF => matches!(before, Edge | LineFeed),
        Look::EndLF => matches!(after, Edge | LineFeed),
        Look::StartCRLF => matches!(before, Edge | LineFeed | CarriageReturn) && !splits_line_end,
        Look::EndCRLF => matches!(after, Edge | LineFeed | CarriageReturn) && !splits_line_end,
        Look::WordAscii | Look::WordUnicode => word_before != word_after,
        Look::WordAsciiNegate | Look::WordUnicodeNegate => word_before == word_after,
        Look::WordStartAscii | Look::WordStartUnicode => !word_before && word_after,
        Look::WordEndAscii | Look::WordEndUnicode => word_before && !word_after,
        Look::WordStartHalfAscii | Look::WordStartHalfUnicode => !word_before,
        Look::WordEndHalfAscii | Look::WordEndHalfUnicode => !word_after,
    }
}

impl NfaBuilder {
    pub(super) fn new(bytes_max: usize) -> Self {
        let (code, sets, outer) = Default::default();

        Self {
            code,
            sets,
            group: OpenGroup::default(),
            outer,
            slots: 2,
            bytes: 0,
            bytes_max,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.min(self.bytes_max)
    }

    /// Counts memory before it is taken, or work that takes as long as filling it.
    pub(super) fn spend(&mut self, bytes: usize) -> Result<(), PatternError> {
        self.bytes = self.bytes.saturating_add(bytes);

        if self.bytes > self.bytes_max {
            Err(PatternError::TooLarge)
        } else {
            Ok(())
        }
    }

    pub(super) fn letter(&mut self, code: u32) -> Result<(), PatternError> {
        self.part(Instruction::Range(code, code), false)
    }

    pub(super) fn set(&mut self, set: CharSet) -> Result<(), PatternError> {
        if let [(low, high)] = set.ranges() {
            return self.part(Instruction::Range(*low, *high), false);
        }

        if !self.sets.contains_key(&set) {
            self.spend(size_of_val(set.ranges()) + 2 * size_of::<(CharSet, u32)>())?;
        }

        let count = self.sets.len() as u32;
        let index = *self.sets.entry(set).or_insert(count);
        self.part(Instruction::Set(index), false)
    }

    pub(super) fn look(&mut self, look: Look) -> Result<(), PatternError> {
        self.part(Instruction::Look(look), true)
    }

    /// Opens a group. With a number, it records what it has matched.
    pub(super) fn open(&mut self, number: Option<u32>) -> Result<(), PatternError> {
        if self.outer.len() == self.outer.capacity() {
            self.spend(self.outer.len().max(4) * size_of::<OpenGroup>())?;
        }

        let start = self.code.len();

        if let Some(number) = number {
            self.slots = self.slots.max(2 * number as usize + 2);
            self.push(Instruction::Save(2 * number))?;
        }

        let inner = OpenGroup {
            start,
            number,
            alternative_start: self.code.len(),
            ..OpenGroup::default()
        };

        self.outer.push(std::mem::replace(&mut self.group, inner));
        Ok(())
    }

    /// Ends an alternative of the innermost group, and starts the next one.
    pub(super) fn alternate(&mut self) -> Result<(), PatternError> {
        let start = self.group.alternative_start;
        let length = self.code.len() - start;
        self.spend(length + size_of::<Instruction>())?;
        self.code.insert(start, Instruction::Split(1, length as i32 + 2));
        self.group.exits.push(self.code.len());
        self.push(Instruction::Jump(0))?;
        self.group.has_empty_alternative = self.group.may_be_empty();
        self.group.alternative_start = self.code.len();
        self.group.has_read = false;
        self.group.last = None;
        Ok(())
    }

    /// Closes the innermost group. The caller has opened one.
    pub(super) fn close(&mut self) -> Result<(), PatternError> {
        self.join_alternatives();
        let inner = std::mem::replace(&mut self.group, self.outer.pop().expect("a group is open"));

        if let Some(number) = inner.number {
            self.push(Instruction::Save(2 * number + 1))?;
        }

        self.group.append(NfaFragment {
            start: inner.start,
            may_be_empty: inner.may_be_empty(),
        });

        Ok(())
    }

    pub(super) fn can_repeat(&self) -> bool {
        self.group.last.is_some()
    }

    /// Repeats the last part. The caller has checked that there is one, and that `most` is not below `least`.
    pub(super) fn repeat(
        &mut self,
        least: u32,
        most: Option<u32>,
        is_greedy: bool,
    ) -> Result<(), PatternError> {
        let part = self.group.last.expect("there is a part to repeat");

        self.group.last = Some(NfaFragment {
            may_be_empty: part.may_be_empty || least == 0,
            ..part
        });

        let length = self.code.len() - part.start;

        if length == 0 {
            return Ok(());
        }

        let optional = most.map(|most| (most - least) as usize);
        let least = least as usize;
        let copies = (least + optional.unwrap_or(0)).max(1);

        let added = (copies - 1)
            .saturating_mul(length)
            .saturating_add(optional.unwrap_or(2));

        self.spend(
            added
                .saturating_mul(size_of::<Instruction>())
                .saturating_add(length),
        )?;

        let body = self.code.split_off(part.start);
        self.code.reserve(length + added);
        let length = length as i32;

        let split = |again, leave| {
            if is_greedy {
                Instruction::Split(again, leave)
            } else {
                Instruction::Split(leave, again)
            }
        };

        (0..least).for_each(|_| self.code.extend_from_slice(&body));

        match optional {
            None if least > 0 => self.code.push(split(-length, 1)),
            None => {
                self.code.push(split(1, length + 2));
                self.code.extend_from_slice(&body);

                // A jump to the first split would drop a round that reads nothing, because that split is then visited already.
                self.code.push(if part.may_be_empty {
                    split(-length, 1)
                } else {
                    Instruction::Jump(-length - 1)
                });
            }
            Some(optional) => {
                for left in (1..=optional as i32).rev() {
                    self.code.push(split(1, left * (length + 1)));
                    self.code.extend_from_slice(&body);
                }
            }
        }

        Ok(())
    }

    /// The caller has closed all groups.
    pub(super) fn finish(mut self) -> Nfa {
        self.join_alternatives();
        self.code.reserve_exact(1);
        self.code.push(Instruction::Match);
        self.code.shrink_to_fit();
        let mut sets: Vec<_> = self.sets.into_iter().collect();
        sets.sort_unstable_by_key(|(_, index)| *index);

        let looks = self
            .code
            .iter()
            .fold(LookSet::empty(), |looks, instruction| match instruction {
                Instruction::Look(look) => looks.insert(*look),
                _ => looks,
            });

        let sets = sets.into_iter().map(|(set, _)| set).collect();

        let mut program = Nfa {
            code: self.code,
            sets,
            looks,
            slots: self.slots,
            is_anchored: false,
        };

        program.is_anchored = !program.may_start_later();
        program
    }

    fn part(&mut self, instruction: Instruction, may_be_empty: bool) -> Result<(), PatternError> {
        self.group.append(NfaFragment {
            start: self.code.len(),
            may_be_empty,
        });

        self.push(instruction)
    }

    fn push(&mut self, instruction: Instruction) -> Result<(), PatternError> {
        self.spend(size_of::<Instruction>())?;
        self.code.push(instruction);
        Ok(())
    }

    fn join_alternatives(&mut self) {
        for exit in &self.group.exits {
            self.code[*exit] = Instruction::Jump((self.code.len() - exit) as i32);
        }
    }
}

impl OpenGroup {
    fn append(&mut self, part: NfaFragment) {
        self.has_read |= self.last.replace(part).is_some_and(|last| !last.may_be_empty);
    }

    fn may_be_empty(&self) -> bool {
        self.has_empty_alternative || (!self.has_read && self.last.is_none_or(|last| last.may_be_empty))
    }
}

impl VisitedSet {
    pub(super) fn new(program: &Nfa) -> Self {
        Self {
            bits: vec![0; program.code.len().div_ceil(64)],
            list: Vec::new(),
        }
    }

    /// The steps that [`VisitedSet::new`] and the first allocations of a search take.
    pub(super) fn steps(program: &Nfa) -> u64 {
        32 + program.code.len() as u64 / 256
    }

    /// Returns false if the instruction has been visited.
    #[inline]
    pub(super) fn insert(&mut self, at: u32) -> bool {
        let word = &mut self.bits[at as usize / 64];
        let bit = 1 << (at % 64);
        let is_new = *word & bit == 0;

        if is_new {
            *word |= bit;
            self.list.push(at);
        }

        is_new
    }

    /// Forgets the instructions, and returns their number.
    pub(super) fn clear(&mut self) -> u64 {
        let count = self.list.len();
        self.list.drain(..).for_each(|at| self.bits[at as usize / 64] = 0);
        count as u64
    }

    pub(super) fn bytes(&self) -> usize {
        self.bits.len() * size_of::<u64>() + self.list.capacity() * size_of::<u32>()
    }
}
