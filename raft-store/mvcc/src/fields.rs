//! Appends protobuf fields to a buffer. The state hash and the encoding of commands both build on it.

use std::sync::Arc;

use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

use crate::types::{Key, Object, Origin, Revision};

/// Appends the fields of a message to a buffer. As in proto3, a field with its default value is left out.
pub struct Fields<'a>(pub(crate) &'a mut Vec<u8>);

/// Appends a message, preceded by its length.
pub fn delimited(buffer: &mut Vec<u8>, fields: impl FnOnce(&mut Fields<'_>)) {
    // Right for most objects. Smaller messages are cheap to move.
    const GUESS: usize = 2;
    let start = buffer.len();
    buffer.extend_from_slice(&[0; GUESS]);
    fields(&mut Fields(buffer));
    let length = buffer.len() - start - GUESS;
    let width = encoded_len_varint(length as u64);
    if width != GUESS {
        buffer.resize(start + width.max(GUESS) + length, 0);
        buffer.copy_within(start + GUESS..start + GUESS + length, start + width);
        buffer.truncate(start + width + length);
    }
    encode_varint(length as u64, &mut &mut buffer[start..start + width]);
}

impl<'a> Fields<'a> {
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
            encode_key(field, WireType::Varint, self.0);
            encode_varint(value, self.0);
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
        self.message(field, |fields| {
            fields.bytes(1, key.resource.as_bytes());
            fields.bytes(2, key.namespace.as_bytes());
            fields.bytes(3, key.name.as_bytes());
        });
    }

    /// A field of the type `Origin`.
    pub fn origin(&mut self, field: u32, origin: &Origin) {
        self.message(field, |fields| {
            fields.number(1, origin.time_us.cast_unsigned());
            fields.bytes(2, origin.user.as_bytes());
            fields.bytes(3, origin.client.as_bytes());
            fields.bytes(4, origin.request.as_bytes());
        });
    }

    /// The fields of an `Entry` whose object has this content.
    pub(crate) fn version(&mut self, object: &Object, content: &[u8], revision: Revision, created: Revision) {
        self.object(1, object, content);
        self.number(2, revision.0);
        self.number(3, created.0);
    }

    pub(crate) fn object(&mut self, field: u32, object: &Object, content: &[u8]) {
        self.message(field, |fields| {
            fields.key(1, &object.key);
            fields.bytes(2, object.uid.as_bytes());
            fields.bytes(3, object.version.as_bytes());
            object.sealing.iter().for_each(|sealing| fields.element(4, sealing.as_bytes()));
            fields.pairs(5, &object.labels);
            fields.pairs(6, &object.attributes);
            object.owners.iter().for_each(|owner| fields.element(7, owner.as_bytes()));
            fields.number(8, object.metadata.start.into());
            fields.number(9, object.metadata.end.into());
            fields.number(10, object.revision_at.into());
            fields.bytes(11, content);
        });
    }

    fn pairs(&mut self, field: u32, pairs: &[(Arc<str>, Arc<str>)]) {
        for (name, value) in pairs {
            self.message(field, |fields| {
                fields.bytes(1, name.as_bytes());
                fields.bytes(2, value.as_bytes());
            });
        }
    }

    /// The value of an optional or repeated field, which is written even if it is empty.
    fn element(&mut self, field: u32, value: &[u8]) {
        encode_key(field, WireType::LengthDelimited, self.0);
        encode_varint(value.len() as u64, self.0);
        self.0.extend_from_slice(value);
    }

    pub(crate) fn message(&mut self, field: u32, fields: impl FnOnce(&mut Fields<'_>)) {
        encode_key(field, WireType::LengthDelimited, self.0);
        delimited(self.0, fields);
    }
}
