//! Reads a transaction without building its messages first, which would allocate every string twice. Each follower does this for
//! each write.
//!
//! Only the form that [`crate::encode`] writes is understood: known fields in the order of their numbers. For anything else the
//! result is `None`, and [`crate::wire`] has to read the message or say what is wrong with it.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{WireType, decode_varint};

use crate::state::{Command, ProposalId};
use crate::types::{
    CommandBody, Key, Precondition, Revision, StoredObject, Term, Transaction, WriteOperation, WriteOrigin,
};
use crate::wire;

/// The fields of a message that have not been read yet.
pub struct FieldReader<'a> {
    rest: &'a [u8],
}

impl<'a> FieldReader<'a> {
    /// Reads a message. `None` if `read` leaves a field.
    pub fn of<T>(message: &'a [u8], read: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        let mut fields = Self { rest: message };
        read(&mut fields).filter(|_| fields.rest.is_empty())
    }

    /// The next field, if it has this number and an integer type.
    pub fn number(&mut self, field: u8) -> Option<u64> {
        let (value, rest) = self.varint(field, WireType::Varint)?;
        self.rest = rest;
        Some(value)
    }

    /// The next field, if it has this number and is a message, a string or bytes.
    pub fn element(&mut self, field: u8) -> Option<&'a [u8]> {
        let (length, rest) = self.varint(field, WireType::LengthDelimited)?;
        let (value, rest) = rest.split_at_checked(usize::try_from(length).ok()?)?;
        self.rest = rest;
        Some(value)
    }

    #[inline]
    fn varint(&self, field: u8, kind: WireType) -> Option<(u64, &'a [u8])> {
        let rest = self.rest.strip_prefix(&[field << 3 | kind as u8])?;

        match rest {
            [small @ ..0x80, rest @ ..] => Some((u64::from(*small), rest)),
            _ => long_varint(rest),
        }
    }

    pub(crate) fn small(&mut self, field: u8) -> Option<u32> {
        self.number(field).unwrap_or(0).try_into().ok()
    }

    pub(crate) fn bytes(&mut self, field: u8) -> &'a [u8] {
        self.element(field).unwrap_or_default()
    }

    fn repeated<T>(&mut self, field: u8, mut read: impl FnMut(&'a [u8]) -> Option<T>) -> Option<Vec<T>> {
        let mut ahead = Self { rest: self.rest };
        let mut all = Vec::with_capacity(std::iter::from_fn(|| ahead.element(field)).count());

        while let Some(element) = self.element(field) {
            all.push(read(element)?);
        }

        Some(all)
    }
}

/// Reads one transaction after the other. They share the strings that equal those at the same place in the previous one, such as
/// the resource, the labels and the user.
#[derive(Debug, Default)]
pub struct TransactionDecoder {
    strings: Vec<Arc<str>>,
    position: usize,
}

impl TransactionDecoder {
    /// Reads a `Command` message, which must be a part of `buffer`. The bytes of objects are slices of that buffer.
    pub fn read(&mut self, buffer: &Bytes, message: &[u8]) -> Option<Command> {
        self.begin();

        FieldReader::of(message, |fields| {
            let proposal = ProposalId(u128::from_be_bytes(fields.bytes(1).try_into().ok()?));
            let feature_level = fields.small(2)?;
            let body = CommandBody::Transact(self.transaction(buffer, fields.element(3)?)?);

            Some(Command {
                proposal,
                feature_level,
                body,
            })
        })
    }

    /// Begins the next message.
    pub(crate) fn begin(&mut self) {
        self.position = 0;
    }

    fn transaction(&mut self, buffer: &Bytes, message: &[u8]) -> Option<Transaction> {
        FieldReader::of(message, |fields| {
            Some(Transaction {
                preconditions: fields.repeated(1, |message| self.precondition(message))?,
                operations: fields.repeated(2, |message| self.operation(buffer, message))?,
                fence: fields.number(3).map(Term),
                origin: optional(fields.element(4), |message| self.origin(message))?,
            })
        })
    }

