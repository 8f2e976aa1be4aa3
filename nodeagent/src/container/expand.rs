//! Expansion of `$(NAME)` in values, commands and arguments.
//!
//! Upstream: `pkg/kubelet/container`.

/// Bytes of an environment, and of a command with its arguments. Linux starts no program with more than 6 MiB of both.
pub const BYTES_MAX: usize = 16 << 20;
/// Bytes of a path that Linux accepts.
const PATH_BYTES_MAX: usize = 4096;

/// Replaces every `$(NAME)` for which `lookup` has a value; others remain. `$$` stands for one dollar sign. Returns `None` if
/// the result has more than `bytes_max` bytes: 40 variables that each name the previous one twice would have a terabyte.
///
/// With A=1, `"$(A)-$$(A)-$(B)"` gives `"1-$(A)-$(B)"`.
pub fn expand(text: &str, bytes_max: usize, lookup: impl Fn(&str) -> Option<String>) -> Option<String> {
    let mut out = String::with_capacity(text.len());

    // No reference ends in the tail, so it is not searched again for each `$(`.
    let mut rest = text;
    let tail = text.len() - text.rfind(')').map_or(0, |at| at + 1);

    while let Some(at) = rest.find('$').filter(|_| out.len() <= bytes_max) {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        let inside = rest.strip_prefix('(').filter(|inside| inside.len() > tail);

        match inside.and_then(|inside| inside.find(')').map(|end| &inside[..end])) {
            Some(name) => {
                let value = lookup(name);
                out.push_str(&value.unwrap_or_else(|| format!("$({name})")));
                rest = &rest[name.len() + 2..];
            }
            None if rest.starts_with('$') => {
                out.push('$');
                rest = &rest[1..];
            }
            None => out.push('$'),
        }
    }

    out.push_str(rest);
    Some(out).filter(|out| out.len() <= bytes_max)
}

/// Like [`expand`] for the words of a command, which share [`BYTES_MAX`].
pub fn expand_words(
    words: Option<&[String]>,
    lookup: impl Fn(&str) -> Option<String>,
) -> Result<Vec<String>, String> {
    let mut left = BYTES_MAX;
    let word = |word: &String| expand(word, left, &lookup).inspect(|word| left -= word.len());
    let words: Option<Vec<String>> = words.unwrap_or_default().iter().map(word).collect();

    words.ok_or_else(|| {
        format!(
            "the command exceeds {} MiB after its variables are expanded",
            BYTES_MAX >> 20
        )
    })
}

/// Like [`expand`] for a path, where a reference without a value would select another directory than the one that was
/// meant. The error names every variable that is missing or empty.
pub fn expand_path(text: &str, lookup: impl Fn(&str) -> Option<String>) -> Result<String, String> {
    let missing = std::cell::RefCell::new(std::collections::BTreeSet::new());

    let expanded = expand(text, PATH_BYTES_MAX, |name| {
        let value = lookup(name).filter(|value| !value.is_empty());

        if value.is_none() {
            missing.borrow_mut().insert(name.to_owned());
        }

        value
    });

    let missing = missing.into_inner();

    if missing.is_empty() {
        return expanded.ok_or_else(|| format!("the expanded path is longer than {PATH_BYTES_MAX} bytes"));
    }

    Err(format!(
        "missing value for {}",
        missing.into_iter().collect::<Vec<_>>().join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_need_a_value_for_every_reference() {
        let lookup = |name: &str| match name {
            "POD" => Some("web-0".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };

        let cases = [
            ("$(POD)", Ok("web-0")),
            ("logs/$(POD)/$$(POD)", Ok("logs/web-0/$(POD)")),
            ("plain", Ok("plain")),
            ("$(EMPTY)", Err("missing value for EMPTY")),
            (
                "$(NOPE)/$(POD)/$(EMPTY)/$(NOPE)",
                Err("missing value for EMPTY, NOPE"),
            ),
        ];

        for (text, expected) in cases {
            assert_eq!(
                expand_path(text, lookup).as_deref().map_err(String::as_str),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn references_escapes_and_leftovers() {
        let lookup = |name: &str| match name {
            "A" => Some("1".to_owned()),
            "DEEP" => Some("$(A)".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };

        let cases = [
            ("plain", "plain"),
            ("$(A)", "1"),
            ("x$(A)y$(A)", "x1y1"),
            ("$$(A)", "$(A)"),
            ("$$$(A)", "$1"),
            ("$(NOPE)", "$(NOPE)"),
            // Values are not expanded again.
            ("$(DEEP)", "$(A)"),
            ("a$(EMPTY)b", "ab"),
            ("$", "$"),
            ("$(", "$("),
            ("$(A", "$(A"),
            ("$A", "$A"),
            ("cost: 5$", "cost: 5$"),
            ("$()", "$()"),
            ("$(A)$(A$$", "1$(A$"),
        ];

        for (text, expected) in cases {
            assert_eq!(
                expand(text, BYTES_MAX, lookup).as_deref(),
                Some(expected),
                "{text}"
            );
        }
    }

    #[test]
    fn words_and_paths_are_limited() {
        let lookup = |_: &str| Some("x".repeat(1 << 20));

        let words = |word: &str, count| {
            expand_words(Some(&vec![word.to_owned(); count]), lookup).map(|all| all.len())
        };

        assert_eq!(words("$(A)", 16), Ok(16));
        assert!(words("$(A)", 100_000).is_err() && words(&"$(A)".repeat(100_000), 1).is_err());
        assert_eq!(words(&"$(".repeat(500_000), 1), Ok(1));

        assert_eq!(
            expand_path("$(A)", lookup),
            Err("the expanded path is longer than 4096 bytes".into())
        );
    }
}
