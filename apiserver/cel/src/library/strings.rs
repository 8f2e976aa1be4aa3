//! Functions of texts. Positions count characters.

use crate::error::EvalError;
use crate::memory;
use crate::value::CelValue;

/// Longest text that a function creates whose cost does not depend on the length of its result, in bytes.
pub(crate) const LENGTH_MAX: usize = 16 << 20;

fn out_of_range(index: i64) -> EvalError {
    EvalError::new(format!("index out of range: {index}"))
}

/// Calls a function of texts.
pub(crate) fn call<'a>(
    function: &'static str,
    arguments: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    let Some(CelValue::String(text)) = arguments.first() else {
        return Err(EvalError::NO_OVERLOAD);
    };

    let text: &str = text;

    Ok(match (function, &arguments[1..]) {
        ("contains", [CelValue::String(part)]) => CelValue::Bool(text.contains(&**part)),
        ("startsWith", [CelValue::String(part)]) => CelValue::Bool(text.starts_with(&**part)),
        ("endsWith", [CelValue::String(part)]) => CelValue::Bool(text.ends_with(&**part)),
        ("charAt", [CelValue::Int(index)]) => {
            let place = usize::try_from(*index).map_err(|_| out_of_range(*index))?;

            match text.chars().nth(place) {
                Some(letter) => CelValue::text(letter.to_string()),
                None if place == text.chars().count() => CelValue::text(""),
                None => return Err(out_of_range(*index)),
            }
        }
        ("indexOf", [CelValue::String(part)]) => CelValue::Int(index_of(text, part, 0)?),
        ("indexOf", [CelValue::String(part), CelValue::Int(from)]) => {
            CelValue::Int(index_of(text, part, *from)?)
        }
        ("lastIndexOf", [CelValue::String(part)]) => {
            let length = text.chars().count() as i64;
            let from = if part.is_empty() { length } else { length - 1 };

            CelValue::Int(if text.len() < part.len() {
                -1
            } else {
                last_index_of(text, part, from)?
            })
        }
        ("lastIndexOf", [CelValue::String(part), CelValue::Int(from)]) => {
            CelValue::Int(last_index_of(text, part, *from)?)
        }
        ("lowerAscii", []) => CelValue::text(text.to_ascii_lowercase()),
        ("upperAscii", []) => CelValue::text(text.to_ascii_uppercase()),
        ("trim", []) => CelValue::text(text.trim()),
        ("replace", [CelValue::String(old), CelValue::String(new), rest @ ..]) => {
            let count = if let [CelValue::Int(count)] = rest {
                *count
            } else {
                -1
            };

            let count = usize::try_from(count).unwrap_or(usize::MAX);
            let found = text.matches(&**old).take(count).count();

            if found.saturating_mul(new.len()) > LENGTH_MAX {
                return Err(EvalError::MEMORY);
            }

            CelValue::text(text.replacen(&**old, new, count))
        }
        ("split", [CelValue::String(separator), rest @ ..]) => {
            let count = if let [CelValue::Int(count)] = rest {
                *count
            } else {
                -1
            };

            let count = usize::try_from(count)
                .unwrap_or(usize::MAX)
                .min(memory::ITEMS_MAX + 1);

            memory::list(split(text, separator, count).into_iter().map(CelValue::text))?
        }
        ("substring", [CelValue::Int(start)]) => {
            let length = text.chars().count() as i64;

            if !(0..=length).contains(start) {
                return Err(out_of_range(*start));
            }

            CelValue::text(&text[byte_of(text, *start)..])
        }
        ("substring", [CelValue::Int(start), CelValue::Int(end)]) => substring(text, *start, *end)?,
        ("strings.quote", []) => CelValue::text(quote(text)),
        ("jsonpatch.escapeKey", []) => CelValue::text(text.replace('~', "~0").replace('/', "~1")),
        _ => return Err(EvalError::NO_OVERLOAD),
    })
}

/// The byte where a character begins, or the end.
fn byte_of(text: &str, index: i64) -> usize {
    text.char_indices()
        .nth(index as usize)
        .map_or(text.len(), |(at, _)| at)
}

