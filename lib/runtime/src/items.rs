//! Splits a list into its items while it arrives. The text of all pods of a large cluster is larger than their views.

use serde::de::Error as _;
use serde_json::Error;

use crate::json;
use crate::metadata::ListMetadata;

/// The depth between the items: inside of the list and of its array.
const BETWEEN_ITEMS: usize = 2;

#[derive(Default)]
pub(crate) struct Items {
    /// The list without its items.
    envelope: Vec<u8>,
    item: Vec<u8>,
    depth: usize,
    is_in_items: bool,
    is_quoted: bool,
    is_escaped: bool,
}

impl Items {
    /// Reads up to the end of the next item, or all of `chunk`. Returns the number of bytes read, and the item if it is complete.
    pub(crate) fn read(&mut self, chunk: &[u8]) -> Result<(usize, Option<&str>), Error> {
        let mut start = (self.is_in_items && self.depth > BETWEEN_ITEMS).then_some(0);
        for (at, &byte) in chunk.iter().enumerate() {
            self.step(byte);
            match start {
                Some(start) if self.depth == BETWEEN_ITEMS => {
                    self.item.extend_from_slice(&chunk[start..=at]);
                    return Ok((at + 1, Some(str::from_utf8(&self.item).map_err(Error::custom)?)));
                }
                Some(_) => {}
                None if self.is_in_items && self.depth > BETWEEN_ITEMS => {
                    self.item.clear();
                    start = Some(at);
                }
                None if self.is_in_items && byte == b',' => {}
                None => self.push_envelope(byte),
            }
        }
        self.item.extend_from_slice(&chunk[start.unwrap_or(chunk.len())..]);
        Ok((chunk.len(), None))
    }

    /// The metadata of the list.
    ///
    /// # Errors
    /// The list was cut off, or has an item that was not returned.
    pub(crate) fn finish(self) -> Result<ListMetadata, Error> {
        let envelope = str::from_utf8(&self.envelope).map_err(Error::custom)?;
        json::list(envelope, &mut |_| Err(Error::custom("the items of a list are incomplete or malformed")))
    }

    fn step(&mut self, byte: u8) {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'"' => self.is_quoted = !self.is_quoted,
            _ if self.is_quoted => self.is_escaped = byte == b'\\',
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
    }

    fn push_envelope(&mut self, byte: u8) {
        let begins = byte == b'[' && self.envelope.ends_with(br#""items":"#);
        self.is_in_items = self.depth == BETWEEN_ITEMS && (self.is_in_items || begins);
        if self.is_quoted || !byte.is_ascii_whitespace() {
            self.envelope.push(byte);
        }
    }
}

#[test]
fn a_list_is_split_in_chunks_of_any_size_and_never_when_it_is_cut_off() {
    let read = |text: &[u8], size: usize| {
        let (mut list, mut items) = (Items::default(), Vec::new());
        for mut chunk in text.chunks(size) {
            while !chunk.is_empty() {
                let (length, item) = list.read(chunk)?;
                items.extend(item.map(str::to_owned));
                chunk = &chunk[length..];
            }
        }
        list.finish().map(|metadata| (metadata.resource_version, items))
    };
    let (one, two) = (r#"{"a":"é\"}]\\","items":[{}, 1]}"#, "{}");
    let text = format!(
        r#"{{"x":[{{"items":[{{}}]}}], "items" : [ {one} , {two}],"metadata":{{"resourceVersion":"7"}}}}"#
    );
    for size in 1..=text.len() {
        assert_eq!(
            read(text.as_bytes(), size).unwrap(),
            ("7".to_owned(), vec![one.to_owned(), two.to_owned()])
        );
        assert!(read(&text.as_bytes()[..size - 1], 5).is_err(), "{size}");
    }
    assert!(read(br#"{"items":null}"#, 3).unwrap().1.is_empty());
    assert!(read(br#"{"items":[{},1]}"#, 3).is_err());
}
