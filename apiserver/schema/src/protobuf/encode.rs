//! Encodes JSON as protobuf like Go: the fields are in the order of their numbers, and numbers, strings and messages
//! that are not pointers are written even if they are empty.
//!
//! The JSON text is read once and not converted to a tree. Each member is encoded in the order of the text. At the end
//! of the message, the encoded members are put in the order of their numbers:
//!
//! ```text
//! {"kind":…, "metadata":M, "spec":S}   written   M' S'      slots   1: M'  2: S'  3: not set
//!                                      arranged  M' S' and the bytes that Go writes for the missing field 3
//! ```

use json_tree::Value as Tree;
use k8s::tables::ApiRelease;

use super::message::{
    self, Cardinality, FieldDescriptor, FieldType, MessageDescriptor, MessageRef, SchemaAlternative,
};
use super::text::{JsonCursor, NotJson};
use super::wire::{begin, end, put_bytes, put_number};
use super::{ProtobufError, scalar};

/// Encodes a tree as the message of a definition (`io.k8s.api.core.v1.Pod`). Members without a field are left out. This
/// includes kind and apiVersion, which are in the envelope.
///
/// # Errors
/// The table has no such message.
pub fn encode(definition: &str, tree: &Tree) -> Result<Vec<u8>, ProtobufError> {
    let encoder = ProtobufEncoder::of(definition)?;
    let mut out = Vec::new();

    if tree.is_object() {
        let mut json = Vec::new();
        tree.write(&mut json);
        encoder.encode(&json, &mut out)?;
    }

    Ok(out)
}

