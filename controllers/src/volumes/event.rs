//! The events that the plans for claims and volumes return.

use runtime::Severity;

/// An event about an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) severity: Severity,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

pub(super) fn normal(reason: &'static str, message: impl Into<String>) -> Event {
    Event { severity: Severity::Normal, reason, message: message.into() }
}

pub(super) fn warning(reason: &'static str, message: impl Into<String>) -> Event {
    Event { severity: Severity::Warning, reason, message: message.into() }
}
