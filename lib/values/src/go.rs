//! Go's text formats: `%q` and `%#v` for strings, and `encoding/json`.
//!
//! Upstream builds its error messages with these formats, so clients compare them byte by byte.

use std::fmt::Write;
use std::sync::LazyLock;

use json_tree::Value;
use regex_syntax::hir::{Class, ClassUnicode, HirKind};

/// Kubernetes 1.36 is built with Go 1.26, which has Unicode 15.0.
static PRINTABLE: LazyLock<ClassUnicode> = LazyLock::new(|| {
    let parsed = regex_syntax::parse(r"[\pL\pM\pN\pP\pS&&\p{Age=15.0}]");

    match parsed.expect("the feature unicode is enabled").into_kind() {
        HirKind::Class(Class::Unicode(class)) => class,
        _ => unreachable!("the pattern is a class"),
    }
});

/// Formats a string like Go's `%q`: in double quotes, with Go's escapes.
pub fn quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');

    for character in text.chars() {
        match character {
            '"' => quoted.push_str("\\\""),
            '\\' => quoted.push_str("\\\\"),
            '\u{7}' => quoted.push_str("\\a"),
            '\u{8}' => quoted.push_str("\\b"),
            '\u{c}' => quoted.push_str("\\f"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            '\u{b}' => quoted.push_str("\\v"),
            printable if is_printable(printable) => quoted.push(printable),
            other => escape(&mut quoted, other),
        }
    }

    quoted.push('"');
    quoted
}

fn escape(quoted: &mut String, character: char) {
    let code = u32::from(character);

    let written = match code {
        0..0x80 => write!(quoted, "\\x{code:02x}"),
        0x80..0x10000 => write!(quoted, "\\u{code:04x}"),
        _ => write!(quoted, "\\U{code:08x}"),
    };

    written.expect("writing to a String cannot fail");
}

/// Formats a slice of strings like Go's `%q`: `["a" "b"]`.
pub fn quote_list<S: AsRef<str>>(items: &[S]) -> String {
    format!("[{}]", quoted(items).join(" "))
}

/// Formats a slice of strings like Go's `%#v`: `[]string{"a", "b"}`. An empty slice is printed as Go's nil slice,
/// `[]string(nil)`.
pub fn literal_list<S: AsRef<str>>(items: &[S]) -> String {
    if items.is_empty() {
        return "[]string(nil)".to_owned();
    }

    format!("[]string{{{}}}", quoted(items).join(", "))
}

fn quoted<S: AsRef<str>>(items: &[S]) -> Vec<String> {
    items.iter().map(|item| quote(item.as_ref())).collect()
}

/// Joins error messages like Kubernetes' `Aggregate`: each distinct message once, in brackets if there are several.
pub fn aggregate(errors: &[String]) -> String {
    let mut distinct: Vec<&str> = Vec::new();

    for error in errors {
        if !distinct.contains(&error.as_str()) {
            distinct.push(error);
        }
    }

    match distinct.as_slice() {
        [] => String::new(),
        [one] => (*one).to_owned(),
        many => format!("[{}]", many.join(", ")),
    }
}

/// Returns whether Go's `unicode.IsPrint` accepts the character: letters, marks, numbers, punctuation, symbols and the
/// ASCII space.
pub fn is_printable(character: char) -> bool {
    if character.is_ascii() {
        return matches!(character, ' '..='~');
    }

    let ranges = PRINTABLE.ranges();
    let next = ranges.partition_point(|range| range.end() < character);
    ranges.get(next).is_some_and(|range| range.start() <= character)
}

/// Encodes a value like Go's `json.Marshal`: without spaces, and with `<`, `>` and `&` escaped.
pub fn json(value: &Value) -> String {
    let plain = value.to_string();

    if !plain.contains(['<', '>', '&', '\u{2028}', '\u{2029}']) {
        return plain;
    }

    // These characters occur only inside strings, so that replacing them in the text is safe.
    plain
        .replace('<', "\\u003c")
        .replace('>', "\\u003e")
        .replace('&', "\\u0026")
        .replace('\u{2028}', "\\u2028")
        .replace('\u{2029}', "\\u2029")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected texts were printed by Go 1.26.
    #[test]
    fn strings_are_quoted_like_in_go() {
        for (text, quoted) in [
            ("plain", r#""plain""#),
            ("it's", r#""it's""#),
            ("\"\\", r#""\"\\""#),
            ("\u{7}\u{8}\u{c}\n\r\t\u{b}", r#""\a\b\f\n\r\t\v""#),
            ("a\u{0}\u{1f}\u{7f}", r#""a\x00\x1f\x7f""#),
            ("käse e\u{301} 🚀", "\"käse e\u{301} 🚀\""),
            ("\u{301}", "\"\u{301}\""),
            ("\u{fffd}", "\"\u{fffd}\""),
            // Spaces other than the ASCII one, format characters, unassigned and private ones.
            ("\u{85}\u{a0}\u{ad}\u{200b}", r#""\u0085\u00a0\u00ad\u200b""#),
            ("\u{2028}\u{3000}\u{feff}", r#""\u2028\u3000\ufeff""#),
            ("\u{1fae8}\u{1fae9}", "\"\u{1fae8}\\U0001fae9\""),
            ("\u{378}\u{e000}", r#""\u0378\ue000""#),
            ("\u{e0001}\u{10ffff}", r#""\U000e0001\U0010ffff""#),
        ] {
            assert_eq!(quote(text), quoted);
        }
    }

    #[test]
    fn slices_are_printed_like_in_go() {
        assert_eq!(quote_list(&["a", "b"]), r#"["a" "b"]"#);
        assert_eq!(quote_list::<&str>(&[]), "[]");
        assert_eq!(literal_list(&["g", "\u{200b}"]), r#"[]string{"g", "\u200b"}"#);
        assert_eq!(literal_list::<&str>(&[]), "[]string(nil)");
    }

    #[test]
    fn aggregates_contain_each_message_once() {
        let check = |errors: &[&str], expected: &str| {
            let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
            assert_eq!(aggregate(&errors), expected);
        };

        check(&[], "");
        check(&["a", "a"], "a");
        check(&["a", "b", "a"], "[a, b]");
    }

    #[test]
    fn quotes_and_backslashes_are_printable() {
        assert!(
            ['"', '\\', '\'', ' ', '~', 'é', '\u{301}']
                .into_iter()
                .all(is_printable)
        );

        assert!(
            !['\n', '\u{7f}', '\u{a0}', '\u{200b}']
                .into_iter()
                .any(is_printable)
        );
    }

    #[test]
    fn json_escapes_html_characters() {
        assert_eq!(
            json(&json_tree::json!({"a": "<&>\u{2028}"})),
            r#"{"a":"\u003c\u0026\u003e\u2028"}"#
        );
    }
}
