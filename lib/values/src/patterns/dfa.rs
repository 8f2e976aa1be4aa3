//! Deterministic automata, which take one step for each byte of a text.
//!
//! A state stands for the instructions at which the matches in progress continue. A small automaton is built with its pattern. Of a
//! large one, each search builds the states that it reaches.

use std::collections::HashMap;
use std::rc::Rc;

use super::alphabet::Alphabet;
use super::budget::{MatchBudget, POLL_STEPS, SearchStopped};
use super::program::{Instruction, LookSide, Nfa, VisitedSet, holds};

/// The memory and the work for the automaton that is built with a pattern. A name of DNS or a path of 100 characters fits.
const TABLE_BYTES_MAX: usize = 48 << 10;
const TABLE_STEPS_MAX: u64 = 48 << 10;
/// The states that a search keeps. When they fill it, the search drops them and continues.
const STATES_BYTES_MAX: usize = 2 << 20;
/// The memory of a state besides its row and its instructions, and the steps for allocating and finding it.
const STATE_BYTES: usize = 96;
const STATE_STEPS: u64 = 24;

/// Entries of a table that are no states.
const UNKNOWN: u32 = u32::MAX;
const MATCH: u32 = u32::MAX - 1;
const NO_MATCH: u32 = u32::MAX - 2;

/// The first states are those without a match in progress, one for each kind of the preceding character.
const IDLE: [LookSide; 6] = [
    LookSide::Edge,
    LookSide::Other,
    LookSide::LineFeed,
    LookSide::CarriageReturn,
    LookSide::AsciiWord,
    LookSide::UnicodeWord,
];

/// A row for each state, with the next state for each class and for the end of the text. A state is the offset of its row.
#[derive(Debug)]
pub(super) struct TransitionTable {
    entries: Vec<u32>,
    width: usize,
    /// The states below it are idle.
    idle_end: u32,
}

pub(super) struct LazyDfa<'p> {
    program: &'p Nfa,
    alphabet: &'p Alphabet,
    table: TransitionTable,
    states: Vec<DfaState>,
    rows: HashMap<DfaState, u32>,
    state_bytes: usize,
    visited: VisitedSet,
    pending: Vec<u32>,
    next: Vec<u32>,
}

/// The preceding character, and the instructions in ascending order.
type DfaState = (LookSide, Rc<[u32]>);

/// How far a search has come.
struct DfaCursor {
    state: u32,
    at: usize,
    /// The last offset at which no match was in progress.
    idle_at: usize,
}

impl TransitionTable {
    /// Builds all states, if they are few. Also returns the memory that the attempt took.
    pub(super) fn of(program: &Nfa, alphabet: &Alphabet) -> (Option<Self>, usize) {
        let mut budget = MatchBudget::new(TABLE_STEPS_MAX, usize::MAX);

        let mut build = || {
            let mut lazy = LazyDfa::new(program, alphabet, &mut budget).ok()?;
            let mut entry = 0;

            while entry < lazy.table.entries.len() {
                let column = entry % lazy.table.width;
                lazy.fill((entry - column) as u32, column, &mut budget).ok()?;

                if lazy.state_bytes > TABLE_BYTES_MAX {
                    return None;
                }

                entry += 1;
            }

            lazy.table.entries.shrink_to_fit();

            // A step takes about as long as a byte does elsewhere in a compiler.
            Some((Some(lazy.table), lazy.state_bytes.max(budget.spent() as usize)))
        };

        build().unwrap_or((None, TABLE_BYTES_MAX))
    }

    /// If the text has a match from `at` on, returns an offset before which none starts. The table is complete.
    pub(super) fn scan(
        &self,
        program: &Nfa,
        alphabet: &Alphabet,
        text: &str,
        at: usize,
        budget: &mut MatchBudget<'_>,
    ) -> Result<Option<usize>, SearchStopped> {
        let mut cursor = self.start(program, text, at);
        let (entry, _) = self.follow(alphabet, text, &mut cursor, budget)?;
        Ok((entry == MATCH).then_some(cursor.idle_at))
    }

    fn start(&self, program: &Nfa, text: &str, at: usize) -> DfaCursor {
        let before = program.side(text[..at].chars().next_back().map(u32::from));

        DfaCursor {
            state: (before as usize * self.width) as u32,
            at,
            idle_at: at,
        }
    }

    /// Moves the cursor up to an entry that is no state, and returns that entry and its column.
    fn follow(
        &self,
        alphabet: &Alphabet,
        text: &str,
        cursor: &mut DfaCursor,
        budget: &mut MatchBudget<'_>,
    ) -> Result<(u32, usize), SearchStopped> {
        let DfaCursor {
            mut state,
            mut at,
            mut idle_at,
        } = *cursor;

        let mut last = None;

        while last.is_none() {
            let from = at;
            let until = text.len().min(at + POLL_STEPS as usize / 16);

            while at < until {
                let (column, length) = alphabet.class_at(text, at);
                let entry = self.entries[state as usize + column];

                if entry >= NO_MATCH {
                    last = Some((entry, column));
                    break;
                }

                state = entry;
                at += length;

                if state < self.idle_end {
                    idle_at = at;
                }
            }

            if at == text.len() {
                last = Some((self.entries[state as usize + self.width - 1], self.width - 1));
            }

            budget.spend((at - from) as u64 + 4)?;
        }

        *cursor = DfaCursor { state, at, idle_at };
        Ok(last.expect("the loop has ended"))
    }
}

