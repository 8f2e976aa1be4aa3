//! Compiles the regular expressions of users, and matches them within a budget. All uses of a source share one compiled pattern.
//!
//! The engines of the crate `regex` cannot be stopped and do not report their work, their memory grows with states times groups,
//! and they expand a category of Unicode to bytes in each repetition. So this module has its own automata, which work on characters.
//! A [`Pattern`] is immutable, and a search keeps no memory after it has returned. Its steps therefore depend only on the pattern
//! and the text.
//!
//! | Module | Job |
//! | --- | --- |
//! | `go_syntax`, `rust_syntax` | read a source, and pass its parts to `program` |
//! | `sets` | sets of characters, with the tables of Unicode |
//! | `program` | the instructions of a nondeterministic automaton |
//! | `alphabet`, `dfa` | decide with one step for each byte whether a text matches |
//! | `simulation` | finds where the match and its groups are |

mod alphabet;
mod budget;
mod dfa;
mod error;
mod go_syntax;
mod pike_vm;
mod program;
mod rust_syntax;
mod sets;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};

use self::alphabet::Alphabet;
pub use self::budget::{MatchBudget, SearchStopped};
use self::dfa::{LazyDfa, TransitionTable};
pub use self::error::PatternError;
use self::pike_vm::PikeVm;
use self::program::{Nfa, NfaBuilder};
use crate::compilation;

/// The memory for compiling one pattern in Go's syntax: 700,000 instructions. Published ones take less than 0.2 MiB.
const GO_BYTES_MAX: usize = 8 << 20;
/// The same for the syntax of the crate `regex`. Every node holds these patterns.
const RUST_BYTES_MAX: usize = 2 << 20;
/// For a shorter text, building states takes longer than they save.
const LAZY_DFA_BYTES_MIN: usize = 256;

/// The patterns that are in use. An entry lives as long as its pattern, so no party can displace those of another.
static SHARED: Mutex<BTreeMap<PatternKey, Weak<Pattern>>> = Mutex::new(BTreeMap::new());

type PatternKey = (PatternSyntax, Arc<str>);

/// The language of a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PatternSyntax {
    /// That of Go's package `regexp`. Parentheses do not record [`Captures`].
    Go,
    /// That of the crate `regex`.
    Rust,
}

/// A compiled pattern.
#[derive(Debug)]
pub struct Pattern {
    source: PatternKey,
    program: Nfa,
    alphabet: Alphabet,
    /// The whole deterministic automaton, if it is small.
    table: Option<TransitionTable>,
    /// An upper bound of the memory that compiling took.
    pub bytes: usize,
}

/// The parts of a text that the groups of a pattern have matched.
#[derive(Debug)]
pub struct Captures<'t> {
    text: &'t str,
    /// The start and the end of each group.
    slots: Vec<Option<usize>>,
}

/// Like [`PatternSyntax::check`], for the syntax of the crate `regex`.
pub fn check(source: &str) -> Result<(), PatternError> {
    PatternSyntax::Rust.check(source)
}

/// Like [`PatternSyntax::compile`], for the syntax of the crate `regex`.
pub fn compile(source: &str) -> Result<Arc<Pattern>, PatternError> {
    PatternSyntax::Rust.compile(source)
}

impl PatternSyntax {
    /// Checks that a source compiles, and counts it against the budget of [`compilation`]. Definitions repeat a few patterns
    /// hundreds of times, so a source is compiled once for each budget.
    pub fn check(self, source: &str) -> Result<(), PatternError> {
        if compilation::has_counted(self as u8, source) {
            return Ok(compilation::spend(0)?);
        }

        self.compile(source).map(drop)
    }

    /// Compiles a source, and counts it against the budget of [`compilation`].
    pub fn compile(self, source: &str) -> Result<Arc<Pattern>, PatternError> {
        compilation::spend(0)?;
        let key = (self, Arc::from(source));
        let in_use = shared().get(&key).and_then(Weak::upgrade);

        let pattern = match in_use {
            Some(pattern) => pattern,
            None => {
                let pattern = Arc::new(self.build(&key.1)?);
                shared().insert(key, Arc::downgrade(&pattern));
                pattern
            }
        };

        compilation::spend_once(self as u8, source, pattern.bytes)?;
        Ok(pattern)
    }

    /// Compiles a source for a few searches, which would not repay a table. Also returns the memory that it took, even if it fails.
    pub fn compile_plain(self, source: &str) -> (Result<Pattern, PatternError>, usize) {
        let (program, parsed, built) = self.read(source);
        let pattern = program.map(|program| self.pattern(source.into(), program, built));
        let bytes = pattern.as_ref().map_or(built, |pattern| pattern.bytes);
        (pattern, parsed + bytes)
    }

    fn build(self, source: &Arc<str>) -> Result<Pattern, PatternError> {
        let (program, parsed, built) = self.read(source);

        if program.is_err() {
            compilation::spend(parsed + built)?;
        }

        let mut pattern = self.pattern(source.clone(), program?, built);
        let (table, bytes) = TransitionTable::of(&pattern.program, &pattern.alphabet);

        // The estimate for parsing is far above what remains of it.
        pattern.table = table;
        pattern.bytes = parsed.max(pattern.bytes + bytes);
        Ok(pattern)
    }

