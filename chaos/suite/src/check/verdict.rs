//! The result of one check.

use std::fmt;

use crate::history::{HistoryEntry, RunMicros, SECOND};

/// Violations beyond this number are not kept.
const VIOLATIONS_MAX: usize = 1_000;
/// Length to which the text of an entry is cut.
const ENTRY_CHARS_MAX: usize = 600;

#[derive(Debug)]
pub struct CheckVerdict {
    pub promise: &'static str,
    /// The number of operations or states that were examined. With none, the run says nothing about the promise.
    pub checked: u64,
    pub violations: Vec<HistoryViolation>,
}

#[derive(Debug)]
pub struct HistoryViolation {
    pub text: String,
    /// The window that contains the evidence.
    pub from: RunMicros,
    pub to: RunMicros,
    /// The entries that contradict each other.
    pub evidence: Vec<String>,
}

impl CheckVerdict {
    pub(super) fn fail(&mut self, text: impl Into<String>, entries: &[&HistoryEntry]) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(HistoryViolation {
                text: text.into(),
                from: entries.iter().map(|entry| entry.began).min().unwrap_or_default(),
                to: entries.iter().map(|entry| entry.ended).max().unwrap_or_default(),
                evidence: entries
                    .iter()
                    .map(|entry| format!("{entry:?}").chars().take(ENTRY_CHARS_MAX).collect())
                    .collect(),
            });
        }
    }

    /// Counts an examination, and fails unless it holds.
    pub(super) fn demand(&mut self, holds: bool, otherwise: &str, entries: &[&HistoryEntry]) {
        self.checked += 1;

        if !holds {
            self.fail(otherwise, entries);
        }
    }

    pub fn word(&self) -> &'static str {
        match (self.violations.is_empty(), self.checked) {
            (false, _) => "BROKEN",
            (true, 0) => "not checked",
            (true, _) => "holds",
        }
    }
}

impl fmt::Display for HistoryViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |time| time as f64 / SECOND as f64;

        write!(
            f,
            "{:.3} s to {:.3} s: {}",
            seconds(self.from),
            seconds(self.to),
            self.text
        )?;

        self.evidence
            .iter()
            .try_for_each(|entry| write!(f, "\n    {entry}"))
    }
}
