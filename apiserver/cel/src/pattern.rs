//! Regular expressions with the syntax and the errors of Go.
//!
//! Go's classes `\d`, `\w` and `\s` are ASCII, and some characters have no special meaning in its sets. A pattern is therefore
//! translated before the regex crate compiles it.
//!
//! Upstream: `regexp/syntax`.

use std::fmt::Write;
use std::sync::Arc;

use regex::Regex;
use values::patterns::{self, Pattern, PatternError};

/// Most repetitions of `{n}`.
const REPEAT_MAX: u32 = 1000;

/// Compiles a pattern as Go understands it, or returns Go's error.
pub fn compile(pattern: &str) -> Result<Arc<Pattern>, String> {
    let mut translator =
        Translator { rest: pattern, pattern, out: String::new(), groups: 0, last: Preceding::Nothing };
    translator.run().map_err(|error| format!("error parsing regexp: {error}"))?;
    patterns::compile(&translator.out).map_err(|error| match error {
        PatternError::Exhausted(exhausted) => exhausted.to_string(),
        _ => format!("error parsing regexp: expression too large: `{pattern}`"),
    })
}

struct Translator<'p> {
    pattern: &'p str,
    rest: &'p str,
    out: String,
    /// Groups that are open.
    groups: usize,
    last: Preceding<'p>,
}

/// What precedes the next part: it decides whether a repetition may follow.
#[derive(Clone, Copy)]
enum Preceding<'p> {
    Nothing,
    Atom,
    /// A repetition, with the pattern from there on.
    Repetition(&'p str),
}

fn error(what: &str, part: &str) -> String {
    format!("{what}: `{part}`")
}

impl<'p> Translator<'p> {
    fn run(&mut self) -> Result<(), String> {
        while let Some(letter) = self.rest.chars().next() {
            match letter {
                '*' | '+' | '?' => {
                    self.rest = &self.rest[1..];
                    self.repeat(letter.to_string(), letter.len_utf8())?;
                }
                '{' => self.counted()?,
                '(' => self.open()?,
                ')' => {
                    if self.groups == 0 {
                        return Err(error("unexpected )", self.pattern));
                    }
                    self.groups -= 1;
                    self.push_rest(1, Preceding::Atom);
                }
                '|' => self.push_rest(1, Preceding::Nothing),
                '^' | '$' | '.' => self.push_rest(1, Preceding::Atom),
                '[' => self.set()?,
                '\\' => self.escape()?,
                _ => {
                    self.rest = &self.rest[letter.len_utf8()..];
                    self.literal(letter);
                }
            }
        }
        if self.groups > 0 { Err(error("missing closing )", self.pattern)) } else { Ok(()) }
    }

    fn push_rest(&mut self, length: usize, last: Preceding<'p>) {
        self.out.push_str(&self.rest[..length]);
        self.rest = &self.rest[length..];
        self.last = last;
    }

    fn literal(&mut self, letter: char) {
        push_literal(&mut self.out, letter);
        self.last = Preceding::Atom;
    }

    /// Adds a repetition whose operator, `length` bytes long, has just been read.
    fn repeat(&mut self, operator: String, length: usize) -> Result<(), String> {
        let begin = self.pattern.len() - self.rest.len() - length;
        let begin = &self.pattern[begin..];
        if let Some(rest) = self.rest.strip_prefix('?') {
            self.rest = rest;
            self.out.push_str(&operator);
            self.out.push('?');
        } else {
            self.out.push_str(&operator);
        }
        let taken = |from: &'p str| &from[..from.len() - self.rest.len()];
        match self.last {
            Preceding::Nothing => Err(error("missing argument to repetition operator", taken(begin))),
            Preceding::Repetition(first) => Err(error("invalid nested repetition operator", taken(first))),
            Preceding::Atom => {
                self.last = Preceding::Repetition(begin);
                Ok(())
            }
        }
    }

