//! Path elements in the format of `managedFields`: `f:name`, `k:{"name":"a"}`, `v:"x"`, `i:3`.
//!
//! Elements are stored as text, which can be compared, sorted and printed without a conversion.

use std::borrow::Cow;
use std::cmp::Ordering;

use crate::list_kind::ListKind;
use crate::node::{ListSchema, SchemaShape, StructField};
use crate::{JsonObject, Tree, decode, double};

/// Room for the element of a usual item.
const ITEM_BYTES: usize = 48;

/// A key in `fieldsV1` that is not a path element, or whose value is not an object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a path element: {0:?}")]
pub struct FieldsError(pub String);

/// Returns the element for an item of a list that is not atomic. Returns `None` if the item has no identity: an item of
/// a keyed list without any of the keys, or an item of a set that is not a scalar.
pub(super) fn item(list: &ListSchema, item: &Tree) -> Option<String> {
    let mut element = String::with_capacity(ITEM_BYTES);
    write_item(list, item, &mut element);
    (!element.is_empty()).then_some(element)
}

/// Returns the items that have an identity, with their elements, which are kept in `text`.
pub(super) fn named<'t, 'a>(
    list: &ListSchema,
    items: &'a [Tree],
    text: &'t mut String,
) -> Vec<(&'t str, &'a Tree)> {
    text.reserve(items.len() * ITEM_BYTES);
    let mut places = Vec::with_capacity(items.len());

    for item in items {
        let start = text.len();
        write_item(list, item, text);

        if text.len() > start {
            places.push((start..text.len(), item));
        }
    }

    let text = text.as_str();

    places
        .into_iter()
        .map(|(place, item)| (&text[place], item))
        .collect()
}

/// Sorts the result of [`named`] in the order of a set. Items with the same identity keep their order.
pub(super) fn sort(items: &mut [(&str, &Tree)]) {
    items.sort_by(|a, b| a.0.cmp(b.0));
}

/// Appends the element of an item, if it has an identity.
fn write_item(list: &ListSchema, item: &Tree, out: &mut String) {
    match (&list.kind, item) {
        (ListKind::Set, Tree::Bool(_) | Tree::Number(_) | Tree::String(_)) => {
            out.push_str("v:");
            write_value(item, out);
        }
        (ListKind::Map(keys), Tree::Object(item)) => write_keyed(list, keys, item, out),
        _ => {}
    }
}

/// Missing keys get their default value. Keys without a default are left out, which results in a different identity.
fn write_keyed(list: &ListSchema, keys: &[Box<str>], item: &JsonObject, out: &mut String) {
    let default = |key: &str| list.item.as_struct()?.field(key).and_then(published_default);

    if !keys.is_sorted() {
        let mut sorted = keys.to_vec();
        sorted.sort_unstable();
        return write_keyed(list, &sorted, item, out);
    }

    let start = out.len();

    for key in keys {
        let Some(value) = item.get(key).map(Cow::Borrowed).or_else(|| default(key)) else {
            continue;
        };

        out.push_str(if out.len() == start { "k:{" } else { "," });
        write_text(key, out);
        out.push(':');
        write_value(&value, out);
    }

    if out.len() > start {
        out.push('}');
    }
}

/// Appends what [`json`] returns.
fn write_value(value: &Tree, out: &mut String) {
    fn write_digits(number: u64, out: &mut String) {
        if number > 9 {
            write_digits(number / 10, out);
        }

        out.push(char::from(b'0' + (number % 10) as u8));
    }

    match (value, value.as_u64()) {
        (Tree::String(text), _) => write_text(text, out),
        (_, Some(number)) => write_digits(number, out),
        _ => out.push_str(&json(value)),
    }
}

fn write_text(text: &str, out: &mut String) {
    if text.bytes().all(is_plain) {
        out.push('"');
        out.push_str(text);
        out.push('"');
    } else {
        out.push_str(&json(&text.into()));
    }
}

/// Returns whether a byte of a string is an ASCII character that Go does not escape.
#[inline]
fn is_plain(byte: u8) -> bool {
    const PLAIN: [bool; 256] = {
        let mut table = [false; 256];
        let mut byte = b' ';

        while byte <= b'~' {
            table[byte as usize] = !matches!(byte, b'"' | b'\\' | b'<' | b'>' | b'&');
            byte += 1;
        }

        table
    };

    PLAIN[usize::from(byte)]
}

/// Returns whether an element names an item by plain strings and small whole numbers only, and is in canonical form.
pub(super) fn is_plain_item(element: &str) -> bool {
    /// Splits off the content of a plain string.
    fn string(text: &[u8]) -> Option<(&[u8], &[u8])> {
        let text = text.strip_prefix(b"\"")?;
        let (content, rest) = text.split_at(text.iter().position(|byte| !is_plain(*byte))?);
        Some((content, rest.strip_prefix(b"\"")?))
    }

    fn after_value(text: &[u8]) -> Option<&[u8]> {
        match text.iter().take_while(|byte| byte.is_ascii_digit()).count() {
            0 => string(text).map(|(_, rest)| rest),
            digits => (digits == 1 || (digits < 16 && text[0] != b'0')).then(|| &text[digits..]),
        }
    }

    fn after_pairs(mut text: &[u8]) -> Option<&[u8]> {
        let mut previous = None;

        loop {
            let (key, rest) = string(text).filter(|(key, _)| previous < Some(*key))?;
            previous = Some(key);

            match after_value(rest.strip_prefix(b":")?)? {
                [b',', rest @ ..] => text = rest,
                rest => return rest.strip_prefix(b"}"),
            }
        }
    }

    let rest = match element.as_bytes() {
        [b'v', b':', value @ ..] => after_value(value),
        [b'k', b':', b'{', pairs @ ..] => after_pairs(pairs),
        _ => None,
    };

    rest.is_some_and(<[u8]>::is_empty)
}

