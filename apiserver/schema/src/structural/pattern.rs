//! Patterns of strings, which have Go's syntax.
//!
//! Stored definitions can also have patterns that only the crate `regex` understands, such as `\u00e4`. A source that Go refuses is
//! therefore translated to that syntax.

use std::iter::Peekable;
use std::str::Chars;
use std::sync::{Arc, OnceLock};

use values::patterns::{self, PatternError, PatternSyntax};
use values::work::{self, SearchStopped};

/// A pattern, which is compiled when it is first used: most definitions have many patterns and few objects.
#[derive(Debug)]
pub struct LazyPattern {
    source: Box<str>,
    compiled: OnceLock<Result<Arc<patterns::Pattern>, PatternError>>,
}

/// Why it is not known whether a text matches.
#[derive(Debug, PartialEq, Eq)]
pub enum MatchError<'a> {
    /// The stored pattern cannot be compiled.
    Invalid(&'a PatternError),
    /// The search has ended at a limit of [`work`].
    Stopped(SearchStopped),
}

impl LazyPattern {
    /// A pattern with this source.
    pub fn new(source: &str) -> Self {
        Self {
            source: source.into(),
            compiled: OnceLock::new(),
        }
    }

    /// The source, as errors print it.
    pub fn source(&self) -> &str {
        &self.source
    }

    /// Whether a part of the text matches. The search counts as [`work`].
    pub fn matches(&self, text: &str) -> Result<bool, MatchError<'_>> {
        let compiled = self.compiled.get_or_init(|| {
            // If this exceeds the limit, the search fails at its first step.
            in_either_syntax(&self.source, PatternSyntax::compile)
                .inspect(|pattern| _ = work::spend(pattern.bytes))
        });

        let pattern = compiled.as_ref().map_err(MatchError::Invalid)?;
        work::search(u64::MAX, |budget| pattern.matches(text, budget)).map_err(MatchError::Stopped)
    }

    /// Why a source is no pattern.
    pub fn problem(source: &str) -> Option<String> {
        // Most parts of a schema have no pattern.
        if source.is_empty() {
            return None;
        }

        in_either_syntax(source, PatternSyntax::check)
            .err()
            .map(|error| match error {
                PatternError::Syntax(why) => format!("error parsing regexp: {why}"),
                other => other.to_string(),
            })
    }
}

/// If neither syntax fits, the error is that of Go.
fn in_either_syntax<T>(
    source: &str,
    compile: fn(PatternSyntax, &str) -> Result<T, PatternError>,
) -> Result<T, PatternError> {
    compile(PatternSyntax::Go, source).or_else(|error| match error {
        PatternError::Syntax(_) => compile(PatternSyntax::Rust, &translate(source)).map_err(|_| error),
        _ => Err(error),
    })
}

/// Keeps Go's meaning for the rest of a source. `\d` and the like match only ASCII in Go, `{` without a number and `[` in a class
/// stand for themselves, and every punctuation mark may be escaped.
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

    /// Checks a source, and the same source with a part that Go refuses.
    fn check(source: &str, matching: &[&str], others: &[&str]) {
        for source in [source, &format!(r"{source}\u00e4?")] {
            assert_eq!(LazyPattern::problem(source), None);
            let pattern = LazyPattern::new(source);

            for text in matching {
                assert_eq!(pattern.matches(text), Ok(true), "{source} matches {text}");
            }

            for text in others {
                assert_eq!(pattern.matches(text), Ok(false), "{source} does not match {text}");
            }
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
        assert!(LazyPattern::problem("(").is_some());
        assert!(LazyPattern::problem("a{1000}{1000}{1000}").is_some());
    }

    #[test]
    fn a_category_of_unicode_does_not_excuse_a_pattern() {
        let source = r"^(?!aws:)\p{L}+$";
        let expected = "error parsing regexp: invalid or unsupported Perl syntax: `(?!`";
        assert_eq!(LazyPattern::problem(source).as_deref(), Some(expected));

        assert!(matches!(
            LazyPattern::new(source).matches("a"),
            Err(MatchError::Invalid(_))
        ));

        let repeated = LazyPattern::new(r"^\p{L}{1,256}$");

        assert_eq!(
            (repeated.matches("α"), repeated.matches("1")),
            (Ok(true), Ok(false))
        );
    }
}
