//! The values of literals.
//!
//! Upstream: `github.com/google/cel-go/parser`.

use crate::ast::Literal;
use crate::lexer::CelToken;

const UNREADABLE: &str = "unable to unescape string";
const NO_CODE_POINT: &str = "invalid unicode code point";

/// Reads a literal. `negative` tells whether a minus sign precedes the number.
pub(crate) fn read(token: CelToken, text: &str, negative: bool) -> Result<Literal, String> {
    let sign = if negative { "-" } else { "" };

    let integer = |text: &str, wrong: &str| {
        let (digits, base) = text.strip_prefix("0x").map_or((text, 10), |digits| (digits, 16));
        i128::from_str_radix(&format!("{sign}{digits}"), base).map_err(|_| wrong.to_owned())
    };

    match token {
        CelToken::Int => {
            let wrong = "invalid int literal";
            Ok(Literal::Int(integer(text, wrong)?.try_into().map_err(|_| wrong)?))
        }
        CelToken::Uint => {
            let wrong = "invalid uint literal";

            Ok(Literal::Uint(
                integer(&text[..text.len() - 1], wrong)?
                    .try_into()
                    .map_err(|_| wrong)?,
            ))
        }
        CelToken::Double => {
            let number: f64 = format!("{sign}{text}")
                .parse()
                .map_err(|_| "invalid double literal")?;

            if number.is_infinite() {
                return Err("invalid double literal".to_owned());
            }

            Ok(Literal::Double(number))
        }
        CelToken::String => {
            let bytes = unescape(text, false)?;
            Ok(Literal::String(String::from_utf8(bytes).map_err(|_| UNREADABLE)?))
        }
        CelToken::Bytes => Ok(Literal::Bytes(unescape(&text[1..], true)?)),
        CelToken::Symbol("true") => Ok(Literal::Bool(true)),
        CelToken::Symbol("false") => Ok(Literal::Bool(false)),
        _ => Ok(Literal::Null),
    }
}

/// Returns the content of a quoted text. In bytes, `\x` and octal escapes are bytes and not code points.
fn unescape(text: &str, is_bytes: bool) -> Result<Vec<u8>, &'static str> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let quoted = text.strip_prefix(['r', 'R']);
    let is_raw = quoted.is_some();
    let quoted = quoted.unwrap_or(&text);

    let quotes = if quoted.len() >= 6 && (quoted.starts_with("'''") || quoted.starts_with("\"\"\"")) {
        3
    } else {
        1
    };

    let mut rest = &quoted[quotes..quoted.len() - quotes];

    if is_raw {
        return Ok(rest.as_bytes().to_vec());
    }

    let mut content = Vec::with_capacity(rest.len());

    while let Some(escape) = rest.find('\\') {
        content.extend_from_slice(&rest.as_bytes()[..escape]);
        rest = &rest[escape + 1..];
        let letter = rest.bytes().next().ok_or(UNREADABLE)?;
        let code = |digits: &str, base| u32::from_str_radix(digits, base).map_err(|_| UNREADABLE);

        let (value, length) = match letter {
            b'a' => (7, 1),
            b'b' => (8, 1),
            b'f' => (12, 1),
            b'n' => (10, 1),
            b'r' => (13, 1),
            b't' => (9, 1),
            b'v' => (11, 1),
            b'x' | b'X' => (code(rest.get(1..3).ok_or(UNREADABLE)?, 16)?, 3),
            b'u' | b'U' if is_bytes => return Err(UNREADABLE),
            b'u' => (code(rest.get(1..5).ok_or(UNREADABLE)?, 16)?, 5),
            b'U' => (code(rest.get(1..9).ok_or(UNREADABLE)?, 16)?, 9),
            b'0'..=b'3' => (code(rest.get(0..3).ok_or(UNREADABLE)?, 8)?, 3),
            other => (other.into(), 1),
        };

        if is_bytes {
            content.push(value as u8);
        } else {
            let value = char::from_u32(value).ok_or(NO_CODE_POINT)?;
            content.extend_from_slice(value.encode_utf8(&mut [0; 4]).as_bytes());
        }

        rest = &rest[length..];
    }

    content.extend_from_slice(rest.as_bytes());
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_texts() {
        for (text, expected) in [
            (r"'\x41\101\u00e9\U0001F600\''", "AAé😀'"),
            ("r'\\n'", "\\n"),
            ("'''a\r\nb'''", "a\nb"),
            ("''", ""),
        ] {
            assert_eq!(
                read(CelToken::String, text, false),
                Ok(Literal::String(expected.to_owned())),
                "{text}"
            );
        }

        assert_eq!(
            read(CelToken::Bytes, r"b'\xffé'", false),
            Ok(Literal::Bytes(vec![255, 0xc3, 0xa9]))
        );

        assert_eq!(
            read(CelToken::String, r"'\ud800'", false),
            Err(NO_CODE_POINT.to_owned())
        );
    }

    #[test]
    fn reads_numbers() {
        assert_eq!(
            read(CelToken::Int, "9223372036854775808", true),
            Ok(Literal::Int(i64::MIN))
        );

        assert!(read(CelToken::Int, "9223372036854775808", false).is_err());
        assert_eq!(read(CelToken::Uint, "0xFFu", false), Ok(Literal::Uint(255)));
    }
}