    /// Reads `{2}`, `{2,}` or `{2,5}`. Other braces are literals.
    fn counted(&mut self) -> Result<(), String> {
        let inner = self.rest[1..].split_once('}').map(|(inner, _)| inner);
        let number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit()) && !text.is_empty();
        let parts = inner.map(|inner| inner.split_once(',').unwrap_or((inner, inner)));
        let Some((inner, (least, most))) =
            inner.zip(parts).filter(|(_, (least, most))| number(least) && (most.is_empty() || number(most)))
        else {
            self.rest = &self.rest[1..];
            self.literal('{');
            return Ok(());
        };
        let length = inner.len() + 2;
        let text = &self.rest[..length];
        let count = |text: &str| text.parse::<u32>().ok().filter(|count| *count <= REPEAT_MAX);
        let is_ordered =
            most.is_empty() || count(least).zip(count(most)).is_some_and(|(least, most)| least <= most);
        if count(least).is_none() || !is_ordered {
            return Err(error("invalid repeat count", text));
        }
        self.rest = &self.rest[length..];
        self.repeat(text.to_owned(), length)
    }

    fn open(&mut self) -> Result<(), String> {
        self.groups += 1;
        let Some(inner) = self.rest.strip_prefix("(?") else {
            self.push_rest(1, Preceding::Nothing);
            return Ok(());
        };
        if inner.starts_with("P<")
            || (inner.starts_with('<') && !inner.starts_with("<=") && !inner.starts_with("<!"))
        {
            let Some(end) = self.rest.find('>') else {
                return Err(error("invalid named capture", self.rest));
            };
            let name = self.rest[..end].split_once('<').map_or("", |(_, name)| name);
            if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
                return Err(error("invalid named capture", &self.rest[..=end]));
            }
            // The names are not used, and Go allows some that the regex crate does not.
            self.out.push('(');
            self.rest = &self.rest[end + 1..];
            self.last = Preceding::Nothing;
            return Ok(());
        }
        let flags = inner.bytes().take_while(|byte| b"imsU-".contains(byte)).count();
        let end = inner[flags..].chars().next();
        let is_valid = inner[..flags].matches('-').count() <= 1 && !inner[..flags].ends_with('-');
        match end {
            Some(')') if is_valid && flags > 0 => {
                self.groups -= 1;
                self.push_rest(flags + 3, Preceding::Nothing);
                Ok(())
            }
            Some(':') if is_valid => {
                self.push_rest(flags + 3, Preceding::Nothing);
                Ok(())
            }
            None => Err(error("missing closing )", self.pattern)),
            Some(letter) => {
                let length = 2 + flags + letter.len_utf8();
                Err(error("invalid or unsupported Perl syntax", &self.rest[..length]))
            }
        }
    }

    fn escape(&mut self) -> Result<(), String> {
        if let Some(literals) = self.rest.strip_prefix("\\Q") {
            let (literals, rest) = literals.split_once("\\E").unwrap_or((literals, ""));
            literals.chars().for_each(|letter| self.literal(letter));
            self.rest = rest;
            return Ok(());
        }
        let known = match self.rest.as_bytes().get(1) {
            Some(b'A') => Some("\\A"),
            Some(b'z') => Some("\\z"),
            Some(b'b') => Some("(?-u:\\b)"),
            Some(b'B') => Some("(?-u:\\B)"),
            _ => None,
        };
        if let Some(known) = known {
            self.out.push_str(known);
            self.rest = &self.rest[2..];
        } else {
            match read_class(&mut self.rest)? {
                Class::Letter(letter) => push_literal(&mut self.out, letter),
                Class::Set(set) => self.out.push_str(&set),
            }
        }
        self.last = Preceding::Atom;
        Ok(())
    }

    /// Reads a set of characters: `[^a-z\d]`.
    fn set(&mut self) -> Result<(), String> {
        let begin = self.rest;
        let missing = || error("missing closing ]", begin);
        self.out.push('[');
        self.rest = &self.rest[1..];
        if let Some(rest) = self.rest.strip_prefix('^') {
            self.out.push('^');
            self.rest = rest;
        }
        let mut is_first = true;
        while is_first || !self.rest.starts_with(']') {
            is_first = false;
            let element = self.rest;
            if let Some(name) = element.strip_prefix("[:").and_then(|rest| rest.split_once(":]")) {
                let text = &element[..name.0.len() + 4];
                const NAMES: [&str; 14] = [
                    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct",
                    "space", "upper", "word", "xdigit",
                ];
                if !NAMES.contains(&name.0.trim_start_matches('^')) {
                    return Err(error("invalid character class range", text));
                }
                self.out.push_str(text);
                self.rest = name.1;
                continue;
            }
            let low = match set_element(&mut self.rest, &missing)? {
                Class::Set(set) => {
                    self.out.push_str(&set);
                    continue;
                }
                Class::Letter(letter) => letter,
            };
            push_literal(&mut self.out, low);
            if self.rest.starts_with('-') && !self.rest.starts_with("-]") {
                self.rest = &self.rest[1..];
                let high = set_element(&mut self.rest, &missing)?;
                let range = &element[..element.len() - self.rest.len()];
                match high {
                    Class::Letter(high) if high >= low => {
                        self.out.push('-');
                        push_literal(&mut self.out, high);
                    }
                    _ => return Err(error("invalid character class range", range)),
                }
            }
        }
        self.out.push(']');
        self.rest = &self.rest[1..];
        self.last = Preceding::Atom;
        Ok(())
    }
}

