//! A YAML parser with upstream's rules: scalars of version 1.1, string keys, one document, and the errors of Go's
//! parser.
//!
//! An unquoted `y` is a boolean, `0777` is octal, timestamps remain text, and keys that are numbers or booleans become
//! strings.
//!
//! Upstream: `sigs.k8s.io/yaml`, `go.yaml.in/yaml/v2`.

pub(super) mod file;

use std::collections::HashMap;

use granit_parser::{ErrorKind, Event, Marker, Options, Parser, ScalarStyle, ScanError, Span, Tag};

use super::scan::StrictErrors;
use crate::budget::{self, DOCUMENT, GROWTH, PATH_BYTES_MAX, TreeBudget, TreeLimitError};
use crate::{JsonObject, Tree};

/// What upstream writes before the duplicate keys.
pub(super) const DUPLICATES: &str = "yaml: unmarshal errors:\n";
const EXCESSIVE_ALIASING: &str = "yaml: document contains excessive aliasing";

/// Reads the first document. The list contains at most one error, which covers all duplicate keys.
pub(super) fn read(bytes: &[u8]) -> Result<(Tree, Vec<String>), String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "yaml: invalid leading UTF-8 octet".to_owned())?;
    let mut reader = YamlReader::new(text, YamlNumbers::Resolved);
    let tree = reader.document()?;
    let complaint = format!("{DUPLICATES}{}", reader.duplicates.texts.join("\n"));

    Ok((
        tree,
        if reader.duplicates.texts.is_empty() {
            Vec::new()
        } else {
            vec![complaint]
        },
    ))
}

/// What becomes of an unquoted scalar that looks like a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum YamlNumbers {
    /// A number, as in upstream: `010` is 8, and `1.10` is 1.1.
    Resolved,
    /// The text as it is written, for settings that are parsed like the arguments of a command.
    AsText,
}

fn parser(text: &str) -> Parser<'_, granit_parser::StrInput<'_>> {
    let mut options = Options::default();

    // Another crate in the build may enable the parser's support for comments, which has a limit.
    options.set_emit_comments(false);

    Parser::new_from_str_with_options(text.strip_prefix('\u{feff}').unwrap_or(text), options)
}

struct YamlReader<'a> {
    parser: Parser<'a, granit_parser::StrInput<'a>>,
    /// The values with an anchor; `None` for one that is too large to keep, which is an error only if an alias names it.
    anchors: HashMap<usize, Option<Tree>>,
    /// Limits the result, the copies in `anchors`, and the part of the result that comes from aliases.
    document: TreeBudget,
    anchored: TreeBudget,
    aliased: TreeBudget,
    depth: usize,
    duplicates: StrictErrors,
    numbers: YamlNumbers,
    /// The line of the syntax error that ended the reading.
    error_line: Option<usize>,
}

impl<'a> YamlReader<'a> {
    fn new(text: &'a str, numbers: YamlNumbers) -> Self {
        Self {
            parser: parser(text),
            anchors: HashMap::new(),
            document: TreeBudget::new(DOCUMENT),
            anchored: TreeBudget::new(GROWTH),
            aliased: TreeBudget::new(GROWTH),
            depth: 0,
            duplicates: StrictErrors::default(),
            numbers,
            error_line: None,
        }
    }

    fn next(&mut self) -> Result<(Event<'a>, Span), String> {
        loop {
            match self.parser.next_event() {
                None => return Ok((Event::stream_end(), Span::empty(Marker::new(0, 1, 0)))),
                Some(Err(error)) => {
                    self.error_line = Some(error.marker().line());
                    return Err(go_message(&error));
                }
                Some(Ok((
                    Event::StreamStart { .. } | Event::DocumentStart { .. } | Event::Anchor { .. },
                    _,
                ))) => {}
                Some(Ok(event)) => return Ok(event),
            }
        }
    }

    fn document(&mut self) -> Result<Tree, String> {
        match self.next()? {
            (Event::StreamEnd { .. } | Event::DocumentEnd { .. }, _) => Ok(Tree::Null),
            (event, _) => self.value(event),
        }
    }

    fn value(&mut self, event: Event<'a>) -> Result<Tree, String> {
        match event {
            Event::Scalar {
                value: text,
                style,
                anchor_id: anchor,
                tag,
                ..
            } => {
                self.document.scalar(self.depth, text.len()).map_err(too_large)?;

                let tree = match scalar(&text, style, tag.as_deref()) {
                    Tree::Number(_) if self.numbers == YamlNumbers::AsText => Tree::String(text.to_string()),
                    other => other,
                };

                Ok(self.anchored(anchor, tree))
            }
            Event::Alias {
                anchor_id: anchor, ..
            } => self.alias(anchor),
            Event::SequenceStart {
                anchor_id: anchor, ..
            } => {
                self.deeper()?;
                let items = self.sequence()?;
                self.depth -= 1;
                Ok(self.anchored(anchor, items))
            }
            Event::MappingStart {
                anchor_id: anchor, ..
            } => {
                self.deeper()?;
                let object = self.mapping()?;
                self.depth -= 1;
                Ok(self.anchored(anchor, object))
            }
            _ => Err("yaml: did not find expected node content".to_owned()),
        }
    }