    /// Also returns the memory of the parser, and that of the program.
    fn read(self, source: &str) -> (Result<Nfa, PatternError>, usize, usize) {
        let mut builder = NfaBuilder::new(if self == Self::Go {
            GO_BYTES_MAX
        } else {
            RUST_BYTES_MAX
        });

        let (parsed, read) = match self {
            Self::Go => (0, go_syntax::read(source, &mut builder)),
            Self::Rust => rust_syntax::read(source, &mut builder),
        };

        let built = builder.bytes();
        (read.map(|()| builder.finish()), parsed, built)
    }

    fn pattern(self, source: Arc<str>, program: Nfa, program_bytes: usize) -> Pattern {
        let (alphabet, alphabet_bytes) = Alphabet::of(&program);
        let bytes = program_bytes + alphabet_bytes + source.len() + size_of::<Pattern>();

        Pattern {
            source: (self, source),
            program,
            alphabet,
            table: None,
            bytes,
        }
    }
}

impl Pattern {
    /// Whether a part of the text matches.
    pub fn matches(&self, text: &str, budget: &mut MatchBudget<'_>) -> Result<bool, SearchStopped> {
        match self.scan(&mut None, text, 0, budget)? {
            ScanResult::NoMatch => Ok(false),
            ScanResult::MatchFrom(_) => Ok(true),
            ScanResult::Undecided => PikeVm::new(&self.program, budget)?.matches(text, budget),
        }
    }

    /// The groups of the first match.
    pub fn groups<'t>(
        &self,
        text: &'t str,
        budget: &mut MatchBudget<'_>,
    ) -> Result<Option<Captures<'t>>, SearchStopped> {
        let Some(from) = self.scan(&mut None, text, 0, budget)?.earliest_start(0) else {
            return Ok(None);
        };

        let slots = PikeVm::new(&self.program, budget)?.groups(text, from, budget)?;
        Ok(slots.map(|slots| Captures { text, slots }))
    }

    /// Passes the matches that do not overlap to `next`, until it returns false. An empty match directly after another match is
    /// left out, as in Go.
    pub fn find_each<'t>(
        &self,
        text: &'t str,
        budget: &mut MatchBudget<'_>,
        mut next: impl FnMut(&'t str) -> bool,
    ) -> Result<(), SearchStopped> {
        let mut lazy = None;
        let mut simulation = PikeVm::new(&self.program, budget)?;
        let mut at = 0;
        let mut last_end = None;

        while let Some(from) = self.scan(&mut lazy, text, at, budget)?.earliest_start(at) {
            let Some(found) = simulation.find(text, from, budget)? else {
                break;
            };

            if (!found.is_empty() || last_end != Some(found.end)) && !next(&text[found.clone()]) {
                break;
            }

            at = found.end;
            last_end = Some(found.end);

            if found.is_empty() {
                let Some(letter) = text[at..].chars().next() else {
                    break;
                };

                at += letter.len_utf8();
            }
        }

        Ok(())
    }

    /// Runs a deterministic automaton over the text from `at` on.
    fn scan<'p>(
        &'p self,
        lazy: &mut Option<LazyDfa<'p>>,
        text: &str,
        at: usize,
        budget: &mut MatchBudget<'_>,
    ) -> Result<ScanResult, SearchStopped> {
        let found = match (&self.table, lazy) {
            (Some(table), _) => table.scan(&self.program, &self.alphabet, text, at, budget)?,
            (None, _) if text.len() < LAZY_DFA_BYTES_MIN => return Ok(ScanResult::Undecided),
            (None, Some(lazy)) => lazy.scan(text, at, budget)?,
            (None, lazy) => lazy
                .insert(LazyDfa::new(&self.program, &self.alphabet, budget)?)
                .scan(text, at, budget)?,
        };

        Ok(found.map_or(ScanResult::NoMatch, ScanResult::MatchFrom))
    }
}

impl Drop for Pattern {
    fn drop(&mut self) {
        let mut shared = shared();

        // Another thread may have compiled the same source meanwhile.
        if shared
            .get(&self.source)
            .is_some_and(|pattern| pattern.strong_count() == 0)
        {
            shared.remove(&self.source);
        }
    }
}

impl<'t> Captures<'t> {
    /// The text of a group, if the group is a part of the match. Group 0 is the whole match.
    pub fn get(&self, number: usize) -> Option<&'t str> {
        let [start, end] = self.slots.as_chunks().0.get(number)?;
        self.text.get((*start)?..(*end)?)
    }
}

enum ScanResult {
    NoMatch,
    /// There is a match, and none starts before this offset.
    MatchFrom(usize),
    Undecided,
}

impl ScanResult {
    fn earliest_start(self, scanned_from: usize) -> Option<usize> {
        match self {
            Self::NoMatch => None,
            Self::MatchFrom(from) => Some(from),
            Self::Undecided => Some(scanned_from),
        }
    }
}

fn shared() -> MutexGuard<'static, BTreeMap<PatternKey, Weak<Pattern>>> {
    SHARED.lock()
}