fn push_literal(out: &mut String, letter: char) {
    if letter.is_alphanumeric() {
        out.push(letter);
    } else {
        // Writing to a String cannot fail.
        let _ = write!(out, "\\x{{{:X}}}", u32::from(letter));
    }
}

/// A character, or a set of characters in the syntax of the regex crate.
enum Class {
    Letter(char),
    Set(String),
}

fn set_element(rest: &mut &str, missing: &dyn Fn() -> String) -> Result<Class, String> {
    let letter = rest.chars().next().ok_or_else(missing)?;
    if letter == '\\' {
        return read_class(rest);
    }
    *rest = &rest[letter.len_utf8()..];
    Ok(Class::Letter(letter))
}

/// Reads an escape sequence that stands for characters.
fn read_class(rest: &mut &str) -> Result<Class, String> {
    let begin = *rest;
    let Some(letter) = begin[1..].chars().next() else {
        return Err("trailing backslash at end of expression: ``".to_owned());
    };
    let after = &begin[1 + letter.len_utf8()..];
    *rest = after;
    let invalid = |length: usize| {
        let end = (length..=begin.len()).find(|end| begin.is_char_boundary(*end)).unwrap_or(begin.len());
        error("invalid escape sequence", &begin[..end])
    };
    let code = |digits: &str, base| u32::from_str_radix(digits, base).ok().and_then(char::from_u32);
    let set = |text: &str| Ok(Class::Set(text.to_owned()));
    let found = match letter {
        'd' => return set("[0-9]"),
        'D' => return set("[^0-9]"),
        's' => return set("[\\t\\n\\f\\r ]"),
        'S' => return set("[^\\t\\n\\f\\r ]"),
        'w' => return set("[0-9A-Za-z_]"),
        'W' => return set("[^0-9A-Za-z_]"),
        'p' | 'P' => {
            let length = if after.starts_with('{') {
                after.find('}').map(|end| end + 1)
            } else {
                after.chars().next().map(char::len_utf8)
            };
            let length = length.ok_or_else(|| error("invalid character class range", begin))?;
            let class = &begin[..2 + length];
            if Regex::new(class).is_err() {
                return Err(error("invalid character class range", class));
            }
            *rest = &after[length..];
            return set(class);
        }
        'a' => Some('\u{7}'),
        'f' => Some('\u{c}'),
        'n' => Some('\n'),
        'r' => Some('\r'),
        't' => Some('\t'),
        'v' => Some('\u{b}'),
        'x' if after.starts_with('{') => after.find('}').and_then(|end| {
            *rest = &after[end + 1..];
            code(&after[1..end], 16)
        }),
        'x' => after.get(..2).and_then(|digits| {
            *rest = &after[2..];
            code(digits, 16)
        }),
        '0'..='7' => {
            let length = begin[1..].bytes().take(3).take_while(|digit| (b'0'..=b'7').contains(digit)).count();
            // A single digit would be a reference to a group, except zero.
            if length == 1 && letter != '0' {
                return Err(invalid(2));
            }
            *rest = &begin[1 + length..];
            code(&begin[1..1 + length], 8)
        }
        letter if letter.is_ascii_punctuation() => Some(letter),
        _ => None,
    };
    found.map(Class::Letter).ok_or_else(|| invalid(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_as_go_does() {
        for (pattern, text, expected) in [
            (r"^\w+$", "été", false),
            (r"^\pL+$", "été", true),
            (r"^[^\d&&]+$", "a1", false),
            (r"^[[a]+$", "[a", true),
            (r"a{,2}", "a{,2}", true),
            (r"(?i)ß", "ẞ", true),
            (r"^[\w.-]+$", "a.b-c", true),
            (r"^\Qa.b\E$", "a.b", true),
            (r"^(?P<x>a)\x62\x{63}$", "abc", true),
            (r"^[]a]$", "]", true),
            (r"^a$", "a\n", false),
        ] {
            assert_eq!(compile(pattern).unwrap().is_match(text), expected, "{pattern}");
        }
    }

    #[test]
    fn reports_what_go_reports() {
        for (pattern, expected) in [
            ("(a", "missing closing ): `(a`"),
            ("a)", "unexpected ): `a)`"),
            ("*", "missing argument to repetition operator: `*`"),
            ("a**", "invalid nested repetition operator: `**`"),
            ("[a", "missing closing ]: `[a`"),
            ("[z-a]", "invalid character class range: `z-a`"),
            ("(?=a)", "invalid or unsupported Perl syntax: `(?=`"),
            ("a\\", "trailing backslash at end of expression: ``"),
            ("\\8", "invalid escape sequence: `\\8`"),
            ("a{1001}", "invalid repeat count: `{1001}`"),
        ] {
            let expected = format!("error parsing regexp: {expected}");
            assert_eq!(compile(pattern).unwrap_err(), expected);
        }
    }
}
