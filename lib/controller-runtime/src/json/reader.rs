//! Decodes JSON into types, for texts of which most is skipped.
//!
//! A view has a small part of the fields of its object. Of the others, this reader only follows quotes and brackets, so it does not
//! notice every malformed text. It accepts and returns what `serde_json` does for a well-formed one, except that a list cannot stand
//! for a struct. Little of it depends on a type, because it is compiled for hundreds of them.

use std::borrow::Cow;

use json_tree::{nested_length, plain_len};
use serde::de::value::MapAccessDeserializer;
use serde::de::{
    DeserializeSeed, Deserializer, Error as _, Expected, IntoDeserializer as _, MapAccess, SeqAccess, Visitor,
};
use serde_json::{Error, Number, Result};

/// The nesting that is decoded, as by `serde_json`. Skipped values may be deeper.
const DEPTH_MAX: u8 = 127;
/// The name of a newtype that gets the text of its value from this reader, and the value from any other.
pub(crate) const TEXT: &str = "controller_runtime::Text";

pub(super) struct SkippingReader<'de> {
    text: &'de str,
    /// The number of bytes that have been read.
    at: usize,
    depth: u8,
    /// Whether the open map or list has had no item yet.
    is_first: bool,
}

impl<'de> SkippingReader<'de> {
    pub(super) fn new(text: &'de str) -> Self {
        Self {
            text,
            at: 0,
            depth: 0,
            is_first: true,
        }
    }

    pub(super) fn offset(&self) -> usize {
        self.at
    }

    /// Adds the present position to an error.
    #[cold]
    pub(super) fn locate(&self, error: Error) -> Error {
        if error.line() > 0 {
            return error;
        }

        let lines = self.text.as_bytes()[..self.at.min(self.text.len())].split(|byte| *byte == b'\n');
        let (line, last) = (1_usize..).zip(lines).last().unwrap_or_default();
        Error::custom(format_args!("{error} at line {line} column {}", last.len()))
    }

    /// The next byte that is no white space, or zero at the end.
    #[inline]
    fn peek(&mut self) -> u8 {
        loop {
            match self.text.as_bytes().get(self.at) {
                Some(b' ' | b'\n' | b'\t' | b'\r') => self.at += 1,
                next => return next.copied().unwrap_or(0),
            }
        }
    }

    /// Moves past a word if it comes next.
    #[inline]
    fn take(&mut self, word: &str) -> bool {
        self.peek();
        let is_next = self.text.as_bytes()[self.at..].starts_with(word.as_bytes());
        self.at += if is_next { word.len() } else { 0 };
        is_next
    }

    /// Enters a map or a list.
    #[inline(never)]
    pub(super) fn open(&mut self, bracket: u8, expected: &dyn Expected) -> Result<()> {
        if self.peek() != bracket {
            return Err(self.mismatch(expected));
        }

        if self.depth == DEPTH_MAX {
            return Err(Error::custom("recursion limit exceeded"));
        }

        self.at += 1;
        self.depth += 1;
        self.is_first = true;
        Ok(())
    }

    #[inline(never)]
    fn close(&mut self, bracket: u8) -> Result<()> {
        if self.peek() != bracket {
            return Err(self.malformed());
        }

        self.at += 1;
        self.depth -= 1;
        self.is_first = false;
        Ok(())
    }

    /// Moves to the next item of the open map or list, if it has one.
    #[inline]
    fn has_item(&mut self, bracket: u8) -> Result<bool> {
        match (self.peek(), std::mem::take(&mut self.is_first)) {
            (next, _) if next == bracket => return Ok(false),
            (_, true) => {}
            (b',', false) => self.at += 1,
            _ => return Err(self.malformed()),
        }

        Ok(true)
    }

    /// Returns the next name of the open map, and moves to its value.
    #[inline(never)]
    pub(super) fn name(&mut self) -> Result<Option<Cow<'de, str>>> {
        let before = if self.is_first { b'{' } else { b',' };

        // Nearly every name has no white space around it, and no escape.
        if let Some([mark, b'"', rest @ ..]) =
            self.text.as_bytes().get(self.at - usize::from(self.is_first)..)
            && *mark == before
            && let length = plain_len(rest)
            && rest[length..].starts_with(b"\":")
        {
            let start = self.text.len() - rest.len();
            self.at = start + length + 2;
            self.is_first = false;
            return Ok(Some(Cow::Borrowed(&self.text[start..start + length])));
        }

