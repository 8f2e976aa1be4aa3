//! Splits a list into its items while it arrives. The text of all pods of a large cluster is larger than their views.

use serde::de::Error as _;
use serde_json::Error;

use crate::json;
use crate::metadata::ListMetadata;

/// The depth between the items: inside of the list and of its array.
const BETWEEN_ITEMS: isize = 2;

/// How each byte outside of a string changes the depth.
const NESTING: [i8; 256] = {
    let mut all = [0; 256];

    [
        all[b'{' as usize],
        all[b'[' as usize],
        all[b'}' as usize],
        all[b']' as usize],
    ] = [1, 1, -1, -1];

    all
};

#[derive(Default)]
pub(crate) struct ListSplitter {
    /// The list without its items.
    envelope: Vec<u8>,
    item: Vec<u8>,
    depth: isize,
    is_in_items: bool,
    is_quoted: bool,
    is_escaped: bool,
}

impl ListSplitter {
    /// Reads up to the end of the next item, or all of `chunk`. Returns the number of bytes read, and the item if it is complete.
    pub(crate) fn read(&mut self, chunk: &[u8]) -> Result<(usize, Option<&str>), Error> {
        let mut at = 0;

        while !self.is_in_item() {
            let Some(&byte) = chunk.get(at) else {
                return Ok((at, None));
            };

            at += self.scan(&[byte]);

            if self.is_in_item() {
                self.item.clear();
                self.item.push(byte);
            } else if !(self.is_in_items && byte == b',') {
                self.push_envelope(byte);
            }
        }

        let end = at + self.scan(&chunk[at..]);
        self.item.extend_from_slice(&chunk[at..end]);
        let item = (!self.is_in_item()).then(|| str::from_utf8(&self.item).map_err(Error::custom));
        Ok((end, item.transpose()?))
    }

    fn is_in_item(&self) -> bool {
        self.is_in_items && self.depth > BETWEEN_ITEMS
    }

    /// The metadata of the list.
    ///
    /// # Errors
    /// The list was cut off, or has an item that was not returned.
    pub(crate) fn finish(self) -> Result<ListMetadata, Error> {
        let envelope = str::from_utf8(&self.envelope).map_err(Error::custom)?;

        json::list(envelope, &mut |_| {
            Err(Error::custom("the items of a list are incomplete or malformed"))
        })
    }

    /// Follows the nesting up to the end of an item, and returns the number of bytes read. Quotes and brackets cause no branch,
    /// because the processor cannot predict them.
    fn scan(&mut self, bytes: &[u8]) -> usize {
        let mut at = usize::from(self.is_escaped);
        let mut depth = self.depth;
        let mut is_quoted = self.is_quoted;

        while let Some(&byte) = bytes.get(at) {
            at += 1;

            if byte == b'\\' {
                at += 1;
                continue;
            }

            is_quoted ^= byte == b'"';
            depth += isize::from(NESTING[usize::from(byte)]) & (isize::from(is_quoted) - 1);

            if depth == BETWEEN_ITEMS {
                break;
            }
        }

        self.depth = depth;
        self.is_quoted = is_quoted;
        self.is_escaped = at > bytes.len();
        at.min(bytes.len())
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
        let mut list = ListSplitter::default();
        let mut items = Vec::new();

        for mut chunk in text.chunks(size) {
            while !chunk.is_empty() {
                let (length, item) = list.read(chunk)?;
                items.extend(item.map(str::to_owned));
                chunk = &chunk[length..];
            }
        }

        list.finish().map(|metadata| (metadata.resource_version, items))
    };

    let one = r#"{"a":"é\"}]\\","items":[{}, 1]}"#;
    let two = "{}";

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
