//! Maps that keep their text and parse one level of it at the first access, and the parser for texts that have been checked.

use std::sync::{Arc, OnceLock};

use super::small::{FEW_MAX, SmallMap};
use super::{Map, MapRepr};
use crate::outline::{ContainerSpan, TreeOutline};
use crate::text::{plain_string, read_number, unescape};
use crate::{JsonKey, Value};

/// A checked text, which all of its lazy maps share.
struct Document {
    text: String,
    spans: Vec<ContainerSpan>,
    outline: TreeOutline,
}

/// A map with members. Its text is exactly what printing them gives.
pub(super) struct LazyMap {
    document: Arc<Document>,
    start: u32,
    /// The index of its span.
    span: u32,
    members: OnceLock<Map>,
}

/// The tree of a text with these spans, in which maps are lazy.
pub(crate) fn lazy_tree(text: String, spans: Vec<ContainerSpan>, outline: TreeOutline) -> Value {
    LazyParser::lazy(&Arc::new(Document { text, spans, outline }), 0, 0).value()
}

/// The whole tree of a text with these spans.
pub(crate) fn whole_tree(text: &str, spans: &[ContainerSpan]) -> Value {
    LazyParser {
        text,
        spans,
        document: None,
        at: 0,
        span: 0,
    }
    .value()
}

impl LazyMap {
    #[inline]
    pub(super) fn text(&self) -> &[u8] {
        &self.document.text.as_bytes()[self.start as usize..self.span().end as usize]
    }

    pub(super) fn len(&self) -> usize {
        self.span().count as usize
    }

    pub(super) fn outline(&self) -> TreeOutline {
        self.document.outline
    }

    /// The members, in a map that is not lazy itself.
    pub(super) fn members(&self) -> &Map {
        self.members.get_or_init(|| self.parse(0))
    }

    /// The same for a change, after which the text is of no use. If they are parsed now, they get `spare` free places.
    pub(super) fn take_members(self: &mut Arc<Self>, spare: usize) -> Map {
        match Arc::get_mut(self) {
            Some(only) => only.members.take().unwrap_or_else(|| only.parse(spare)),
            // The other owners get the same maps below this one, so that comparisons can skip them.
            None => self.members().clone(),
        }
    }

    /// Whether a map has the same content. Neither is parsed for the answer.
    pub(super) fn equals(&self, other: &Map) -> bool {
        match (other.text(), self.members.get()) {
            (Some(text), _) => self.text() == text,
            (None, Some(members)) => members == other,
            (None, None) => after_map(&self.document.text, self.start as usize, other).is_some(),
        }
    }

    #[inline]
    fn span(&self) -> ContainerSpan {
        self.document.spans[self.span as usize]
    }

    fn parse(&self, spare: usize) -> Map {
        LazyParser::lazy(&self.document, self.start as usize, self.span as usize).map(spare)
    }
}

/// A position in a checked text.
struct LazyParser<'a> {
    text: &'a str,
    spans: &'a [ContainerSpan],
    /// The owner of the text, if maps are to be lazy.
    document: Option<&'a Arc<Document>>,
    at: usize,
    /// The index of the next span that starts.
    span: usize,
}

impl<'a> LazyParser<'a> {
    fn lazy(document: &'a Arc<Document>, at: usize, span: usize) -> Self {
        Self {
            text: &document.text,
            spans: &document.spans,
            document: Some(document),
            at,
            span,
        }
    }

