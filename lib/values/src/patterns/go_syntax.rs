//! Reads a pattern in the syntax of Go, with Go's meaning and its errors.
//!
//! It accepts more than Go in three ways: groups have no limit of depth, nested repetitions may multiply to more than 1,000, and
//! `\p` also takes the names of binary properties. The size of the program bounds all of them.
//!
//! Upstream: `regexp/syntax`.

use regex_syntax::hir::Look;

use super::error::PatternError;
use super::program::NfaBuilder;
use super::sets::{ASCII_WORD, CharSet, LAST};

/// The greatest number in `{n,m}`.
const REPEAT_MAX: u32 = 1000;
/// What finding a name of Unicode counts as.
const LOOKUP_BYTES: usize = 1024;
const RANGE_BYTES: usize = size_of::<(u32, u32)>();

const DIGIT: &[(u8, u8)] = &[(b'0', b'9')];

/// The classes of the form `[:alpha:]`.
const POSIX_CLASSES: [(&str, &[(u8, u8)]); 14] = [
    ("alnum", &[(b'0', b'9'), (b'A', b'Z'), (b'a', b'z')]),
    ("alpha", &[(b'A', b'Z'), (b'a', b'z')]),
    ("ascii", &[(0, 0x7f)]),
    ("blank", &[(b'\t', b'\t'), (b' ', b' ')]),
    ("cntrl", &[(0, 0x1f), (0x7f, 0x7f)]),
    ("digit", DIGIT),
    ("graph", &[(b'!', b'~')]),
    ("lower", &[(b'a', b'z')]),
    ("print", &[(b' ', b'~')]),
    ("punct", &[(b'!', b'/'), (b':', b'@'), (b'[', b'`'), (b'{', b'~')]),
    ("space", &[(b'\t', b'\r'), (b' ', b' ')]),
    ("upper", &[(b'A', b'Z')]),
    ("word", ASCII_WORD),
    ("xdigit", &[(b'0', b'9'), (b'A', b'F'), (b'a', b'f')]),
];

type ParseResult<T = ()> = Result<T, PatternError>;

struct GoParser<'s, 'b> {
    source: &'s str,
    rest: &'s str,
    builder: &'b mut NfaBuilder,
    flags: PatternFlags,
    /// The flags outside of each open group.
    outer: Vec<PatternFlags>,
    /// Whether `rest` may contain `:]`. Without it, each `[:` would search the whole source.
    may_have_posix_class: bool,
}

#[derive(Clone, Copy, Default)]
struct PatternFlags {
    ignores_case: bool,
    is_multiline: bool,
    dot_matches_line_feed: bool,
    is_lazy: bool,
}

pub(super) fn read(source: &str, builder: &mut NfaBuilder) -> ParseResult {
    // Empty groups and flags add no instruction.
    builder.spend(source.len())?;
    let flags = PatternFlags::default();

    let mut parser = GoParser {
        source,
        rest: source,
        builder,
        flags,
        outer: Vec::new(),
        may_have_posix_class: true,
    };

    // The source from the preceding part on, if that part is a repetition.
    let mut repeated = None;

    while !parser.rest.is_empty() {
        let begin = parser.rest;

        match parser.counts()? {
            Some((least, most)) => parser.repeat(least, most, begin, repeated.replace(begin))?,
            None => {
                repeated = None;
                parser.part()?;
            }
        }
    }

    if parser.outer.is_empty() {
        Ok(())
    } else {
        Err(error("missing closing )", source))
    }
}

fn error(what: &str, part: &str) -> PatternError {
    PatternError::Syntax(format!("{what}: `{part}`"))
}