    fn precondition(&mut self, message: &[u8]) -> Option<Precondition> {
        let number = message.first()? >> 3;

        let usual = FieldReader::of(message, |fields| match (number, fields.element(number)?) {
            (1, key) => self.key(key).map(Precondition::Absent),
            (2, key) => self.key(key).map(Precondition::Exists),
            (3..=5, nested) => FieldReader::of(nested, |fields| {
                let key = self.key(fields.element(1)?)?;

                Some(match number {
                    3 => Precondition::AtRevision(key, Revision(fields.number(2).unwrap_or(0))),
                    4 => Precondition::Uid(key, self.text(fields.bytes(2))?),
                    _ => Precondition::Attribute {
                        key,
                        name: self.text(fields.bytes(2))?,
                        value: self.text(fields.bytes(3))?,
                    },
                })
            }),
            _ => None,
        });

        usual.or_else(|| wire::read_precondition(proto::store::Precondition::decode(message).ok()?).ok())
    }

    fn operation(&mut self, buffer: &Bytes, message: &[u8]) -> Option<WriteOperation> {
        FieldReader::of(message, |fields| match fields.element(1) {
            Some(object) => self.object(buffer, object).map(WriteOperation::Put),
            None => self.key(fields.element(2)?).map(WriteOperation::Delete),
        })
    }

    pub(crate) fn object(&mut self, buffer: &Bytes, message: &[u8]) -> Option<StoredObject> {
        FieldReader::of(message, |fields| {
            Some(StoredObject {
                key: self.key(fields.element(1)?)?,
                uid: self.text(fields.bytes(2))?,
                version: self.text(fields.bytes(3))?,
                sealing: optional(fields.element(4), |sealing| self.text(sealing))?,
                labels: fields.repeated(5, |pair| self.pair(pair))?,
                attributes: fields.repeated(6, |pair| self.pair(pair))?,
                owners: fields.repeated(7, |owner| self.text(owner))?,
                metadata: fields.small(8)?..fields.small(9)?,
                revision_at: fields.small(10)?,
                bytes: buffer.slice_ref(fields.bytes(11)).into(),
            })
        })
    }

    fn key(&mut self, message: &[u8]) -> Option<Key> {
        FieldReader::of(message, |fields| {
            let mut text = |field| self.text(fields.bytes(field));

            Some(Key {
                resource: text(1)?,
                namespace: text(2)?,
                name: text(3)?,
            })
        })
    }

    fn pair(&mut self, message: &[u8]) -> Option<(Arc<str>, Arc<str>)> {
        FieldReader::of(message, |fields| {
            Some((self.text(fields.bytes(1))?, self.text(fields.bytes(2))?))
        })
    }

    fn origin(&mut self, message: &[u8]) -> Option<Arc<WriteOrigin>> {
        FieldReader::of(message, |fields| {
            let time_us = fields.number(1).unwrap_or(0).cast_signed();
            let mut text = |field| self.text(fields.bytes(field));

            Some(Arc::new(WriteOrigin {
                time_us,
                user: text(2)?,
                client: text(3)?,
                request: text(4)?,
            }))
        })
    }

    fn text(&mut self, bytes: &[u8]) -> Option<Arc<str>> {
        let position = self.position;
        self.position += 1;

        match self.strings.get_mut(position) {
            Some(known) if known.as_bytes() == bytes => {}
            Some(known) => *known = str::from_utf8(bytes).ok()?.into(),
            None => self.strings.push(str::from_utf8(bytes).ok()?.into()),
        }

        Some(self.strings[position].clone())
    }
}

#[inline(never)]
fn long_varint(mut bytes: &[u8]) -> Option<(u64, &[u8])> {
    Some((decode_varint(&mut bytes).ok()?, bytes))
}

/// `Some(None)` for a field that is absent.
#[expect(
    clippy::option_option,
    reason = "the outer one is the failure, as everywhere in this module"
)]
fn optional<T>(element: Option<&[u8]>, read: impl FnOnce(&[u8]) -> Option<T>) -> Option<Option<T>> {
    element.map_or(Some(None), |element| read(element).map(Some))
}
