//! Writes commands and stored versions in protobuf without building their messages first, which would copy every string. Each
//! member does this for each write, once for the state hash and once for its history, and the leader also for the log.
//!
//! The bytes equal those of the messages of [`crate::wire`].

use crate::entry::Entry;
pub use crate::fields::{Fields, delimited};
use crate::state::Command;
use crate::types::{CommandBody, Operation, Transaction};
use crate::wire;

impl Fields<'_> {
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
        let Entry { object, revision, created, .. } = entry;
        self.message(field, |fields| fields.version(object, &object.bytes, *revision, *created));
    }

    fn transaction(&mut self, Transaction { preconditions, operations, fence, origin }: &Transaction) {
        preconditions.iter().for_each(|condition| self.generated(1, &wire::precondition(condition)));
        for operation in operations {
            self.message(2, |fields| match operation {
                Operation::Put(object) => fields.object(1, object, &object.bytes),
                Operation::Delete(key) => fields.key(2, key),
            });
        }
        fence.iter().for_each(|term| prost::encoding::uint64::encode(3, &term.0, self.0));
        origin.iter().for_each(|origin| self.origin(4, origin));
    }
}
