//! Whether a request has read a view that a newer leader may have outdated. See decision 25.

use std::sync::Arc;

use mvcc::Term;
use parking_lot::Mutex;

/// Clones belong to the same request.
#[derive(Clone, Default)]
pub(crate) struct ViewConfirmation(Arc<Mutex<ConfirmationState>>);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum ConfirmationState {
    /// A quorum confirms each view before it is read.
    #[default]
    Immediate,
    /// The next view may be confirmed later.
    Deferred,
    /// The request has read a view that is current only if this server still leads in that term.
    Owed(Term),
}

impl ViewConfirmation {
    /// Lets the write of this request confirm its views.
    pub(crate) fn defer(&self) {
        *self.0.lock() = ConfirmationState::Deferred;
    }

    pub(crate) fn is_deferred(&self) -> bool {
        *self.0.lock() != ConfirmationState::Immediate
    }

    /// Notes an unconfirmed view. The first term stays, because a fence with a later one would not cover the first view.
    pub(crate) fn owe(&self, term: Term) {
        let mut state = self.0.lock();

        if *state == ConfirmationState::Deferred {
            *state = ConfirmationState::Owed(term);
        }
    }

    pub(crate) fn owed(&self) -> Option<Term> {
        match *self.0.lock() {
            ConfirmationState::Owed(term) => Some(term),
            ConfirmationState::Immediate | ConfirmationState::Deferred => None,
        }
    }

    /// From now on, nothing is owed, and each view is confirmed before it is read.
    pub(crate) fn end(&self) {
        *self.0.lock() = ConfirmationState::Immediate;
    }
}
