//! The identifier, the size and the urgency of a proposal.

use std::time::Duration;

use mvcc::{Command, CommandBody, ProposalId, Transaction, WriteOperation};

use crate::env::Env;

/// Maximum size of a transaction in bytes. Two objects of the maximum size, 8 MiB, fit.
pub(crate) const TRANSACTION_BYTES_MAX: usize = 17 << 20;

/// The resource that an idle cluster writes. A server renews its own at the same instant.
pub(crate) const LEASES: &str = "leases.coordination.k8s.io";

/// How long a renewal waits for the others. On a slow processor, each takes milliseconds before it is proposed.
const RENEWAL_PATIENCE: Duration = Duration::from_millis(20);

/// What precedes the name of a node in that of its user.
const NODE_USER_PREFIX: &str = "system:node:";

/// How long a command may wait for others, to share their sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProposalPatience {
    None,
    /// Only after a time without proposals, so that it never limits the rate of a client.
    WhenQuiet(Duration),
    /// For a client that writes seconds apart.
    Always(Duration),
}

impl ProposalPatience {
    pub(crate) fn of(body: &CommandBody) -> Self {
        let CommandBody::Transact(transaction) = body else {
            return Self::None;
        };

        let lease = match &transaction.operations[..] {
            [WriteOperation::Put(object)] if *object.key.resource == *LEASES => &object.key,
            _ => return Self::None,
        };

        let user = transaction.origin.as_ref().map_or("", |origin| &*origin.user);

        // A large cluster is never quiet, and each of its nodes would cost a sync every ten seconds.
        if user.strip_prefix(NODE_USER_PREFIX) == Some(&*lease.name) {
            Self::Always(RENEWAL_PATIENCE)
        } else {
            Self::WhenQuiet(RENEWAL_PATIENCE)
        }
    }

    pub(crate) fn wait_max(self, is_quiet: bool) -> Duration {
        match self {
            Self::Always(wait) => wait,
            Self::WhenQuiet(wait) if is_quiet => wait,
            Self::WhenQuiet(_) | Self::None => Duration::ZERO,
        }
    }
}

/// The size of a transaction in the log and in memory, accurate to a few percent.
pub(crate) fn transaction_cost(transaction: &Transaction) -> usize {
    /// A key, a revision and their overhead.
    const SMALL: usize = 128;

    let operations = transaction.operations.iter().map(|operation| match operation {
        WriteOperation::Put(object) => object.cost(),
        WriteOperation::Delete(_) => SMALL,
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

pub(crate) fn proposal_id(env: &Env) -> ProposalId {
    let high = env.random.next();
    let low = env.random.next();
    ProposalId(u128::from(high) << 64 | u128::from(low))
}
