//! Writes commands and stored versions in protobuf without building their messages first, which would copy every string. Each
//! member does this for each write in its history, and the leader also in the log.
//!
//! The bytes equal those of the messages of [`crate::wire`].

use crate::entry::Entry;
pub use crate::fields::{FieldWriter, delimited};
use crate::state::Command;
use crate::types::{CommandBody, Precondition, Transaction, WriteOperation};
use crate::wire;

impl FieldWriter<'_> {
    /// A field of the type `Command`.
    pub fn command(&mut self, field: u32, command: &Command) {
        let CommandBody::Transact(transaction) = &command.body else {
            return self.generated(field, &wire::command(command));
        };

        self.message(field, |fields| {
            fields.bytes(1, &command.proposal.0.to_be_bytes());
            fields.number(2, command.feature_level.into());
            fields.message(3, |fields| fields.transaction(transaction));
        });
    }

    /// A field of the type `Entry`.
    pub fn entry(&mut self, field: u32, entry: &Entry) {
        let Entry {
            object,
            revision,
            created,
            ..
        } = entry;

        self.message(field, |fields| {
            fields.version(object, Some(&object.bytes), *revision, *created)
        });
    }

    fn transaction(
        &mut self,
        Transaction {
            preconditions,
            operations,
            fence,
            origin,
        }: &Transaction,
    ) {
        preconditions
            .iter()
            .for_each(|condition| self.precondition(1, condition));

        for operation in operations {
            self.message(2, |fields| match operation {
                WriteOperation::Put(object) => fields.object(1, object, Some(&object.bytes)),
                WriteOperation::Delete(key) => fields.key(2, key),
            });
        }

        fence
            .iter()
            .for_each(|term| prost::encoding::uint64::encode(3, &term.0, self.0));

        origin.iter().for_each(|origin| self.origin(4, origin));
    }

    fn precondition(&mut self, field: u32, condition: &Precondition) {
        let mut nested = |number, write: &dyn Fn(&mut FieldWriter<'_>)| {
            self.short_message(field, |fields| fields.short_message(number, write));
        };

        match condition {
            Precondition::Absent(key) => self.short_message(field, |fields| fields.key(1, key)),
            Precondition::Exists(key) => self.short_message(field, |fields| fields.key(2, key)),
            Precondition::AtRevision(key, revision) => nested(3, &|fields| {
                fields.key(1, key);
                fields.number(2, revision.0);
            }),
            Precondition::Uid(key, uid) => nested(4, &|fields| {
                fields.key(1, key);
                fields.bytes(2, uid.as_bytes());
            }),
            Precondition::Attribute { key, name, value } => nested(5, &|fields| {
                fields.key(1, key);
                fields.bytes(2, name.as_bytes());
                fields.bytes(3, value.as_bytes());
            }),
            rare => self.generated(field, &wire::precondition(rare)),
        }
    }
}