        self.any_name()
    }

    #[inline(never)]
    fn any_name(&mut self) -> Result<Option<Cow<'de, str>>> {
        if !self.has_item(b'}')? {
            return Ok(None);
        }

        let name = self.string(&"a name")?;

        if self.take(":") {
            Ok(Some(name))
        } else {
            Err(self.malformed())
        }
    }

    /// Reads a list with a function that returns the length of the item at the start of a text. Go writes some empty lists as `null`.
    pub(super) fn items(&mut self, read_item: &mut dyn FnMut(&str) -> Result<usize>) -> Result<()> {
        if self.take("null") {
            return Ok(());
        }

        self.open(b'[', &"a list")?;

        while self.has_item(b']')? {
            self.at += read_item(&self.text[self.at..])?;
        }

        self.close(b']')
    }

    #[inline(always)]
    pub(super) fn string(&mut self, expected: &dyn Expected) -> Result<Cow<'de, str>> {
        if self.peek() != b'"' {
            return Err(self.mismatch(expected));
        }

        let start = self.at + 1;
        let end = start + plain_len(&self.text.as_bytes()[start..]);

        if self.text.as_bytes().get(end) != Some(&b'"') {
            return self.escaped().map(Cow::Owned);
        }

        self.at = end + 1;
        Ok(Cow::Borrowed(&self.text[start..end]))
    }

    #[inline(never)]
    fn string_value(&mut self, expected: &dyn Expected) -> Result<Cow<'de, str>> {
        self.string(expected)
    }

    #[cold]
    fn escaped(&mut self) -> Result<String> {
        serde_json::from_str(self.skip()?)
    }

    #[inline(never)]
    fn number(&mut self, expected: &dyn Expected) -> Result<Number> {
        if !matches!(self.peek(), b'-' | b'0'..=b'9') {
            return Err(self.mismatch(expected));
        }

        let text = self.skip()?;
        text.parse::<u64>().map(Number::from).or_else(|_| text.parse())
    }

    fn boolean(&mut self, expected: &dyn Expected) -> Result<bool> {
        match self.take("true") {
            false if !self.take("false") => Err(self.mismatch(expected)),
            flag => Ok(flag),
        }
    }

    /// Moves past a value, and returns its text.
    #[inline(never)]
    pub(super) fn skip(&mut self) -> Result<&'de str> {
        let first = self.peek();
        let bytes = self.text.as_bytes();

        let end = match first {
            b'"' => end_of_string(bytes, self.at + 1),
            b'{' | b'[' => nested_length(&bytes[self.at..]).map(|length| self.at + length),
            _ => {
                let is_scalar =
                    |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.');

                Some(self.at + bytes[self.at..].iter().take_while(is_scalar).count())
                    .filter(|end| *end > self.at)
            }
        };

        let end = end.ok_or_else(|| self.malformed())?;
        Ok(&self.text[std::mem::replace(&mut self.at, end)..end])
    }

    #[cold]
    fn mismatch(&mut self, expected: &dyn Expected) -> Error {
        let found = match self.peek() {
            b'{' => "map",
            b'[' => "sequence",
            _ => match self.skip() {
                Ok(scalar) => &scalar[..scalar.floor_char_boundary(100)],
                Err(error) => return error,
            },
        };

        Error::custom(format_args!("invalid type: {found}, expected {expected}"))
    }

    #[cold]
    fn malformed(&self) -> Error {
        Error::custom("malformed or incomplete JSON")
    }
}

/// The position after the quote that ends a string.
#[inline]
fn end_of_string(bytes: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at += plain_len(bytes.get(at..)?);

        match bytes.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => return None,
        }
    }
}

#[inline]
fn visit_text<'de, V: Visitor<'de>>(text: Cow<'de, str>, visitor: V) -> Result<V::Value> {
    match text {
        Cow::Borrowed(text) => visitor.visit_borrowed_str(text),
        Cow::Owned(text) => visitor.visit_string(text),
    }
}

macro_rules! forward {
    ($($method:ident)* => $target:ident) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            self.$target(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut SkippingReader<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.peek() {
            b'"' => self.deserialize_str(visitor),
            b'{' => self.deserialize_map(visitor),
            b'[' => self.deserialize_seq(visitor),
            b't' | b'f' => self.deserialize_bool(visitor),
            b'n' => self.deserialize_unit(visitor),
            _ => self.deserialize_f64(visitor),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visit_text(self.string_value(&visitor)?, visitor)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.number(&visitor)?.deserialize_any(visitor)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let flag = self.boolean(&visitor)?;
        visitor.visit_bool(flag)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.take("null") {
            visitor.visit_unit()
        } else {
            Err(self.mismatch(&visitor))
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.take("null") {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.open(b'{', &visitor)?;
        let value = visitor.visit_map(&mut *self);
        value.and_then(|value| self.close(b'}').map(|()| value))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.open(b'[', &visitor)?;
        let value = visitor.visit_seq(&mut *self);
        value.and_then(|value| self.close(b']').map(|()| value))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.skip()?;
        visitor.visit_unit()
    }

    #[inline]
    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value> {
        if name == TEXT {
            return visitor.visit_borrowed_str(self.skip()?);
        }

        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value> {
        if self.peek() == b'"' {
            let word = self.string_value(&visitor)?;
            return visitor.visit_enum(word.into_deserializer());
        }

        self.open(b'{', &visitor)?;
        let value = visitor.visit_enum(MapAccessDeserializer::new(&mut *self));
        value.and_then(|value| self.close(b'}').map(|()| value))
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value> {
        self.deserialize_map(visitor)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    forward!(deserialize_string deserialize_char deserialize_identifier => deserialize_str);
    forward!(deserialize_bytes deserialize_byte_buf => deserialize_any);
    forward!(deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_f32 => deserialize_f64);
    forward!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 => deserialize_f64);
}

impl<'de> MapAccess<'de> for SkippingReader<'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        self.name()?
            .map(|name| seed.deserialize(MapKeyReader(name)))
            .transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value> {
        seed.deserialize(self)
    }
}

impl<'de> SeqAccess<'de> for SkippingReader<'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        self.has_item(b']')?.then(|| seed.deserialize(self)).transpose()
    }
}

/// The key of a map, which may stand for a number.
struct MapKeyReader<'de>(Cow<'de, str>);

