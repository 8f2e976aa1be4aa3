//! The source for JSON text. Without a schema, it builds the same tree as [`scan`].

use std::borrow::Cow;

use json_tree::{JsonKey, plain_len};

use super::{ConformedObject, DEPTH_MAX, DefaultsMode, ObjectAssembler, printed, scalar};
use crate::decode::scan::{self, PathStep};
use crate::node::{Schema, SchemaShape, StructSchema};
use crate::{JsonObject, Tree};

/// Reads a whole document.
pub(in crate::decode) fn read(schema: Option<&Schema>, bytes: &[u8]) -> Option<ConformedObject> {
    let mut assembly = ObjectAssembler::new(DefaultsMode::Set, bytes.len())?;
    let tree = read_part(&mut assembly, schema, bytes)?;
    assembly.finish(tree)
}

pub(super) fn read_part(
    assembly: &mut ObjectAssembler,
    schema: Option<&Schema>,
    bytes: &[u8],
) -> Option<Tree> {
    let mut reader = OnePassReader {
        text: std::str::from_utf8(bytes).ok()?,
        at: 0,
        assembly,
        keeps_texts: true,
    };

    let tree = reader.value(schema)?;
    reader.peek();
    (reader.at == bytes.len()).then_some(tree)
}

struct OnePassReader<'a> {
    text: &'a str,
    at: usize,
    assembly: &'a mut ObjectAssembler,
    /// Whether untyped maps may still stay text. It ends with the first that cannot, so that no byte is read more than twice.
    keeps_texts: bool,
}

impl<'a> OnePassReader<'a> {
    #[inline]
    fn value(&mut self, schema: Option<&Schema>) -> Option<Tree> {
        self.assembly.count(1)?;

        match schema {
            Some(schema) => self.typed(schema),
            None => self.untyped(),
        }
    }

    fn typed(&mut self, schema: &Schema) -> Option<Tree> {
        match (&schema.shape, self.peek()) {
            (SchemaShape::String, b'"') => Some(Tree::String(self.string()?.into_owned())),
            (SchemaShape::Struct(inner), b'{') => self.structure(schema, inner),
            (SchemaShape::Map(map), b'{') => self.map(Some(&map.value)),
            (SchemaShape::List(list), b'[') => self.list(Some(&list.item)),
            (SchemaShape::Any | SchemaShape::Embedded, _) => self.unparsed(),
            (_, b'n') => None,
            (SchemaShape::Either { object, other }, first) => {
                let known = self.assembly.empties.len();
                let value = self.typed(if first == b'{' { object } else { other });
                self.assembly.empties.truncate(known);
                value
            }
            (_, b'{' | b'[') => None,
            _ => scalar(schema, self.untyped()?),
        }
    }

    fn untyped(&mut self) -> Option<Tree> {
        match self.peek() {
            b'"' => Some(Tree::String(self.string()?.into_owned())),
            b'{' => self.map(None),
            b'[' => self.list(None),
            b't' => self.literal("true").map(|()| Tree::Bool(true)),
            b'f' => self.literal("false").map(|()| Tree::Bool(false)),
            b'n' => self.literal("null").map(|()| Tree::Null),
            _ => self.number(),
        }
    }

    /// Reads an untyped value that is mostly only compared and printed. A map stays text if that is how it would be printed.
    fn unparsed(&mut self) -> Option<Tree> {
        if self.keeps_texts && self.peek() == b'{' && !self.rest().starts_with(b"{}") {
            let rest = self.rest();

            if let Some((length, weight)) = printed::measure(rest, DEPTH_MAX - self.assembly.depth) {
                self.assembly.count(weight)?;
                self.at += length;

                return Some(Tree::Object(JsonObject::from_text(
                    rest[..length].to_vec().into(),
                )));
            }

            self.keeps_texts = false;
        }

        self.untyped()
    }

    fn structure(&mut self, schema: &Schema, inner: &StructSchema) -> Option<Tree> {
        let mut open = self.assembly.open_struct(inner)?;
        let mut has_more = self.begins(b'}');

        while has_more {
            let position = inner.position(&self.key()?)?;
            let field = &inner.fields[position];
            open.claim(position)?;
            self.assembly.count(1)?;

            if self.peek() == b'n' {
                self.literal("null")?;
            } else {
                let known = self.assembly.empties.len();
                let value = self.typed(&field.child)?;
                self.assembly.locate_empties(known, PathStep::Key(&field.name))?;
                self.assembly.set(&mut open, position, value)?;
            }

            has_more = self.continues(b'}')?;
        }

        Some(self.assembly.close_struct(schema, &mut open))
    }

