//! The tokens of a label selector.

/// A token. Where a value is expected, `in` and `notin` are identifiers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SelectorToken {
    End,
    Close,
    Comma,
    Not,
    DoubleEquals,
    Equals,
    Greater,
    Identifier,
    In,
    Less,
    NotEquals,
    NotIn,
    Open,
    Error,
}

/// Splits a selector into tokens with their texts. The last one is [`SelectorToken::End`].
pub(super) fn tokens(text: &str) -> Vec<(SelectorToken, String)> {
    let mut tokens = Vec::new();
    let mut rest = text;

    loop {
        rest = rest.trim_start_matches(is_blank);
        let Some(first) = rest.chars().next() else { break };

        // A NUL character ends the text, as in upstream.
        if first == '\0' {
            break;
        }

        let length = if is_special(first) {
            symbol_length(rest)
        } else {
            rest.find(|c| is_special(c) || is_blank(c) || c == '\0')
                .unwrap_or(rest.len())
        };

        let (word, after) = rest.split_at(length);
        tokens.push(token(word));
        rest = after;
    }

    tokens.push((SelectorToken::End, String::new()));
    tokens
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\r' | '\n')
}

fn is_special(c: char) -> bool {
    matches!(c, '=' | '!' | '(' | ')' | ',' | '>' | '<')
}

/// Returns the length of the longest token at the beginning of the text, which begins with a symbol.
fn symbol_length(text: &str) -> usize {
    if text.starts_with("==") || text.starts_with("!=") {
        2
    } else {
        1
    }
}

fn token(word: &str) -> (SelectorToken, String) {
    let token = match word {
        ")" => SelectorToken::Close,
        "," => SelectorToken::Comma,
        "!" => SelectorToken::Not,
        "==" => SelectorToken::DoubleEquals,
        "=" => SelectorToken::Equals,
        ">" => SelectorToken::Greater,
        "in" => SelectorToken::In,
        "<" => SelectorToken::Less,
        "!=" => SelectorToken::NotEquals,
        "notin" => SelectorToken::NotIn,
        "(" => SelectorToken::Open,
        _ if word.starts_with(is_special) => SelectorToken::Error,
        _ => SelectorToken::Identifier,
    };

    (token, word.to_owned())
}
