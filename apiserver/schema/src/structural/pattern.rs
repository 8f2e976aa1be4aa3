//! Patterns of strings. Schemas are written for Go's regular expressions, whose syntax differs in details from that of the
//! crate `regex`.

use std::collections::HashSet;
use std::iter::Peekable;
use std::str::Chars;
use std::sync::{LazyLock, Mutex, OnceLock, PoisonError};

use regex::Regex;

/// Maximum size of a compiled pattern in bytes.
const BYTES_MAX: usize = 1 << 20;
/// Most sources that are known to compile, and the longest of them: together at most 1 MiB.
const KNOWN_MAX: usize = 4096;
const KNOWN_BYTES_MAX: usize = 256;

/// Sources that compile. Definitions repeat a few patterns hundreds of times, and every update checks all of them.
static KNOWN: LazyLock<Mutex<HashSet<Box<str>>>> = LazyLock::new(Mutex::default);

/// A pattern, which is compiled when it is first used: most definitions have many patterns and few objects.
#[derive(Debug)]
pub struct Pattern {
    source: Box<str>,
    compiled: OnceLock<Option<Regex>>,
}

impl Pattern {
    /// A pattern with this source. A source that cannot be compiled matches nothing.
    pub fn new(source: &str) -> Self {
        Self { source: source.into(), compiled: OnceLock::new() }
    }

    /// The source, as errors print it.
    pub fn source(&self) -> &str {
        &self.source
    }

    /// Whether a part of the text matches. A pattern that names a category of Unicode (`\p{L}`) is not checked, because the
    /// tables of all categories would make the program a megabyte larger.
    pub fn matches(&self, text: &str) -> bool {
        let compiled = self.compiled.get_or_init(|| compile(&self.source).ok());
        compiled.as_ref().map_or_else(|| names_category(&self.source), |pattern| pattern.is_match(text))
    }

    /// Why a source is no pattern.
    pub fn problem(source: &str) -> Option<String> {
        let known = || KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
        // Most parts of a schema have no pattern.
        if source.is_empty() || known().contains(source) {
            return None;
        }
        let problem = compile(source).err().filter(|_| !names_category(source));
        if problem.is_none() && source.len() <= KNOWN_BYTES_MAX {
            let mut known = known();
            if known.len() >= KNOWN_MAX {
                known.clear();
            }
            known.insert(source.into());
        }
        problem
    }
}

fn names_category(source: &str) -> bool {
    source.contains("\\p") || source.contains("\\P")
}

/// Compiles a pattern in Go's syntax.
fn compile(source: &str) -> Result<Regex, String> {
    let compiled = regex::RegexBuilder::new(&translate(source)).size_limit(BYTES_MAX).build();
    compiled.map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => "expression is too large".to_owned(),
        other => {
            let text = other.to_string();
            text.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
        }
    })
}

/// Converts Go's syntax. `\d` and the like match only ASCII in Go, `{` without a number and `[` in a class stand for
/// themselves, and every punctuation mark may be escaped.
fn translate(source: &str) -> String {
    let mut out = String::with_capacity(source.len() + 8);
    let mut rest = source.chars().peekable();
    let mut in_class = false;
    while let Some(next) = rest.next() {
        match (next, in_class) {
            ('\\', _) => escape(&mut rest, in_class, &mut out),
            ('[', false) => {
                out.push('[');
                if rest.next_if_eq(&'^').is_some() {
                    out.push('^');
                }
                // A bracket at the start of a class stands for itself.
                if rest.next_if_eq(&']').is_some() {
                    out.push_str("\\]");
                }
                in_class = true;
            }
            ('[', true) if rest.peek() == Some(&':') => {
                out.push('[');
                for inner in rest.by_ref() {
                    out.push(inner);
                    if inner == ']' {
                        break;
                    }
                }
            }
            ('[' | '&' | '~', true) => out.extend(['\\', next]),
            ('-', true) if rest.peek() == Some(&'-') => out.push_str("\\-"),
            (']', true) => {
                out.push(']');
                in_class = false;
            }
            ('{', false) if !is_repetition(rest.clone()) => out.push_str("\\{"),
            (other, _) => out.push(other),
        }
    }
    out
}

