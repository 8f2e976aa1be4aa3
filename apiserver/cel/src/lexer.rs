//! Splits an expression into tokens. Errors have the texts of upstream's generated lexer.
//!
//! Upstream: `github.com/google/cel-go/parser`.

use crate::issues::CompileIssues;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CelToken {
    End,
    Name,
    /// A name in backticks, which Kubernetes does not enable.
    QuotedName,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    /// An operator, a bracket or a keyword.
    Symbol(&'static str),
}

/// A token and its place in the source.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lexeme {
    pub(crate) token: CelToken,
    pub(crate) begin: u32,
    pub(crate) end: u32,
}

/// Longer symbols come before those that begin them.
const SYMBOLS: [&str; 24] = [
    "==", "!=", "<=", ">=", "&&", "||", "[", "]", "{", "}", "(", ")", ".", ",", "-", "!", "?", ":", "+", "*",
    "/", "%", "<", ">",
];

const KEYWORDS: [&str; 4] = ["in", "true", "false", "null"];

/// Returns all tokens, ending with [`CelToken::End`].
pub(crate) fn split(source: &str, issues: &mut CompileIssues) -> Vec<Lexeme> {
    let mut tokens = Vec::new();
    let mut at = 0;

    while let Some(first) = source[at..].chars().next() {
        if matches!(first, ' ' | '\t' | '\r' | '\n' | '\u{c}') {
            at += 1;
        } else if source[at..].starts_with("//") {
            at += source[at..].find('\n').unwrap_or(source.len() - at);
        } else {
            match next(source, at) {
                Ok((token, end)) => {
                    tokens.push(Lexeme {
                        token,
                        begin: at as u32,
                        end: end as u32,
                    });

                    at = end;
                }
                // The unexpected character belongs to the error and is skipped.
                Err(unexpected) => {
                    let end = unexpected + source[unexpected..].chars().next().map_or(0, char::len_utf8);

                    let text = source[at..end]
                        .replace('\n', "\\n")
                        .replace('\t', "\\t")
                        .replace('\r', "\\r");

                    issues.report(
                        at as u32,
                        format!("Syntax error: token recognition error at: '{text}'"),
                    );

                    at = end;
                }
            }
        }
    }

    tokens.push(Lexeme {
        token: CelToken::End,
        begin: source.len() as u32,
        end: source.len() as u32,
    });

    tokens
}

/// Reads the token at a place, and returns it with its end, or the place of the character that fits no token.
fn next(source: &str, at: usize) -> Result<(CelToken, usize), usize> {
    let rest = &source[at..];
    let first = rest.as_bytes()[0];

    if first == b'"' || first == b'\'' {
        return text_end(source, at, false).map(|end| (CelToken::String, end));
    }

    if first.is_ascii_alphabetic() || first == b'_' {
        return Ok(prefixed_text(source, at).unwrap_or_else(|| name(source, at)));
    }

    if first.is_ascii_digit() || (first == b'.' && rest[1..].starts_with(|next: char| next.is_ascii_digit()))
    {
        return Ok(number(source, at));
    }

    if first == b'`' {
        let inner = |letter: char| letter.is_ascii_alphanumeric() || "_.-/ ".contains(letter);
        let length = rest[1..].find(|letter| !inner(letter)).unwrap_or(rest.len() - 1);
        let end = at + 1 + length;

        return if length > 0 && source[end..].starts_with('`') {
            Ok((CelToken::QuotedName, end + 1))
        } else {
            Err(end)
        };
    }

    match SYMBOLS.iter().find(|symbol| rest.starts_with(**symbol)) {
        Some(symbol) => Ok((CelToken::Symbol(symbol), at + symbol.len())),
        // These begin a symbol of two characters.
        None if matches!(first, b'=' | b'&' | b'|') => Err(at + 1),
        None => Err(at),
    }
}

fn name(source: &str, at: usize) -> (CelToken, usize) {
    let rest = &source[at..];

    let length = rest
        .find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_')
        .unwrap_or(rest.len());

    let keyword = KEYWORDS.iter().find(|keyword| **keyword == &rest[..length]);

    (
        keyword.map_or(CelToken::Name, |keyword| CelToken::Symbol(keyword)),
        at + length,
    )
}

/// Reads a text with a prefix: `r'raw'`, `b'bytes'` or `br'raw bytes'`.
fn prefixed_text(source: &str, at: usize) -> Option<(CelToken, usize)> {
    let rest = &source[at..];
    let unprefixed = rest.strip_prefix(['b', 'B']);

    let token = if unprefixed.is_some() {
        CelToken::Bytes
    } else {
        CelToken::String
    };

    let rest = unprefixed.unwrap_or(rest);
    let unprefixed = rest.strip_prefix(['r', 'R']);
    let quoted = unprefixed.unwrap_or(rest);

    if !quoted.starts_with(['"', '\'']) {
        return None;
    }

    let end = text_end(source, source.len() - quoted.len(), unprefixed.is_some()).ok()?;
    Some((token, end))
}

