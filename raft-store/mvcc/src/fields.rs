//! Appends protobuf fields to a buffer. The state hash and the encoding of commands both build on it.

use std::sync::Arc;

use prost::encoding::{WireType, encode_varint, encoded_len_varint};

use crate::object_bytes::ObjectBytes;
use crate::types::{Key, Revision, StoredObject, WriteOrigin};

/// Appends the fields of a message to a buffer. As in proto3, a field with its default value is left out.
pub struct FieldWriter<'a>(pub(crate) &'a mut Vec<u8>);

/// Appends a message, preceded by its length.
pub fn delimited(buffer: &mut Vec<u8>, fields: impl FnOnce(&mut FieldWriter<'_>)) {
    // Right for most objects.
    with_length::<2>(buffer, fields);
}

/// The message is moved unless its length takes `GUESS` bytes.
fn with_length<const GUESS: usize>(buffer: &mut Vec<u8>, fields: impl FnOnce(&mut FieldWriter<'_>)) {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; GUESS]);
    fields(&mut FieldWriter(buffer));

    match (GUESS, buffer.len() - start - GUESS) {
        (1, length @ ..0x80) => buffer[start] = length as u8,
        (2, length @ 0x80..0x4000) => {
            buffer[start..start + 2].copy_from_slice(&[length as u8 | 0x80, (length >> 7) as u8]);
        }
        (_, length) => move_behind_length(buffer, start, length),
    }
}

fn move_behind_length(buffer: &mut Vec<u8>, start: usize, length: usize) {
    let message = buffer.len() - length..buffer.len();
    let width = encoded_len_varint(length as u64);
    buffer.resize(message.end.max(start + width + length), 0);
    buffer.copy_within(message, start + width);
    buffer.truncate(start + width + length);
    encode_varint(length as u64, &mut &mut buffer[start..start + width]);
}

impl<'a> FieldWriter<'a> {
    /// Continues the message at the end of a buffer.
    pub fn after(buffer: &'a mut Vec<u8>) -> Self {
        Self(buffer)
    }

    /// A field of a message type with generated code.
    pub fn generated(&mut self, field: u32, message: &impl prost::Message) {
        prost::encoding::message::encode(field, message, self.0);
    }

    /// A field of an integer or enum type.
    pub fn number(&mut self, field: u32, value: u64) {
        if value != 0 {
            self.head(field, WireType::Varint, value);
        }
    }

    /// A field of the type `bytes` or `string`.
    pub fn bytes(&mut self, field: u32, value: &[u8]) {
        if !value.is_empty() {
            self.element(field, value);
        }
    }

    /// A field of the type `Key`.
    pub fn key(&mut self, field: u32, key: &Key) {
        self.short_message(field, |fields| {
            fields.bytes(1, key.resource.as_bytes());
            fields.bytes(2, key.namespace.as_bytes());
            fields.bytes(3, key.name.as_bytes());
        });
    }

    /// A field of the type `WriteOrigin`.
    pub fn origin(&mut self, field: u32, origin: &WriteOrigin) {
        self.short_message(field, |fields| {
            fields.number(1, origin.time_us.cast_unsigned());
            fields.bytes(2, origin.user.as_bytes());
            fields.bytes(3, origin.client.as_bytes());
            fields.bytes(4, origin.request.as_bytes());
        });
    }

    /// The fields of an `Entry` whose object has this content.
    pub(crate) fn version(
        &mut self,
        object: &StoredObject,
        content: Option<&ObjectBytes>,
        revision: Revision,
        created: Revision,
    ) {
        self.object(1, object, content);
        self.number(2, revision.0);
        self.number(3, created.0);
    }

    pub(crate) fn object(&mut self, field: u32, object: &StoredObject, content: Option<&ObjectBytes>) {
        self.message(field, |fields| {
            fields.key(1, &object.key);
            fields.bytes(2, object.uid.as_bytes());
            fields.bytes(3, object.version.as_bytes());

            object
                .sealing
                .iter()
                .for_each(|sealing| fields.element(4, sealing.as_bytes()));

            fields.pairs(5, &object.labels);
            fields.pairs(6, &object.attributes);

            object
                .owners
                .iter()
                .for_each(|owner| fields.element(7, owner.as_bytes()));

            fields.number(8, object.metadata.start.into());
            fields.number(9, object.metadata.end.into());
            fields.number(10, object.revision_at.into());

            if let Some(content) = content.filter(|content| !content.is_empty()) {
                fields.head(11, WireType::LengthDelimited, content.len() as u64);
                content.append_to(0..content.len(), fields.0);
            }
        });
    }

    fn pairs(&mut self, field: u32, pairs: &[(Arc<str>, Arc<str>)]) {
        for (name, value) in pairs {
            self.short_message(field, |fields| {
                fields.bytes(1, name.as_bytes());
                fields.bytes(2, value.as_bytes());
            });
        }
    }

    /// The value of an optional or repeated field, which is written even if it is empty.
    fn element(&mut self, field: u32, value: &[u8]) {
        self.head(field, WireType::LengthDelimited, value.len() as u64);
        self.0.extend_from_slice(value);
    }

    pub(crate) fn message(&mut self, field: u32, fields: impl FnOnce(&mut FieldWriter<'_>)) {
        self.0.push(tag(field, WireType::LengthDelimited));
        delimited(self.0, fields);
    }

    /// A message that mostly has fewer than 128 bytes.
    pub(crate) fn short_message(&mut self, field: u32, fields: impl FnOnce(&mut FieldWriter<'_>)) {
        self.0.push(tag(field, WireType::LengthDelimited));
        with_length::<1>(self.0, fields);
    }

    /// The tag of a field, and its value or its length.
    #[inline]
    fn head(&mut self, field: u32, kind: WireType, number: u64) {
        if number < 0x80 {
            self.0.extend_from_slice(&[tag(field, kind), number as u8]);
        } else {
            self.long_head(tag(field, kind), number);
        }
    }

    #[inline(never)]
    fn long_head(&mut self, tag: u8, mut number: u64) {
        self.0.push(tag);

        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }

        self.0.push(number as u8);
    }
}

fn tag(field: u32, kind: WireType) -> u8 {
    assert!(field < 16, "the tag of a field has one byte");
    (field << 3) as u8 | kind as u8
}