/// Returns the default in the published schema: a static default, or Go's zero value for a scalar that is always
/// printed.
fn published_default(field: &StructField) -> Option<Cow<'_, Tree>> {
    let scalar = matches!(
        field.child.shape,
        SchemaShape::String | SchemaShape::Integer { .. } | SchemaShape::Boolean
    );

    let zero = || (scalar && !field.omission.omit_empty).then(|| Cow::Owned(decode::zero(&field.child)));
    field.default.as_ref().map(Cow::Borrowed).or_else(zero)
}

/// The place of an element in upstream's order: fields, then keyed items, then items of sets, each by their content.
pub(super) struct ElementOrder(u8, Tree);

impl ElementOrder {
    pub(super) fn of(element: &str) -> Self {
        let value = |text: &str| serde_json::from_str(text).unwrap_or_default();

        match element.split_at_checked(2) {
            Some(("f:", name)) => Self(0, name.into()),
            Some(("k:", keys)) => Self(1, value(keys)),
            Some(("v:", item)) => Self(2, value(item)),
            _ => Self(3, Tree::Null),
        }
    }

    pub(super) fn order(&self, other: &Self) -> Ordering {
        self.0.cmp(&other.0).then_with(|| match (&self.1, &other.1) {
            (Tree::Object(a), Tree::Object(b)) if self.0 == 1 => pairs_order(a, b),
            (a, b) => value_order(a, b),
        })
    }
}

fn pairs_order(a: &JsonObject, b: &JsonObject) -> Ordering {
    let pairs = a.iter().zip(b).map(|((a_key, a_value), (b_key, b_value))| {
        a_key.cmp(b_key).then_with(|| value_order(a_value, b_value))
    });

    pairs
        .fold(Ordering::Equal, Ordering::then)
        .then(a.len().cmp(&b.len()))
}

/// Compares two values: numbers come before strings, and strings before booleans.
fn value_order(a: &Tree, b: &Tree) -> Ordering {
    let rank = |value: &Tree| match value {
        Tree::Number(_) => 0,
        Tree::String(_) => 1,
        Tree::Bool(_) => 2,
        _ => 3,
    };

    match (a, b) {
        (Tree::Number(a), Tree::Number(b)) => a.as_f64().partial_cmp(&b.as_f64()).unwrap_or(Ordering::Equal),
        (Tree::String(a), Tree::String(b)) => a.cmp(b),
        (Tree::Bool(a), Tree::Bool(b)) => a.cmp(b),
        _ => rank(a).cmp(&rank(b)),
    }
}

/// Formats JSON like Go: without spaces, and with the characters escaped that are special in HTML.
pub(super) fn json(tree: &Tree) -> String {
    let text = tree.to_string();

    if !text.contains(['<', '>', '&', '\u{2028}', '\u{2029}']) {
        return text;
    }

    let mut out = String::with_capacity(text.len() + 16);

    for character in text.chars() {
        match character {
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                out.push_str(&format!("\\u{:04x}", character as u32))
            }
            other => out.push(other),
        }
    }

    out
}

/// Converts an element sent by a client to its canonical form. `None` for an element of an unknown type, which a later
/// version of Kubernetes may define.
pub(super) fn canonical(text: &str) -> Result<Option<Cow<'_, str>>, FieldsError> {
    if text.starts_with("f:") || is_plain_item(text) {
        return Ok(Some(text.into()));
    }

    let refused = || FieldsError(text.to_owned());

    let (kind, rest) = text
        .split_once(':')
        .filter(|(kind, _)| kind.len() == 1)
        .ok_or_else(refused)?;

    let read = || {
        decode::json(rest.as_bytes())
            .map(|(tree, _)| double::normal(&tree))
            .map_err(|_| refused())
    };

    Ok(match kind {
        "i" => Some(format!("i:{}", rest.parse::<i64>().map_err(|_| refused())?).into()),
        "v" => Some(format!("v:{}", json(&read()?)).into()),
        "k" => Some(
            format!(
                "k:{}",
                json(&read().ok().filter(Tree::is_object).ok_or_else(refused)?)
            )
            .into(),
        ),
        _ => None,
    })
}

/// Formats an element for conflict messages: `.image`, `[name="a"]`, `[="x"]`, `[3]`.
pub(super) fn describe(element: &str) -> String {
    match element.split_once(':') {
        Some(("f", name)) => format!(".{name}"),
        Some(("v", value)) => format!("[={}]", shown(value)),
        Some(("k", keys)) => {
            let keys: JsonObject = serde_json::from_str(keys).unwrap_or_default();

            let pairs: Vec<String> = keys
                .iter()
                .map(|(key, value)| format!("{key}={}", value_shown(value)))
                .collect();

            format!("[{}]", pairs.join(","))
        }
        Some((_, rest)) => format!("[{rest}]"),
        None => element.to_owned(),
    }
}

fn shown(value: &str) -> String {
    serde_json::from_str(value).map_or_else(|_| value.to_owned(), |value| value_shown(&value))
}

fn value_shown(value: &Tree) -> String {
    match value {
        Tree::String(text) => crate::go::quote(text),
        other => other.to_string(),
    }
}
