//! Makes text safe to print. Names, messages and warnings contain what users wrote, which must not control the terminal.

use std::borrow::Cow;

/// Text for one line or one cell: characters that move the cursor or reverse the direction of the text become spaces.
pub fn line(text: &str) -> String {
    let is_layout = |c: char| matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.replace(|c: char| c.is_control() || is_layout(c), " ")
}

/// Text with lines and tabs. Other control characters are written as in JSON, so a document keeps its meaning.
pub(crate) fn lines(text: &str) -> Cow<'_, str> {
    let is_unsafe = |c: char| c.is_control() && !matches!(c, '\n' | '\t');

    if !text.contains(is_unsafe) {
        return Cow::Borrowed(text);
    }

    let mut escaped = String::with_capacity(text.len());

    for c in text.chars() {
        match is_unsafe(c) {
            true => escaped += &format!("\\u{:04x}", u32::from(c)),
            false => escaped.push(c),
        }
    }

    Cow::Owned(escaped)
}

/// A message whose further lines are indented, so that they cannot pass for messages of their own.
pub fn message(text: &str) -> String {
    lines(text).replace('\n', "\n        ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_controls_the_terminal() {
        let text = "größe\x1b[2J\r\u{9b}\x7f\tb\nc";
        assert_eq!(line(text), "größe [2J    b c");
        assert_eq!(line("a\u{202e}b"), "a b");
        assert_eq!(lines(text), "größe\\u001b[2J\\u000d\\u009b\\u007f\tb\nc");
        assert_eq!(message("a\x07\nerror: b"), "a\\u0007\n        error: b");
    }

    #[test]
    fn json_keeps_its_meaning() {
        let value = json_tree::json!({"name\u{9b}": "\x1b\x7f\u{85}\\\u{9b}\n"});
        let printed = lines(&format!("{value:#}")).into_owned();
        assert!(printed.is_ascii() && !printed.contains('\x7f'), "{printed}");

        assert_eq!(
            serde_json::from_str::<json_tree::Value>(&printed).expect("JSON"),
            value
        );
    }
}