    fn deeper(&mut self) -> Result<(), String> {
        self.document.container(self.depth).map_err(too_large)?;
        self.depth += 1;
        Ok(())
    }

    fn anchored(&mut self, anchor: usize, tree: Tree) -> Tree {
        if anchor != 0 {
            self.anchors
                .insert(anchor, self.anchored.tree(&tree, 0).is_ok().then(|| tree.clone()));
        }

        tree
    }

    fn alias(&mut self, anchor: usize) -> Result<Tree, String> {
        let tree = self
            .anchors
            .get(&anchor)
            .ok_or_else(|| "yaml: anchor value contains itself".to_owned())?;

        let tree = tree.as_ref().ok_or(EXCESSIVE_ALIASING)?;

        self.aliased
            .tree(tree, 0)
            .map_err(|excess| format!("{EXCESSIVE_ALIASING}: its aliases add {excess}"))?;

        self.document.tree(tree, self.depth).map_err(too_large)?;
        Ok(tree.clone())
    }

    fn sequence(&mut self) -> Result<Tree, String> {
        let mut items = Vec::new();

        loop {
            match self.next()? {
                (Event::SequenceEnd { .. }, _) => return Ok(Tree::Array(items)),
                (event, _) => items.push(self.value(event)?),
            }
        }
    }

    fn mapping(&mut self) -> Result<Tree, String> {
        let mut object = JsonObject::new();
        let mut merged = JsonObject::new();

        loop {
            let (event, _) = self.next()?;

            if matches!(event, Event::MappingEnd { .. }) {
                break;
            }

            let merge = matches!(&event, Event::Scalar { value, style: ScalarStyle::Plain { .. }, tag: None, .. } if value == "<<");

            // A key is no value of the result.
            let key = match event {
                Event::Scalar {
                    value: text,
                    style,
                    anchor_id: anchor,
                    tag,
                    ..
                } => self.anchored(anchor, scalar(&text, style, tag.as_deref())),
                other => self.value(other)?,
            };

            let (event, span) = self.next()?;
            let value = self.value(event)?;

            if merge {
                merge_into(&mut merged, value)?;
                continue;
            }

            let key = key_text(key)?;
            self.document.key(&key, object.len()).map_err(too_large)?;

            if object.contains_key(&key) {
                let line = span.start.line();
                let key = budget::abridged(&key, PATH_BYTES_MAX);

                self.duplicates
                    .report(|| format!("  line {line}: key {} already set in map", crate::go::quote(&key)));
            }

            object.insert(key, value);
        }

        for (key, value) in merged {
            object.entry(key).or_insert(value);
        }

        Ok(Tree::Object(object))
    }
}

fn merge_into(merged: &mut JsonObject, value: Tree) -> Result<(), String> {
    match value {
        Tree::Object(object) => {
            for (key, value) in object {
                merged.entry(key).or_insert(value);
            }

            Ok(())
        }
        Tree::Array(items) => items.into_iter().try_for_each(|item| match item {
            item @ Tree::Object(_) => merge_into(merged, item),
            _ => Err("yaml: map merge requires map or sequence of maps as the value".to_owned()),
        }),
        _ => Err("yaml: map merge requires map or sequence of maps as the value".to_owned()),
    }
}

fn key_text(key: Tree) -> Result<String, String> {
    match key {
        Tree::String(text) => Ok(text),
        Tree::Number(number) => Ok(number.to_string()),
        Tree::Bool(flag) => Ok(flag.to_string()),
        Tree::Null => Ok("null".to_owned()),
        Tree::Array(_) | Tree::Object(_) => Err("yaml: invalid map key".to_owned()),
    }
}

fn too_large(excess: TreeLimitError) -> String {
    match excess {
        TreeLimitError::Depth(depth) => format!("yaml: exceeded max depth of {depth}"),
        other => format!("yaml: the document has {other}"),
    }
}

fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Tree {
    let tagged = tag.and_then(Tag::core_suffix);

    match tagged {
        Some("str") => Tree::String(text.to_owned()),
        Some(_) => plain(text),
        None if matches!(style, ScalarStyle::Plain { .. }) => plain(text),
        None => Tree::String(text.to_owned()),
    }
}

/// Resolves an unquoted scalar with the rules of YAML 1.1.
fn plain(text: &str) -> Tree {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Tree::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            return Tree::Bool(true);
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            return Tree::Bool(false);
        }
        _ => {}
    }

    let first = text.as_bytes()[0];

    if !(first.is_ascii_digit() || matches!(first, b'+' | b'-' | b'.')) {
        return Tree::String(text.to_owned());
    }

    number(text).unwrap_or_else(|| Tree::String(text.to_owned()))
}

