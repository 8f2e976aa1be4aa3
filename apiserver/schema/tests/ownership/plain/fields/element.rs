//! Path elements in the format of `managedFields`: `f:name`, `k:{"name":"a"}`, `v:"x"`, `i:3`.

use std::borrow::Cow;
use std::cmp::Ordering;

use schema::ListKind;
use schema::{Field, List, Shape};
use schema::{Object, Tree, decode};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a path element: {0:?}")]
pub struct FieldsError(pub String);

pub(super) fn field(name: &str) -> Box<str> {
    ["f:", name].concat().into()
}

pub(super) fn item(list: &List, item: &Tree) -> Option<Box<str>> {
    match &list.kind {
        ListKind::Atomic => None,
        ListKind::Set if matches!(item, Tree::Null | Tree::Array(_) | Tree::Object(_)) => None,
        ListKind::Set => Some(format!("v:{}", json(item)).into()),
        ListKind::Map(keys) => keyed(list, keys, item.as_object()?),
    }
}

fn keyed(list: &List, keys: &[Box<str>], item: &Object) -> Option<Box<str>> {
    let form = list.item.as_struct();
    let default = |key: &str| form.and_then(|form| form.field(key)).and_then(published_default);
    let mut pairs: Vec<(&str, Cow<'_, Tree>)> = keys
        .iter()
        .filter_map(|key| Some((&**key, item.get(key).map(Cow::Borrowed).or_else(|| default(key))?)))
        .collect();
    pairs.sort_unstable_by_key(|(key, _)| *key);
    if pairs.is_empty() {
        return None;
    }
    let pairs: Vec<String> = pairs
        .into_iter()
        .map(|(key, value)| format!("{}:{}", json(&Tree::from(key)), json(&value)))
        .collect();
    Some(format!("k:{{{}}}", pairs.join(",")).into())
}

fn published_default(field: &Field) -> Option<Cow<'_, Tree>> {
    let scalar = matches!(field.child.shape, Shape::String | Shape::Integer { .. } | Shape::Boolean);
    let zero = || (scalar && !field.omission.omit_empty).then(|| Cow::Owned(decode::zero(&field.child)));
    field.default.as_ref().map(Cow::Borrowed).or_else(zero)
}

pub(super) struct Rank(u8, Tree);

impl Rank {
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

fn pairs_order(a: &Object, b: &Object) -> Ordering {
    let pairs = a.iter().zip(b).map(|((a_key, a_value), (b_key, b_value))| {
        a_key.cmp(b_key).then_with(|| value_order(a_value, b_value))
    });
    pairs.fold(Ordering::Equal, Ordering::then).then(a.len().cmp(&b.len()))
}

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

pub(super) fn canonical(text: &str) -> Result<Option<Box<str>>, FieldsError> {
    let refused = || FieldsError(text.to_owned());
    let (kind, rest) = text.split_once(':').filter(|(kind, _)| kind.len() == 1).ok_or_else(refused)?;
    let read = || decode::json(rest.as_bytes()).map(|(tree, _)| tree).map_err(|_| refused());
    Ok(match kind {
        "f" => Some(text.into()),
        "i" => Some(format!("i:{}", rest.parse::<i64>().map_err(|_| refused())?).into()),
        "v" => Some(format!("v:{}", json(&read()?)).into()),
        "k" => Some(format!("k:{}", json(&read().ok().filter(Tree::is_object).ok_or_else(refused)?)).into()),
        _ => None,
    })
}

pub(super) fn describe(element: &str) -> String {
    match element.split_once(':') {
        Some(("f", name)) => format!(".{name}"),
        Some(("v", value)) => format!("[={}]", shown(value)),
        Some(("k", keys)) => {
            let keys: Object = serde_json::from_str(keys).unwrap_or_default();
            let pairs: Vec<String> =
                keys.iter().map(|(key, value)| format!("{key}={}", value_shown(value))).collect();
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
        Tree::String(text) => schema::go::quote(text),
        other => other.to_string(),
    }
}
