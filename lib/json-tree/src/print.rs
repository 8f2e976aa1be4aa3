//! Writes a tree as JSON, in the same text as `serde_json` does. A map that has its text is copied.

use std::fmt;

use serde::{Serialize, Serializer};

use crate::text::write_str;
use crate::{JsonKey, Map, MemberIter, TreeOutline, Value};

/// Appends parts of a tree to a text, and notes what they contain. `level` is the number of maps and lists around a value.
pub struct JsonPrinter<'a> {
    /// The text.
    pub out: &'a mut Vec<u8>,
    /// What has been printed.
    pub outline: TreeOutline,
    /// Whether `-0.0` has been printed. It equals a number with another text, so no map that contains it may keep its text.
    pub has_negative_zero: bool,
}

impl Value {
    /// Appends the JSON of the value.
    pub fn write(&self, out: &mut Vec<u8>) {
        JsonPrinter::new(out).value(self, 0);
    }
}

impl Map {
    /// Appends the JSON of the map.
    pub fn write(&self, out: &mut Vec<u8>) {
        JsonPrinter::new(out).map(self, 0);
    }
}

impl<'a> JsonPrinter<'a> {
    /// A printer that has printed nothing.
    #[inline]
    pub fn new(out: &'a mut Vec<u8>) -> Self {
        Self {
            out,
            outline: TreeOutline::default(),
            has_negative_zero: false,
        }
    }

    /// Prints a key, a colon and a value.
    pub fn member(&mut self, key: &JsonKey, value: &Value, level: usize) {
        key.write(self.out);
        self.value(value, level);
    }

    #[inline]
    fn value(&mut self, value: &Value, level: usize) {
        match value {
            Value::String(text) => write_str(text, self.out),
            Value::Object(members) if members.is_empty() => {
                self.outline.depth = self.outline.depth.max(level + 1);
                self.out.extend_from_slice(b"{}");
            }
            Value::Object(members) => self.map(members, level),
            Value::Array(items) => self.list(items, level),
            other => self.scalar(other),
        }
    }

    #[inline(never)]
    fn scalar(&mut self, value: &Value) {
        match value {
            Value::Number(number) => {
                self.has_negative_zero |=
                    number.is_f64() && number.as_f64().map(f64::to_bits) == Some(1 << 63);

                serde_json::to_writer(&mut *self.out, number).expect("writing into memory does not fail");
            }
            Value::Bool(true) => self.out.extend_from_slice(b"true"),
            Value::Bool(false) => self.out.extend_from_slice(b"false"),
            _ => self.out.extend_from_slice(b"null"),
        }
    }

    #[inline(never)]
    fn list(&mut self, items: &[Value], level: usize) {
        self.outline.depth = self.outline.depth.max(level + 1);
        self.outline.has_empty_list |= items.is_empty();
        self.out.push(b'[');

        for (at, item) in items.iter().enumerate() {
            if at > 0 {
                self.out.push(b',');
            }

            self.value(item, level + 1);
        }

        self.out.push(b']');
    }

    #[inline(never)]
    fn map(&mut self, map: &Map, level: usize) {
        if let (Some(text), Some(own)) = (map.text(), map.outline()) {
            self.outline.depth = self.outline.depth.max(level + own.depth);
            self.outline.has_empty_list |= own.has_empty_list;
            return self.out.extend_from_slice(text);
        }

        self.outline.depth = self.outline.depth.max(level + 1);
        let mut before = b'{';

        match map.members() {
            members if members.len() == 0 => self.out.push(before),
            MemberIter::Few(members) => {
                for (key, value) in members {
                    self.out.push(std::mem::replace(&mut before, b','));
                    key.write(self.out);
                    self.value(value, level + 1);
                }
            }
            members @ MemberIter::Many(_) => {
                for (key, value) in members {
                    self.out.push(std::mem::replace(&mut before, b','));
                    self.member(key, value, level + 1);
                }
            }
        }

        self.out.push(b'}');
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => out.serialize_unit(),
            Self::Bool(flag) => flag.serialize(out),
            Self::Number(number) => number.serialize(out),
            Self::String(text) => text.serialize(out),
            Self::Array(items) => items.serialize(out),
            Self::Object(members) => members.serialize(out),
        }
    }
}

impl Serialize for Map {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_map(self)
    }
}

/// `{:#}` indents.
impl fmt::Display for Value {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if formatter.alternate() {
            return formatter.write_str(&serde_json::to_string_pretty(self).map_err(|_| fmt::Error)?);
        }

        let mut text = Vec::with_capacity(128);
        self.write(&mut text);
        formatter.write_str(std::str::from_utf8(&text).map_err(|_| fmt::Error)?)
    }
}