impl<'s> GoParser<'s, '_> {
    fn next(&mut self) -> Option<char> {
        let letter = self.rest.chars().next()?;
        self.rest = &self.rest[letter.len_utf8()..];
        Some(letter)
    }

    fn take(&mut self, prefix: &str) -> bool {
        self.rest
            .strip_prefix(prefix)
            .inspect(|rest| self.rest = rest)
            .is_some()
    }

    /// What has been read since `rest` was `begin`.
    fn since(&self, begin: &'s str) -> &'s str {
        &begin[..begin.len() - self.rest.len()]
    }

    /// Reads the operator of a repetition. Braces that have another form than `{2}`, `{2,}` or `{2,5}` are literals.
    fn counts(&mut self) -> ParseResult<Option<(u32, Option<u32>)>> {
        let begin = self.rest;

        let counts = match self.next() {
            Some('*') => Some((0, None)),
            Some('+') => Some((1, None)),
            Some('?') => Some((0, Some(1))),
            Some('{') => self.braces(),
            _ => None,
        };

        match counts {
            None => self.rest = begin,
            Some((least, most)) if !(least..=REPEAT_MAX).contains(&most.unwrap_or(least)) => {
                return Err(error("invalid repeat count", self.since(begin)));
            }
            Some(_) => {}
        }

        Ok(counts)
    }

    fn braces(&mut self) -> Option<(u32, Option<u32>)> {
        let least = self.number()?;

        if self.take(",}") {
            return Some((least, None));
        }

        let most = if self.take(",") { self.number()? } else { least };
        self.take("}").then_some((least, Some(most)))
    }

    fn number(&mut self) -> Option<u32> {
        let digits;

        (digits, self.rest) = self
            .rest
            .split_at(self.rest.bytes().take_while(u8::is_ascii_digit).count());

        let is_number = digits == "0" || digits.starts_with(|digit| digit != '0');
        is_number.then(|| digits.parse().unwrap_or(u32::MAX))
    }

    fn repeat(
        &mut self,
        least: u32,
        most: Option<u32>,
        begin: &'s str,
        earlier: Option<&'s str>,
    ) -> ParseResult {
        let is_greedy = self.take("?") == self.flags.is_lazy;

        if let Some(earlier) = earlier {
            return Err(error("invalid nested repetition operator", self.since(earlier)));
        }

        if !self.builder.can_repeat() {
            return Err(error(
                "missing argument to repetition operator",
                self.since(begin),
            ));
        }

        self.builder.repeat(least, most, is_greedy)
    }

    /// Reads anything but a repetition.
    fn part(&mut self) -> ParseResult {
        let begin = self.rest;

        match self.next().expect("the source has not ended") {
            '(' => self.open(begin),
            ')' => {
                self.flags = self
                    .outer
                    .pop()
                    .ok_or_else(|| error("unexpected )", self.source))?;

                self.builder.close()
            }
            '|' => self.builder.alternate(),
            '^' => self.builder.look(if self.flags.is_multiline {
                Look::StartLF
            } else {
                Look::Start
            }),
            '$' => self.builder.look(if self.flags.is_multiline {
                Look::EndLF
            } else {
                Look::End
            }),
            '.' if self.flags.dot_matches_line_feed => self.builder.set(CharSet::new(vec![(0, LAST)])),
            '.' => self.builder.set(CharSet::ascii(&[(b'\n', b'\n')]).negated()),
            '[' => self.brackets(begin),
            '\\' if self.take("A") => self.builder.look(Look::Start),
            '\\' if self.take("z") => self.builder.look(Look::End),
            '\\' if self.take("b") => self.builder.look(Look::WordAscii),
            '\\' if self.take("B") => self.builder.look(Look::WordAsciiNegate),
            '\\' if self.take("Q") => {
                let quoted;
                (quoted, self.rest) = self.rest.split_once("\\E").unwrap_or((self.rest, ""));
                quoted.chars().try_for_each(|letter| self.literal(letter.into()))
            }
            _ => {
                self.rest = begin;

                match self.escaped_class()? {
                    Some(set) => self.builder.set(set),
                    None => self.letter(begin).and_then(|code| self.literal(code)),
                }
            }
        }
    }

    fn literal(&mut self, code: u32) -> ParseResult {
        if !self.flags.ignores_case {
            return self.builder.letter(code);
        }

        self.builder.set(CharSet::new(vec![(code, code)]).in_any_case().0)
    }

    /// Reads the start of a group, or flags.
    fn open(&mut self, begin: &'s str) -> ParseResult {
        let outer = self.flags;

        let name = self
            .rest
            .strip_prefix("?P<")
            .or_else(|| self.rest.strip_prefix("?<"));

        if let Some(name) = name.filter(|name| !name.is_empty()) {
            let name = name
                .split_once('>')
                .ok_or_else(|| error("invalid named capture", begin))?;

            self.rest = name.1;

            if name.0.is_empty()
                || !name
                    .0
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            {
                return Err(error("invalid named capture", self.since(begin)));
            }
        } else if self.take("?") && self.read_flags(begin)? == ')' {
            return Ok(());
        }

        self.outer.push(outer);
        self.builder.open(None)
    }

    /// Reads flags such as `i-s`, and returns the `:` or `)` after them.
    fn read_flags(&mut self, begin: &'s str) -> ParseResult<char> {
        let mut is_set = true;
        let mut needs_flag = false;

        loop {
            let letter = self.next();

            match letter {
                Some('i') => self.flags.ignores_case = is_set,
                Some('m') => self.flags.is_multiline = is_set,
                Some('s') => self.flags.dot_matches_line_feed = is_set,
                Some('U') => self.flags.is_lazy = is_set,
                Some('-') if is_set => is_set = false,
                Some(end @ (':' | ')')) if !needs_flag => return Ok(end),
                _ => return Err(error("invalid or unsupported Perl syntax", self.since(begin))),
            }

            needs_flag = letter == Some('-');
        }
    }

    /// Reads the rest of a set such as `[^a-z\d]`.
    fn brackets(&mut self, begin: &'s str) -> ParseResult {
        let is_negated = self.take("^");
        let mut letters = Vec::new();
        let mut classes = Vec::new();

        // A bracket at the start stands for itself.
        let first = self.rest.len();

        while self.rest.len() == first || !self.take("]") {
            let element = self.rest;

            if let Some(class) = self
                .posix_class()
                .transpose()
                .or_else(|| self.escaped_class().transpose())
            {
                classes.extend_from_slice(class?.ranges());
                continue;
            }

            let low = self.letter(begin)?;
            let is_range = self.rest != "-" && !self.rest.starts_with("-]") && self.take("-");
            let high = if is_range { self.letter(begin)? } else { low };

            if high < low {
                return Err(error("invalid character class range", self.since(element)));
            }

            self.builder.spend(RANGE_BYTES)?;
            letters.push((low, high));
        }

        classes.extend_from_slice(self.with_flags(CharSet::new(letters), false)?.ranges());
        let set = CharSet::new(classes);
        self.builder.set(if is_negated { set.negated() } else { set })
    }

    /// Reads `[:alpha:]` or `[:^alpha:]`.
    fn posix_class(&mut self) -> ParseResult<Option<CharSet>> {
        let begin = self.rest;

        let Some(inner) = begin.strip_prefix("[:").filter(|_| self.may_have_posix_class) else {
            return Ok(None);
        };

        let Some((name, rest)) = inner.split_once(":]") else {
            self.may_have_posix_class = false;
            return Ok(None);
        };

        self.rest = rest;
        let plain = name.strip_prefix('^');

        let known = POSIX_CLASSES
            .iter()
            .find(|(known, _)| *known == plain.unwrap_or(name));

        let (_, ranges) = known.ok_or_else(|| error("invalid character class range", self.since(begin)))?;
        self.with_flags(CharSet::ascii(ranges), plain.is_some()).map(Some)
    }

    /// Reads `\d`, `\s`, `\w`, `\p{Greek}` or one of their opposites.
    fn escaped_class(&mut self) -> ParseResult<Option<CharSet>> {
        let begin = self.rest;

        let [
            b'\\',
            kind @ (b'd' | b'D' | b's' | b'S' | b'w' | b'W' | b'p' | b'P'),
            ..,
        ] = begin.as_bytes()
        else {
            return Ok(None);
        };

        self.rest = &begin[2..];
        let mut is_negated = kind.is_ascii_uppercase();

        let set = match kind.to_ascii_lowercase() {
            b'd' => CharSet::ascii(DIGIT),
            b's' => CharSet::ascii(&[(b'\t', b'\n'), (0x0c, b'\r'), (b' ', b' ')]),
            b'w' => CharSet::ascii(ASCII_WORD),
            _ => {
                let name = if self.take("{") {
                    let parts = self.rest.split_once('}');
                    let (name, rest) = parts.ok_or_else(|| error("invalid character class range", begin))?;
                    self.rest = rest;
                    name
                } else {
                    self.next();
                    &self.since(begin)[2..]
                };

                is_negated ^= name.starts_with('^');
                self.builder.spend(LOOKUP_BYTES)?;

                CharSet::named(name.strip_prefix('^').unwrap_or(name))
                    .ok_or_else(|| error("invalid character class range", self.since(begin)))?
            }
        };

        self.with_flags(set, is_negated).map(Some)
    }

    /// The other cases are added before a set is negated: `(?i)\W` does not match the Kelvin sign, because `(?i)\w` does.
    fn with_flags(&mut self, set: CharSet, is_negated: bool) -> ParseResult<CharSet> {
        let (set, pairs) = if self.flags.ignores_case {
            set.in_any_case()
        } else {
            (set, 0)
        };

        self.builder.spend(size_of_val(set.ranges()) + pairs * 2)?;
        Ok(if is_negated { set.negated() } else { set })
    }

    /// Reads one character, which may be escaped. The source can only have ended inside of the brackets at `brackets`.
    fn letter(&mut self, brackets: &str) -> ParseResult<u32> {
        let begin = self.rest;

        match self.next().ok_or_else(|| error("missing closing ]", brackets))? {
            '\\' => {}
            letter => return Ok(letter.into()),
        }

        let code = match self
            .next()
            .ok_or_else(|| error("trailing backslash at end of expression", ""))?
        {
            'a' => Some(0x07),
            't' => Some(0x09),
            'n' => Some(0x0a),
            'v' => Some(0x0b),
            'f' => Some(0x0c),
            'r' => Some(0x0d),
            'x' => self.hexadecimal(),
            first @ '0'..='7' => {
                let more = self
                    .rest
                    .bytes()
                    .take(2)
                    .take_while(|digit| (b'0'..=b'7').contains(digit))
                    .count();

                self.rest = &self.rest[more..];

                // Another single digit than zero would refer to a group.
                u32::from_str_radix(&self.since(begin)[1..], 8)
                    .ok()
                    .filter(|_| more > 0 || first == '0')
            }
            letter => (letter.is_ascii() && !letter.is_ascii_alphanumeric()).then_some(letter.into()),
        };

        code.ok_or_else(|| error("invalid escape sequence", self.since(begin)))
    }

    /// Reads `e4` or `{10ffff}`.
    fn hexadecimal(&mut self) -> Option<u32> {
        if !self.take("{") {
            let high = self.next()?;
            let low = self.next()?;
            return Some(high.to_digit(16)? * 16 + low.to_digit(16)?);
        }

        let mut code = self.next()?.to_digit(16)?;

        while !self.take("}") {
            code = Some(code * 16 + self.next()?.to_digit(16)?).filter(|code| *code <= LAST)?;
        }

        Some(code)
    }
}
