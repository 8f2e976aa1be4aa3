//! Builds a tree from a text. What this crate has printed takes the short way through its own parser, and `serde_json` parses the rest.
//!
//! With a parser of `serde`, the members of all open maps wait on one stack, so that each map is allocated once, in its size.

use std::fmt;

use bytes::Bytes;
use serde::de::{Deserialize, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::outline::{check, trust};
use crate::value::map::MapMember;
use crate::value::map::lazy::{lazy_tree, whole_tree};
use crate::{JsonKey, Map, Value};

/// The levels that `serde_json` reads.
const DEPTH_MAX: usize = 127;
/// The levels of a text that the caller has printed. It may put a few around a tree, and check the depth afterwards.
const PRINTED_DEPTH_MAX: usize = 4 * DEPTH_MAX;

/// Parses JSON with up to 127 levels.
///
/// # Errors
/// The text is not JSON, or has more levels.
pub fn parse(text: &[u8]) -> serde_json::Result<Value> {
    // One check of the whole text is faster than one for each string.
    let text = std::str::from_utf8(text).map_err(Error::custom)?;

    check(text, DEPTH_MAX).map_or_else(
        || serde_json::from_str(text),
        |(spans, _)| Ok(whole_tree(text, &spans)),
    )
}

/// Like [`parse`], but a map that is in the form in which it would be printed keeps its text, and parses its members at the first
/// access. Each such map keeps the whole text in memory. The text is copied if it has other owners.
///
/// # Errors
/// Those of [`parse`]. The whole text is checked at once.
pub fn parse_lazily(text: Bytes) -> serde_json::Result<Value> {
    parse_checked(text).map(|(tree, _)| tree)
}

/// Like [`parse_lazily`]. It also returns whether [`parse_printed`] can read the same text.
///
/// # Errors
/// Those of [`parse`].
pub fn parse_checked(text: Bytes) -> serde_json::Result<(Value, bool)> {
    parse_within(text, DEPTH_MAX)
}

fn parse_within(text: Bytes, depth_max: usize) -> serde_json::Result<(Value, bool)> {
    let text = String::from_utf8(text.into()).map_err(Error::custom)?;

    let Some((spans, outline)) = check(&text, depth_max) else {
        return Ok((serde_json::from_str(&text)?, false));
    };

    let is_printed = spans.iter().skip(1).all(|span| span.count > 0);
    Ok((lazy_tree(text, spans, outline), is_printed))
}

/// Like [`parse_lazily`], without a check. The text must be what a [`JsonPrinter`](crate::Printer) has written, without a negative
/// zero. Only the keys of the outermost map may be in any order. Any other text gives a wrong tree or a panic.
pub fn parse_printed(text: Bytes) -> Value {
    let text = String::from_utf8(text.into()).expect("a printer writes UTF-8");
    let (mut spans, outline) = trust(&text);

    if let Some(outermost) = spans.first_mut().filter(|_| text.starts_with('{')) {
        outermost.count = 0;
    }

    debug_assert!(check(&text, PRINTED_DEPTH_MAX).is_some_and(|(own, _)| own.get(1..) == spans.get(1..)));
    lazy_tree(text, spans, outline)
}

impl Map {
    /// [`parse_lazily`] for a text that is known to be a map.
    ///
    /// # Panics
    /// The text is not the JSON of a map, or has more than 500 levels.
    pub fn from_text(text: Bytes) -> Self {
        match parse_within(text, PRINTED_DEPTH_MAX) {
            Ok((Value::Object(members), _)) => members,
            other => panic!("the text is no map: {:?}", other.err()),
        }
    }

    /// [`parse_printed`] for a map in which all keys ascend.
    pub fn from_printed(text: Bytes) -> Self {
        let text = String::from_utf8(text.into()).expect("a printer writes UTF-8");
        let (spans, outline) = trust(&text);
        debug_assert!(check(&text, PRINTED_DEPTH_MAX).is_some_and(|(own, _)| own == spans));

        let Value::Object(members) = lazy_tree(text, spans, outline) else {
            panic!("the text is no map")
        };

        members
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        ValueVisitor(&mut Vec::new()).deserialize(source)
    }
}

impl<'de> Deserialize<'de> for Map {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        match Value::deserialize(source)? {
            Value::Object(members) => Ok(members),
            _ => Err(Error::custom("invalid type: expected a map")),
        }
    }
}

struct ValueVisitor<'a>(&'a mut Vec<MapMember>);

impl<'de> DeserializeSeed<'de> for ValueVisitor<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<Value, D::Error> {
        source.deserialize_any(self)
    }
}

macro_rules! scalars {
    ($($method:ident: $scalar:ty),*) => {$(
        fn $method<E>(self, scalar: $scalar) -> Result<Self::Value, E> {
            Ok(scalar.into())
        }
    )*};
}

impl<'de> Visitor<'de> for ValueVisitor<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str, visit_string: String);

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut source: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();

        while let Some(item) = source.next_element_seed(ValueVisitor(self.0))? {
            items.push(item);
        }

        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut source: A) -> Result<Value, A::Error> {
        let first = self.0.len();

        while let Some(key) = source.next_key()? {
            let value = source.next_value_seed(ValueVisitor(self.0))?;
            self.0.push((key, value));
        }

        Ok(Value::Object(Map::split_off(self.0, first)))
    }
}

impl<'de> Deserialize<'de> for JsonKey {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_str(KeyVisitor)
    }
}

struct KeyVisitor;

impl Visitor<'_> for KeyVisitor {
    type Value = JsonKey;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a key")
    }

    scalars!(visit_str: &str);
}
