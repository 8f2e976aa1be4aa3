//! The identifier and the size of a proposal.

use mvcc::{Command, CommandBody, Operation, ProposalId, Transaction};

use crate::seams::Seams;

/// Maximum size of a transaction in bytes. Two objects of the maximum size, 8 MiB, fit.
pub(crate) const TRANSACTION_BYTES_MAX: usize = 17 << 20;

/// The size of a transaction in the log and in memory, accurate to a few percent.
pub(crate) fn transaction_cost(transaction: &Transaction) -> usize {
    /// A key, a revision and their overhead.
    const SMALL: usize = 128;
    let operations = transaction.operations.iter().map(|operation| match operation {
        Operation::Put(object) => object.cost(),
        Operation::Delete(_) => SMALL,
    });
    operations.sum::<usize>() + transaction.preconditions.len() * SMALL
}

/// The size of a command in the log and in memory, accurate to a few percent.
pub(crate) fn cost(command: &Command) -> usize {
    match &command.body {
        CommandBody::Transact(transaction) => transaction_cost(transaction),
        CommandBody::Compact(_) | CommandBody::RaiseFeatureLevel { .. } => 0,
    }
}

pub(crate) fn proposal_id(seams: &Seams) -> ProposalId {
    let (high, low) = (seams.random.next(), seams.random.next());
    ProposalId(u128::from(high) << 64 | u128::from(low))
}
