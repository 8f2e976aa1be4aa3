//! Checks whether bytes are a JSON object, and returns the error text of Go's decoder if not.
//!
//! Upstream: `encoding/json`.

/// Returns why `bytes` are not a JSON object, or `None` when they are one.
pub(super) fn object_error(bytes: &[u8]) -> Option<String> {
    let mut scanner = SyntaxScanner { bytes, at: 0 };

    if let Err(error) = scanner.document() {
        return Some(error);
    }

    let kind = match bytes.iter().find(|byte| !byte.is_ascii_whitespace())? {
        b'{' | b'n' => return None,
        b'[' => "array",
        b'"' => "string",
        b't' | b'f' => "bool",
        _ => "number",
    };

    Some(format!(
        "json: cannot unmarshal {kind} into Go value of type map[string]interface {{}}"
    ))
}

/// Checks the syntax without building a value.
struct SyntaxScanner<'a> {
    bytes: &'a [u8],
    at: usize,
}

const END: &str = "unexpected end of JSON input";

/// Maximum nesting depth, as in Go's decoder.
const DEPTH_MAX: usize = 10_000;

impl SyntaxScanner<'_> {
    fn document(&mut self) -> Result<(), String> {
        self.value(0)?;
        self.blanks();

        match self.peek() {
            None => Ok(()),
            Some(_) => Err(self.unexpected("after top-level value")),
        }
    }

    fn peek(&self) -> Option<u8> {
        self.bytes.get(self.at).copied()
    }

    fn blanks(&mut self) {
        while self.peek().is_some_and(|byte| b" \t\r\n".contains(&byte)) {
            self.at += 1;
        }
    }

    fn unexpected(&self, place: &str) -> String {
        match self.peek() {
            None => END.to_owned(),
            Some(b'\'') => format!("invalid character '\\'' {place}"),
            Some(b'"') => format!("invalid character '\"' {place}"),
            Some(byte) => {
                let quoted = crate::field::quote(&char::from(byte).to_string());
                format!("invalid character '{}' {place}", &quoted[1..quoted.len() - 1])
            }
        }
    }

    fn value(&mut self, depth: usize) -> Result<(), String> {
        self.blanks();

        match self.peek() {
            Some(b'{' | b'[') if depth >= DEPTH_MAX => Err(self.unexpected("exceeded max depth")),
            Some(b'{') => self.object(depth),
            Some(b'[') => self.array(depth),
            Some(b'"') => self.string(),
            Some(b't') => self.literal("true"),
            Some(b'f') => self.literal("false"),
            Some(b'n') => self.literal("null"),
            Some(b'-' | b'0'..=b'9') => self.number(),
            _ => Err(self.unexpected("looking for beginning of value")),
        }
    }

    fn object(&mut self, depth: usize) -> Result<(), String> {
        self.at += 1;
        self.blanks();

        if self.peek() == Some(b'}') {
            self.at += 1;
            return Ok(());
        }

        loop {
            self.blanks();

            if self.peek() != Some(b'"') {
                return Err(self.unexpected("looking for beginning of object key string"));
            }

            self.string()?;
            self.blanks();

            if self.peek() != Some(b':') {
                return Err(self.unexpected("after object key"));
            }

            self.at += 1;
            self.value(depth + 1)?;
            self.blanks();

            match self.peek() {
                Some(b',') => self.at += 1,
                Some(b'}') => break,
                _ => return Err(self.unexpected("after object key:value pair")),
            }
        }

        self.at += 1;
        Ok(())
    }

    fn array(&mut self, depth: usize) -> Result<(), String> {
        self.at += 1;
        self.blanks();

        if self.peek() == Some(b']') {
            self.at += 1;
            return Ok(());
        }

        loop {
            self.value(depth + 1)?;
            self.blanks();

            match self.peek() {
                Some(b',') => self.at += 1,
                Some(b']') => break,
                _ => return Err(self.unexpected("after array element")),
            }
        }

        self.at += 1;
        Ok(())
    }

    fn string(&mut self) -> Result<(), String> {
        self.at += 1;

        loop {
            match self.peek() {
                Some(b'"') => break,
                Some(b'\\') => self.escape()?,
                None | Some(0..0x20) => return Err(self.unexpected("in string literal")),
                Some(_) => self.at += 1,
            }
        }

        self.at += 1;
        Ok(())
    }

    fn escape(&mut self) -> Result<(), String> {
        self.at += 1;

        match self.peek() {
            Some(b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"') => self.at += 1,
            Some(b'u') => {
                self.at += 1;

                for _ in 0..4 {
                    if !self.peek().is_some_and(|byte| byte.is_ascii_hexdigit()) {
                        return Err(self.unexpected("in \\u hexadecimal character escape"));
                    }

                    self.at += 1;
                }
            }
            _ => return Err(self.unexpected("in string escape code")),
        }

        Ok(())
    }

    fn literal(&mut self, word: &str) -> Result<(), String> {
        self.at += 1;

        for expected in word.bytes().skip(1) {
            if self.peek() != Some(expected) {
                let expected = char::from(expected);
                return Err(self.unexpected(&format!("in literal {word} (expecting '{expected}')")));
            }

            self.at += 1;
        }

        Ok(())
    }

    fn number(&mut self) -> Result<(), String> {
        if self.peek() == Some(b'-') {
            self.at += 1;
        }

        match self.peek() {
            Some(b'0') => self.at += 1,
            Some(b'1'..=b'9') => self.digits(),
            _ => return Err(self.unexpected("in numeric literal")),
        }

        if self.peek() == Some(b'.') {
            self.at += 1;
            self.some_digits("after decimal point in numeric literal")?;
        }

        if matches!(self.peek(), Some(b'e' | b'E')) {
            self.at += 1;

            if matches!(self.peek(), Some(b'+' | b'-')) {
                self.at += 1;
            }

            self.some_digits("in exponent of numeric literal")?;
        }

        Ok(())
    }

    fn some_digits(&mut self, place: &str) -> Result<(), String> {
        if !self.peek().is_some_and(|byte| byte.is_ascii_digit()) {
            return Err(self.unexpected(place));
        }

        self.digits();
        Ok(())
    }

    fn digits(&mut self) {
        while self.peek().is_some_and(|byte| byte.is_ascii_digit()) {
            self.at += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_match_gos_decoder() {
        for (text, error) in [
            ("{}", None),
            ("{\"a\": [1, -2.5e3, \"x\\u00e4\", null]} ", None),
            ("null", None),
            ("", Some(END)),
            (
                "{x",
                Some("invalid character 'x' looking for beginning of object key string"),
            ),
            (
                "{'a'",
                Some("invalid character '\\'' looking for beginning of object key string"),
            ),
            ("{\"a\"}", Some("invalid character '}' after object key")),
            (
                "{\"a\":1 2",
                Some("invalid character '2' after object key:value pair"),
            ),
            ("[1 2]", Some("invalid character '2' after array element")),
            ("{} x", Some("invalid character 'x' after top-level value")),
            (
                "trux",
                Some("invalid character 'x' in literal true (expecting 'e')"),
            ),
            (
                "[]",
                Some("json: cannot unmarshal array into Go value of type map[string]interface {}"),
            ),
            (
                "\"a\"",
                Some("json: cannot unmarshal string into Go value of type map[string]interface {}"),
            ),
        ] {
            assert_eq!(object_error(text.as_bytes()).as_deref(), error, "{text}");
        }
    }
}