/// Returns the end of the text that begins with a quote, or the place of the character that does not fit.
fn text_end(source: &str, at: usize, raw: bool) -> Result<usize, usize> {
    let bytes = source.as_bytes();
    let quote = bytes[at];
    let is_triple = bytes[at..].starts_with(&[quote; 3]);
    let mut place = at + if is_triple { 3 } else { 1 };
    let closing = if is_triple { 3 } else { 1 };

    // Without its end, a text with three quotes is an empty text and more.
    let failed = |place| if is_triple { Ok(at + 2) } else { Err(place) };

    loop {
        match bytes.get(place) {
            None => return failed(place),
            Some(_) if bytes[place..].starts_with(&[quote; 3][..closing]) => return Ok(place + closing),
            Some(b'\n' | b'\r') if !is_triple => return failed(place),
            Some(b'\\') if !raw => match escape_end(bytes, place + 1) {
                Ok(end) => place = end,
                Err(place) => return failed(place),
            },
            Some(_) => place += 1,
        }

        // A multi-byte character is one character.
        while !source.is_char_boundary(place) {
            place += 1;
        }
    }
}

/// Returns the end of an escape sequence whose backslash is before `at`.
fn escape_end(bytes: &[u8], at: usize) -> Result<usize, usize> {
    let digits = |count: usize, is_digit: fn(&u8) -> bool| {
        let wrong = (at + 1..=at + count).find(|place| !bytes.get(*place).is_some_and(is_digit));
        wrong.map_or(Ok(at + 1 + count), Err)
    };

    match bytes.get(at) {
        Some(b'a' | b'b' | b'f' | b'n' | b'r' | b't' | b'v' | b'"' | b'\'' | b'\\' | b'?' | b'`') => {
            Ok(at + 1)
        }
        Some(b'x' | b'X') => digits(2, u8::is_ascii_hexdigit),
        Some(b'u') => digits(4, u8::is_ascii_hexdigit),
        Some(b'U') => digits(8, u8::is_ascii_hexdigit),
        Some(b'0'..=b'3') => digits(2, |digit| (b'0'..=b'7').contains(digit)),
        _ => Err(at),
    }
}

fn number(source: &str, at: usize) -> (CelToken, usize) {
    let bytes = source.as_bytes();

    let digits = |from: usize, is_digit: fn(&u8) -> bool| {
        from + bytes[from.min(bytes.len())..]
            .iter()
            .take_while(|byte| is_digit(byte))
            .count()
    };

    let unsigned = |end: usize| match bytes.get(end) {
        Some(b'u' | b'U') => (CelToken::Uint, end + 1),
        _ => (CelToken::Int, end),
    };

    if source[at..].starts_with("0x") {
        let end = digits(at + 2, u8::is_ascii_hexdigit);

        if end > at + 2 {
            return unsigned(end);
        }
    }

    let whole = digits(at, u8::is_ascii_digit);
    let mut end = whole;

    if bytes.get(end) == Some(&b'.') {
        let fraction = digits(end + 1, u8::is_ascii_digit);

        if fraction > end + 1 {
            end = fraction;
        }
    }

    if matches!(bytes.get(end), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
        let exponent = digits(end + 1 + sign, u8::is_ascii_digit);

        if exponent > end + 1 + sign {
            end = exponent;
        }
    }

    if end > whole {
        (CelToken::Double, end)
    } else {
        unsigned(end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(source: &str) -> Vec<&str> {
        let mut issues = CompileIssues::default();
        let tokens = split(source, &mut issues);
        assert!(issues.is_empty(), "{source}");

        tokens
            .iter()
            .map(|token| &source[token.begin as usize..token.end as usize])
            .collect()
    }

    #[test]
    fn splits() {
        for (source, expected) in [
            ("a.b<=1.5e3", &["a", ".", "b", "<=", "1.5e3", ""][..]),
            ("5.all", &["5", ".", "all", ""]),
            ("1e", &["1", "e", ""]),
            ("0x1Fu 0x", &["0x1Fu", "0", "x", ""]),
            (r#"br'\'"é\"" 'a'"#, &[r"br'\'", r#""é\"""#, "'a'", ""]),
            ("'''a'b''' // end", &["'''a'b'''", ""]),
            ("''''", &["''", "''", ""]),
        ] {
            assert_eq!(tokens(source), expected, "{source}");
        }
    }
}