impl<'p> LazyDfa<'p> {
    pub(super) fn new(
        program: &'p Nfa,
        alphabet: &'p Alphabet,
        budget: &mut MatchBudget<'_>,
    ) -> Result<Self, SearchStopped> {
        budget.spend(VisitedSet::steps(program))?;

        let table = TransitionTable {
            entries: Vec::new(),
            width: alphabet.examples.len() + 1,
            idle_end: 0,
        };

        let (states, rows, pending, next) = Default::default();
        let visited = VisitedSet::new(program);

        let mut lazy = Self {
            program,
            alphabet,
            table,
            states,
            rows,
            state_bytes: 0,
            visited,
            pending,
            next,
        };

        lazy.reset(budget)?;
        Ok(lazy)
    }

    /// Like [`TransitionTable::scan`].
    pub(super) fn scan(
        &mut self,
        text: &str,
        at: usize,
        budget: &mut MatchBudget<'_>,
    ) -> Result<Option<usize>, SearchStopped> {
        let mut cursor = self.table.start(self.program, text, at);

        loop {
            let (entry, column) = self.table.follow(self.alphabet, text, &mut cursor, budget)?;

            if entry != UNKNOWN {
                return Ok((entry == MATCH).then_some(cursor.idle_at));
            }

            // The rest of the memory is for vectors that grow, and for the simulation.
            if self.state_bytes > STATES_BYTES_MAX.min(budget.bytes_max() / 4) {
                let present = self.states[cursor.state as usize / self.table.width].clone();
                self.reset(budget)?;
                cursor.state = self.row(present, budget)?;
            }

            self.fill(cursor.state, column, budget)?;
        }
    }

    /// Drops all states but the idle ones.
    fn reset(&mut self, budget: &mut MatchBudget<'_>) -> Result<(), SearchStopped> {
        self.table.entries.clear();
        self.states.clear();
        self.rows.clear();
        self.state_bytes = 0;
        let looks = self.program.looks;

        let sides = if looks.contains_word() || looks.contains_anchor_line() {
            &IDLE[..]
        } else {
            &IDLE[..2]
        };

        for side in sides {
            self.row((*side, Rc::default()), budget)?;
        }

        self.table.idle_end = self.table.entries.len() as u32;
        Ok(())
    }

    /// Computes an entry of the table.
    fn fill(&mut self, state: u32, column: usize, budget: &mut MatchBudget<'_>) -> Result<(), SearchStopped> {
        let letter = self.alphabet.examples.get(column).copied();
        let after = self.program.side(letter);
        let has_match = self.advance(state, letter, after);
        budget.spend(2 + self.visited.clear() + 2 * self.next.len() as u64)?;

        self.table.entries[state as usize + column] = if has_match {
            MATCH
        } else if letter.is_none() || (self.next.is_empty() && self.program.is_anchored) {
            NO_MATCH
        } else if self.next.is_empty() {
            (after as usize * self.table.width) as u32
        } else {
            self.next.sort_unstable();
            self.row((after, self.next[..].into()), budget)?
        };

        Ok(())
    }

    /// Collects in `next` the instructions after a character, or returns true if a match ends before it.
    fn advance(&mut self, state: u32, letter: Option<u32>, after: LookSide) -> bool {
        let (before, present) = &self.states[state as usize / self.table.width];
        self.next.clear();
        self.pending.clear();
        self.pending.extend(present.iter().rev().chain(&[0]));

        while let Some(at) = self.pending.pop() {
            match self.program.code[at as usize] {
                _ if !self.visited.insert(at) => {}
                Instruction::Match => return true,
                Instruction::Save(_) => self.pending.push(at + 1),
                Instruction::Look(look) => self.pending.extend(holds(look, *before, after).then_some(at + 1)),
                Instruction::Jump(distance) => self.pending.push(at.wrapping_add_signed(distance)),
                Instruction::Split(first, second) => {
                    self.pending
                        .extend([second, first].map(|distance| at.wrapping_add_signed(distance)));
                }
                reading if letter.is_some_and(|letter| self.program.reads(reading, letter)) => {
                    self.next.push(at + 1)
                }
                _ => {}
            }
        }

        false
    }

    /// Finds or adds the row of a state.
    fn row(&mut self, state: DfaState, budget: &mut MatchBudget<'_>) -> Result<u32, SearchStopped> {
        budget.spend(STATE_STEPS)?;

        if let Some(row) = self.rows.get(&state) {
            return Ok(*row);
        }

        self.state_bytes += STATE_BYTES + (self.table.width + state.1.len()) * size_of::<u32>();
        let scratch = (self.pending.capacity() + self.next.capacity()) * size_of::<u32>();
        budget.hold(2 * self.state_bytes + self.visited.bytes() + scratch)?;
        budget.spend(STATE_STEPS + self.table.width as u64 / 8)?;
        let row = self.table.entries.len();
        self.table.entries.resize(row + self.table.width, UNKNOWN);
        self.states.push(state.clone());
        self.rows.insert(state, row as u32);
        Ok(row as u32)
    }
}