fn substring<'a>(text: &str, start: i64, end: i64) -> Result<CelValue<'a>, EvalError> {
    if start > end {
        return Err(EvalError::new(format!(
            "invalid substring range. start: {start}, end: {end}"
        )));
    }

    let length = text.chars().count() as i64;

    for index in [start, end] {
        if !(0..=length).contains(&index) {
            return Err(out_of_range(index));
        }
    }

    Ok(CelValue::text(&text[byte_of(text, start)..byte_of(text, end)]))
}

fn index_of(text: &str, part: &str, from: i64) -> Result<i64, EvalError> {
    if part.is_empty() {
        return Ok(from);
    }

    if from < 0 {
        return Err(out_of_range(from));
    }

    let begin = byte_of(text, from);

    Ok(text[begin..]
        .find(part)
        .map_or(-1, |at| from + text[begin..begin + at].chars().count() as i64))
}

/// Finds the last occurrence that begins at a character or before it.
fn last_index_of(text: &str, part: &str, from: i64) -> Result<i64, EvalError> {
    if part.is_empty() {
        return Ok(from);
    }

    if from < 0 {
        return Err(out_of_range(from));
    }

    if from >= text.chars().count() as i64 {
        return Ok(-1);
    }

    let end = (byte_of(text, from) + part.len()).min(text.len());

    let end = (end..=text.len())
        .find(|end| text.is_char_boundary(*end))
        .unwrap_or(text.len());

    Ok(text[..end]
        .rfind(part)
        .map_or(-1, |at| text[..at].chars().count() as i64))
}

/// Splits a text into at most `count` parts. An empty separator splits it into characters.
fn split<'t>(text: &'t str, separator: &str, count: usize) -> Vec<&'t str> {
    if count == 0 {
        return Vec::new();
    }

    if !separator.is_empty() {
        return text.splitn(count, separator).collect();
    }

    let mut parts = Vec::new();
    let mut rest = text;

    while let Some(first) = rest.chars().next() {
        if parts.len() + 1 == count {
            parts.push(rest);
            break;
        }

        parts.push(&rest[..first.len_utf8()]);
        rest = &rest[first.len_utf8()..];
    }

    parts
}

/// Quotes a text as a CEL literal.
fn quote(text: &str) -> String {
    let mut quoted = String::from("\"");

    for letter in text.chars() {
        match letter {
            '\u{7}' => quoted.push_str("\\a"),
            '\u{8}' => quoted.push_str("\\b"),
            '\u{c}' => quoted.push_str("\\f"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            '\u{b}' => quoted.push_str("\\v"),
            '\\' => quoted.push_str("\\\\"),
            '"' => quoted.push_str("\\\""),
            other => quoted.push(other),
        }
    }

    quoted.push('"');
    quoted
}

/// Joins the texts of a list.
pub(crate) fn join<'a>(arguments: &[CelValue<'a>]) -> Result<CelValue<'a>, EvalError> {
    let separator = arguments.get(1);

    let Some(CelValue::List(list)) = arguments.first() else {
        return Err(EvalError::NO_OVERLOAD);
    };

    let separator = separator.and_then(CelValue::as_str).unwrap_or_default();
    let mut joined = String::new();

    for (index, item) in list.iter().enumerate() {
        let item = item?;

        let text = item
            .as_str()
            .ok_or_else(|| EvalError::new(format!("join: invalid input: {item}")))?;

        if index > 0 {
            joined.push_str(separator);
        }

        joined.push_str(text);

        if joined.len() > LENGTH_MAX {
            return Err(EvalError::MEMORY);
        }
    }

    Ok(CelValue::text(joined))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_last_occurrence() {
        for (text, part, from, expected) in [
            ("hello mellow", "ello", 6, 1),
            ("hello mellow", "ello", 7, 7),
            ("ééa", "é", 2, 1),
            ("ab", "abc", 1, -1),
            ("ab", "b", 9, -1),
        ] {
            assert_eq!(
                last_index_of(text, part, from),
                Ok(expected),
                "{text} {part} {from}"
            );
        }
    }
}
