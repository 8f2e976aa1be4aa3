//! Files of environment variables that a container of the pod has written, for `fileKeyRef`.
//!
//! The format is a part of the POSIX shell's: one `NAME='value'` per variable. A value is always in single quotes, may
//! span several lines and has no escapes. Empty lines and comments are ignored.
//!
//! Upstream: `pkg/kubelet/util/env`.

/// Returns the value of a variable; `None` if the file does not define it, or as empty. Lines behind its definition are
/// not read.
pub fn value(text: &str, name: &str) -> Result<Option<String>, String> {
    let mut rest = text;

    while !rest.is_empty() {
        let before = &text[..text.len() - rest.len()];
        let line = || before.matches('\n').count() + 1;
        let entry = next(&mut rest).map_err(|problem| format!("line {}: {problem}", line()))?;

        if let Some((_, value)) = entry.filter(|(found, _)| *found == name) {
            return Ok(Some(value.replace("\r\n", "\n")).filter(|value| !value.is_empty()));
        }
    }

    Ok(None)
}

/// Removes one definition, comment or empty line from the beginning of `rest`.
fn next<'a>(rest: &mut &'a str) -> Result<Option<(&'a str, &'a str)>, &'static str> {
    let (line, behind) = split_line(rest);
    let line = line.trim_start_matches([' ', '\t']);

    if line.is_empty() || line.starts_with('#') {
        *rest = behind;
        return Ok(None);
    }

    let (name, value) = line.split_once('=').ok_or("missing '='")?;

    if name.trim_end_matches([' ', '\t']).is_empty() {
        return Err("empty variable name");
    }

    if name.ends_with([' ', '\t']) {
        return Err("whitespace before '=' is not allowed");
    }

    if value.starts_with([' ', '\t']) {
        // As in a shell, the value ends at the first blank.
        *rest = behind;
        return Ok(Some((name, "")));
    }

    if !value.starts_with('\'') {
        return Err("the value must be in single quotes");
    }

    // The value may span several lines, so that it is read from the whole text.
    let quoted = &rest[rest.find('=').map_or(0, |at| at + 2)..];
    let (value, after) = quoted.split_once('\'').ok_or("the single quote is not closed")?;
    let (tail, behind) = split_line(after);
    let tail = tail.trim_start_matches([' ', '\t']);

    if !tail.is_empty() && !tail.starts_with('#') {
        return Err("unexpected text behind the closing quote");
    }

    *rest = behind;
    Ok(Some((name, value)))
}

/// Returns the first line without its end, and the text behind it.
fn split_line(text: &str) -> (&str, &str) {
    let (line, behind) = text.split_once('\n').unwrap_or((text, ""));
    (line.strip_suffix('\r').unwrap_or(line), behind)
}

#[cfg(test)]
mod tests {
    use super::value;

    #[test]
    fn the_format_of_env_files() {
        let check = |text: &str, expected: Result<Option<&str>, &str>| {
            let expected = expected
                .map(|value| value.map(str::to_owned))
                .map_err(str::to_owned);

            assert_eq!(value(text, "K"), expected, "{text:?}");
        };

        check("K='v'", Ok(Some("v")));

        check(
            "# K='no'\n\n  A='1'\r\nK='a=b # c' # comment\r\n",
            Ok(Some("a=b # c")),
        );

        check("A='x\nK=\nz'\nK='two\nlines'\nbroken", Ok(Some("two\nlines")));
        check("K='first'\nK='second'", Ok(Some("first")));
        check("", Ok(None));
        check(&"\n".repeat(1 << 20), Ok(None));
        check("A='1'", Ok(None));
        check("K=''", Ok(None));
        check("K= 'v'", Ok(None));
        check("A='1'\nK", Err("line 2: missing '='"));
        check("='v'", Err("line 1: empty variable name"));
        check("K ='v'", Err("line 1: whitespace before '=' is not allowed"));
        check("K=v", Err("line 1: the value must be in single quotes"));

        check(
            "A='x\ny'\nK=\"v\"",
            Err("line 3: the value must be in single quotes"),
        );

        check("\nK='v", Err("line 2: the single quote is not closed"));
        check("K='v'x", Err("line 1: unexpected text behind the closing quote"));
    }
}