    #[expect(
        clippy::inline_always,
        reason = "most values are short strings, which a call would copy twice"
    )]
    #[inline(always)]
    fn value(&mut self) -> Value {
        if self.text.as_bytes()[self.at] == b'"'
            && let Some(content) = plain_string(self.text, self.at + 1)
        {
            self.at += content.len() + 2;
            return Value::String(content.to_owned());
        }

        self.other_value()
    }

    #[inline(never)]
    fn other_value(&mut self) -> Value {
        let (value, length) = match self.text.as_bytes()[self.at..] {
            [b'"', ..] => return Value::String(self.escaped_string(self.at)),
            [b'{', b'}', ..] => (Value::Object(Map::new()), 2),
            [b'{', ..] => return Value::Object(self.skip_map().unwrap_or_else(|| self.map(0))),
            [b'[', b']', ..] => (Value::Array(Vec::new()), 2),
            [b'[', ..] => return Value::Array(self.list()),
            [b't', ..] => (Value::Bool(true), 4),
            [b'f', ..] => (Value::Bool(false), 5),
            [b'n', ..] => (Value::Null, 4),
            _ => {
                let (number, end) = read_number(self.text, self.at).expect("the text has been checked");
                (Value::Number(number), end - self.at)
            }
        };

        self.at += length;
        value
    }

    fn escaped_string(&mut self, quote: usize) -> String {
        let content;
        (content, self.at) = unescape(self.text, quote + 1);
        content
    }

    #[inline]
    fn skip_map(&mut self) -> Option<Map> {
        let span = self.spans[self.span];
        let document = self.document.filter(|_| span.count > 0)?.clone();

        let lazy = LazyMap {
            document,
            start: self.at as u32,
            span: self.span as u32,
            members: OnceLock::new(),
        };

        self.at = span.end as usize;
        self.span = span.next as usize;
        Some(Map(MapRepr::Lazy(Arc::new(lazy))))
    }

    #[inline(never)]
    fn map(&mut self, spare: usize) -> Map {
        let ContainerSpan { count, end, .. } = self.spans[self.span];
        self.span += 1;

        let map = match count as usize {
            count @ 1..=FEW_MAX => Map(MapRepr::Few(SmallMap::from_fn(count, spare, || self.member()))),
            _ => self.any_map(end as usize),
        };

        self.at += 1;
        map
    }

    #[inline(never)]
    fn any_map(&mut self, end: usize) -> Map {
        let mut members = Vec::with_capacity(8);

        while self.at + 1 < end {
            members.push(self.member());
        }

        Map::split_off(&mut members, 0)
    }

    /// Reads a member and the brace or comma before it.
    #[expect(clippy::inline_always, reason = "the member is built in its place")]
    #[inline(always)]
    fn member(&mut self) -> (JsonKey, Value) {
        let key = match plain_string(self.text, self.at + 2) {
            Some(name) => {
                self.at += name.len() + 3;
                name.into()
            }
            None => self.escaped_string(self.at + 1).into(),
        };

        self.at += 1;
        (key, self.value())
    }

    #[inline(never)]
    fn list(&mut self) -> Vec<Value> {
        let count = self.spans[self.span].count;
        self.span += 1;

        let item = |_| {
            self.at += 1;
            self.value()
        };

        let items = (0..count).map(item).collect();
        self.at += 1;
        items
    }
}

/// The position after the value at `at` of a checked text, if it equals `value`.
#[inline]
fn after_value(text: &str, at: usize, value: &Value) -> Option<usize> {
    match value {
        Value::String(own) => after_string(text, at, own),
        Value::Object(own) if own.is_empty() => text.as_bytes()[at..].starts_with(b"{}").then_some(at + 2),
        Value::Object(own) => after_map(text, at, own),
        _ => after_other(text, at, value),
    }
}

#[inline(never)]
fn after_other(text: &str, at: usize, value: &Value) -> Option<usize> {
    match (text.as_bytes()[at], value) {
        (b'[', Value::Array(items)) => {
            let mut at = at + 1;

            for (index, item) in items.iter().enumerate() {
                at = after_value(text, if index == 0 { at } else { after(text, at, b',')? }, item)?;
            }

            after(text, at, b']')
        }
        (b't', Value::Bool(true)) | (b'n', Value::Null) => Some(at + 4),
        (b'f', Value::Bool(false)) => Some(at + 5),
        (b'-' | b'0'..=b'9', Value::Number(own)) => read_number(text, at)
            .filter(|(number, _)| number == own)
            .map(|(_, end)| end),
        _ => None,
    }
}

fn after_map(text: &str, at: usize, map: &Map) -> Option<usize> {
    if let Some(own) = map.text() {
        return text.as_bytes()[at..].starts_with(own).then_some(at + own.len());
    }

    let mut at = at;
    let mut before = b'{';

    for (key, value) in map.members() {
        at = after(text, at, std::mem::replace(&mut before, b','))?;

        at = key
            .after_name(text.as_bytes(), at)
            .or_else(|| Some(after_string(text, at, key)? + 1))?;

        at = after_value(text, at, value)?;
    }

    after(text, at + usize::from(before == b'{'), b'}')
}

#[inline(never)]
fn after_string(text: &str, at: usize, own: &str) -> Option<usize> {
    let start = after(text, at, b'"')?;

    match plain_string(text, start) {
        Some(content) => (content == own).then_some(start + own.len() + 1),
        None => Some(unescape(text, start))
            .filter(|(content, _)| content == own)
            .map(|(_, end)| end),
    }
}

#[inline]
fn after(text: &str, at: usize, byte: u8) -> Option<usize> {
    (text.as_bytes()[at] == byte).then_some(at + 1)
}
