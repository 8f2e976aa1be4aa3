//! Compiles the regular expressions of users within limits. All uses of a source share one compiled pattern.
//!
//! Sources have the syntax of the crate `regex`. The callers translate that of Go.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use regex::{Regex, RegexBuilder};

use crate::compilation::{self, Exhausted};

/// The crate `regex` does not tell the size of a pattern, only whether it is below a limit. So these limits are tried in turn.
/// An attempt takes time in proportion to its limit.
const SIZES: [usize; 4] = [8 << 10, 64 << 10, 512 << 10, BYTES_MAX];
/// The size of one compiled pattern.
const BYTES_MAX: usize = 2 << 20;
/// The memory that parsing one pattern may take. The limit of the crate `regex` applies only afterwards.
const PARSED_BYTES_MAX: usize = 16 << 20;
/// Number and total length of the sources whose size is remembered.
const KNOWN_MAX: usize = 4096;
const KNOWN_BYTES_MAX: usize = 1 << 20;

/// Sources that compile. Definitions repeat a few patterns hundreds of times, and every update checks all of them.
static KNOWN: Mutex<PatternCache> = Mutex::new(PatternCache { sources: BTreeMap::new(), bytes: 0 });

struct PatternCache {
    sources: BTreeMap<Box<str>, (usize, Weak<Pattern>)>,
    bytes: usize,
}

/// A compiled pattern.
#[derive(Debug)]
pub struct Pattern {
    regex: Regex,
    /// An upper bound of the memory that compiling took.
    pub bytes: usize,
}

/// Why a source cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The source is malformed.
    #[error("{0}")]
    Syntax(String),
    /// The compiled pattern exceeds its limit.
    #[error("expression is too large")]
    TooLarge,
    /// The patterns of the object exceed their limit.
    #[error(transparent)]
    Exhausted(#[from] Exhausted),
}

impl Deref for Pattern {
    type Target = Regex;

    fn deref(&self) -> &Regex {
        &self.regex
    }
}

/// Checks that a source compiles, and counts it against the budget of [`compilation`].
pub fn check(source: &str) -> Result<(), PatternError> {
    let bytes = known().sources.get(source).map(|(bytes, _)| *bytes);
    match bytes {
        Some(bytes) => Ok(compilation::spend_once(source, bytes)?),
        None => compile(source).map(drop),
    }
}

/// Compiles a source, and counts it against the budget of [`compilation`].
pub fn compile(source: &str) -> Result<Arc<Pattern>, PatternError> {
    compilation::spend(0)?;
    let shared = known().sources.get(source).and_then(|(_, pattern)| pattern.upgrade());
    let pattern = match shared {
        Some(pattern) => pattern,
        None => {
            let pattern = Arc::new(build(source)?);
            known().insert(source, &pattern);
            pattern
        }
    };
    compilation::spend_once(source, pattern.bytes)?;
    Ok(pattern)
}

/// An upper bound of the memory that [`compile`] takes for a source which it refuses.
pub fn refusal_bytes(source: &str) -> usize {
    parsed_bytes(source) + BYTES_MAX
}

fn build(source: &str) -> Result<Pattern, PatternError> {
    let parsed = parsed_bytes(source);
    if parsed > PARSED_BYTES_MAX {
        return Err(PatternError::TooLarge);
    }
    // Each attempt parses the source again, so a source that is costly to parse gets one attempt.
    for bytes in SIZES.into_iter().filter(|bytes| *bytes >= parsed.min(BYTES_MAX) / 8) {
        match RegexBuilder::new(source).size_limit(bytes).build() {
            Ok(regex) => return Ok(Pattern { regex, bytes: parsed + bytes }),
            Err(regex::Error::CompiledTooBig(_)) => {}
            Err(other) => {
                compilation::spend(parsed)?;
                let text = other.to_string();
                let why = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
                return Err(PatternError::Syntax(why.to_owned()));
            }
        }
    }
    compilation::spend(refusal_bytes(source))?;
    Err(PatternError::TooLarge)
}

/// Estimates the cost of parsing. A category of Unicode is a table. If case is ignored, each character of a category or of a range
/// beyond ASCII is looked up, which takes as long as compiling a large pattern.
fn parsed_bytes(source: &str) -> usize {
    let bytes = source.as_bytes();
    let count = |wanted: fn(&[u8]) -> bool| bytes.windows(2).filter(|pair| wanted(pair)).count();
    let categories = count(|pair| matches!(pair, [b'\\', b'p' | b'P']));
    let mut flags = source.split("(?").skip(1);
    let ignores_case =
        flags.any(|rest| rest.bytes().take_while(u8::is_ascii_alphabetic).any(|flag| flag == b'i'));
    let ranges = || count(|pair| matches!(pair, [b'-', b'\\' | 0x80..] | [b'[', b'^']));
    let folded = if ignores_case { categories + ranges() } else { 0 };
    source.len() * 256 + categories * (16 << 10) + folded * (512 << 10)
}

fn known() -> MutexGuard<'static, PatternCache> {
    KNOWN.lock().unwrap_or_else(PoisonError::into_inner)
}

impl PatternCache {
    fn insert(&mut self, source: &str, pattern: &Arc<Pattern>) {
        if self.sources.len() >= KNOWN_MAX || self.bytes >= KNOWN_BYTES_MAX {
            self.sources.clear();
            self.bytes = 0;
        }
        if self.sources.insert(source.into(), (pattern.bytes, Arc::downgrade(pattern))).is_none() {
            self.bytes += source.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_source_is_compiled_once() {
        let (first, second) = (compile("^a{7}$").unwrap(), compile("^a{7}$").unwrap());
        assert!(Arc::ptr_eq(&first, &second));
        drop((first, second));
        assert!(matches!(check("(a{7}"), Err(PatternError::Syntax(_))));
        assert!(known().sources.contains_key("^a{7}$"), "a pattern that compiles stays known");
        assert!(!known().sources.contains_key("(a{7}"));
    }

    #[test]
    fn one_pattern_has_a_limit() {
        for source in
            ["a{1000}{1000}", &"a".repeat(70_000), &format!("(?i){}", r"[\x00-\x{10ffff}]".repeat(40))]
        {
            assert_eq!(check(source), Err(PatternError::TooLarge));
        }
    }

    #[test]
    fn the_patterns_of_an_object_have_a_limit_together() {
        let costly = |number: usize| format!("(?i)[^a][^b][^c][^d]{number}");
        compilation::within(|| (0..1000).try_for_each(|_| check(&costly(0))))
            .expect("one source counts once");
        let accepted = || (0..1000).take_while(|number| check(&costly(*number)).is_ok()).count();
        let first = compilation::within(accepted);
        assert!((10..40).contains(&first), "{first}");
        assert_eq!(compilation::within(accepted), first, "known sources count as much as new ones");
    }
}