/// Encodes JSON as the message of a definition.
#[derive(Debug, Clone, Copy)]
pub struct ProtobufEncoder(&'static MessageDescriptor);

impl ProtobufEncoder {
    /// Returns the encoder for a definition.
    ///
    /// # Errors
    /// The table has no such message.
    pub fn of(definition: &str) -> Result<Self, ProtobufError> {
        Self::of_release(ApiRelease::Served, definition)
    }

    /// Like [`Self::of`], with the fields of a release.
    ///
    /// # Errors
    /// The table has no such message.
    pub fn of_release(release: ApiRelease, definition: &str) -> Result<Self, ProtobufError> {
        let message = message::of_definition(release, definition)
            .ok_or_else(|| ProtobufError::UnknownMessage(definition.to_owned()))?;

        Ok(Self(message))
    }

    /// Appends the message for an object in JSON.
    ///
    /// # Errors
    /// The text is not a JSON object. In this case, the appended bytes are not a valid message.
    pub fn encode(self, json: &[u8], out: &mut Vec<u8>) -> Result<(), ProtobufError> {
        let pieces = Vec::with_capacity(PIECES);
        let arranged = Vec::with_capacity(json.len());

        let mut writer = MessageWriter {
            text: JsonCursor::new(json),
            out,
            pieces,
            arranged,
        };

        writer
            .object(self.0)
            .map_err(|NotJson| ProtobufError::Malformed { message: self.0.name })
    }
}

/// The position of an encoded member, or `None` if the member is missing or null.
type EncodedRange = Option<(usize, usize)>;

/// Number of members that the open messages have together in most objects.
const PIECES: usize = 128;

struct MessageWriter<'a, 'o> {
    text: JsonCursor<'a>,
    out: &'o mut Vec<u8>,
    /// The pieces of all open messages.
    pieces: Vec<EncodedRange>,
    /// Buffer for sorting the members of a message. Messages inside of it are complete by then, so that one buffer is
    /// sufficient.
    arranged: Vec<u8>,
}

impl MessageWriter<'_, '_> {
    fn object(&mut self, message: &'static MessageDescriptor) -> Result<(), NotJson> {
        let begin = self.out.len();
        let members = message.members();
        let first = self.pieces.len();
        self.pieces.resize(first + members.fields.len(), None);
        self.text.expect(b'{')?;

        while self.text.more(b'}')? {
            let key = self.text.key()?;

            let Some(position) = members.position(&key).filter(|_| self.text.peek() != b'n') else {
                self.text.raw()?;
                continue;
            };

            let start = self.out.len();
            self.field(members.fields[position])?;
            self.pieces[first + position] = Some((start, self.out.len()));
        }

        self.arranged.clear();

        arrange(
            message,
            &mut self.pieces[first..].iter(),
            self.out,
            &mut self.arranged,
        );

        self.pieces.truncate(first);
        self.out.truncate(begin);
        self.out.extend_from_slice(&self.arranged);
        Ok(())
    }

    /// Encodes a member that is present and not null. Values with an unexpected type are ignored; requests with such
    /// values have been refused.
    fn field(&mut self, field: &'static FieldDescriptor) -> Result<(), NotJson> {
        match (field.cardinality, self.text.peek()) {
            (Cardinality::One, _) => self.single(field, field.number),
            (Cardinality::List, b'[') => self.items(field, field.number),
            (Cardinality::WrappedList, b'[') => self.wrapped(field, field.number),
            (Cardinality::Map | Cardinality::MapOfWrappedLists, b'{') => self.entries(field),
            _ => self.text.raw().map(drop),
        }
    }

    fn items(&mut self, field: &'static FieldDescriptor, number: u32) -> Result<(), NotJson> {
        self.text.expect(b'[')?;

        while self.text.more(b']')? {
            self.single(field, number)?;
        }

        Ok(())
    }

    fn wrapped(&mut self, field: &'static FieldDescriptor, number: u32) -> Result<(), NotJson> {
        let start = begin(self.out, number);
        self.items(field, 1)?;
        end(self.out, start);
        Ok(())
    }

    fn entries(&mut self, field: &'static FieldDescriptor) -> Result<(), NotJson> {
        self.text.expect(b'{')?;

        while self.text.more(b'}')? {
            let start = begin(self.out, field.number);
            put_bytes(self.out, 1, &self.text.key()?);

            match (field.ty, self.text.peek()) {
                (_, b'[') if field.cardinality == Cardinality::MapOfWrappedLists => self.wrapped(field, 2)?,
                // Each entry of a map has a value, even if it is a time that is not set.
                (FieldType::Time | FieldType::MicroTime, b'n') => {
                    self.text.raw()?;
                    put_bytes(self.out, 2, b"");
                }
                _ => self.single(field, 2)?,
            }

            end(self.out, start);
        }

        Ok(())
    }

    fn single(&mut self, field: &'static FieldDescriptor, number: u32) -> Result<(), NotJson> {
        let link = match field.ty {
            FieldType::Message(link) => link,
            FieldType::Either(other, link) => return self.either(other, link, number),
            ty => return scalar::encode(self.out, number, ty, &mut self.text),
        };

        self.message(link, number)
    }

    /// Encodes a schema or its alternative.
    fn either(
        &mut self,
        other: SchemaAlternative,
        link: &'static MessageRef,
        number: u32,
    ) -> Result<(), NotJson> {
        let start = begin(self.out, number);

        match (other, self.text.peek()) {
            (SchemaAlternative::Bool, b'{') => {
                put_number(self.out, 1, 1);
                self.message(link, other.schema_number())?;
            }
            (_, b'{') => self.message(link, other.schema_number())?,
            (SchemaAlternative::Bool, b't' | b'f') => {
                let allows = self.text.scalar()? == "true";
                put_number(self.out, 1, u64::from(allows));
            }
            (SchemaAlternative::Schemas | SchemaAlternative::Texts, b'[') => {
                self.text.expect(b'[')?;

                while self.text.more(b']')? {
                    match (other, self.text.peek()) {
                        (SchemaAlternative::Texts, b'"') => put_bytes(self.out, 2, &self.text.string()?),
                        _ => self.message(link, 2)?,
                    }
                }
            }
            _ => drop(self.text.raw()?),
        }

        end(self.out, start);
        Ok(())
    }

    fn message(&mut self, link: &'static MessageRef, number: u32) -> Result<(), NotJson> {
        if self.text.peek() != b'{' {
            return self.text.raw().map(drop);
        }

        let start = begin(self.out, number);

        match link.get() {
            Some(inner) => self.object(inner)?,
            // A message without fields has no rows in the table.
            None => drop(self.text.raw()?),
        }

        end(self.out, start);
        Ok(())
    }
}

/// Writes the members of a message in order, and the bytes that Go writes for missing members.
fn arrange(
    message: &'static MessageDescriptor,
    pieces: &mut std::slice::Iter<'_, EncodedRange>,
    written: &[u8],
    into: &mut Vec<u8>,
) {
    for field in &message.fields {
        if let (Cardinality::Inline, FieldType::Message(link)) = (field.cardinality, field.ty) {
            let start = begin(into, field.number);

            if let Some(inner) = link.get() {
                arrange(inner, pieces, written, into);
            }

            end(into, start);
            continue;
        }

        match pieces.next() {
            Some(Some((start, end))) => into.extend_from_slice(&written[*start..*end]),
            _ if field.omission.pointer || field.cardinality != Cardinality::One => {}
            _ => into.extend_from_slice(field.unset.get_or_init(|| unset(field))),
        }
    }
}

/// Returns the bytes that Go writes for a single value that is not set and is no pointer.
fn unset(field: &FieldDescriptor) -> Box<[u8]> {
    let mut out = Vec::new();

    match field.ty {
        FieldType::String | FieldType::Time | FieldType::MicroTime => put_bytes(&mut out, field.number, b""),
        FieldType::Bool | FieldType::Int32 | FieldType::Int64 => put_number(&mut out, field.number, 0),
        FieldType::Message(link) => {
            let start = begin(&mut out, field.number);

            if let Some(inner) = link.get() {
                arrange(inner, &mut [].iter(), &[], &mut out);
            }

            end(&mut out, start);
        }
        FieldType::IntOrString => {
            scalar::put_int_or_string(&mut out, field.number, scalar::IntOrText::Number(0))
        }
        FieldType::Quantity => scalar::put_quantity(&mut out, field.number, b"0"),
        FieldType::Bytes | FieldType::Double | FieldType::RawJson | FieldType::Either(..) => {}
    }

    out.into()
}