fn number(text: &str) -> Option<Tree> {
    let bare = text.replace('_', "");

    if let Some(tree) = integer(&bare) {
        return Some(tree);
    }

    is_float(&bare)
        .then(|| bare.parse::<f64>().ok())
        .flatten()
        .map(Tree::from)
}

fn integer(text: &str) -> Option<Tree> {
    let (negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };

    if digits.is_empty() || digits.starts_with(['+', '-']) {
        return None;
    }

    let (radix, digits) = match digits.get(..2) {
        Some("0x" | "0X") => (16, &digits[2..]),
        Some("0b" | "0B") => (2, &digits[2..]),
        Some("0o" | "0O") => (8, &digits[2..]),
        _ if digits.len() > 1 && digits.starts_with('0') => (8, &digits[1..]),
        _ => (10, digits),
    };

    let value = u64::from_str_radix(digits, radix).ok()?;

    if !negative {
        return Some(i64::try_from(value).map_or_else(|_| value.into(), Tree::from));
    }

    let value = -i128::from(value);
    i64::try_from(value).ok().map(Tree::from)
}

/// `[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?`
fn is_float(text: &str) -> bool {
    let rest = text.strip_prefix(['+', '-']).unwrap_or(text);

    let (mantissa, exponent) = match rest.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (
            mantissa,
            Some(exponent.strip_prefix(['+', '-']).unwrap_or(exponent)),
        ),
        None => (rest, None),
    };

    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let mantissa_fits = digits(whole) && digits(fraction) && !(whole.is_empty() && fraction.is_empty());
    mantissa_fits && exponent.is_none_or(|exponent| !exponent.is_empty() && digits(exponent))
}

/// Returns Go's message for a syntax error. Line numbers start with one, and the first line is never mentioned.
fn go_message(error: &ScanError) -> String {
    let text = match error.kind() {
        ErrorKind::InvalidIndentation | ErrorKind::MappingValueNotAllowed => {
            "mapping values are not allowed in this context".to_owned()
        }
        _ => {
            let info = error.info();

            if info.contains("tab") {
                "found character that cannot start any token".to_owned()
            } else {
                info
            }
        }
    };

    match error.marker().line() {
        0 | 1 => format!("yaml: {text}"),
        line => format!("yaml: line {line}: {text}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn comments_are_ignored() {
        let text = format!("{}a: 1 # one\n# two\nb: 2\n", "# licence\n".repeat(200));
        assert_eq!(read(text.as_bytes()), Ok((json!({"a": 1, "b": 2}), Vec::new())));
    }

    #[test]
    fn scalars_follow_version_1_1() {
        let check = |text: &str, expected: Tree| {
            assert_eq!(
                read(text.as_bytes()).map(|(tree, _)| tree),
                Ok(json!({ "a": expected })),
                "{text}"
            );
        };

        check("a: y", json!(true));
        check("a: off", json!(false));
        check("a: 'y'", json!("y"));
        check("a: !!str y", json!("y"));
        check("a: 0777", json!(511));
        check("a: 0x1f", json!(31));
        check("a: 1_000", json!(1000));
        check("a: 1.5", json!(1.5));
        check("a: 1e3", json!(1000.0));
        check("a: 1.2.3", json!("1.2.3"));
        check("a: 2025-01-31", json!("2025-01-31"));
        check("a: ~", json!(null));
        check("a:", json!(null));
        check("a: +", json!("+"));
        check("a: [1, {b: no}]", json!([1, {"b": false}]));
        check("a: |\n  x\n  y\n", json!("x\ny\n"));
    }

    #[test]
    fn anchors_merge_keys_and_other_keys() {
        let check = |text: &str, expected: Tree| {
            assert_eq!(
                read(text.as_bytes()).map(|(tree, _)| tree),
                Ok(expected),
                "{text}"
            )
        };

        check("a: &x {b: 1}\nc: *x\n", json!({"a": {"b": 1}, "c": {"b": 1}}));

        check(
            "a: &x {b: 1, c: 2}\nd:\n  <<: *x\n  c: 3\n",
            json!({"a": {"b": 1, "c": 2}, "d": {"b": 1, "c": 3}}),
        );

        check("1: a\ntrue: b\n", json!({"1": "a", "true": "b"}));
        check("", json!(null));
        check("a: 1\n---\nb: 2\n", json!({"a": 1}));
    }

    #[test]
    fn errors_and_duplicate_keys_contain_the_line() {
        let check = |text: &str, expected: &str| {
            let got =
                read(text.as_bytes()).map_or_else(|error| error, |(_, complaints)| complaints.join(";"));

            assert_eq!(got, expected, "{text:?}");
        };

        check(
            "a: b\n  c: [\n",
            "yaml: line 2: mapping values are not allowed in this context",
        );

        check(
            "metadata:\n\tname: y\n",
            "yaml: line 2: found character that cannot start any token",
        );

        check(
            "a:\n  k: 1\n  k: 2\n",
            "yaml: unmarshal errors:\n  line 3: key \"k\" already set in map",
        );
    }
}
