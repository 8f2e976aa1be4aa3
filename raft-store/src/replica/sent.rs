//! What this member has sent as a leader, and what the others have acknowledged to it.

use std::collections::BTreeMap;

use super::floor::term_of;
use super::types::LogId;

/// The record of the last term in which this member has led.
#[derive(Debug, Default)]
pub(super) struct SentLog {
    term: u64,
    newest: Option<LogId>,
    /// By member. The engine has the same numbers, but forgets one as soon as its member turns out to lack that entry.
    acknowledged: BTreeMap<u64, LogId>,
}

impl SentLog {
    /// Records the last entry of an append or a snapshot before it is sent.
    pub(super) fn on_send(&mut self, term: u64, last: Option<LogId>) {
        if term > self.term {
            *self = Self {
                term,
                ..Self::default()
            };
        }

        if term == self.term {
            self.newest = self.newest.max(last);
        }
    }

    pub(super) fn on_acknowledged(&mut self, term: u64, member: u64, last: LogId) {
        if term == self.term {
            let known = self.acknowledged.entry(member).or_insert(last);
            *known = last.max(*known);
        }
    }

    /// The newest entry that was sent to any member in a term.
    pub(super) fn newest(&self, term: u64) -> Option<LogId> {
        if term == self.term { self.newest } else { None }
    }

    /// The last entry that a member has acknowledged in a term.
    pub(super) fn acknowledged(&self, term: u64, member: u64) -> Option<LogId> {
        if term == self.term {
            self.acknowledged.get(&member).copied()
        } else {
            None
        }
    }

    /// Whether this member has written an entry in its term.
    pub(super) fn has_written(&self, entry: LogId) -> bool {
        self.newest.is_some() && term_of(entry) == self.term
    }

    /// Whether another member can have an entry only because this one has sent it, and does not remember that.
    pub(super) fn has_forgotten(&self, entry: LogId) -> bool {
        self.has_written(entry) && Some(entry) > self.newest
    }
}