impl<'de> Deserializer<'de> for MapKeyReader<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visit_text(self.0, visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_str(&self.0)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.0.parse::<Number>()?.deserialize_any(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value> {
        visitor.visit_enum(self.0.into_deserializer())
    }

    forward!(deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_f32 => deserialize_f64);
    forward!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 => deserialize_f64);

    serde::forward_to_deserialize_any! {
        bool char str string bytes byte_buf option unit unit_struct seq tuple tuple_struct map struct ignored_any
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use crate::json::{RawJson, first};

    #[derive(Debug, PartialEq, Deserialize)]
    enum Choice {
        #[serde(rename = "a")]
        Plain,
        #[serde(rename = "b")]
        With(Value),
    }

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default)]
    struct Fields {
        a: Option<String>,
        #[serde(rename = "\"\\")]
        b: Vec<Value>,
    }

    fn tree(random: &mut impl FnMut(usize) -> usize, depth: usize) -> Value {
        let texts = [
            "",
            "a",
            "b",
            "7",
            "\"\\",
            "}]{[",
            "é\u{1F600}\n\u{1}",
            "a longer text, in which a \\ comes late\\",
        ];

        let numbers = [
            json!(0),
            json!(-1),
            json!(300),
            json!(u64::MAX),
            json!(i64::MIN),
            json!(1.5),
            json!(-2e300),
        ];

        match random(if depth == 0 { 4 } else { 8 }) {
            0 => [Value::Null, json!(true), json!(false)][random(3)].clone(),
            1 => numbers[random(numbers.len())].clone(),
            2 | 3 => texts[random(texts.len())].into(),
            4 => (0..random(4)).map(|_| tree(random, depth - 1)).collect(),
            _ => (0..random(4))
                .map(|_| (texts[random(texts.len())], tree(random, depth - 1)))
                .collect(),
        }
    }

    /// Returns whether the text is a value of the type.
    fn check<T: DeserializeOwned + PartialEq + std::fmt::Debug>(text: &str) -> usize {
        let expected = serde_json::from_str::<T>(text)
            .ok()
            .map(|value| (value, text.len()));

        assert_eq!(first::<T>(&format!("{text}, [")).ok(), expected, "{text}");
        usize::from(expected.is_some())
    }

    #[test]
    fn every_type_is_read_as_by_serde_json_and_no_map_that_is_cut_off() {
        let mut state = 1_u64;

        let mut random = |bound: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) as usize % bound
        };

        let mut accepted = [0; 11];

        for _ in 0..2000 {
            let tree = tree(&mut random, 3);

            let text = if random(4) == 0 {
                format!("{tree:#}")
            } else {
                tree.to_string()
            };

            let results = [
                check::<Value>(&text),
                check::<u8>(&text),
                check::<f64>(&text),
                check::<Option<bool>>(&text),
                check::<Choice>(&text),
                check::<(Value, Value)>(&text),
                check::<BTreeMap<u32, Value>>(&text),
                check::<BTreeMap<String, String>>(&text),
                check::<crate::Interned<crate::Labels>>(&text),
                check::<crate::Interned<Vec<Option<String>>>>(&text),
                if tree.is_array() {
                    0
                } else {
                    check::<Fields>(&text)
                },
            ];

            accepted
                .iter_mut()
                .zip(results)
                .for_each(|(sum, result)| *sum += result);

            assert_eq!(*first::<RawJson>(&text).expect("any value").0.0, text);

            if tree.is_object() {
                let cut = &text[..text.floor_char_boundary(random(text.len()))];

                assert!(
                    first::<Fields>(cut).is_err() && first::<Value>(cut).is_err(),
                    "{cut}"
                );

                assert!(first::<RawJson>(cut).is_err(), "{cut}");
            }
        }

        assert!(accepted.iter().all(|count| *count > 20), "{accepted:?}");

        for levels in [127, 128] {
            check::<Value>(&format!("{}{}", "[".repeat(levels), "]".repeat(levels)));
        }
    }
}
