//! The format of label keys and values, with upstream's error messages.

const KEY_REGEX: &str = "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]";
const KEY_RULE: &str = "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character";
const KEY_EXAMPLES: &str = "(e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is";
/// Maximum length of a value and of the name in a key.
const PART_MAX: usize = 63;
/// Maximum length of the prefix of a key.
const PREFIX_MAX: usize = 253;

/// Classes of bytes: the ends of a DNS label, all of its bytes, the ends of a name, and all of its bytes.
const LOWER: u8 = 1;
const LABEL: u8 = 2;
const ALPHANUMERIC: u8 = 4;
const NAME: u8 = 8;

static CLASSES: [u8; 256] = {
    let mut classes = [0; 256];
    let mut byte = 0u8;

    while byte.is_ascii() {
        classes[byte as usize] = match byte {
            b'a'..=b'z' | b'0'..=b'9' => LOWER | LABEL | ALPHANUMERIC | NAME,
            b'A'..=b'Z' => ALPHANUMERIC | NAME,
            b'-' => LABEL | NAME,
            b'_' | b'.' => NAME,
            _ => 0,
        };

        byte += 1;
    }

    classes
};

/// Returns the errors of a label key, which are none if it is valid.
#[inline]
pub fn key_problems(key: &str) -> Vec<String> {
    if is_key(key) {
        Vec::new()
    } else {
        describe_key(key)
    }
}

fn is_key(key: &str) -> bool {
    let name = match key
        .bytes()
        .rposition(|byte| CLASSES[usize::from(byte)] & NAME == 0)
    {
        None => key,
        Some(slash)
            if key.as_bytes()[slash] == b'/' && slash <= PREFIX_MAX && is_subdomain(&key[..slash]) =>
        {
            &key[slash + 1..]
        }
        Some(_) => return false,
    };

    name.len() <= PART_MAX && has_ends(name, ALPHANUMERIC)
}

#[cold]
fn describe_key(key: &str) -> Vec<String> {
    let mut problems = Vec::new();

    let name = match key.split_once('/') {
        None => key,
        Some((_, name)) if name.contains('/') => {
            return vec![format!(
                "a valid label key {KEY_RULE} {KEY_EXAMPLES} '{KEY_REGEX}') with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')"
            )];
        }
        Some(("", name)) => {
            problems.push("prefix part must be non-empty".to_owned());
            name
        }
        Some((prefix, name)) => {
            problems.extend(
                subdomain_problems(prefix)
                    .into_iter()
                    .map(|problem| format!("prefix part {problem}")),
            );

            name
        }
    };

    if name.is_empty() {
        problems.push("name part must be non-empty".to_owned());
    } else if name.len() > PART_MAX {
        problems.push(format!("name part {}", too_long(PART_MAX)));
    }

    if !is_name(name) {
        problems.push(format!("name part {KEY_RULE} {KEY_EXAMPLES} '{KEY_REGEX}')"));
    }

    problems
}

/// Returns the errors of a label value, which are none if it is valid.
pub fn value_problems(value: &str) -> Vec<String> {
    let mut problems = Vec::new();

    if value.len() > PART_MAX {
        problems.push(too_long(PART_MAX));
    }

    if !value.is_empty() && !is_name(value) {
        problems.push(format!(
            "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for validation is '({KEY_REGEX})?')"
        ));
    }

    problems
}

/// Returns the errors of a lower-case DNS subdomain, which are none if it is valid.
pub fn subdomain_problems(name: &str) -> Vec<String> {
    let mut problems = Vec::new();

    if name.len() > PREFIX_MAX {
        problems.push(too_long(PREFIX_MAX));
    }

    if !is_subdomain(name) {
        problems.push(
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')"
                .to_owned(),
        );
    }

    problems
}

fn too_long(bytes: usize) -> String {
    format!("must be no more than {bytes} bytes")
}

fn is_name(name: &str) -> bool {
    has_ends(name, ALPHANUMERIC) && consists_of(name, NAME)
}

/// Whether a text has the syntax of a lower-case DNS label. Its length is not checked.
pub fn is_dns_label(label: &str) -> bool {
    has_ends(label, LOWER) && consists_of(label, LABEL)
}

/// Whether a text consists of DNS labels with dots between them. Its length is not checked.
pub fn is_subdomain(name: &str) -> bool {
    let bytes = name.as_bytes();
    let is_lower = |at: usize| CLASSES[usize::from(bytes[at])] & LOWER != 0;

    let fits = |(at, byte): (usize, &u8)| {
        CLASSES[usize::from(*byte)] & LABEL != 0 || (*byte == b'.' && is_lower(at - 1) && is_lower(at + 1))
    };

    // A dot has two neighbours, because the ends are checked first.
    has_ends(name, LOWER) && bytes.iter().enumerate().all(fits)
}

fn has_ends(text: &str, class: u8) -> bool {
    let ends = text.bytes().next().zip(text.bytes().next_back());
    ends.is_some_and(|(first, last)| CLASSES[usize::from(first)] & CLASSES[usize::from(last)] & class != 0)
}

fn consists_of(text: &str, class: u8) -> bool {
    text.bytes()
        .fold(class, |common, byte| common & CLASSES[usize::from(byte)])
        != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tables_accept_what_the_plain_rules_accept() {
        let is_plain = |text: &str, end: fn(char) -> bool, inner: &str| {
            text.starts_with(end) && text.ends_with(end) && text.chars().all(|c| end(c) || inner.contains(c))
        };

        let is_label = |text: &str| is_plain(text, |c| c.is_ascii_lowercase() || c.is_ascii_digit(), "-");
        let alphabet = ['a', 'Z', '0', '-', '_', '.', '/', 'é'];

        let text = |number: usize, length: usize| {
            (0..length)
                .map(|at| alphabet[(number >> (3 * at)) & 7])
                .collect::<String>()
        };

        let short = (0..=5).flat_map(|length| (0..1 << (3 * length)).map(move |number| text(number, length)));

        let long = [(253, 63), (254, 63), (253, 64)]
            .map(|(prefix, name)| format!("{}/{}", "a".repeat(prefix), "b".repeat(name)));

        for text in short
            .chain(long)
            .chain((0..=127u8).map(|byte| format!("a{}a", char::from(byte))))
        {
            assert_eq!(is_dns_label(&text), is_label(&text), "{text}");
            assert_eq!(is_subdomain(&text), text.split('.').all(is_label), "{text}");

            assert_eq!(
                is_name(&text),
                is_plain(&text, |c| c.is_ascii_alphanumeric(), "-_."),
                "{text}"
            );

            assert_eq!(is_key(&text), describe_key(&text).is_empty(), "{text}");
        }
    }
}