    fn map(&mut self, schema: Option<&Schema>) -> Option<Tree> {
        let first = self.assembly.open_map()?;
        let mut has_more = self.begins(b'}');

        while has_more {
            let key = self.key()?;
            let known = self.assembly.empties.len();

            // Patches and custom resources also contain the sets of managedFields.
            let value = if schema.is_none() && key == "fieldsV1" {
                self.value(Some(&super::ANY))?
            } else {
                self.value(schema)?
            };

            self.assembly.locate_empties(known, PathStep::Key(&key))?;
            self.assembly.put(JsonKey::from(&*key), value);
            has_more = self.continues(b'}')?;
        }

        self.assembly.close_map(first)
    }

    fn list(&mut self, schema: Option<&Schema>) -> Option<Tree> {
        self.assembly.enter()?;
        let mut items = Vec::new();
        let mut has_more = self.begins(b']');

        while has_more {
            let known = self.assembly.empties.len();
            let item = self.value(schema)?;

            self.assembly
                .locate_empties(known, PathStep::Index(items.len()))?;

            items.push(item);
            has_more = self.continues(b']')?;
        }

        self.assembly.leave();
        Some(Tree::Array(items))
    }

    /// Consumes an opening bracket, and returns whether the map or list has content. If not, it is consumed completely.
    #[inline]
    fn begins(&mut self, close: u8) -> bool {
        self.at += 1;
        let is_empty = self.peek() == close;
        self.at += usize::from(is_empty);
        !is_empty
    }

    /// Consumes a comma or the closing bracket, and returns whether it was a comma.
    #[inline]
    fn continues(&mut self, close: u8) -> Option<bool> {
        let byte = self.peek();
        self.at += 1;
        (byte == b',' || byte == close).then_some(byte == b',')
    }

    /// Consumes a key and its colon.
    #[inline]
    fn key(&mut self) -> Option<Cow<'a, str>> {
        if self.peek() != b'"' {
            return None;
        }

        let key = self.string()?;
        let has_colon = self.peek() == b':';
        self.at += 1;
        has_colon.then_some(key)
    }

    #[inline]
    fn string(&mut self) -> Option<Cow<'a, str>> {
        let start = self.at + 1;
        let bytes = self.text.as_bytes();
        let end = start + plain_len(bytes.get(start..)?);

        if bytes.get(end) == Some(&b'"') {
            self.at = end + 1;
            return self.text.get(start..end).map(Cow::Borrowed);
        }

        let (text, length) = scan::leading_string(self.rest())?;
        self.at += length;
        Some(text)
    }

    fn number(&mut self) -> Option<Tree> {
        let rest = self.rest();
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();

        let is_plain = matches!((rest.first(), digits), (_, 1) | (Some(b'1'..=b'9'), 2..=18))
            && !matches!(rest.get(digits), Some(b'.' | b'e' | b'E'));

        let (number, length) = if is_plain {
            let number = rest[..digits]
                .iter()
                .fold(0, |number, digit| number * 10 + i64::from(digit - b'0'));

            (number.into(), digits)
        } else {
            scan::leading_number(rest)?
        };

        self.at += length;
        Some(number)
    }

    #[inline]
    fn literal(&mut self, word: &str) -> Option<()> {
        let is_found = self.rest().starts_with(word.as_bytes());
        self.at += word.len();
        is_found.then_some(())
    }

    #[inline]
    fn rest(&self) -> &'a [u8] {
        self.text.as_bytes().get(self.at..).unwrap_or_default()
    }

    /// Skips whitespace and returns the next byte without consuming it, or 0 at the end.
    #[inline]
    fn peek(&mut self) -> u8 {
        while let Some(&byte) = self.text.as_bytes().get(self.at) {
            if byte > b' ' || !matches!(byte, b' ' | b'\t' | b'\r' | b'\n') {
                return byte;
            }

            self.at += 1;
        }

        0
    }
}
