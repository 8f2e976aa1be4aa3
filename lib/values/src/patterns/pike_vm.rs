//! Runs all paths through a program side by side, in the order of their preference, as Pike's machine does. It finds the match
//! that Go and the crate `regex` find.
//!
//! A path does not own a copy of all groups. It points into a log that all paths share, so a step does not depend on the number
//! of groups.

use std::ops::Range;

use super::budget::{MatchBudget, SearchStopped};
use super::program::{Instruction, LookSide, Nfa, VisitedSet, holds};

/// The end of a chain in the log.
const NO_RECORD: u32 = u32::MAX;

pub(super) struct PikeVm<'p> {
    program: &'p Nfa,
    visited: VisitedSet,
    /// The paths at the present position and at the next one, with the preferred one first.
    present: Vec<NfaThread>,
    next: Vec<NfaThread>,
    /// The branches of one path that are still to be followed.
    pending: Vec<NfaThread>,
    log: Vec<CaptureRecord>,
}

#[derive(Clone, Copy)]
struct NfaThread {
    instruction: u32,
    /// The offset at which its match starts.
    start: u32,
    last_record: u32,
}

/// A path has passed the start or the end of a group.
struct CaptureRecord {
    slot: u32,
    offset: u32,
    previous: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SearchGoal {
    AnyMatch,
    Extent,
    Groups,
}

/// A position in the text.
struct TextPosition {
    offset: u32,
    before: LookSide,
    after: LookSide,
    letter: Option<u32>,
}

impl<'p> PikeVm<'p> {
    pub(super) fn new(program: &'p Nfa, budget: &mut MatchBudget<'_>) -> Result<Self, SearchStopped> {
        budget.spend(VisitedSet::steps(program))?;
        let (present, next, pending, log) = Default::default();

        Ok(Self {
            program,
            visited: VisitedSet::new(program),
            present,
            next,
            pending,
            log,
        })
    }

    pub(super) fn matches(
        &mut self,
        text: &str,
        budget: &mut MatchBudget<'_>,
    ) -> Result<bool, SearchStopped> {
        Ok(self.run(SearchGoal::AnyMatch, text, 0, budget)?.is_some())
    }

    /// The first match from an offset on.
    pub(super) fn find(
        &mut self,
        text: &str,
        from: usize,
        budget: &mut MatchBudget<'_>,
    ) -> Result<Option<Range<usize>>, SearchStopped> {
        Ok(self
            .run(SearchGoal::Extent, text, from, budget)?
            .map(|(path, end)| path.start as usize..end))
    }

    /// The slots of the first match from an offset on.
    pub(super) fn groups(
        &mut self,
        text: &str,
        from: usize,
        budget: &mut MatchBudget<'_>,
    ) -> Result<Option<Vec<Option<usize>>>, SearchStopped> {
        let Some((path, end)) = self.run(SearchGoal::Groups, text, from, budget)? else {
            return Ok(None);
        };

        budget.spend(self.program.slots as u64)?;
        let mut slots = vec![None; self.program.slots];
        slots[0] = Some(path.start as usize);
        slots[1] = Some(end);
        let mut index = path.last_record;

        while let Some(record) = self.log.get(index as usize) {
            slots[record.slot as usize].get_or_insert(record.offset as usize);
            index = record.previous;
        }

        Ok(Some(slots))
    }

    /// Returns the path that has matched, and the offset of its end.
    fn run(
        &mut self,
        goal: SearchGoal,
        text: &str,
        from: usize,
        budget: &mut MatchBudget<'_>,
    ) -> Result<Option<(NfaThread, usize)>, SearchStopped> {
        u32::try_from(text.len()).map_err(|_| SearchStopped::Exceeded)?;
        let mut before = self.program.side(text[..from].chars().next_back().map(u32::from));

        let letters = text[from..]
            .char_indices()
            .map(|(at, letter)| (from + at, Some(u32::from(letter))));

        let mut best = None;
        self.present.clear();

        for (offset, letter) in letters.chain([(text.len(), None)]) {
            if best.is_none() && (offset == 0 || !self.program.is_anchored) {
                self.present.push(NfaThread {
                    instruction: 0,
                    start: offset as u32,
                    last_record: NO_RECORD,
                });
            }

            if self.present.is_empty() {
                break;
            }

            let position = TextPosition {
                offset: offset as u32,
                before,
                after: self.program.side(letter),
                letter,
            };

            // The paths after one that matches are less preferred, so they end here.
            let matched =
                (0..self.present.len()).find_map(|index| self.follow(goal, self.present[index], &position));

            budget.spend(4 + 2 * self.visited.clear())?;
            budget.hold(self.bytes())?;
            std::mem::swap(&mut self.present, &mut self.next);
            self.next.clear();
            before = position.after;
            best = matched.map(|path| (path, offset)).or(best);

            if best.is_some() && goal == SearchGoal::AnyMatch {
                break;
            }
        }

        Ok(best)
    }

    /// Follows the branches of a path up to their next character, or up to the first one that matches.
    fn follow(&mut self, goal: SearchGoal, path: NfaThread, position: &TextPosition) -> Option<NfaThread> {
        self.pending.clear();
        self.pending.push(path);

        while let Some(mut path) = self.pending.pop() {
            while self.visited.insert(path.instruction) {
                let at = path.instruction;
                path.instruction += 1;

                match self.program.code[at as usize] {
                    Instruction::Match => return Some(path),
                    Instruction::Save(slot) if goal == SearchGoal::Groups => {
                        self.log.push(CaptureRecord {
                            slot,
                            offset: position.offset,
                            previous: path.last_record,
                        });

                        path.last_record = self.log.len() as u32 - 1;
                    }
                    Instruction::Save(_) => {}
                    Instruction::Look(look) if holds(look, position.before, position.after) => {}
                    Instruction::Jump(distance) => path.instruction = at.wrapping_add_signed(distance),
                    Instruction::Split(first, second) => {
                        self.pending.push(NfaThread {
                            instruction: at.wrapping_add_signed(second),
                            ..path
                        });

                        path.instruction = at.wrapping_add_signed(first);
                    }
                    other => {
                        if position
                            .letter
                            .is_some_and(|letter| self.program.reads(other, letter))
                        {
                            self.next.push(path);
                        }

                        break;
                    }
                }
            }
        }

        None
    }

    /// One position adds at most one path and one record for each instruction.
    fn bytes(&self) -> usize {
        let paths = self.present.capacity() + self.next.capacity() + self.pending.capacity();

        self.visited.bytes()
            + paths * size_of::<NfaThread>()
            + self.log.capacity() * size_of::<CaptureRecord>()
    }
}
