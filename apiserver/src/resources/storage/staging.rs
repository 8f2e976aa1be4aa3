//! Collects the writes of several requests into one transaction. They are tried on a private state, so that each request
//! sees those before it.
//!
//! The private state counts its revisions in a range that the store never reaches and no other staging uses, because encoded
//! objects are cached by their revision.

use mvcc::{
    Command, CommandBody, CommandOutcome, Key, Precondition, ProposalId, Revision, StoreState, Term,
    Transaction, View, WriteOperation,
};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

/// The first private revision of the next staging.
static NEXT: AtomicU64 = AtomicU64::new(1 << 62);
/// The number of revisions of one staging. A request writes a few objects at most.
const REVISIONS: u64 = 1 << 20;

pub(crate) struct TransactionStaging {
    /// The state of the store at the beginning.
    base: View,
    /// Whether the transaction will not be proposed. Webhooks are told so.
    pub(crate) dry_run: bool,
    /// Whether the objects keep the field managers that they name, and get no other.
    pub(crate) keeps_managers: bool,
    staged: Mutex<StagedWrites>,
}

struct StagedWrites {
    state: StoreState,
    /// The objects that must be as they are in the base when the transaction is applied.
    pinned: BTreeSet<Key>,
    /// What admission has required of other objects.
    required: Vec<Precondition>,
    operations: Vec<WriteOperation>,
}

impl TransactionStaging {
    pub(crate) fn new(base: View, dry_run: bool) -> Self {
        let state = StoreState::branch(
            base.clone(),
            Revision(NEXT.fetch_add(REVISIONS, Ordering::Relaxed)),
        );

        let staged = StagedWrites {
            state,
            pinned: BTreeSet::new(),
            required: Vec::new(),
            operations: Vec::new(),
        };

        Self {
            base,
            dry_run,
            keeps_managers: false,
            staged: Mutex::new(staged),
        }
    }

    pub(crate) fn base(&self) -> &View {
        &self.base
    }

    /// The base with the writes so far.
    pub(crate) fn view(&self) -> View {
        self.staged().state.view().clone()
    }

    /// Makes the transaction depend on an object, whether it is written or not.
    pub(crate) fn pin(&self, key: Key) {
        self.staged().pinned.insert(key);
    }

    /// Applies the transaction of one request to the private state.
    pub(crate) fn stage(&self, transaction: Transaction) -> CommandOutcome {
        let mut staged = self.staged();
        let command = Command::new(ProposalId(0), CommandBody::Transact(transaction));
        let outcome = staged.state.apply(&command, Term(0)).outcome;

        let (CommandOutcome::Applied { .. }, CommandBody::Transact(transaction)) = (&outcome, command.body)
        else {
            return outcome;
        };

        staged.pinned.extend(
            transaction
                .operations
                .iter()
                .map(|operation| operation.key().clone()),
        );

        staged.operations.extend(transaction.operations);

        for mut precondition in transaction.preconditions {
            if let Precondition::Unchanged { since, .. } = &mut precondition {
                *since = self.base.revision();
            }

            let is_pinned = precondition
                .subject()
                .is_some_and(|key| staged.pinned.contains(key));

            if !is_pinned && !staged.required.contains(&precondition) {
                staged.required.push(precondition);
            }
        }

        outcome
    }

    /// The transaction that takes the base to the private state, with the last write of each object.
    pub(crate) fn finish(&self) -> (Vec<Precondition>, Vec<WriteOperation>) {
        let mut staged = self.staged();

        let pin = |key: &Key| match self.base.entry(key) {
            Some(entry) => Precondition::AtRevision(key.clone(), entry.revision),
            None => Precondition::Absent(key.clone()),
        };

        let preconditions = staged
            .pinned
            .iter()
            .map(pin)
            .chain(staged.required.iter().cloned())
            .collect();

        let mut operations = std::mem::take(&mut staged.operations);
        let mut written = BTreeSet::new();
        operations.reverse();

        operations.retain(|operation| {
            let has_effect =
                matches!(operation, WriteOperation::Put(_)) || self.base.entry(operation.key()).is_some();

            written.insert(operation.key().clone()) && has_effect
        });

        operations.reverse();
        (preconditions, operations)
    }

    fn staged(&self) -> MutexGuard<'_, StagedWrites> {
        self.staged.lock().expect("no panic while the lock is held")
    }
}