fn escape(rest: &mut Peekable<Chars<'_>>, in_class: bool, out: &mut String) {
    let ascii = |inner: &str, negated: bool| match (in_class, negated) {
        (true, false) => inner.to_owned(),
        (_, negated) => format!("[{}{inner}]", if negated { "^" } else { "" }),
    };
    match rest.next() {
        None => out.push('\\'),
        Some('d') => out.push_str(&ascii("0-9", false)),
        Some('D') => out.push_str(&ascii("0-9", true)),
        Some('w') => out.push_str(&ascii("0-9A-Za-z_", false)),
        Some('W') => out.push_str(&ascii("0-9A-Za-z_", true)),
        Some('s') => out.push_str(&ascii("\\t\\n\\f\\r ", false)),
        Some('S') => out.push_str(&ascii("\\t\\n\\f\\r ", true)),
        Some('b') => out.push_str("(?-u:\\b)"),
        Some(mark) if mark.is_ascii_punctuation() => out.push_str(&format!("\\x{:02x}", mark as u32)),
        Some(other) => {
            out.extend(['\\', other]);
            // The name of a character or of a category: `\p{L}`.
            if rest.next_if_eq(&'{').is_some() {
                out.push('{');
                out.extend(rest.by_ref().take_while(|next| *next != '}'));
                out.push('}');
            }
        }
    }
}

/// Whether the text after a brace makes it a repetition: `{2}`, `{2,}` or `{2,5}`.
fn is_repetition(rest: Peekable<Chars<'_>>) -> bool {
    let inner: String = rest.take_while(|next| *next != '}').take(16).collect();
    let (low, high) = inner.split_once(',').unwrap_or((&inner, ""));
    let is_number = |text: &str| text.chars().all(|digit| digit.is_ascii_digit());
    !low.is_empty() && is_number(low) && is_number(high)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(pattern: &str, matching: &[&str], others: &[&str]) {
        let compiled = compile(pattern).expect(pattern);
        for text in matching {
            assert!(compiled.is_match(text), "{pattern} matches {text}");
        }
        for text in others {
            assert!(!compiled.is_match(text), "{pattern} does not match {text}");
        }
    }

    #[test]
    fn patterns_have_the_meaning_they_have_in_go() {
        check(r"^\d+$", &["12"], &["١", "a"]);
        check(r"^[\w.-]+$", &["a_b.c-d"], &["ä", "a b"]);
        check(r"^[^\s/]+$", &["a"], &["a b", "/"]);
        check(r"^a\/b\_c$", &["a/b_c"], &["a"]);
        check(r"^[[]a]$", &["[a]"], &["a"]);
        check(r"^[]a]+$", &["]a"], &["b"]);
        check(r"^{a}$", &["{a}"], &["a"]);
        check(r"^a{2,3}$", &["aa"], &["a", "aaaa"]);
        check(r"^[a&&b]+$", &["a&b"], &["c"]);
        check(r"^[[:alpha:]]+$", &["ab"], &["1"]);
        check(r"^[\D]$", &["a"], &["1"]);
    }

    #[test]
    fn a_malformed_pattern_is_refused() {
        assert!(Pattern::problem("(").is_some());
        assert!(Pattern::problem("a{1000}{1000}{1000}").is_some());
        assert!(!Pattern::new("(").matches(""));
    }

    #[test]
    fn each_source_is_compiled_once() {
        let (short, long) = ("^a{7}$", format!("^{}$", "a".repeat(KNOWN_BYTES_MAX)));
        for source in ["", short, &long, "(a{7}"] {
            assert_eq!(Pattern::problem(source), Pattern::problem(source));
        }
        let known = KNOWN.lock().expect("no test fails while it holds the lock");
        assert!(known.contains(short), "a pattern that compiles is known");
        assert!(!known.contains(long.as_str()), "long patterns take too much memory");
        assert!(!known.contains("(a{7}") && !known.contains(""));
    }

    #[test]
    fn categories_of_unicode_are_accepted_and_not_checked() {
        assert_eq!(Pattern::problem(r"^\p{Greek}+$"), None);
        assert!(Pattern::new(r"^\p{Greek}+$").matches("α"));
    }
}
